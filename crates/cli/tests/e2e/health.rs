//! Health while members are frozen: what `ctl endpoint health` and the log say.

use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::space::health;
use crate::support::{STEADY, binary, endpoints, on_cluster, quorate, until};
use anyhow::ensure;
use std::process::Command;

/// Waits until `ctl endpoint health` ends as `is_healthy` says, and its messages are as `check` wants them.
async fn until_told(
    cluster: &Cluster,
    node: usize,
    is_healthy: bool,
    check: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let endpoint = cluster.endpoint(node).to_string();
    eventually("the verdict", async || {
        let words = ["ctl", "--endpoints", &endpoint, "endpoint", "health"];
        let output = Command::new(binary()).args(words).output()?;
        let told = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success() == is_healthy && check(&told),
            "{output:?}"
        );
        Ok(())
    })
    .await
}

#[test]
fn remote_status_reports_a_killed_leader_at_once() {
    on_cluster(3, "", async |cluster| {
        let all = endpoints(cluster, 0..3);
        eventually("the cluster is healthy", async || {
            run(&mut quorate(&format!("status {all}")))
        })
        .await?;
        let leader = cluster.leader().await?;
        let survivor = cluster.others(leader)[0];
        cluster.kill(leader)?;
        cluster
            .client(survivor)
            .put_until_answered("key", "value")
            .await?;
        for asked in [all, endpoints(cluster, [survivor])] {
            let output = quorate(&format!("status {asked}")).output()?;
            ensure!(!output.status.success(), "{output:?}");
        }
        Ok(())
    });
}

#[test]
fn frozen_members_are_named_by_the_one_that_is_reached() {
    on_cluster(3, STEADY, async |cluster| {
        let leader = cluster.leader().await?;
        let others = cluster.others(leader);
        let frozen = |index: usize| format!("member {:?} is unreachable", cluster.name(others[index]));

        // Until a starting cluster has been healthy once, absent members are not logged as warnings.
        until("the cluster is healthy", async || {
            Ok(health(cluster, leader)?["state"] == "well")
        })
        .await?;
        cluster.freeze(others[0])?;
        let before = cluster.log(others[0])?.len();
        let warning = format!("Warning: {}", frozen(0));
        until_told(cluster, leader, true, |told| told.contains(&warning)).await?;
        cluster.freeze(others[1])?;
        let names_both = |told: &str| told.contains(&frozen(0)) && told.contains(&frozen(1));
        until_told(cluster, leader, false, names_both).await?;
        let is_warning = |line: &&str| line.contains(" WARN ") && line.contains(&frozen(0));
        until("the warning is logged", async || {
            Ok(cluster.log(leader)?.lines().any(|line| is_warning(&line)))
        })
        .await?;
        let log = cluster.log(leader)?;
        ensure!(log.lines().filter(is_warning).count() == 1, "{log}");

        for node in &others {
            cluster.thaw(*node)?;
        }
        until_told(cluster, leader, true, str::is_empty).await?;
        let log = cluster.log(others[0])?;
        let blame = format!("member {:?} is unreachable", cluster.name(leader));
        ensure!(
            !log[before..].contains(&blame),
            "a member that was frozen blames another: {log}"
        );
        Ok(())
    });
}
