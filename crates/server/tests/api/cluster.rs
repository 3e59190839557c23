//! Members, membership changes, and clusters in which one member is gone.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::{ClusterState, LearnerPromotion, Server, ServerConfig};
use tonic::{Code, Status};

use crate::harness::{
    Client, Cluster, add, check_error, eventually, leased_put, name_only_itself, ok, own_url, peer_url,
    range, retry, text, until, with_metadata,
};

#[tokio::test]
async fn members_are_listed_with_their_urls() {
    let cluster = Cluster::start(3).await;
    let members = cluster.client(1).members().await;
    assert_eq!(members.len(), 3);
    for (index, member) in (0..3).map(|index| (index, format!("m{}", index + 1))) {
        let listed = members.iter().find(|listed| listed.name == member).unwrap();
        let peer = peer_url(cluster.config(index));
        assert_eq!(listed.peer_ur_ls, [peer]);
        let client = format!("http://{}", cluster.addr(index));
        assert_eq!(listed.client_ur_ls, [client]);
        assert!(listed.id != 0 && !listed.is_learner);
    }
}

/// An empty name means "unstarted" in etcd, which cannot be true of the member that answers.
#[tokio::test]
async fn whoever_answers_lists_itself_by_its_name() {
    let room = Cluster::start(1).await;
    let mut config = room.room("m2");
    name_only_itself(&mut config);
    config.initial_cluster_state = ClusterState::New;
    config.initial_cluster_token = "another cluster".to_owned();
    config.advertise_client_urls = vec!["http://m2:2379".parse().unwrap()];
    let server = Server::start(config).await.unwrap();
    // Right after its start, before the member has published itself.
    let own = &Client::at(server.client_addr()).known_members().await[0];
    assert_eq!(own.id, server.identity().member_id);
    assert_eq!(
        (own.name.as_str(), own.client_ur_ls.as_slice()),
        ("m2", &["http://m2:2379".to_owned()][..])
    );
    server.shutdown().await;
}

/// A refused promotion has no later effect, whichever member received the request.
#[tokio::test]
async fn a_learner_that_lags_is_not_promoted_until_it_is_asked_again() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    let mut client = cluster.client(follower);
    let joining = cluster.room("m4");
    let added = client.add_learner(peer_url(&joining)).await.unwrap();
    let id = added.member.unwrap().id;
    let refused = client.promote(id).await;
    check_error(refused, EtcdError::LearnerNotReady);

    cluster.join_ready(joining).await;
    for value in 0..20 {
        client.put("a", &value.to_string()).await;
    }
    let listed = client.members().await;
    let is_learner = |member: &Member| member.id == id && member.is_learner;
    assert!(listed.iter().any(is_learner), "{listed:?}");
    // The learner is not needed for a write, so it may still lag.
    let lags = |refused: &Status| check_error::<()>(Err(refused.clone()), EtcdError::LearnerNotReady);
    let members = retry(async || client.promote(id).await.inspect_err(lags)).await;
    assert!(!members.iter().any(is_learner), "{members:?}");
}

#[tokio::test]
async fn what_cannot_become_of_the_members_is_refused_as_etcd_does() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    let taken = peer_url(cluster.config(1));
    let without_urls = client.cluster.member_add(add(&[])).await;
    check_error(without_urls, EtcdError::MemberBadURLs);
    for url in [
        "zzz",
        "ftp://127.0.0.1:1",
        "unix:///a/b",
        "http://h",
        "http://h:x",
        "http://h:1/path",
        "http://[::1:5",
        "http://a b:3",
    ] {
        check_error(client.add_voter(url).await, EtcdError::MemberBadURLs);
    }
    check_error(client.add_voter(taken).await, EtcdError::PeerURLExist);
    for status in [
        client.remove(1).await.unwrap_err(),
        client.promote(1).await.unwrap_err(),
        client.update(1, &[&own_url().to_string()]).await.unwrap_err(),
    ] {
        assert_eq!(status.message(), EtcdError::MemberNotFound.message());
    }
    let id = cluster.id(2);
    check_error(client.update(id, &["zzz"]).await, EtcdError::MemberBadURLs);
    let status = client.promote(id).await.unwrap_err();
    assert_eq!(status.message(), EtcdError::MemberNotLearner.message());
}

