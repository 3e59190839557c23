//! Backups, restores, first states, and the kind of a directory's machine.

#![allow(
    deprecated,
    reason = "the names of release 0.2.0 call `Setup`, so both are tested"
)]

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use quorate::backup::{BackupError, Entries, verify};
use quorate::machine::{ApplyError, DecodeResponseError, EncodeError, Large, RestoreError, SnapshotError};
use quorate::sessions::Sessions;
use quorate::{
    Config, LargeStateMachine, MemberContext, NodeId, Replica, SessionLimits, Stored, Target, Values,
    describe_entry,
};
use serde::{Deserialize, Serialize};

use crate::common::{Cluster, Journal, Scratch, TIMEOUT, assert_says, logged};

/// A text for each number, on disk. A command without a text removes one, and returns it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Texts(BTreeMap<u8, Stored<String>>);

impl LargeStateMachine for Texts {
    type Command = (u8, Option<String>);
    type Response = String;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, (key, text): Self::Command, values: &mut Values) -> io::Result<String> {
        if let Some(old) = self.0.remove(&key) {
            values.remove(old)?;
        }
        let new = text.map(|text| values.insert(&text)).transpose()?;
        let handle = format!("{new:?}");
        self.0.extend(new.map(|new| (key, new)));
        Ok(handle)
    }

    fn query(&self, (): (), values: &Values) -> Vec<String> {
        self.0.values().map(|text| values.get(text).unwrap()).collect()
    }
}

pub(crate) fn alone(directory: &Path) -> Config {
    let mut config = Config::new(1).peers([(1, "127.0.0.1:0")]).data_dir(directory);
    config.request_timeout = TIMEOUT;
    config.segment_bytes = 4 << 20;
    config
}

