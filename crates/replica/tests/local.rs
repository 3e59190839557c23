//! Replicas without sockets and files: the same promises, as long as the process lives.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{Journal, Node, TIMEOUT, assert_says, eventually, local_config, machine};
use quorate::config::{DriftBound, SnapshotPolicy};
use quorate::raft::Status;
use quorate::{Config, Consistency, LocalNetwork, NodeId, Replica, Stopped, Typed};

fn start(node: u64, network: &LocalNetwork) -> Node {
    Replica::start_local(config(node), Typed::<Journal>::default(), network).unwrap()
}

fn config(node: u64) -> Config {
    let mut config = local_config(node, 1..=3);
    config.tick = Duration::from_millis(10);
    config.limits.retained_entries = 10;
    config.limits.window_bytes = 100;
    config.snapshots = SnapshotPolicy {
        every_entries: 50,
        every_bytes: 1 << 20,
    };
    config
}

async fn applied(node: &Node, index: u64) {
    let mut status = node.watch_status();
    let waited = status.wait_for(|status| status.applied_index.0 >= index);
    tokio::time::timeout(TIMEOUT, waited).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_comes_late_has_the_snapshot_and_the_rest() {
    let network = LocalNetwork::new();
    let nodes = [start(1, &network), start(2, &network)];
    for value in 0..200 {
        write(&nodes[0], value).await;
    }
    // Both must have let go of the log's beginning: only a snapshot can help the third.
    for node in &nodes {
        let mut status = node.watch_status();
        status.wait_for(|status| status.base.index.0 > 0).await.unwrap();
    }
    let late = start(3, &network);
    write(&late, 200).await;
    applied(&late, 200).await;
    let expected: Vec<u64> = (0..=200).collect();
    assert_eq!(journal(&late).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_go_on_when_the_third_has_ended() {
    let network = LocalNetwork::new();
    let mut nodes = vec![start(1, &network), start(2, &network), start(3, &network)];
    write(&nodes[0], 1).await;
    assert_eq!(nodes.remove(0).shutdown().await, Stopped::Shutdown);
    for (node, value) in nodes.iter().zip(2..) {
        follows_another_than(node, NodeId(1)).await;
        write(node, value).await;
    }
    assert_eq!(journal(&nodes[1]).await, [1, 2, 3]);
    assert_eq!(nodes[1].peer_address(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_leases_every_node_answers_at_every_consistency() {
    let network = LocalNetwork::new();
    let start = |node| {
        let config = config(node).leases(DriftBound(10_000));
        Replica::start_local(config, Typed::<Journal>::default(), &network).unwrap()
    };
    let mut nodes: Vec<Node> = [1, 2, 3].map(start).into();
    let mut expected = Vec::new();
    for round in 0..2 {
        for value in 10 * round..10 * round + 10 {
            write(&nodes[0], value).await;
            expected.push(value);
            for node in &nodes {
                for consistency in [Consistency::Lease, Consistency::Linearizable] {
                    assert_eq!(
                        without_fences(node.query((), consistency).await.unwrap()),
                        expected
                    );
                }
            }
        }
        let known = || async { nodes[0].status().await.unwrap().leader };
        let leader = eventually("a leader is known", known).await;
        let position = nodes.iter().position(|node| node.node() == leader).unwrap();
        let local = without_fences(nodes[position].query((), Consistency::Local).await.unwrap());
        assert_eq!(local, expected, "the leader has applied what it has acknowledged");
        // The next leader must have a lease of its own, and what the one before acknowledged.
        if round == 0 {
            nodes.remove(position).shutdown().await;
            follows_another_than(&nodes[0], leader).await;
        }
    }
}

async fn follows_another_than(node: &Node, gone: NodeId) {
    let lives = |status: &Arc<Status>| status.leader.is_some_and(|leader| leader != gone);
    node.watch_status().wait_for(lives).await.unwrap();
}

/// Proposes until the value is in the journal, once.
async fn write(node: &Node, value: u64) {
    while node.propose(value).await.is_err() {
        // A command that follows shows what has become of the first.
        while node.propose(FENCE).await.is_err() {
            assert_eq!(node.failure(), None);
        }
        if journal(node).await.contains(&value) {
            return;
        }
    }
}

async fn journal(node: &Node) -> Vec<u64> {
    loop {
        assert_eq!(node.failure(), None);
        if let Ok(values) = node.read(()).await {
            return without_fences(values);
        }
    }
}

fn without_fences(mut values: Vec<u64>) -> Vec<u64> {
    values.retain(|value| *value != FENCE);
    values
}

const FENCE: u64 = u64::MAX;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_learns_nothing_until_the_network_heals() {
    let network = LocalNetwork::new();
    let nodes = [1, 2, 3].map(|node| start(node, &network));
    write(&nodes[0], 1).await;
    let cuts: [&dyn Fn(); 2] = [&|| network.isolate(1), &|| {
        (2..=3).for_each(|other| network.cut(other, 1))
    }];
    for (cut, value) in cuts.into_iter().zip(2..) {
        cut();
        follows_another_than(&nodes[1], NodeId(1)).await;
        write(&nodes[1], value).await;
        let local = nodes[0].query((), Consistency::Local).await.unwrap();
        assert!(!local.contains(&value), "{local:?}");
        network.heal();
        assert_eq!(journal(&nodes[0]).await, Vec::from_iter(1..=value));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_all_end_start_again_with_their_data() {
    let network = LocalNetwork::new();
    let mut written = 0;
    // Before the first snapshot and after it, with and without a stop in good order.
    for (round, count) in [3, 3, 70, 3, 0].into_iter().enumerate() {
        let nodes = [1, 2, 3].map(|node| start(node, &network));
        for _ in 0..count {
            write(&nodes[0], written).await;
            written += 1;
        }
        for node in &nodes {
            assert_eq!(journal(node).await, Vec::from_iter(0..written));
        }
        for node in nodes.iter().filter(|_| round == 3) {
            node.shutdown().await;
        }
    }
}

// It panics at what is odd, as a user's machine may by mistake.
machine!(
    EvenOnly { sum: u64 },
    u64,
    |state, command| {
        assert!(command.is_multiple_of(2), "{command} is odd");
        state.sum += command;
        true
    },
    state.sum
);

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_panics_is_told_where_and_what_to_do() {
    let mut config = local_config(1, [1]);
    config.tick = Duration::from_millis(10);
    let machine = Typed::<EvenOnly>::default();
    let node = Replica::start_local(config, machine, &LocalNetwork::new()).unwrap();
    node.propose(2).await.unwrap();
    node.propose(3).await.unwrap_err();
    let why = node.closed().await.to_string();
    assert_says(why, &["panicked at entry ", "fix `apply` and restart"]);
}