/// Sends the requests to the leader, which hears of all members, and to a follower, which does not.
#[tokio::test]
async fn a_member_that_works_is_not_removed_while_another_is_dead() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (follower, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let ids = [0, 1, 2].map(|index| cluster.id(index));
    cluster.stop(dead).await;
    for asked in [leader, follower] {
        let mut client = cluster.client(asked);
        for removed in [leader, follower] {
            check_error(client.remove(ids[removed]).await, EtcdError::Unhealthy);
        }
        check_error(client.add_voter(own_url()).await, EtcdError::Unhealthy);
        check_error(client.add_learner(own_url()).await, EtcdError::Unhealthy);
        check_error(client.remove(404).await, EtcdError::MemberNotFound);
        client.put("a", "1").await;
    }
    let mut client = cluster.client(follower);
    let left = client.remove(ids[dead]).await.unwrap();
    assert_eq!(left.len(), 2, "{left:?}");
    client.put("a", "2").await;
}

/// One address of the member accepts connections and never answers. The member must not count as dead because
/// of that.
#[tokio::test]
async fn a_member_takes_part_if_it_answers_at_any_of_its_addresses() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (asked, updated) = ((leader + 1) % 3, (leader + 2) % 3);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_url = format!("http://{}", silent.local_addr().unwrap());
    let real_url = peer_url(cluster.config(updated));
    let mut client = cluster.client(asked);
    client
        .update(cluster.id(updated), &[&silent_url, &real_url])
        .await
        .unwrap();
    let added = client.add_voter(own_url()).await.unwrap();
    assert_eq!(added.members.len(), 4);
}

#[tokio::test]
async fn without_the_check_a_member_comes_while_another_is_dead() {
    let mut cluster = Cluster::start_with(3, |config| config.strict_reconfig_check = false).await;
    let leader = cluster.leader().await;
    cluster.stop((leader + 1) % 3).await;
    let mut client = cluster.client((leader + 2) % 3);
    let added = client.add_voter(own_url()).await.unwrap();
    assert_eq!(added.members.len(), 4);
}

#[tokio::test]
async fn there_are_no_more_learners_than_the_limit_says() {
    for promotion in [LearnerPromotion::Automatic, LearnerPromotion::ByHand] {
        for max_learners in [0, 1, 2] {
            let cluster = Cluster::start_with(1, |config| {
                config.learner_promotion = promotion;
                config.limits.max_learners = max_learners;
            })
            .await;
            let mut client = cluster.client(0);
            for _ in 0..max_learners {
                client.add_learner(own_url()).await.unwrap();
            }
            check_error(client.add_learner(own_url()).await, EtcdError::TooManyLearners);
        }
    }
}

/// A cluster whose second member stays a learner.
pub(crate) async fn with_learner() -> Cluster {
    let by_hand = |config: &mut ServerConfig| config.learner_promotion = LearnerPromotion::ByHand;
    let (mut cluster, mut client) = Cluster::single(by_hand).await;
    let joining = cluster.room("m2");
    client.add_learner(peer_url(&joining)).await.unwrap();
    cluster.join_ready(joining).await;
    cluster
}

/// etcd's learners refuse writes and linearizable reads. Quorate's learners forward them to the leader, so
/// clients can use any endpoint.
#[tokio::test]
async fn a_learner_serves_its_clients() {
    let cluster = with_learner().await;
    let mut learner = cluster.client(1);
    assert!(learner.status().await.is_learner);
    learner.put("a", "1").await;
    assert_eq!(text(&learner.get("a").await.unwrap().value), "1");
    learner.grant(1000, 7).await;
    assert_eq!(learner.members().await.len(), 2);
}

