//! Members that come and go, over real TCP and real files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::{Cluster, TIMEOUT, assert_says, eventually, small_snapshots, until, until_status};
use quorate::members::{ChangeStage, Configuration, MemberInfo, MemberKind};
use quorate::raft::Rejection;
use quorate::{Config, MemberContext, NodeId, ProposeError, ReadError, ReconfigureError, Target};

fn info(cluster: &Cluster, node: u64) -> MemberInfo {
    MemberContext::at(format!("node{node}"), cluster.address(node)).into_info()
}

/// Starts three nodes, and writes the value 1 through one of them.
async fn with_room_for_a_fourth(writer: u64) -> Cluster {
    let cluster = Cluster::start_of(4, 3, |config| config);
    cluster.write(writer, 1).await;
    cluster
}

/// The members with node 4 as one more voter.
fn with_fourth(cluster: &Cluster, members: &Configuration) -> Result<Target, ReconfigureError> {
    Ok(Target::of(members).with_voter(NodeId(4), info(cluster, 4))?)
}

/// Starts a node that knows only its address and two members to ask.
fn join(cluster: &mut Cluster, node: u64) {
    let asked = vec![cluster.address(1), cluster.address(2)];
    let introduced = quorate::PeerDialer::default()
        .inquire(&asked, &cluster.address(node))
        .unwrap();
    assert_eq!(introduced.node, NodeId(node));
    let mut config = cluster.config(node).join();
    config.peers.retain(|peer, _| introduced.members.is_member(*peer));
    config.witnesses = match introduced.kind {
        MemberKind::Witness => [introduced.node].into(),
        MemberKind::Full => [].into(),
    };
    cluster.start_from(config);
}

async fn voters(cluster: &Cluster, node: u64) -> Vec<u64> {
    // A change that has ended on another node may not have reached this one yet.
    cluster.node(node).read(()).await.unwrap();
    let status = cluster.status(node).await;
    let members = &status.configuration;
    assert!(members.pending().is_none(), "{members}");
    members.voters().iter().map(|node| node.0).collect()
}