fn small_log(mut config: Config) -> Config {
    config.segment_bytes = 4 << 20;
    config.cluster(0x5ea7)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_a_follower_begins_a_cluster_that_the_old_members_cannot_enter() {
    let (mut cluster, files) = (Cluster::start_of(4, 3, small_log), Scratch::new());
    let file = files.path().join("backup");
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.write(leader, 1).await;
    cluster.write(leader, 2).await;
    let saved = cluster.node(follower).backup(&file).await.unwrap();
    assert_eq!(verify(&file).unwrap(), saved);
    assert_eq!(fs::read_dir(files.path()).unwrap().count(), 1);
    cluster.write(leader, 3).await;
    let old = cluster.status(leader).await;

    for node in [1, 2] {
        cluster.stop_node(node).await;
        let in_use = cluster.config(node).restore(&file).unwrap_err();
        assert!(in_use.to_string().contains("move it aside"), "{in_use}");
        fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    }
    for node in [1, 2] {
        assert_eq!(cluster.config(node).restore(&file).unwrap(), saved);
        let refused = cluster.config(node).start::<Journal>().err();
        assert!(
            matches!(refused, Some(quorate::StartError::OtherCluster { .. })),
            "{refused:?}"
        );
    }
    cluster.stop_node(3).await;
    for node in 1..=3 {
        cluster.start_node(node);
    }
    cluster.write(1, 4).await;
    assert_eq!(cluster.node(2).read(()).await.unwrap(), [1, 2, 4]);
    let new = cluster.status(1).await;
    assert!(
        new.term > old.term && new.snapshot.index > old.last.index,
        "{new:?}"
    );
    logged(&["the connecting node belongs to cluster 0000000000005ea7"]).await;
    assert!(!cluster.node(3).read_local(()).await.unwrap().contains(&4));
    cluster.stop_node(3).await;

    // A newcomer has the old id in its settings too.
    let info = MemberContext::at("", cluster.address(4)).into_info();
    let add = |members: &_| {
        Ok::<_, quorate::ReconfigureError>(Target::of(members).with_learner(NodeId(4), info.clone())?)
    };
    cluster.node(1).change_members(add).await.unwrap();
    let mut attempts = 0..5;
    let newcomer = loop {
        attempts.next().expect("the newcomer never learns the id");
        let newcomer = cluster.config(4).join().start::<Journal>().unwrap();
        let owner = |node| quorate::storage::owner(&cluster.data_dir(node)).unwrap().unwrap();
        if owner(4).cluster == owner(1).cluster {
            break newcomer;
        }
        // On a busy machine no member may answer in time.
        newcomer.shutdown().await;
        fs::remove_dir_all(cluster.data_dir(4)).unwrap();
    };
    cluster.nodes.insert(4, newcomer);
    cluster.all_hold(&[1, 2, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_directory_gives_its_snapshot_its_log_and_its_sessions() {
    let scratch = Scratch::new();
    let path = |name| scratch.path().join(name);
    let start = |name| {
        alone(&path(name))
            .machine(Journal::default())
            .with_sessions(SessionLimits::default())
            .start()
    };
    alone(&path("old"))
        .machine(Journal::of([5]))
        .with_sessions(SessionLimits::default())
        .bootstrap()
        .unwrap();
    let node = start("old").unwrap();
    let session = node.open_session().await.unwrap();
    assert_eq!(session.propose(777).await, Ok(2));
    let running = alone(&path("old"))
        .machine(Journal::default())
        .with_sessions(SessionLimits::default())
        .backup(path("backup"));
    assert!(running.unwrap_err().to_string().contains("`Replica::backup`"));
    node.shutdown().await;
    // What is left is a node that has crashed.
    let mut snapshots = Vec::from_iter(
        fs::read_dir(path("old/snapshots"))
            .unwrap()
            .map(|file| file.unwrap().path()),
    );
    snapshots.sort();
    snapshots[1..]
        .iter()
        .for_each(|later| fs::remove_file(later).unwrap());

    let wrong = alone(&path("old"))
        .machine(Journal::default())
        .backup(path("backup"))
        .unwrap_err();
    assert!(wrong.to_string().contains("with sessions"), "{wrong}");
    let saved = alone(&path("old"))
        .machine(Journal::default())
        .with_sessions(SessionLimits::default())
        .backup(path("backup"))
        .unwrap();
    let entries =
        Vec::from_iter((2..=saved.last.index.0).map(|index| describe_entry(path("old"), index).unwrap()));
    assert!(
        entries
            .iter()
            .any(|entry| entry.contains("777") && entry.contains("request 1")),
        "{entries:?}"
    );
    let missing = describe_entry(path("old"), 1 << 40).unwrap_err();
    assert!(missing.to_string().contains("contains entries 2 to"), "{missing}");

    alone(&path("new")).restore(path("backup")).unwrap();
    let plain = alone(&path("new")).start::<Journal>().unwrap_err();
    assert_says(&plain, &["`Setup::with_sessions`"]);
    let node = start("new").unwrap();
    assert_eq!(node.open_session().await.unwrap().propose(8).await, Ok(3));
    assert_eq!(node.read(()).await.unwrap(), [5, 777, 8]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_machine_keeps_its_values_and_never_gives_a_handle_twice() {
    let scratch = Scratch::new();
    let path = |name: &str| scratch.path().join(name);
    let first = |values: &mut Values| Ok(Texts([(0, values.insert(&"first".to_owned())?)].into()));
    alone(&path("old"))
        .machine(Texts::default())
        .bootstrap_with(|it| it.begin_with(first))
        .unwrap();
    let node = alone(&path("old")).machine(Texts::default()).start().unwrap();
    let put = |key, text: &str| (key, Some(text.to_owned()));
    node.propose(put(1, "kept")).await.unwrap();
    let last_handle = node.propose(put(2, "removed")).await.unwrap();
    node.propose((2, None)).await.unwrap();
    node.backup(path("running")).await.unwrap();
    node.propose(put(0, "changed")).await.unwrap();
    node.shutdown().await;
    let stopped = alone(&path("old")).machine(Large::<Texts>::default());
    stopped.backup_with(Entries::All, path("stopped")).unwrap();

    for (file, first) in [("running", "first"), ("stopped", "changed")] {
        let config = alone(&path(&format!("from {file}")));
        config.restore(path(file)).unwrap();
        let node = config.machine(Texts::default()).start().unwrap();
        assert_ne!(node.propose(put(3, "new")).await.unwrap(), last_handle);
        assert_eq!(node.read(()).await.unwrap(), [first, "kept", "new"]);
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_file_or_path_is_named_and_leaves_nothing_behind() {
    let scratch = Scratch::new();
    let path = |name| scratch.path().join(name);
    let node = alone(&path("old")).start::<Journal>().unwrap();
    for unusable in ["missing/backup", "old"] {
        let error = node.backup(path(unusable)).await.unwrap_err();
        assert!(matches!(error, BackupError::File { .. }), "{error}");
    }
    node.backup(path("backup")).await.unwrap();
    node.shutdown().await;
    let whole = fs::read(path("backup")).unwrap();
    for (bytes, problem) in [
        (&whole[..whole.len() - 9], "unexpected end of file"),
        (b"notes", "not a backup"),
    ] {
        fs::write(path("bad"), bytes).unwrap();
        let error = alone(&path("new")).restore(path("bad")).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
    assert!(alone(&path("new")).join().restore(path("backup")).is_err());
    assert!(!path("new").exists());
}

/// Without its file `MACHINE`, a directory is one of an earlier release.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_refuses_every_other_kind_of_machine_with_or_without_its_record() {
    async fn run(config: Config, kind: usize, writes: bool) -> Result<(), quorate::StartError> {
        let limits = SessionLimits::default();
        macro_rules! run {
            ($machine:expr, $command:expr) => {{
                let node = Replica::start(config, $machine)?;
                if writes {
                    node.propose($command).await.unwrap();
                }
                node.shutdown().await
            }};
        }
        let (small, large) = (quorate::Typed::<Journal>::default(), Large::<Texts>::default());
        match kind {
            0 => run!(small, 1),
            1 => run!(Sessions::new(small, limits), quorate::sessions::Command::Plain(1)),
            2 => run!(large, (1, None)),
            _ => run!(
                Sessions::new(large, limits),
                quorate::sessions::Command::Plain((1, None))
            ),
        };
        Ok(())
    }
    for kind in 0..4 {
        let scratch = Scratch::new();
        let (config, record) = (alone(scratch.path()), scratch.path().join("MACHINE"));
        run(config.clone(), kind, true).await.unwrap();
        let recorded = fs::read_to_string(&record).unwrap();
        assert!(
            kind != 1 || recorded == include_str!("golden/machine-v1.txt"),
            "{recorded}"
        );
        for lacks in ["nothing", "the record", "the snapshots too"] {
            if lacks == "the record" {
                fs::remove_file(&record).unwrap();
            } else if lacks != "nothing" {
                let snapshots = fs::read_dir(scratch.path().join("snapshots")).unwrap();
                snapshots.for_each(|file| fs::remove_file(file.unwrap().path()).unwrap());
            }
            for other in (0..4).filter(|other| *other != kind) {
                let error = run(config.clone(), other, false).await.unwrap_err();
                assert!(
                    error.to_string().contains("the data directory was written by"),
                    "{kind} {other} {lacks}: {error}"
                );
                assert!(error.damage().is_none() && record.exists() == (lacks == "nothing"));
            }
        }
        run(config, kind, false).await.unwrap();
        assert_eq!(fs::read_to_string(&record).unwrap(), recorded);
    }
}

/// Writes its log as earlier releases did: MessagePack without a stamp, and no kind.
struct Earlier;

impl quorate::Machine for Earlier {
    type Command = u8;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(small_number: u8) -> Result<Bytes, EncodeError> {
        Ok(vec![small_number].into())
    }

    fn apply(&mut self, _: quorate::raft::EntryId, _: Bytes) -> Result<(), ApplyError> {
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _: usize) -> Result<Option<Bytes>, SnapshotError> {
        Err(SnapshotError("it keeps its log".to_owned()))
    }

    fn end_snapshot(&mut self, (): ()) {}

    fn restore(&mut self, _: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        Ok(())
    }
}

impl quorate::machine::Repeatable for Earlier {
    fn encode_response((): &()) -> Result<Bytes, EncodeError> {
        Ok(Bytes::new())
    }

    fn decode_response(_: Bytes) -> Result<(), DecodeResponseError> {
        Ok(())
    }
}

/// The command 1 is the byte with which the commands of sessions begin.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_an_earlier_release_shows_whether_it_has_sessions() {
    let (scratch, limits) = (Scratch::new(), SessionLimits::default());
    let (plain, sessions) = (alone(&scratch.path().join("a")), alone(&scratch.path().join("b")));
    let node = Replica::start(plain.clone(), Earlier).unwrap();
    node.propose(1).await.unwrap();
    node.shutdown().await;
    let node = Replica::start(sessions.clone(), Sessions::new(Earlier, limits)).unwrap();
    node.open_session().await.unwrap().propose(1).await.unwrap();
    node.shutdown().await;

    let wrong = plain
        .clone()
        .machine(Journal::default())
        .with_sessions(limits)
        .start()
        .unwrap_err();
    assert!(wrong.to_string().contains("`Config::start`"), "{wrong}");
    let wrong = sessions.clone().start::<Journal>().unwrap_err();
    assert_says(&wrong, &["`Setup::with_sessions`"]);
    let plain = plain.start::<Journal>().unwrap();
    let sessions = sessions
        .machine(Journal::default())
        .with_sessions(limits)
        .start()
        .unwrap();
    assert_eq!(plain.read(()).await.unwrap(), [1]);
    assert_eq!(sessions.read(()).await.unwrap(), [1]);
    tokio::join!(plain.shutdown(), sessions.shutdown());
}