/// The removal would wait until the new member has caught up.
#[tokio::test]
async fn no_voter_leaves_before_a_new_one_was_started_and_that_is_said_at_once() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    let url = peer_url(&cluster.room("m4"));
    let request = with_metadata(add(&[&url]), "quorate-name", "m4");
    let added = ok(client.cluster.member_add(request).await);
    let new = added.member.unwrap().id;
    // A removal that waited would end with a timeout.
    check_error(
        client.remove(cluster.id(2)).await,
        EtcdError::MemberNotEnoughStarted,
    );
    let request = MemberListRequest { linearizable: true };
    let listed = client.cluster.member_list(request).await.unwrap();
    let name = listed.metadata().get("quorate-unstarted").unwrap();
    assert_eq!(name.to_str().unwrap(), format!("{new:016x} m4"));
    assert_eq!(client.remove(new).await.unwrap().len(), 3);
}

#[tokio::test]
async fn the_last_member_cannot_be_removed() {
    let cluster = Cluster::start(1).await;
    let status = cluster.client(0).remove(cluster.id(0)).await.unwrap_err();
    // This is the code that etcd 3.4.23 and 3.5.1 send.
    assert_eq!(status.code(), Code::Unknown);
    assert_eq!(status.message(), EtcdError::MemberNotEnoughStarted.message());
    cluster.client(0).put("a", "1").await;
}

#[tokio::test]
async fn a_member_is_added_as_etcds_clients_do_it_and_removed() {
    let (mut cluster, mut client) = Cluster::start_with_client(3).await;
    client.put("a", "1").await;
    let joining = cluster.room("m4");
    let url = peer_url(&joining);
    let added = client.add_voter(&url).await.unwrap();
    let member = added.member.unwrap();
    assert!(member.name.is_empty() && member.peer_ur_ls == [url] && !member.is_learner);
    assert_eq!(added.members.len(), 4);

    let index = cluster.join_ready(joining).await;
    assert_eq!(cluster.id(index), member.id);
    let look = async || client.members().await.into_iter().find(|it| it.id == member.id);
    let voter = until(look, |listed| !listed.as_ref().unwrap().is_learner).await;
    assert_eq!(voter.unwrap().name, "m4");
    let kv = cluster.client(index).get("a").await.unwrap();
    assert_eq!(text(&kv.value), "1");
    check_error(client.promote(member.id).await, EtcdError::MemberNotLearner);

    let first = cluster.id(0);
    let mut other = cluster.client(index);
    let left = other.remove(first).await.unwrap();
    assert_eq!(left.len(), 3);
    assert!(left.iter().all(|left| left.id != first));
    cluster.server(0).failed().await;
    other.put_again_and_again("a", "2").await;
}

#[tokio::test]
async fn the_peer_urls_of_a_member_can_be_changed() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    let id = cluster.id(0);
    let url = own_url();
    // etcd ignores the space as well.
    let updated = client.update(id, &[&format!(" {url} ")]).await.unwrap();
    assert_eq!(updated[0].peer_ur_ls, [url.to_string()]);
}

#[tokio::test]
async fn writes_go_on_without_the_leader() {
    let (mut cluster, mut client) = Cluster::start_with_client(3).await;
    client.put("a", "1").await;
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    let mut other = cluster.client((leader + 1) % 3);
    other.put_again_and_again("a", "2").await;
    cluster.restart_ready(leader).await;
    let kv = cluster.client(leader).get("a").await.unwrap();
    assert_eq!(text(&kv.value), "2");
}

#[tokio::test]
async fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader);
    let target = (leader + 1) % 3;
    let target_id = cluster.client(target).status().await.header.unwrap().member_id;
    client.move_leader(target_id).await.unwrap();
    eventually("the new leader", async || cluster.server(target).is_leader()).await;
}

#[tokio::test]
async fn a_member_whose_log_is_gone_catches_up_by_a_snapshot_while_writes_go_on() {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot_count = 50).await;
    let behind = (cluster.leader().await + 1) % 3;
    let mut client = cluster.client((behind + 1) % 3);
    let lease = client.grant(1000, 7).await;
    cluster.stop(behind).await;
    for n in 0..400 {
        let request = leased_put(&format!("k{n}"), "v", lease.id);
        client.kv.put(request).await.unwrap();
    }
    cluster.restart(behind).await;
    let revision = client.put_many("l", 100, "v").await;
    cluster.server(behind).ready().await;
    let mut late = cluster.client(behind);
    assert_eq!(late.range(range("\0", "\0")).await.count, 500);
    assert_eq!(late.hash(revision).await.hash, client.hash(revision).await.hash);
    let lease = late.time_to_live(7).await;
    assert_eq!((lease.granted_ttl, lease.keys.len()), (1000, 400));
}

