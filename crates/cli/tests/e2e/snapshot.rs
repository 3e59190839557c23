//! `quorate snapshot` against real nodes: saved, killed, restored, started.

use crate::bad_input::fails;
use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::support::{TIMING, assert_refused, assert_says, ctl, endpoints, quorate, started};
use anyhow::{Context, ensure};
use quorate_etcd_api::mvccpb::KeyValue;
use serde_json::Value;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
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
fn restore(cluster: &Cluster, node: usize, file: &Path, flags: &str) -> anyhow::Result<Value> {
    fs::remove_dir_all(cluster.data_dir(node)).context("the directory that is to be replaced")?;
    let words = format!("{} {flags} --output json", restore_line(cluster, node, file));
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
        let restored = restore(&cluster, node, &file, "--bump-revision 0")?;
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

#[tokio::test(flavor = "multi_thread")]
async fn separate_restores_agree_and_cancel_resumed_watches() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    let mut cluster = started(3, "").await?;
    cluster.client(0).put_until_answered("key", "saved").await?;
    save(&cluster, 0, &file)?;
    let seen = cluster.client(0).put_until_answered("key", "lost").await?;
    for node in 0..3 {
        cluster.kill(node)?;
    }
    for node in 0..3 {
        restore(&cluster, node, &file, "")?;
        cluster.restart(node)?;
    }
    for node in 0..3 {
        let revision = cluster.client(node).put_until_answered("key", "new").await?;
        ensure!(revision > seen, "revision {revision} was reused");
    }
    let watch = ctl(&cluster, 0, &["watch", "key", &format!("--rev={}", seen + 1)]);
    assert_refused(watch, &["required revision has been compacted"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn second_restore_of_a_file_passes_the_revisions_of_the_first() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    let mut cluster = started(1, "").await?;
    save(&cluster, 0, &file)?;
    for _ in 0..2 {
        let seen = cluster.client(0).put_until_answered("key", "lost").await?;
        cluster.kill(0)?;
        let restored = restore(&cluster, 0, &file, "")?;
        ensure!(restored["revision"].as_i64() > Some(seen), "{restored}");
        cluster.restart(0)?;
        cluster.leader().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_quorum_saves_only_on_request() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    let mut cluster = started(3, TIMING).await?;
    cluster.client(0).put_until_answered("key", "value").await?;
    cluster.kill(1)?;
    cluster.kill(2)?;

    assert_refused(
        save(&cluster, 0, &file),
        &["every acknowledged write", "--allow-stale"],
    );
    let with_ctl = ctl(&cluster, 0, &["snapshot", "save", &file.to_string_lossy()]);
    assert_refused(with_ctl, &["--allow-stale"]);
    ensure!(!file.exists());

    let stale = format!(
        "snapshot save {} --allow-stale {}",
        file.display(),
        endpoints(&cluster, [0])
    );
    run(&mut quorate(&stale))?;
    assert_says(fails(&stale), &["may have older data"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn save_destroys_no_better_file() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    let mut cluster = started(1, "").await?;

    // A leftover of another program must not make the snapshot readable by other users.
    let leftover = dir.path().join("backup.db.part");
    fs::write(&leftover, "old")?;
    fs::set_permissions(&leftover, Permissions::from_mode(0o666))?;
    save(&cluster, 0, &file)?;
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    cluster.client(0).put_until_answered("key", "value").await?;
    save(&cluster, 0, &file)?;
    let best = fs::read(&file)?;

    let notes = dir.path().join("notes.txt");
    fs::write(&notes, "keep me")?;
    assert_refused(save(&cluster, 0, &notes), &["not an intact snapshot file"]);
    assert_refused(save(&started(1, "").await?, 0, &file), &["another cluster"]);

    cluster.kill(0)?;
    let data = cluster.data_dir(0);
    let offline = |to: &Path| {
        fails(&format!(
            "snapshot save {} --data-dir {}",
            to.display(),
            data.display()
        ))
    };
    assert_says(offline(&file), &["may have older data"]);
    let wal = fs::read_dir(data.join("wal"))?.next().context("no WAL file")??;
    assert_says(offline(&wal.path()), &["inside the data directory"]);

    // With the same flags, a wiped member creates an empty cluster that has the same ID.
    fs::remove_dir_all(&data)?;
    cluster.restart(0)?;
    everything(&cluster, 0).await?;
    assert_refused(save(&cluster, 0, &file), &["it has revision 2"]);
    ensure!(fs::read(&file)? == best && fs::read(&notes)? == b"keep me");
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
        ("restore $dir/text.db --bump-revision many", "--bump-revision"),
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
