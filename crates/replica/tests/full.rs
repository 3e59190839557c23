//! A full disk: the node waits for room, and goes on.

use crate::common::{Cluster, Node, TIMEOUT, logged, until};
use quorate::health::Cause;
use quorate_wal::{Disk, MemDisk, OpenMode};
use tokio::time::timeout;

/// Proposes from `value` on until one finds no room; that one waits on.
async fn propose_while_there_is_room(node: &Node, mut value: u64) -> (u64, tokio::task::JoinHandle<usize>) {
    loop {
        let proposer = node.clone();
        let mut proposal = tokio::spawn(async move { proposer.propose(value).await.unwrap() });
        let waits_for_room = until("the proposal ends or waits for room", async || {
            let verdict = node.health();
            let mut obstacles = verdict.obstacles();
            obstacles.any(|finding| finding.cause == Cause::DiskFull)
        });
        tokio::select! {
            biased;
            done = &mut proposal => assert_eq!(done.unwrap() as u64, value + 1),
            () = waits_for_room => return (value, proposal),
        }
        value += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_full_waits_and_goes_on_by_itself() {
    let mut cluster = Cluster::start_with(1, |mut config| {
        config.segment_bytes = 64 << 10;
        config.limits.max_command_bytes = 16 << 10;
        config.limits.max_message_bytes = 16 << 10;
        config.snapshots.every_entries = 50;
        config.limits.retained_entries = 10;
        config
    });
    let disk = MemDisk::new();
    let node = cluster.move_to_disk(1, disk.clone()).await;
    for value in 0..20 {
        node.propose(value).await.unwrap();
    }
    disk.set_capacity(0);
    let (value, waiting) = propose_while_there_is_room(&node, 20).await;
    assert!(value > 40, "{value}: the log has a reserve");
    assert!(node.failure().is_none(), "{:?}", node.failure());
    let held = node.read_local(()).await.unwrap();
    assert_eq!(held.len() as u64, value, "what was not written was not applied");

    disk.clear_faults();
    waiting.await.unwrap();
    for value in value + 1..value + 200 {
        node.propose(value).await.unwrap();
    }
    let mut status = node.watch_status();
    status
        .wait_for(|status| status.snapshot.index.0 > value)
        .await
        .unwrap();

    // A start needs no room either, once the log has its reserve again.
    until("the log has its reserve", async || {
        node.disk_room().unwrap().has_log_reserve
    })
    .await;
    node.shutdown().await;
    disk.set_capacity(0);
    let node = cluster.move_to_disk(1, disk.clone()).await;
    assert_eq!(node.read(()).await.unwrap(), (0..value + 200).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_was_asked_for_is_written_once_there_is_room() {
    let mut cluster = Cluster::start(1);
    let disk = MemDisk::new();
    let node = cluster.move_to_disk(1, disk.clone()).await;
    for value in 0..20 {
        node.propose(value).await.unwrap();
    }
    disk.set_capacity(0);
    let id = node.trigger_snapshot().await.unwrap().unwrap();
    logged(&["not enough disk space to save a snapshot", &format!("id={id}")]).await;
    assert_eq!(
        node.watch_status().borrow().snapshot.index.0,
        0,
        "there was no room"
    );
    disk.clear_faults();
    let mut status = node.watch_status();
    let saved = status.wait_for(|status| status.snapshot.index >= id.index);
    timeout(TIMEOUT, saved).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn health_warns_before_the_disk_is_full() {
    let mut cluster = Cluster::start(1);
    let disk = MemDisk::new();
    let node = cluster.move_to_disk(1, disk.clone()).await;
    node.propose(0).await.unwrap();
    let has_warning = || {
        node.health()
            .findings
            .iter()
            .any(|finding| finding.cause == Cause::DiskLow)
    };

    // Another program takes most of the disk.
    let other = disk.open("other".as_ref(), OpenMode::CreateNew).unwrap();
    other.allocate(64 << 20).unwrap();
    let used = u64::MAX - disk.free().unwrap();
    disk.set_capacity(used + used / 5);
    until("health warns", async || has_warning()).await;
    node.propose(1).await.unwrap();
    let space = node.health().members[&node.node()].disk_space.unwrap();
    assert_eq!(space.total_bytes, used + used / 5);

    disk.clear_faults();
    until("the warning ends", async || !has_warning()).await;
}
