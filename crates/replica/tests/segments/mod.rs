//! Real nodes whose machine keeps its records in segments: crashes, full disks, rot, and broken transfers.

mod damaged_snapshot;
mod relay;
#[path = "../../../node/tests/segments/shelf.rs"]
mod shelf;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use crate::common::{LOG, TIMEOUT, eventually, logged, until};
use quorate::machine::segments::Usage;
use quorate::storage::{OfflineDirectory, RESTORED, Snapshots};
use quorate::{Config, LocalNetwork, ProposeError, Replica};
use quorate_wal::{Disk, DiskOp, MemDisk};
use relay::Relay;
use shelf::{HEAD, OPTIONS, Shelf, at, numbers, record, shelf};

struct Member {
    config: Config,
    disk: MemDisk,
    relay: Arc<Relay>,
    node: Option<Replica<Shelf>>,
}

/// The members of a cluster, of which the first `running` are started.
async fn cluster<const N: usize>(running: usize) -> [Member; N] {
    LazyLock::force(&LOG);
    let (mut members, mut peers) = (Vec::new(), BTreeMap::new());
    for id in 1..=N as u64 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (relay, address) = Relay::start(listener.local_addr().unwrap()).await;
        peers.insert(id, address);
        let mut config = config(id).data_dir("in memory");
        config.listener = Some(Arc::new(listener));
        members.push(Member {
            config,
            disk: MemDisk::new(),
            relay,
            node: None,
        });
    }
    for member in &mut members {
        member.config = member.config.clone().peers(peers.clone());
    }
    members[..running].iter_mut().for_each(Member::start);
    members.try_into().ok().unwrap()
}

fn config(id: u64) -> Config {
    let mut config = Config::new(id);
    config.request_timeout = TIMEOUT;
    config.limits.retained_entries = 0;
    config.limits.max_command_bytes = 1024;
    config.limits.max_message_bytes = 64 << 10;
    config.segment_bytes = 1 << 20;
    config
}

impl Member {
    fn start(&mut self) {
        self.node =
            Some(Replica::start_on_disk(self.config.clone(), shelf(), Arc::new(self.disk.clone())).unwrap());
    }

    fn node(&self) -> &Replica<Shelf> {
        self.node.as_ref().unwrap()
    }

    /// Cuts the power: the node can write nothing more, and what it has not synced is lost.
    async fn crash(&mut self) {
        self.disk.lose_unsynced();
        let left = self.disk.fork();
        self.node.take().unwrap().shutdown().await;
        self.disk = left;
    }

    async fn usage(&self) -> Usage {
        self.node().read_local(()).await.unwrap().usage()
    }

    fn files_in(&self, folder: &str) -> Vec<PathBuf> {
        let names = self.disk.list(Path::new(folder)).unwrap();
        names.iter().map(|name| Path::new(folder).join(name)).collect()
    }

    fn remove(&self, files: &[PathBuf]) {
        for file in files {
            self.disk.remove(file).unwrap();
        }
    }

    /// Waits until the newest snapshot has this many sound records.
    async fn stores(&self, count: usize) {
        eventually("the snapshot is sound", || async {
            let snapshots = Snapshots::of(Arc::new(self.disk.fork()));
            let segments = snapshots.segments(*snapshots.ids().ok()?.last()?).ok()??;
            (segments
                .from(at(0))
                .ok()?
                .filter(|(_, read)| read.is_ok())
                .count()
                == count)
                .then_some(())
        })
        .await;
    }
}

async fn write(node: &Replica<Shelf>, command: (u64, u64)) {
    while let Err(error) = node.propose(command).await {
        assert!(matches!(error, ProposeError::Unknown), "{error}");
    }
}

/// Has the nodes replace their logs by snapshots.
async fn snapshot(nodes: &[&Replica<Shelf>]) {
    for node in nodes {
        node.read(()).await.unwrap();
        let id = eventually("a snapshot begins", || async {
            node.trigger_snapshot().await.unwrap()
        })
        .await;
        until("it is saved", async || {
            node.watch_status().borrow().snapshot.index >= id.index
        })
        .await;
    }
}

async fn count(node: &Replica<Shelf>) -> usize {
    let segments = node.read(()).await.unwrap();
    tokio::task::spawn_blocking(move || numbers(&segments).len())
        .await
        .unwrap()
}

#[tokio::test]
async fn all_members_lose_power_again_and_again() {
    let mut members = cluster::<3>(3).await;
    for round in 1..=4 {
        write(members[0].node(), (round * 1000, 2)).await;
        for member in &mut members {
            member.node().trigger_snapshot().await.unwrap();
            member.crash().await;
        }
        members.iter_mut().for_each(Member::start);
        for member in &members {
            assert_eq!(count(member.node()).await as u64, round * 500);
        }
    }
}

#[tokio::test]
async fn a_transfer_resumes_after_each_break_and_the_next_brings_only_the_news() {
    let [first, second, mut late] = cluster(2).await;
    write(first.node(), (5000, 1)).await;
    snapshot(&[first.node(), second.node()]).await;
    late.relay.breaks_after.store(5, Relaxed);
    late.start();
    assert_eq!(count(late.node()).await, 5000);
    let whole = late.relay.fetched_bytes.swap(0, Relaxed);
    assert!(late.relay.breaks.load(Relaxed) > 2 && (whole as u64) < 2 * first.usage().await.disk_bytes);

    late.crash().await;
    write(first.node(), (5100, 2)).await;
    snapshot(&[first.node(), second.node()]).await;
    late.start();
    assert_eq!(count(late.node()).await, 2550);
    assert!(late.relay.fetched_bytes.load(Relaxed) < whole / 10);
}

