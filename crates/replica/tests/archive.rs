//! The continuous backup of real nodes, in a folder. `crates/archive` has the simulation of its rules.

use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use quorate::archive::{ArchiveConfig, ArchiveError, Moment, Span};
use quorate::backup::BackupError;
use quorate::error::Conflict;
use quorate::health::Cause;
use quorate::machine::Large;
use quorate::{Config, LocalNetwork, Machine, Replica, StartError, Typed};

use crate::backup::{Texts, alone};
use crate::common::{Cluster, Journal, Scratch, eventually, until};

pub(crate) fn archive_in(folder: &Path) -> ArchiveConfig {
    // With this retention, a successor waits 12 seconds for its predecessor.
    ArchiveConfig::new(folder.to_str().unwrap())
        .unwrap()
        .retention(Duration::from_secs(60))
}

async fn spans(archive: &ArchiveConfig) -> Vec<Span> {
    let archive = archive.open().unwrap();
    let verify = move || archive.verify(&mut |_| ControlFlow::Continue(()));
    let survey = tokio::task::spawn_blocking(verify).await.unwrap().unwrap();
    assert_eq!(survey.damage, []);
    survey.spans
}

/// Waits until the newest lineage has the given number, and everything that the node has committed. Returns its last revision.
pub(crate) async fn shipped<M: Machine>(node: &Replica<M>, archive: &ArchiveConfig, lineage: u64) -> u64 {
    let index = node.status().await.unwrap().commit_index.0;
    eventually("the backup has all entries", || async {
        let newest = spans(archive).await.pop()?;
        (newest.lineage == lineage && newest.last.revision >= index).then_some(newest.last.revision)
    })
    .await
}

