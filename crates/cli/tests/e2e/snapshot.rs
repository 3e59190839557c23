//! `quorate snapshot` against real nodes: saved, killed, restored, started.

use crate::bad_input::fails;
use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::support::{assert_says, quorate, started};
use anyhow::{Context, ensure};
use quorate_etcd_api::mvccpb::KeyValue;
use serde_json::Value;
use std::fs;
use std::path::Path;

fn save(cluster: &Cluster, node: usize, file: &Path) -> anyhow::Result<Value> {
    let file = file.display();
    let endpoint = cluster.endpoint(node);
    let words = format!("snapshot save {file} --endpoints {endpoint} --output json");
    Ok(serde_json::from_str(&run(&mut quorate(&words))?)?)
}

/// All keys as a node serves them, once it does.
async fn everything(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<KeyValue>> {
    let client = cluster.client(node);
    let read = || client.everything(0);
    eventually("a node serves its keys", read).await
}

/// Restores a node's directory in the place of the one that it had.
fn restore(cluster: &Cluster, node: usize, file: &Path) -> anyhow::Result<Value> {
    fs::remove_dir_all(cluster.data_dir(node)).context("the directory that is to be replaced")?;
    let words = format!("{} --output json", restore_line(cluster, node, file));
    Ok(serde_json::from_str(&run(&mut quorate(&words))?)?)
}

/// The command that restores the directory of a node from `file`.
pub(crate) fn restore_line(cluster: &Cluster, node: usize, file: &Path) -> String {
    format!(
        "snapshot restore {} --name {} --data-dir {} --initial-advertise-peer-urls {} --initial-cluster {}",
        file.display(),
        cluster.name(node),
        cluster.data_dir(node).display(),
        cluster.peer_url(node),
        cluster.initial_cluster(cluster.size())
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_come_back_from_one_file_after_all_was_lost() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = started(3, "").await?;
    everything(&cluster, 0).await?;
    let bench = format!(
        "bench put --total 500 --clients 25 --key-space 60 --endpoints {}",
        cluster.endpoint(0)
    );
    run(&mut quorate(&bench))?;
    let file = dir.path().join("backup.db");
    cluster.caught_up(1).await?;
    let before = everything(&cluster, 1).await?;
    let saved = save(&cluster, 1, &file)?;
    for node in 0..3 {
        cluster.kill(node)?;
    }
    let mut ids = Vec::new();
    for node in 0..3 {
        let restored = restore(&cluster, node, &file)?;
        ensure!(
            restored["keys"] == 60 && restored["revision"] == saved["revision"],
            "{restored}"
        );
        ids.push(restored["clusterId"].clone());
        cluster.restart(node)?;
    }
    ensure!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    cluster.leader().await?;
    for node in 0..3 {
        let after = everything(&cluster, node).await?;
        ensure!(after == before, "node {node} differs");
        let again = save(&cluster, node, &dir.path().join("again.db"))?;
        ensure!(again["revision"] == saved["revision"], "{again}");
    }
    // A node goes on by what its directory says, as any other.
    cluster.kill(2)?;
    cluster.restart(2)?;
    let after = everything(&cluster, 2).await?;
    ensure!(after == before, "it differs after a kill");
    let left: Vec<_> = fs::read_dir(dir.path())?.filter_map(Result::ok).collect();
    ensure!(left.len() == 2, "{left:?}");
    Ok(())
}

#[test]
fn mistakes_are_said_in_one_line_and_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("text.db"), vec![b'x'; 8224]).unwrap();
    for (words, expected) in [
        ("status $dir/missing.db", "missing.db: No such file"),
        ("status $dir/text.db", "is corrupt: SHA-256 mismatch"),
        (
            "restore $dir/text.db --data-dir $dir/data",
            "is corrupt: SHA-256 mismatch",
        ),
        (
            "restore $dir/text.db --data-dir $dir/data --skip-hash-check",
            "not a bbolt database",
        ),
        ("restore $dir/text.db --mark-compacted", "--bump-revision"),
        (
            "restore $dir/text.db --name a --initial-cluster b=http://b:1",
            "no member named \"a\"",
        ),
        (
            "save $dir/new.db --endpoints 127.0.0.1:1",
            "cannot reach http://127.0.0.1:1",
        ),
    ] {
        let words = words.replace("$dir", dir.path().to_str().unwrap());
        assert_says(fails(&format!("snapshot {words}")), &[expected]);
    }
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        1,
        "only the text is there"
    );
}
