//! Three processes under load while nodes are killed and left behind.

use crate::harness::cluster::Cluster;
use crate::harness::faults::{kill, roll};
use crate::harness::living::SurvivorClients;
use crate::harness::verify::{agreement, check_record};
use crate::harness::workload::Workload;
use crate::support::{TIMING, on_cluster, until};
use anyhow::ensure;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

#[test]
fn acknowledged_writes_survive_kill_9_of_every_node() {
    on_cluster(3, TIMING, async |cluster| {
        let workload = Workload::start(&cluster.clients(), 2).await?;
        for turn in 0..6 {
            kill(cluster, turn % 3, Duration::from_millis(200)).await?;
        }
        let record = workload.stop().await;
        cluster.check_running()?;
        let state = agreement(&cluster.clients()).await?;
        ensure!(
            record.acknowledged() > 0 && record.reads > 0,
            "the workload did nothing"
        );
        check_record(&record, &state)
    });
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn no_call_at_a_living_member_fails_when_the_leader_is_killed() {
    on_cluster(3, TIMING, async |cluster| {
        let living = SurvivorClients::start(cluster);
        for _ in 0..5 {
            living.kill_leader(cluster, Duration::from_millis(500)).await?;
        }
        let endured = living.stop().await;
        ensure!(
            endured.failures.is_empty(),
            "calls at living members failed: {:#?}",
            endured.failures
        );
        Ok(())
    });
}

#[test]
fn nodes_restarted_one_after_the_other_lose_nothing() {
    on_cluster(3, TIMING, async |cluster| {
        let leader = cluster.leader().await?;
        let workload = Workload::start(&cluster.clients(), 2).await?;
        for node in cluster.others(leader).into_iter().chain([leader]) {
            roll(cluster, node, &workload).await?;
        }
        let record = workload.stop().await;
        let state = agreement(&cluster.clients()).await?;
        ensure!(record.acknowledged() > 0, "the workload did nothing");
        check_record(&record, &state)
    });
}

#[test]
fn all_killed_at_once_find_their_data() {
    on_cluster(3, TIMING, async |cluster| {
        let workload = Workload::start(&cluster.clients(), 2).await?;
        more_writes(&workload, 100).await?;
        for node in 0..3 {
            cluster.kill(node)?;
        }
        let record = workload.stop().await;
        for node in 0..3 {
            cluster.restart(node)?;
        }
        cluster.leader().await?;
        check_record(&record, &agreement(&cluster.clients()).await?)
    });
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_follower_whose_log_is_gone_catches_up_by_snapshot_while_writes_go_on() {
    let flags = format!("{TIMING} --snapshot-count 50");
    on_cluster(3, &flags, async |cluster| {
        let leader = cluster.leader().await?;
        let follower = (leader + 1) % 3;
        let workload = Workload::start(&cluster.clients(), 2).await?;
        cluster.kill(follower)?;
        more_writes(&workload, 2000).await?;
        let snapshots = snapshots(cluster, follower)?;
        // The node takes no snapshots of its own now, so any new one came from the leader.
        cluster.restart_with(follower, &["--snapshot-count", "1000000000"])?;
        cluster.caught_up(follower).await?;
        let received = self::snapshots(cluster, follower)?;
        ensure!(
            !received.is_subset(&snapshots),
            "no snapshot was received: {received:?}"
        );
        let record = workload.stop().await;
        cluster.check_running()?;
        check_record(&record, &agreement(&cluster.clients()).await?)
    });
}

/// The names of the snapshots that a node has.
fn snapshots(cluster: &Cluster, node: usize) -> anyhow::Result<BTreeSet<OsString>> {
    let entries = std::fs::read_dir(cluster.data_dir(node).join("snapshots"))?;
    entries.map(|entry| Ok(entry?.file_name())).collect()
}

/// Waits for `count` more writes. The timeout applies to each hundred, so that a busy machine does not fail the test.
async fn more_writes(workload: &Workload, count: usize) -> anyhow::Result<()> {
    let end = workload.acknowledged() + count;
    while workload.acknowledged() < end {
        let goal = end.min(workload.acknowledged() + 100);
        until("writes go on", async || Ok(workload.acknowledged() >= goal)).await?;
    }
    Ok(())
}
