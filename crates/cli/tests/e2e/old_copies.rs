//! Data directories that are replaced by older copies, and logs that lose their end: no write is lost
//! silently.

mod shared_directory;

use crate::bad_bits::change;
use crate::harness::client::Consistency;
use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::support::{TIMING, assert_says, on_cluster};
use crate::way_back::newest;
use anyhow::{Context, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    run(Command::new("cp").arg("-r").args([from, to])).map(drop)
}

/// Copies of the directories of nodes that do not run, and puts them back.
struct Copies(tempfile::TempDir);

impl Copies {
    fn of(cluster: &Cluster, nodes: &[usize]) -> anyhow::Result<Self> {
        let copies = Self(tempfile::tempdir()?);
        for node in nodes {
            copy(&cluster.data_dir(*node), &copies.path_of(*node))?;
        }
        Ok(copies)
    }

    fn put_back(&self, cluster: &Cluster, node: usize) -> anyhow::Result<()> {
        fs::remove_dir_all(cluster.data_dir(node))?;
        copy(&self.path_of(node), &cluster.data_dir(node))
    }

    fn path_of(&self, node: usize) -> PathBuf {
        self.0.path().join(node.to_string())
    }
}

async fn put(cluster: &Cluster, node: usize, names: &str, count: usize) -> anyhow::Result<()> {
    let client = cluster.client(node);
    for number in 0..count {
        let key = format!("{names}{number}");
        eventually("a write", || client.put(&key, "here")).await?;
    }
    Ok(())
}

async fn has_all(cluster: &Cluster, node: usize, names: &str, count: usize) -> anyhow::Result<()> {
    let client = cluster.client(node);
    for number in 0..count {
        let key = format!("{names}{number}");
        // A follower may apply a write after it was acknowledged.
        eventually("a key that was written", async || {
            let found = client.get(&key, Consistency::Serializable).await?;
            ensure!(found.is_some(), "{key} was acknowledged, and node {node} lost it");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[test]
fn a_member_whose_directory_is_an_older_copy_says_so_and_ends() {
    on_cluster(3, TIMING, async |cluster| {
        cluster.terminate(0)?;
        let copies = Copies::of(cluster, &[0])?;
        cluster.restart(0)?;
        cluster.leader().await?;
        put(cluster, 0, "kept", 20).await?;
        cluster.terminate(0)?;
        copies.put_back(cluster, 0)?;
        // The others still know how far this node was after a restart of their own.
        for other in [1, 2] {
            cluster.terminate(other)?;
            cluster.restart(other)?;
        }
        cluster.leader_among(&[1, 2]).await?;
        for _ in 0..2 {
            cluster.restart(0)?;
            let (_, words) = cluster.until_ended(0).await?;
            assert_says(words, &["stale copy", "quorate recover"]);
        }
        has_all(cluster, 1, "kept", 20).await?;
        has_all(cluster, 2, "kept", 20).await
    });
}

#[test]
fn the_last_member_that_has_acknowledged_writes_keeps_them() {
    on_cluster(3, TIMING, async |cluster| {
        cluster.terminate(1)?;
        cluster.terminate(0)?;
        let copies = Copies::of(cluster, &[0])?;
        cluster.restart(0)?;
        cluster.leader_among(&[0, 2]).await?;
        put(cluster, 2, "kept", 20).await?;
        cluster.caught_up_with(2, &[0]).await?;
        cluster.terminate(0)?;
        cluster.terminate(2)?;
        copies.put_back(cluster, 0)?;
        // Neither of these two knows that the other has had more, so they go on without the writes.
        cluster.restart(0)?;
        cluster.restart(1)?;
        cluster.leader_among(&[0, 1]).await?;
        put(cluster, 1, "later", 5).await?;
        cluster.restart(2)?;
        assert_says(cluster.until_ended(0).await?.1, &["stale copy"]);
        has_all(cluster, 2, "kept", 20).await?;
        cluster.check_running()
    });
}

#[test]
fn a_log_that_lost_its_end_is_not_opened() {
    on_cluster(3, TIMING, async |cluster| {
        put(cluster, 0, "kept", 20).await?;
        cluster.caught_up(0).await?;
        cluster.terminate(0)?;
        overwrite_end(&cluster.data_dir(0).join("wal"))?;
        cluster.restart(0)?;
        let (_, words) = cluster.until_ended(0).await?;
        assert_says(words, &["the Raft log ends at entry", "quorate recover"]);
        has_all(cluster, 1, "kept", 20).await
    });
}

#[test]
fn directories_that_are_put_back_together_are_a_cluster_again() {
    on_cluster(3, TIMING, async |cluster| {
        put(cluster, 0, "kept", 5).await?;
        let all = [0, 1, 2];
        for node in all {
            cluster.terminate(node)?;
        }
        let copies = Copies::of(cluster, &all)?;
        // The first time the copies are what the nodes have just left behind, which looks like any restart.
        for names in ["lost", "new"] {
            for node in all {
                copies.put_back(cluster, node)?;
                cluster.restart(node)?;
            }
            cluster.leader().await?;
            has_all(cluster, 2, "kept", 5).await?;
            put(cluster, 1, names, 5).await?;
            for node in all {
                cluster.terminate(node)?;
            }
        }
        Ok(())
    });
}

/// Overwrites the last few sectors that the log has written with zeros.
fn overwrite_end(log: &Path) -> anyhow::Result<()> {
    let file = newest(log)?;
    let end = fs::read(&file)?.iter().rposition(|byte| *byte != 0);
    let end = end.context("it is empty")?;
    change(&file, (end / 512).saturating_sub(10) * 512..end + 1, |_| 0)
}
