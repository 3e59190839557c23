//! Backups from the data directories of stopped members.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use bytes::Bytes;
use quorate::machine::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate::raft::EntryId;
use quorate::{Config, Replica};
use quorate_etcd_api::etcdserverpb::RangeResponse;
use quorate_server::offline::Entries;
use quorate_server::{Losses, OfflineState, OfflineStateError, ServerConfig};

use crate::backup::again;
use crate::harness::{Cluster, Scratch, check_says, eventually, put, range};

/// The directory of a single member with two snapshots, whose log reaches back before both.
async fn filled() -> (Cluster, RangeResponse) {
    let (mut cluster, mut client) = Cluster::single(|config| config.snapshot_count = 100).await;
    for n in 0..450 {
        // A snapshot is due only when the entries since the last one are four times its size.
        client
            .put(&format!("k{:02}", n % 80), &format!("value {n:<200}"))
            .await;
    }
    let all = client.range(range("\0", "\0")).await;
    let snapshots = data_dir(&cluster).join("snapshots");
    eventually("two snapshots of the state", async || {
        let names = names(&snapshots);
        names.len() == 2 && !names[0].contains("00000000000000000000-") && cluster.snapshot_index(0) > 310
    })
    .await;
    cluster.stop(0).await;
    (cluster, all)
}

fn data_dir(cluster: &Cluster) -> &Path {
    &cluster.config(0).data_dir
}

fn names(dir: &Path) -> Vec<String> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name());
    let mut names: Vec<String> = files.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

fn copy(from: &Path) -> Scratch {
    let dir = Scratch::new();
    for entry in files(from) {
        let to = dir.path().join(entry.strip_prefix(from).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(entry, to).unwrap();
    }
    dir
}

pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries
        .flat_map(|path| match path.is_dir() {
            true => files(&path),
            false => vec![path],
        })
        .collect();
    files.sort();
    files
}

/// The contents of all files in a directory, to detect changes by a reader.
fn traces(dir: &Path) -> Vec<(PathBuf, SystemTime, Vec<u8>)> {
    let trace = |file: PathBuf| {
        let changed = fs::metadata(&file).unwrap().modified().unwrap();
        let bytes = fs::read(&file).unwrap();
        (file, changed, bytes)
    };
    files(dir).into_iter().map(trace).collect()
}

fn read(dir: &Path) -> Result<OfflineState, String> {
    OfflineState::load(dir, Entries::All, Losses::Refused).map_err(|error| error.to_string())
}

fn refusal(dir: &Path) -> String {
    read(dir).err().expect("it was read")
}

fn saved(state: &OfflineState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.write(&mut bytes).unwrap();
    bytes
}

/// Flips two bits, which no checksum can correct.
fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 3;
    fs::write(file, bytes).unwrap();
}