async fn replaced_while_written_to(settings: fn(Config) -> Config) {
    let mut cluster = Cluster::start_of(4, 3, settings);
    cluster.write_all(1, 0..50).await;
    cluster.leader().await;
    cluster.end_node(3).await;
    let writing = Arc::new(AtomicBool::new(true));
    let writer = {
        let (node, writing) = (cluster.node(2).clone(), Arc::clone(&writing));
        tokio::spawn(async move {
            let mut written: Vec<u64> = (0..50).collect();
            let mut next = 50;
            while writing.load(Ordering::Relaxed) {
                match node.propose(next).await {
                    Ok(_) => written.push(next),
                    Err(ProposeError::Unknown) => {}
                    Err(error) => panic!("{error}"),
                }
                next += 1;
            }
            written
        })
    };
    let replacing = {
        let (node, info) = (cluster.node(1).clone(), info(&cluster, 4));
        tokio::spawn(async move { node.replace(NodeId(3), NodeId(4), info).await })
    };
    until_status(cluster.node(1), "node 4 is expected", |status| {
        let change = status.reconfiguration();
        change.is_some_and(|change| change.stage == ChangeStage::CatchingUp)
    })
    .await;
    join(&mut cluster, 4);
    replacing.await.unwrap().unwrap();
    writing.store(false, Ordering::Relaxed);
    let written = writer.await.unwrap();
    assert_eq!(voters(&cluster, 1).await, [1, 2, 4]);

    // One more of the old members goes: the newcomer is needed, and has everything.
    cluster.end_node(1).await;
    cluster.write(4, 1_000_000).await;
    let held = cluster.node(4).read(()).await.unwrap();
    assert!(
        written.iter().all(|value| held.contains(value)),
        "an acknowledged command is lost"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_replaced_while_writes_go_on() {
    replaced_while_written_to(|config| config).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_follows_a_leader_that_joined_while_it_was_down() {
    let mut cluster = with_room_for_a_fourth(3).await;
    cluster.stop_node(3).await;
    // A change of the leader can leave the outcome of a change unknown.
    let add = || async {
        cluster
            .node(1)
            .add_learner(NodeId(4), info(&cluster, 4))
            .await
            .ok()
    };
    eventually("node 4 is added", add).await;
    cluster.node(2).read(()).await.unwrap();
    join(&mut cluster, 4);
    // Its priority brings the leadership back to it after any election.
    let preferred = MemberInfo {
        priority: quorate::members::Priority(1),
        ..info(&cluster, 4)
    };
    let promote = || async { cluster.node(1).add_voter(NodeId(4), preferred.clone()).await.ok() };
    eventually("node 4 votes", promote).await;
    until("node 4 leads", async || cluster.leader().await == 4).await;
    cluster.start_node(3);
    eventually("node 3 has caught up", || async {
        cluster.node(3).read(()).await.ok()
    })
    .await;
    assert_eq!(voters(&cluster, 3).await, [1, 2, 3, 4]);
}

/// A server has such settings if it restarts during its join, while no peer answers its inquiry.
#[tokio::test(flavor = "multi_thread")]
async fn joiner_catches_up_although_its_settings_lack_the_id_of_the_leader() {
    let mut cluster = Cluster::start_of(2, 1, |config| config);
    cluster.write(1, 1).await;
    let learner = info(&cluster, 2);
    cluster.node(1).add_learner(NodeId(2), learner).await.unwrap();

    let mut config = cluster.config(2).join();
    config.peers = [(NodeId(9), cluster.address(1))].into();
    cluster.start_from(config);

    let values = eventually("node 2 has caught up", || async {
        cluster.node(2).read(()).await.ok()
    })
    .await;
    assert!(values.contains(&1));
}

/// The leader has the state in memory: it need not be read from the file.
#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_is_brought_the_state_though_the_file_of_the_snapshot_is_damaged() {
    let mut cluster = Cluster::start_of(4, 3, small_snapshots);
    cluster.write_all(1, 0..50).await;
    let newest = |cluster: &Cluster, node: u64| {
        let directory = cluster.data_dir(node).join("snapshots");
        let files = std::fs::read_dir(directory)
            .unwrap()
            .map(|file| file.unwrap().path());
        files
            .filter(|file| !file.to_string_lossy().ends_with("tmp"))
            .max()
            .unwrap()
    };
    for node in 1..=3 {
        let named = |file: &std::path::Path| !file.to_string_lossy().contains("/00000000000000000000-");
        until("a snapshot of the state", async || named(&newest(&cluster, node))).await;
        let file = newest(&cluster, node);
        let mut bytes = std::fs::read(&file).unwrap();
        // Of the chunks, which are read only when they are sent.
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, bytes).unwrap();
    }
    let adding = {
        let (node, info) = (cluster.node(1).clone(), info(&cluster, 4));
        tokio::spawn(async move { node.add_voter(NodeId(4), info).await })
    };
    until_status(cluster.node(1), "node 4 is expected", |status| {
        status.configuration.is_member(NodeId(4))
    })
    .await;
    join(&mut cluster, 4);
    adding.await.unwrap().unwrap();
    let all: Vec<u64> = (0..50).collect();
    cluster.all_hold(&all).await;
}

/// Removing a newcomer keeps the member that it was to replace, on whichever node the removal is requested.
#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_is_called_off_by_removing_the_newcomer() {
    let cluster = with_room_for_a_fourth(1).await;
    for asked in 1..=3 {
        // Otherwise it may still see the replacement of the round before.
        assert_eq!(voters(&cluster, asked).await, [1, 2, 3]);
        let (node, info) = (cluster.node(asked).clone(), info(&cluster, 4));
        let replace = tokio::spawn(async move { node.replace(NodeId(1), NodeId(4), info).await });
        until_status(cluster.node(asked), "node 4 is expected", |status| {
            let is_committed = status.configuration_index <= status.commit_index;
            is_committed && status.reconfiguration().is_some()
        })
        .await;
        cluster.node(asked).remove(NodeId(4)).await.unwrap();
        assert_eq!(voters(&cluster, asked).await, [1, 2, 3]);
        let ended = replace.await.unwrap();
        assert!(ended.is_err(), "{ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_may_need_a_snapshot() {
    replaced_while_written_to(small_snapshots).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_needs_no_addresses_but_those_in_the_log() {
    let mut cluster = with_room_for_a_fourth(2).await;
    cluster.all_serve().await;
    let begun = cluster
        .node(1)
        .change_members(|members| with_fourth(&cluster, members));
    let begun = begun.await.unwrap();
    join(&mut cluster, 4);
    begun.done().await.unwrap();
    for node in 1..=4 {
        cluster.stop_node(node).await;
        let mut config = cluster.config(node);
        config.peers.retain(|peer, _| *peer == NodeId(node));
        cluster.start_from(config);
    }
    cluster.leader().await;
    cluster.write(4, 2).await;
    cluster.all_hold(&[1, 2]).await;
    assert_eq!(voters(&cluster, 3).await, [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_hands_over_and_stops() {
    // A follower that removes itself may never learn the outcome, so the leader must not change.
    let cluster = Cluster::start_led(3, |config| config).await;
    let leader = cluster.leader().await;
    cluster.write(leader, 1).await;
    cluster.node(leader).remove(NodeId(leader)).await.unwrap();
    let ended = tokio::time::timeout(TIMEOUT, cluster.node(leader).closed()).await;
    assert!(ended.expect("it runs on, although it was removed").is_removal());
    let other = leader % 3 + 1;
    cluster.write(other, 2).await;
    let refused = cluster.node(other).remove(NodeId(leader)).await;
    assert_eq!(refused, Err(ReconfigureError::NotAMember(NodeId(leader))));
    let asked = [cluster.address(other)];
    assert!(
        quorate::PeerDialer::default()
            .inquire(&asked, &cluster.address(leader))
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_removed_while_it_was_down_ends_when_it_is_told() {
    let mut cluster = Cluster::start(3);
    cluster.write(3, 1).await;
    cluster.all_hold(&[1]).await;
    cluster.all_have_met().await;
    cluster.stop_node(3).await;
    cluster.node(1).remove(NodeId(3)).await.unwrap();
    cluster.write(2, 2).await;
    cluster.start_node(3);
    let ended = tokio::time::timeout(TIMEOUT, cluster.node(3).closed()).await;
    let stopped = ended.expect("it dials on, although it was removed");
    assert_says(&stopped, &["removed from the cluster"]);
    cluster.write(1, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_that_never_comes_can_be_given_up() {
    let cluster = with_room_for_a_fourth(2).await;
    let node = cluster.node(2);
    let add = |members: &Configuration| with_fourth(&cluster, members);
    let begun = node.change_members(add).await.unwrap();
    // Node 3 must have heard of the newcomer.
    cluster.all_serve().await;
    cluster.node(3).remove(NodeId(4)).await.unwrap();
    let ended = begun.done().await;
    assert_eq!(ended, Err(ReconfigureError::Rejected(Rejection::Superseded)));
    assert_eq!(voters(&cluster, 1).await, [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_another_was_quicker_to_begin_is_waited_for() {
    let mut cluster = with_room_for_a_fourth(1).await;
    cluster.all_serve().await;
    let before = cluster.status(1).await.configuration;
    let target = with_fourth(&cluster, &before).unwrap();
    let precondition = || quorate::members::Precondition::Current(Box::new(before.as_ref().clone()));
    let begin = |node| {
        cluster
            .node(node)
            .begin_reconfigure(target.clone(), precondition())
    };
    let first = begin(1).await.unwrap();
    // The precondition no longer holds. But the node may see the same change under way, and join it.
    let second = loop {
        match begin(2).await {
            Ok(begun) => break begun,
            Err(error) => assert_eq!(error, ReconfigureError::Rejected(Rejection::PreconditionFailed)),
        }
    };
    join(&mut cluster, 4);
    assert_eq!(second.done().await, Ok(()));
    assert_eq!(first.done().await, Ok(()));
    assert_eq!(voters(&cluster, 1).await, [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_holds_what_the_voters_do_and_is_promoted() {
    let mut cluster = with_room_for_a_fourth(1).await;
    cluster
        .node(1)
        .add_learner(NodeId(4), info(&cluster, 4))
        .await
        .unwrap();
    join(&mut cluster, 4);
    cluster.all_hold(&[1]).await;
    cluster.write(4, 2).await;
    assert_eq!(voters(&cluster, 4).await, [1, 2, 3]);
    cluster.node(4).promote(NodeId(4)).await.unwrap();
    cluster.all_hold(&[1, 2]).await;
    assert_eq!(voters(&cluster, 4).await, [1, 2, 3, 4]);
}

fn last_is_witness(config: Config) -> Config {
    let mut config = small_snapshots(config);
    config.witnesses = [NodeId(3)].into();
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_keeps_two_going_when_one_of_them_is_gone() {
    let mut cluster = Cluster::start_with(3, last_is_witness);
    let mut expected: Vec<u64> = Vec::new();
    for value in 0..100 {
        cluster.write(value % 2 + 1, value).await;
        expected.push(value);
    }
    let refused = cluster.node(3).propose(7).await;
    assert_eq!(refused, Err(ProposeError::Rejected(Rejection::Witness)));
    // A deadline that the test does not live to see.
    let day = tokio::time::Instant::now() + Duration::from_secs(86_400);
    let refused = cluster.node(3).read_until((), day).await;
    assert_eq!(refused, Err(ReadError::Rejected(Rejection::Witness)));
    assert!(cluster.node(3).read_local(()).await.unwrap().is_empty());
    cluster.stop_node(3).await;
    cluster.write(1, 100).await;
    cluster.start_node(3);
    for gone in [1, 2] {
        cluster.stop_node(gone).await;
        let value = 100 + gone;
        cluster.write(3 - gone, value).await;
        cluster.start_node(gone);
        let held = cluster.node(gone).read(()).await.unwrap();
        assert!(held.starts_with(&expected) && held.contains(&value));
    }
}