#[tokio::test]
async fn all_members_find_what_was_acknowledged_after_they_all_stopped() {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot_count = 40).await;
    let mut client = cluster.client(0);
    let revision = client.put_many("k", 100, "v").await;
    let hash = client.hash(revision).await.hash;
    cluster.stop_all().await;
    cluster.restart_all().await;
    for member in 0..3 {
        cluster.server(member).ready().await;
        let mut client = cluster.client(member);
        assert_eq!(client.range(range("k", "l")).await.count, 100);
        assert_eq!(client.hash(revision).await.hash, hash);
    }
}

/// A witness learns from the log what it is, after its start. Until then it must not act as a member that keeps data.
#[tokio::test(flavor = "multi_thread")]
async fn a_witness_that_joins_gets_ready_and_publishes_nothing() {
    let mut cluster = Cluster::start(2).await;
    let joining = cluster.room("m3");
    let request = with_metadata(add(&[&peer_url(&joining)]), "quorate-kind", "witness");
    let added = cluster.client(0).cluster.member_add(request).await.unwrap();
    let id = added.into_inner().member.unwrap().id;
    cluster.join_ready(joining).await;
    let listed = cluster.client(0).members().await;
    let witness = listed.iter().find(|member| member.id == id).unwrap();
    assert!(
        witness.client_ur_ls.is_empty(),
        "it published itself: {witness:?}"
    );
}

/// Only a second inquiry tells it that it is a witness. A full member would ignore the entries without commands.
#[tokio::test(flavor = "multi_thread")]
async fn witness_that_stopped_after_storing_its_identity_completes_its_join() {
    let mut cluster = Cluster::start(2).await;
    cluster.client(0).put("a", "1").await;
    let joining = cluster.room("m3");
    let request = with_metadata(add(&[&peer_url(&joining)]), "quorate-kind", "witness");
    cluster.client(0).cluster.member_add(request).await.unwrap();

    // A file in place of this directory fails the first start right after the identity is stored.
    let obstacle = joining.data_dir.join("snapshots");
    std::fs::create_dir_all(&joining.data_dir).unwrap();
    std::fs::write(&obstacle, "").unwrap();
    let error = crate::harness::refusal_of(joining.clone()).await;
    assert!(joining.data_dir.join("IDENTITY").exists(), "{error}");
    std::fs::remove_file(&obstacle).unwrap();

    let joined = cluster.join(joining).await;
    let ready = tokio::time::timeout(crate::harness::TIMEOUT, cluster.server(joined).ready());
    ready.await.expect("the witness catches up");
}

/// This is what `kubeadm join` does. It asks until the promotion succeeds.
#[tokio::test]
async fn the_first_promotion_of_a_learner_that_has_promoted_itself_succeeds() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let joining = cluster.room("m4");
    let mut client = cluster.client(leader);
    let url = peer_url(&joining);
    let id = client.add_learner(&url).await.unwrap().member.unwrap().id;
    client.update(id, &[&url]).await.unwrap();
    let index = cluster.join_ready(joining).await;
    let mut joined = cluster.client(index);
    eventually("it votes", async || !joined.status().await.is_learner).await;
    cluster.stop(leader).await;

    let mut client = cluster.client((leader + 1) % 3);
    client.put_again_and_again("a", "1").await;
    let members = client.promote(id).await.unwrap();
    assert!(members.iter().all(|member| !member.is_learner), "{members:?}");
    let mut other = cluster.client((leader + 2) % 3);
    other.put_again_and_again("a", "2").await;
    check_error(other.promote(id).await, EtcdError::MemberNotLearner);
}