/// The last segment of the log, with the position of its last written byte.
fn end_of_log(dir: &Path) -> (PathBuf, usize) {
    let segments = names(&dir.join("wal"))
        .into_iter()
        .filter(|name| !name.starts_with("spare"));
    let segment = dir.join("wal").join(segments.max().unwrap());
    let bytes = fs::read(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    (segment, end)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_gives_its_state_whatever_keeps_its_member_from_starting() {
    let (cluster, all) = filled().await;
    type Harm = fn(&Path);
    let harms: [(&str, Harm); 5] = [
        ("as its member left it", |_| {}),
        ("without what names its owner and its peers", |dir| {
            fs::remove_file(dir.join("IDENTITY")).unwrap();
            fs::remove_file(dir.join("LOCK")).unwrap();
            fs::write(dir.join("PEERS"), "damaged").unwrap();
        }),
        ("with a damaged identity", |dir| flip(&dir.join("IDENTITY"), 40)),
        (
            "with a damaged snapshot, and a log that goes back behind it",
            |dir| {
                let newest = names(&dir.join("snapshots")).pop().unwrap();
                let (index, term) = newest.split_once('-').unwrap();
                let later = format!("{:020}-{term}", index.parse::<u64>().unwrap() + 10);
                fs::write(dir.join("snapshots").join(later), "damaged").unwrap();
            },
        ),
        ("with a snapshot that was being written", |dir| {
            fs::write(dir.join("snapshots").join("unfinished.tmp"), "half").unwrap();
        }),
    ];
    for (case, harm) in harms {
        let dir = copy(data_dir(&cluster));
        harm(dir.path());
        let before = traces(dir.path());
        let state = read(dir.path()).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert_eq!(state.revision(), all.header.as_ref().unwrap().revision, "{case}");
        assert_eq!(
            state.members().next().map(|(_, name, _)| name),
            Some("m1"),
            "{case}"
        );
        let bytes = saved(&state);
        assert!(traces(dir.path()) == before, "{case}: the directory was changed");
        let mut restored = again(&cluster, &bytes, 1).await;
        let now = restored.client(0).range(range("\0", "\0")).await;
        assert_eq!(now.kvs, all.kvs, "{case}");
        restored.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_crash_left_unfinished_is_left_out_and_what_is_damaged_is_told_of() {
    let (cluster, all) = filled().await;
    let revision = all.header.unwrap().revision;
    let dir = copy(data_dir(&cluster));
    let (segment, end) = end_of_log(dir.path());
    let whole = fs::read(&segment).unwrap();
    let mut torn = whole.clone();
    torn[end / 512 * 512..].fill(0);
    fs::write(&segment, &torn).unwrap();
    let state = read(dir.path()).unwrap();
    assert!(
        (revision - 2..=revision).contains(&state.revision()),
        "{}",
        state.revision()
    );

    let text = b"value 430";
    let at = whole
        .windows(text.len())
        .position(|window| window == text)
        .unwrap();
    fs::write(&segment, &whole).unwrap();
    flip(&segment, at);
    let refused = refusal(dir.path());
    check_says(&refused, &["is corrupt at byte", "--partial"]);
    let state = OfflineState::load(dir.path(), Entries::All, Losses::Accepted).unwrap();
    assert_eq!(state.revision(), revision - 1, "only the damaged entry is lost");
    assert_eq!(state.notes().len(), 2, "{:?}", state.notes());

    // Neither an older snapshot nor the log can stand in for this one.
    let dir = copy(data_dir(&cluster));
    let mut snapshots = files(&dir.path().join("snapshots"));
    flip(&snapshots.pop().unwrap(), 1000);
    snapshots.iter().for_each(|older| fs::remove_file(older).unwrap());
    let refused = refusal(dir.path());
    check_says(&refused, &["checksum", "--partial"]);
    let state = OfflineState::load(dir.path(), Entries::All, Losses::Accepted).unwrap();
    // A salvaged file records no position, so the intact directory must be read in the same mode.
    assert!(state.position().is_none());
    let whole = OfflineState::load(data_dir(&cluster), Entries::All, Losses::Accepted).unwrap();
    assert!(whole.notes().is_empty(), "{:?}", whole.notes());
    assert_eq!(whole.revision(), revision);
    assert!(saved(&state) == saved(&whole), "{:?}", state.notes());

    let dir = copy(data_dir(&cluster));
    fs::remove_dir_all(dir.path().join("wal")).unwrap();
    check_says(refusal(dir.path()), &["the WAL is missing"]);
    let state = OfflineState::load(dir.path(), Entries::All, Losses::Accepted).unwrap();
    assert!(state.revision() >= 300, "{}", state.revision());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_survivor_gives_what_may_have_been_acknowledged_or_only_what_was() {
    let mut cluster = Cluster::start_with(3, |config| config.election_timeout *= 4).await;
    let leader = cluster.leader().await;
    cluster.client(leader).put("a", "acknowledged").await;
    for other in (0..3).filter(|other| *other != leader) {
        cluster.stop(other).await;
    }
    // Only the leader has this entry.
    let kv = &mut cluster.client(leader).kv;
    let refused = tokio::time::timeout(std::time::Duration::from_secs(2), kv.put(put("b", "in doubt"))).await;
    assert!(!matches!(refused, Ok(Ok(_))), "{refused:?}");
    let config: ServerConfig = cluster.config(leader).clone();
    check_says(refusal(&config.data_dir), &["in use"]);
    cluster.stop(leader).await;

    let state = read(&config.data_dir).unwrap();
    assert!(state.uncommitted() > 0);
    let restored = again(&cluster, &saved(&state), 3).await;
    let mut client = restored.client(1);
    assert_eq!(client.get("a").await.unwrap().value, "acknowledged");
    let committed = OfflineState::load(&config.data_dir, Entries::Committed, Losses::Refused).unwrap();
    assert_eq!(committed.uncommitted(), 0);
    assert!(committed.last_entry() < state.last_entry());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_members_data_is_told_apart() {
    let dir = Scratch::new();
    check_says(refusal(dir.path()), &["is not a data directory"]);
    check_says(refusal(&dir.path().join("missing")), &["missing"]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

    let witness = |config: &mut ServerConfig| {
        config.initial_witnesses = ["m3".to_owned()].into();
        config.snapshot_count = 10;
    };
    let mut cluster = Cluster::start_with(3, witness).await;
    cluster.client(0).put("a", "1").await;
    cluster.stop(2).await;
    check_says(refusal(&cluster.config(2).data_dir), &["witness"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_committed_command_is_an_error_unless_losses_are_accepted() {
    let dir = Scratch::new();
    let undecodable = commit_undecodable_command(dir.path()).await;

    let error = OfflineState::load(dir.path(), Entries::All, Losses::Refused).err();
    assert!(
        matches!(&error, Some(OfflineStateError::Unknown { id, .. }) if *id == undecodable),
        "{error:?}"
    );

    let state = OfflineState::load(dir.path(), Entries::All, Losses::Accepted).unwrap();
    let (last_index, _) = state.last_entry();
    assert_eq!(last_index + 1, undecodable.index.0);
    let cause = format!("cannot decode Raft log entry {undecodable}");
    let loss = format!("committed log entries {} to ", undecodable.index);
    check_says(state.notes().join("\n"), &[cause.as_str(), loss.as_str()]);
}

/// Creates a data directory with a committed command that the server cannot decode, and returns its entry ID.
async fn commit_undecodable_command(dir: &Path) -> EntryId {
    let config = Config::new(1).peers([(1, "127.0.0.1:0")]).data_dir(dir);
    let replica = Replica::start(config, NewerRelease).unwrap();
    let command = Bytes::from_static(&[0xff; 4]);
    let id = replica.propose(command.clone()).await.unwrap();

    // The next write makes the commit index of the first one durable.
    replica.propose(command).await.unwrap();
    replica.shutdown().await;
    id
}

/// Simulates a server release with additional commands, by accepting any bytes as a command.
struct NewerRelease;

impl Machine for NewerRelease {
    type Command = Bytes;
    type Response = EntryId;
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, id: EntryId, _command: Bytes) -> Result<EntryId, ApplyError> {
        Ok(id)
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        Err(SnapshotError("the commands must stay in the log".to_owned()))
    }

    fn end_snapshot(&mut self, (): ()) {}

    fn restore(&mut self, _chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        Ok(())
    }
}
