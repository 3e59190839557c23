//! Status, alarms, hashes.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_etcd_api::etcdserverpb::*;
use tonic::Code;

use crate::harness::{Cluster, alarm, check_error, check_text, put, until};

#[tokio::test]
async fn the_status_has_what_etcdctl_shows() {
    let cluster = Cluster::start_led(3).await;
    cluster.client(0).put("a", "1").await;
    let leader = cluster.leader().await;
    let mut leaders = Vec::new();
    for member in 0..3 {
        let mut client = cluster.client(member);
        // The status is that of this member, which may be behind until it has served a read.
        client.get("a").await;
        let status = client.status().await;
        assert_eq!(status.version, "3.7.1");
        assert!(status.db_size_quota > status.db_size);
        assert_eq!(status.downgrade_info, Some(DowngradeInfo::default()));
        assert!(status.db_size > 0 && status.db_size_in_use > 0);
        assert!(status.raft_index > 0 && status.raft_term > 0);
        assert!(status.errors.is_empty() && !status.is_learner);
        if member == leader {
            assert_eq!(status.leader, status.header.unwrap().member_id);
        }
        leaders.push(status.leader);
    }
    assert!(leaders.iter().all(|leader| *leader == leaders[0]));
}

/// etcdctl 3.6 and 3.7 divide by the size: `100 - in use * 100 / size`.
#[tokio::test]
async fn a_cluster_without_keys_has_a_size() {
    let cluster = Cluster::start(1).await;
    let status = cluster.client(0).status().await;
    assert!(status.db_size > 0, "{status:?}");
    assert_eq!(status.db_size_in_use * 100 / status.db_size, 100);
}

/// History counts as space in use, because defragmentation could never free it. Otherwise etcd's alerts would
/// ask for one.
#[tokio::test]
async fn history_is_in_use() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    for _ in 0..20 {
        client.put("a", &"x".repeat(10_000)).await;
    }
    let status = client.status().await;
    assert!(status.db_size > 200_000, "{status:?}");
    assert_eq!(status.db_size_in_use, status.db_size);
}

/// The version of a cluster rises when its last member of an older release is gone. Each member reports it
/// once it has heard from all others.
#[tokio::test]
async fn the_version_of_the_cluster_is_that_of_all_members() {
    let cluster = Cluster::start(3).await;
    for member in 0..3 {
        let look = async || cluster.client(member).status().await.storage_version;
        let risen = until(look, |version| version != "3.5.0").await;
        assert_eq!(risen, "3.7.0", "member {member}");
    }
}

/// The hashes are equal whichever member has requested the compaction, and however much the others have
/// applied of it.
#[tokio::test]
async fn members_agree_on_hashes_right_after_a_compaction() {
    let cluster = Cluster::start(3).await;
    let mut clients: Vec<_> = (0..3).map(|member| cluster.client(member)).collect();
    for round in 0..50 {
        let revision = clients[round % 3].put_many("k", 5, "v").await;
        let before = clients[(round + 1) % 3].hash(revision).await.hash;
        clients[round % 3].compact(revision).await;
        for (member, client) in clients.iter_mut().enumerate() {
            let (newest, compacted) = (client.hash(0).await, client.hash(revision).await);
            assert_eq!(
                (newest.hash, newest.hash_revision),
                (before, revision),
                "{round}: {member}"
            );
            assert_eq!(newest.compact_revision, revision, "{round}: {member}");
            assert_eq!(compacted.hash, before, "{round}: {member}");
        }
    }
}

#[tokio::test]
async fn all_members_have_the_same_hash() {
    let cluster = Cluster::start(3).await;
    let mut revision = 0;
    for n in 0..20 {
        revision = cluster.client(n % 3).put(&format!("k{n}"), "v").await;
    }
    cluster.client(0).delete("k1", "").await;
    let mut hashes = Vec::new();
    for member in 0..3 {
        let mut client = cluster.client(member);
        client.get("k0").await;
        let response = client.hash(revision).await;
        assert_eq!(response.hash_revision, revision);
        hashes.push(response.hash);
    }
    assert!(
        hashes.iter().all(|hash| *hash == hashes[0] && *hash != 0),
        "{hashes:?}"
    );
    let future = HashKvRequest { revision: 1000 };
    check_error(
        cluster.client(0).maintenance.hash_kv(future).await,
        EtcdError::FutureRev,
    );
    cluster.client(0).maintenance.hash(HashRequest {}).await.unwrap();
}

