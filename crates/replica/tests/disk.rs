//! A disk that fails: the node stops before it acknowledges anything more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{Cluster, Node};
use crate::hooked_disk::Hooked;
use quorate::{ProposeError, Stopped};
use quorate_wal::{DiskOp, OsDisk};

/// Moves a node to a disk whose syncs fail once the returned flag is set.
async fn on_failing_disk(cluster: &mut Cluster, node: u64) -> (Node, Arc<AtomicBool>) {
    let fails = Arc::new(AtomicBool::new(false));
    let has_died = Arc::clone(&fails);
    let disk = OsDisk::open(cluster.data_dir(node)).unwrap();
    let disk = Hooked::new(disk, move |operation, _, _| {
        if matches!(operation, DiskOp::Sync | DiskOp::SyncDir) && has_died.load(Ordering::SeqCst) {
            Err(io::Error::other("this disk has died"))
        } else {
            Ok(())
        }
    });
    (cluster.move_to_disk(node, disk).await, fails)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_stops_the_node_before_it_acknowledges() {
    let mut cluster = Cluster::start(1);
    let (node, fails) = on_failing_disk(&mut cluster, 1).await;
    node.propose(1).await.unwrap();

    fails.store(true, Ordering::SeqCst);
    let proposed = node.propose(2).await;
    let Err(ProposeError::Stopped(Stopped::Failed(why))) = &proposed else {
        panic!("2 was answered by {proposed:?}");
    };
    assert!(why.contains("this disk has died"), "{why}");
    assert!(matches!(node.closed().await, Stopped::Failed(_)));
    assert_eq!(node.apply_error(), None);
    assert!(matches!(node.failure(), Some(Stopped::Failed(_))));
    assert!(node.read(()).await.is_err());

    cluster.start_node(1);
    let values = cluster.node(1).read(()).await.unwrap();
    assert_eq!(values.first(), Some(&1), "what was acknowledged is there");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_without_a_node_whose_disk_died() {
    let mut cluster = Cluster::start_written(3, |config| config).await;
    let leader = cluster.leader().await;
    let (dying, fails) = on_failing_disk(&mut cluster, leader).await;
    assert_eq!(dying.read(()).await.unwrap(), [1]);

    fails.store(true, Ordering::SeqCst);
    cluster.nodes.remove(&leader);
    let survivor = *cluster.nodes.keys().next().unwrap();
    cluster.write(survivor, 2).await;
    cluster.write(survivor, 3).await;
    cluster.all_hold(&[1, 2, 3]).await;
    assert!(matches!(dying.closed().await, Stopped::Failed(_)));
}