async fn trouble<M: Machine>(node: &Replica<M>, words: &str) {
    until(words, async || {
        let verdict = node.health();
        let mut findings = verdict.findings.iter();
        findings.any(|it| it.cause == Cause::BackupBehind && it.detail.contains(words))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_continues_the_lineage_and_a_restored_copy_leaves_it_alone() {
    let (mut cluster, folder) = (Cluster::prepare(3, 3, |config| config), Scratch::new());
    let archive = archive_in(folder.path());
    let start =
        |cluster: &mut Cluster, node| cluster.start_from(cluster.config(node).archive(archive.clone()));
    (1..=3).for_each(|node| start(&mut cluster, node));
    let first = cluster.leader().await;
    cluster.all_have_met().await;
    cluster.write(first, 1).await;
    let early = shipped(cluster.node(first), &archive, 1).await;
    cluster.write(first, 2).await;
    cluster.stop_node(first).await;
    let second = cluster.leader().await;
    cluster.write(second, 3).await;
    shipped(cluster.node(second), &archive, 1).await;
    let follower = cluster.node(cluster.follower().await);
    until("a follower knows that all is safe", async || {
        follower.health().backup_lag == Some(Duration::ZERO)
    })
    .await;

    for node in Vec::from_iter(cluster.nodes.keys().copied()) {
        cluster.stop_node(node).await;
    }
    for node in 1..=3 {
        fs::remove_dir_all(cluster.data_dir(node)).unwrap();
        let config = cluster.config(node);
        config
            .restore_archive(&archive, Moment::Revision(early), Typed::<Journal>::default)
            .unwrap();
    }
    (1..=3).for_each(|node| start(&mut cluster, node));
    cluster.write(1, 4).await;
    assert_eq!(cluster.node(2).read(()).await.unwrap(), [1, 4]);
    trouble(cluster.node(1), "backup of another cluster").await;
    assert_eq!(spans(&archive).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_folder_stops_no_command_and_the_backup_catches_up_without_a_gap() {
    let files = Scratch::new();
    let (folder, disk) = (files.path().join("backup"), files.path().join("disk"));
    let (key, archive) = (files.path().join("key"), archive_in(&folder));
    fs::write(&key, "0123456789abcdef0123456789abcdef\n").unwrap();
    fs::create_dir(&disk).unwrap();
    symlink(&disk, &folder).unwrap();
    let archive = archive.key_file(key);
    let mut config = alone(&files.path().join("old")).archive(archive.clone());
    config.limits.retained_entries = 0;
    let node = config.machine(Texts::default()).start().unwrap();
    node.propose((0, Some("first".into()))).await.unwrap();
    shipped(&node, &archive, 1).await;

    fs::remove_file(&folder).unwrap();
    // A lone member keeps its log back to the older of its two snapshots, which are both later than the backup.
    for key in 1..=3 {
        node.propose((key, Some(format!("text {key}")))).await.unwrap();
        node.backup(files.path().join("unused")).await.unwrap();
    }
    trouble(&node, "does not exist").await;
    assert!(node.health().serves());
    symlink(&disk, &folder).unwrap();
    shipped(&node, &archive, 1).await;
    let expected = node.read(()).await.unwrap();
    node.shutdown().await;

    let config = alone(&files.path().join("new"));
    let other_kind = config.restore_archive(&archive, Moment::Latest, Typed::<Journal>::default);
    assert!(
        matches!(other_kind, Err(BackupError::Archive(ArchiveError::OtherKind(_)))),
        "{other_kind:?}"
    );
    let no_key = config.restore_archive(&archive_in(&folder), Moment::Latest, Large::<Texts>::default);
    assert!(
        matches!(no_key, Err(BackupError::Archive(ArchiveError::NeedsKey))),
        "{no_key:?}"
    );
    config
        .restore_archive(&archive, Moment::Latest, Large::<Texts>::default)
        .unwrap();
    let node = config.machine(Texts::default()).start().unwrap();
    assert_eq!(node.read(()).await.unwrap(), expected);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_begun_again_with_the_same_settings_changes_nothing() {
    let (files, folder) = (Scratch::new(), Scratch::new());
    let archive = archive_in(folder.path());
    let start = |name| {
        alone(&files.path().join(name))
            .archive(archive.clone())
            .start::<Journal>()
    };
    let node = start("old").unwrap();
    node.propose(1).await.unwrap();
    shipped(&node, &archive, 1).await;
    node.shutdown().await;
    let before = spans(&archive).await;

    let refusal = start("new").unwrap_err();
    assert!(
        matches!(
            refusal,
            StartError::Refused {
                conflict: Conflict::BackupExists,
                ..
            }
        ),
        "{refusal}"
    );
    assert!(!files.path().join("new").exists());

    // A cluster that was bootstrapped without the backup gets past that check.
    let node = alone(&files.path().join("new")).start::<Journal>().unwrap();
    node.propose(1).await.unwrap();
    node.shutdown().await;
    let node = start("new").unwrap();
    for value in 1..10 {
        node.propose(value).await.unwrap();
    }
    trouble(&node, "another cluster").await;
    node.shutdown().await;
    assert_eq!(spans(&archive).await, before);
}

#[test]
fn settings_that_cannot_work_are_refused_at_the_start() {
    let files = Scratch::new();
    let archive = archive_in(files.path());
    let local = Config::new(1).peers([(1, "")]).archive(archive.clone());
    let error = Replica::start_local(local, Typed::<Journal>::default(), &LocalNetwork::new()).unwrap_err();
    assert!(error.to_string().contains("LocalNetwork"), "{error}");
    let config = alone(&files.path().join("data")).archive(archive.key_file("a key in place of its file"));
    let error = config.start::<Journal>().unwrap_err().to_string();
    assert!(
        error.contains("the key file") && !error.contains("in place"),
        "{error}"
    );
}

#[test]
fn backup_inside_the_data_directory_is_refused() {
    let files = Scratch::new();
    let data_dir = files.path().join("data");
    let config =
        alone(&data_dir).archive(ArchiveConfig::new(&data_dir.join("backup").to_string_lossy()).unwrap());
    let error = config.start::<Journal>().unwrap_err().to_string();
    assert!(error.contains("is inside the data directory"), "{error}");
    assert!(!data_dir.exists());
}