#[tokio::test]
async fn a_new_member_catches_up_while_the_others_write_and_make_snapshots() {
    let [mut first, mut second, mut late] = cluster(0).await;
    for member in [&mut first, &mut second] {
        member.config.snapshots.every_entries = 10;
        member.start();
    }
    write(first.node(), (3000, 1)).await;
    snapshot(&[first.node(), second.node()]).await;
    late.relay.breaks_after.store(5, Relaxed);
    late.start();
    let load = async {
        for number in 3001..=u64::MAX {
            write(first.node(), (number, 1)).await;
        }
    };
    // Only a member that applies the log itself learns the outcome of its command.
    tokio::select! {
    () = load => unreachable!(),
    () = write(late.node(), (1, 1)) => assert!(count(late.node()).await > 3000),
    }
}

#[tokio::test]
async fn rot_and_lost_files_are_repaired_from_the_others() {
    let [mut member, second, _third] = cluster(3).await;
    write(second.node(), (300, 1)).await;
    snapshot(&[member.node()]).await;
    // Nobody reads it, so the scrubber has to find it.
    let file = member.files_in("segments").remove(0);
    member.disk.flip(&file, 100, 1).unwrap();
    logged(&[
        file.to_str().unwrap(),
        "fetched an intact copy of the record from another member",
    ])
    .await;
    member.stores(300).await;
    assert_eq!(member.usage().await.repaired_records, 1);

    member.crash().await;
    member.remove(&member.files_in("segments"));
    member.start();
    assert_eq!(count(member.node()).await, 300);
    logged(&[".segment", "the file is missing"]).await;
    member.stores(300).await;
}

#[tokio::test]
async fn a_record_that_nobody_has_is_an_error() {
    let mut members = cluster::<2>(2).await;
    write(members[0].node(), (10, 1)).await;
    for member in &mut members {
        snapshot(&[member.node()]).await;
        member.crash().await;
        member.start();
    }
    let segments = members[0].node().read(()).await.unwrap();
    for member in &members {
        member.disk.flip(&member.files_in("segments")[0], 70, 1).unwrap();
    }
    let read = tokio::task::spawn_blocking(move || segments.place(at(1)).unwrap().unwrap().read());
    assert!(
        read.await
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains(".segment is corrupt")
    );
    logged(&["no other member has provided an intact copy", "backup"]).await;
    write(members[0].node(), (11, 1)).await;
}

#[tokio::test]
async fn a_full_disk_is_waited_for_and_an_idle_node_frees_its_garbage() {
    let [mut member] = cluster(1).await;
    write(member.node(), (500, 1)).await;
    member.disk.set_capacity(0);
    write(member.node(), (3000, 1)).await;
    assert!(member.usage().await.waiting_bytes > OPTIONS.waiting_limit);
    member.node().trigger_snapshot().await.unwrap();
    member.disk.clear_faults();
    member.stores(3000).await;

    let bytes = || {
        member
            .files_in("segments")
            .iter()
            .map(|file| member.disk.contents(file).map_or(0, |bytes| bytes.len()))
            .sum::<usize>()
    };
    let before = bytes();
    write(member.node(), (3000, 10)).await;
    until("the room is free", async || bytes() < before / 5).await;
    member.crash().await;
    member.start();
    assert_eq!(count(member.node()).await, 300);
}

#[tokio::test]
async fn a_failed_step_stops_the_node() {
    let [member] = cluster(1).await;
    write(member.node(), (1000, 1)).await;
    member.disk.fail_nth(DiskOp::Remove, 1);
    // The node may stop before it answers.
    let _ = member.node().propose((1000, 1000)).await;
    logged(&["stopping node", "cannot remove segments"]).await;
}

#[tokio::test]
async fn a_local_network_brings_lists_too() {
    let network = LocalNetwork::new();
    let start = |id| {
        Replica::start_local(
            config(id).peers([1, 2, 3].map(|id| (id, format!("n{id}:1")))),
            shelf(),
            &network,
        )
        .unwrap()
    };
    let (first, second) = (start(1), start(2));
    write(&first, (1000, 2)).await;
    snapshot(&[&first, &second]).await;
    assert_eq!(count(&start(3)).await, 500);
}

#[tokio::test]
async fn a_directory_is_filled_read_offline_and_started() {
    let ([member], directory) = (cluster(0).await, tempfile::tempdir().unwrap());
    let (path, config) = (directory.path(), member.config.data_dir(directory.path()));
    quorate::machine::bootstrap_with_segments(&config, &[], OPTIONS, |segments| {
        for number in 1..=1000 {
            segments.append(at(number), record(number)).unwrap();
            assert!(segments.usage().waiting_bytes <= OPTIONS.waiting_limit);
        }
        Ok(Box::new([Ok(HEAD)].into_iter()))
    })
    .unwrap();
    let offline = || OfflineDirectory::open(path).unwrap();
    assert_eq!(
        offline()
            .snapshot(RESTORED)
            .unwrap()
            .1
            .map(Result::unwrap)
            .collect::<Vec<_>>(),
        [HEAD]
    );
    let segments = offline().segments(RESTORED).unwrap().unwrap();
    segments.append(at(1001), record(1001)).unwrap();
    assert_eq!(numbers(&segments).len(), 1001);
    for _ in 0..2 {
        let node = Replica::start(config.clone(), shelf()).unwrap();
        assert_eq!(count(&node).await, 1000);
        snapshot(&[&node]).await;
        node.shutdown().await;
    }
}
