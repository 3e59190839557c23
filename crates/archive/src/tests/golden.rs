//! Restores checked-in backups in format version 1, to prove that existing backups stay readable.
//!
//! A round-trip test would still pass if the encoder and decoder changed together. These backups must therefore never
//! be regenerated. Each directory in the crate's `tests/golden/` is a backup, and the text file beside it has the
//! expected restorable range and states. A state includes a running hash of all commands, so a skipped, repeated or
//! reordered command fails the test.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::{fs, io};

use bytes::{Buf, Bytes};
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_raft::{EntryId, Index};
use quorate_segments::{Options, Position, Segments};
use quorate_wal::{Disk, MemDisk};

use super::fixture::{MemoryBucket, golden_path};
use crate::{Archive, ArchiveError, Keys, Moment, Workspace};

#[test]
fn unencrypted_version_1_backup_is_restored() {
    check("plain-v1", None, &Keys::default(), ArchiveError::NotEncrypted);
}

#[test]
fn encrypted_version_1_backup_with_segments_is_restored() {
    check(
        "encrypted-v1",
        Some(Options::default()),
        &key("the right"),
        ArchiveError::WrongKey,
    );
}

#[test]
fn backup_of_recovered_cluster_names_its_ancestor() {
    let bucket = MemoryBucket::load(&golden_path("ancestry-v1"));
    let sources = Archive::new(Arc::new(bucket), Keys::default()).sources().unwrap();

    let data = &sources[0].data;
    assert_eq!(data.cluster().unwrap().to_string(), "2eb0d005bd743c18");
    assert_eq!(data.last().unwrap().to_string(), "5@3");
    assert!(data.ancestry.format().contains("ancestor f9e46e64b3817351 4@1\n"));
}

/// Verifies and restores a backup, and compares the results with its text file.
fn check(name: &str, segments: Option<Options>, keys: &Keys, with_another_key: ArchiveError) {
    let root = golden_path(name);
    let open = |keys| Archive::new(Arc::new(MemoryBucket::load(&root)), keys);
    assert_eq!(open(key("another")).list(), Err(with_another_key));

    let archive = open(keys.clone());
    let never_cancel = &mut |_| ControlFlow::Continue(());
    let survey = archive.verify(never_cancel).unwrap();
    assert!(survey.damage.is_empty(), "{survey:?}");
    let [span] = &survey.spans[..] else {
        panic!("{survey:?}");
    };
    let mut text = format!("{} to {}, with {} bases\n", span.first, span.last, span.bases);

    // The targets need the oldest full backup alone, that backup and part of the log, and the end of the log.
    let middle = span.first.revision + 3;
    for moment in [
        Moment::Time(span.first.time),
        Moment::Revision(middle),
        Moment::Latest,
    ] {
        let mut workspace = HashMachine {
            state: State::default(),
            segments,
        };
        let mut replayed = archive
            .replay(moment.into(), &mut workspace, never_cancel)
            .unwrap();
        let state = replayed.machine().state;
        text += &format!("{} of {}: {state:x?}\n", replayed.last(), replayed.replay.members);

        // The writer also stored its hashes in segment files, which the full backup must restore. `HashMachine` does
        // not append to them, so they match the state only if no log entry was applied.
        if moment == Moment::Time(span.first.time)
            && let Some(records) = replayed.replay.segments()
        {
            let newest = records.from(Position::START).unwrap().last().unwrap().1.unwrap();
            assert_eq!(newest, state.hashes[0].to_be_bytes().repeat(3));
        }
    }
    assert_eq!(text, fs::read_to_string(root.with_extension("txt")).unwrap());
}

fn key(name: &str) -> Keys {
    Keys::parse(format!("{name} key, which has enough characters").as_bytes()).unwrap()
}

/// A state machine compatible with the one that wrote the backups. With segments, only some commands raise its
/// revision.
#[derive(Clone, Copy)]
struct HashMachine {
    state: State,
    segments: Option<Options>,
}

/// The field names appear in the expected text.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// The number of commands that raised the revision.
    raised: u64,
    commands: u64,
    /// Hashes of all commands up to each of the last ones, the newest first.
    hashes: [u64; 8],
}

impl Workspace<Self> for HashMachine {
    fn machine(&mut self) -> Self {
        *self
    }

    fn disk(&mut self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(MemDisk::new()))
    }
}

impl Machine for HashMachine {
    type Command = Bytes;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, _id: EntryId, command: Bytes) -> Result<(), ApplyError> {
        let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3) ^ 1;
        self.state.hashes.rotate_right(1);
        self.state.hashes[0] = command.iter().fold(self.state.hashes[1], add);
        self.state.commands += 1;
        self.state.raised += u64::from(!command[0].is_multiple_of(4));
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _: usize) -> Result<Option<Bytes>, SnapshotError> {
        unreachable!("a restore saves nothing")
    }

    fn end_snapshot(&mut self, (): ()) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let [mut counts, mut hashes] = chunks.collect::<io::Result<Vec<_>>>()?.try_into().unwrap();
        self.state.raised = counts.get_u64();
        self.state.commands = counts.get_u64();
        self.state.hashes = std::array::from_fn(|_| hashes.get_u64());
        Ok(())
    }

    fn segment_options(&self) -> Option<Options> {
        self.segments
    }

    fn attach(&mut self, _: Segments) {}

    fn kind(&self) -> Option<String> {
        self.segments.is_none().then(|| "a plain machine".to_owned())
    }

    fn archived_revision(&self, applied: Index) -> u64 {
        self.segments.map_or(applied.0, |_| self.state.raised)
    }
}