#[tokio::test]
async fn an_alarm_of_space_stops_writes_until_it_is_disarmed() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    client.put("a", "1").await;
    assert!(client.alarms().await.is_empty());

    client.raise_alarm(0, AlarmType::Nospace).await;
    check_error(client.kv.put(put("b", "1")).await, EtcdError::NoSpace);
    check_error(client.try_grant(10, 0).await, EtcdError::NoSpace);
    assert!(client.get("a").await.is_some());
    assert_eq!(client.delete("a", "").await.deleted, 1);
    assert_eq!(client.alarms().await[0].alarm(), AlarmType::Nospace);

    let disarm = alarm(AlarmAction::Deactivate, 0, AlarmType::Nospace);
    client.maintenance.alarm(disarm).await.unwrap();
    client.put("b", "1").await;
}

#[tokio::test]
async fn alarms_are_listed_by_a_majority() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(0).raise_alarm(0, AlarmType::Nospace).await;
    let list = alarm(AlarmAction::Get, 0, AlarmType::None);
    for member in 0..3 {
        assert_eq!(cluster.client(member).alarms().await.len(), 1, "member {member}");
    }
    cluster.stop(0).await;
    cluster.stop(1).await;
    let listed = cluster.client(2).maintenance.alarm(list).await;
    check_error(listed, EtcdError::Timeout);
    let errors = cluster.client(2).status().await.errors;
    assert!(errors.iter().any(|error| error.contains("NOSPACE")), "{errors:?}");
}

#[tokio::test]
async fn status_tells_alarms_as_etcd_does() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    for member_id in [0, 7] {
        client.raise_alarm(member_id, AlarmType::Nospace).await;
    }
    let expected = ["alarm:NOSPACE ", "memberID:7 alarm:NOSPACE "];
    assert_eq!(client.status().await.errors, expected);
}

#[tokio::test]
async fn there_is_no_alarm_of_no_kind() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let deactivate = alarm(AlarmAction::Deactivate, 0, AlarmType::None);
    let ended = client.maintenance.alarm(deactivate).await.unwrap();
    assert!(ended.into_inner().alarms.is_empty());
    let activate = alarm(AlarmAction::Activate, 0, AlarmType::None);
    let raised = client.maintenance.alarm(activate).await;
    assert_eq!(raised.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn defragmentation_has_nothing_to_do_and_no_header() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let response = client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    assert!(response.into_inner().header.is_none());
}

#[tokio::test]
async fn leadership_moves_from_the_leader_only_and_to_members_only() {
    let cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    check_error(
        cluster.client(leader).move_leader(404).await,
        EtcdError::BadLeaderTransferee,
    );
    let mut follower = cluster.client((leader + 1) % 3);
    check_error(follower.move_leader(404).await, EtcdError::NotLeader);
}

#[tokio::test]
async fn there_is_no_version_to_go_back_to() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).maintenance;
    let mut downgrade = async |action: i32, version: &str| {
        let version = version.to_owned();
        client.downgrade(DowngradeRequest { action, version }).await
    };
    for action in [DowngradeAction::Validate, DowngradeAction::Enable] {
        for version in ["3.4", "3.4.0", "3.5", "9.9.9-rc.1"] {
            let refused = downgrade(action.into(), version).await;
            check_error(refused, EtcdError::InvalidDowngradeTargetVersion);
        }
        for version in ["", "x", "3", "v3.4"] {
            let refused = downgrade(action.into(), version).await;
            check_error(refused, EtcdError::WrongDowngradeVersionFormat);
        }
    }
    let cancel = downgrade(DowngradeAction::Cancel.into(), "").await.unwrap();
    assert_eq!(cancel.into_inner().version, "3.7");
    check_text(downgrade(7, "3.4").await, "etcdserver: unknown method");
}
