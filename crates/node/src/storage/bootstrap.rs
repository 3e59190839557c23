//! Prepares a data directory whose node begins with a given state, such as one from a backup.
//!
//! - The state becomes a snapshot, at [`RESTORED`] unless a [`Beginning`] says otherwise, and the log continues after
//!   it. All members of a new group are prepared with the same state and members. For the core this is a committed
//!   entry that all of them have.
//! - The identity is written last, because no node starts in a directory without one.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_raft::{EntryId, HardState, Index, SnapshotMeta, Term};
use quorate_segments::{Owner, Segments};
use quorate_wal::{Disk, OpenMode, Record, Wal};

use super::records::{INLINE_BUDGET, RecordStore};
use super::watermark::Watermark;
use super::{Options, Snapshots, StorageError, WAL_DIR, identity, make_directories, reset_to, stored};

/// The entry after which the log of a restored group begins.
pub const RESTORED: EntryId = EntryId {
    // A snapshot at index 0 would have no state.
    index: Index(1),
    term: Term(1),
};

/// The chunks of a state.
pub type StateChunks<'a> = Box<dyn Iterator<Item = io::Result<Bytes>> + 'a>;

/// The first snapshot of a group.
#[derive(Clone, Copy, Debug)]
pub struct Beginning {
    /// The entry after which the log begins. Its index is not 0.
    pub id: EntryId,
    /// The sizes of the machine's segments, if it has any.
    pub segments: Option<quorate_segments::Options>,
}

impl Beginning {
    /// The usual beginning, at [`RESTORED`].
    #[must_use]
    pub fn restored(segments: Option<quorate_segments::Options>) -> Self {
        let id = RESTORED;
        Self { id, segments }
    }
}

/// Prepares the directory at the root of `disk`. `files` are written beside the data, by name. `fill` appends all
/// records, and returns the machine's chunks. Without segments, what it appends is not kept.
///
/// # Errors
/// If a node uses the directory already, the state cannot be read, or something cannot be written.
pub fn bootstrap_at<'a>(
    disk: &Arc<dyn Disk>,
    options: Options,
    files: &[(&str, &[u8])],
    beginning: Beginning,
    fill: impl FnOnce(Segments) -> io::Result<StateChunks<'a>>,
) -> Result<(), StorageError> {
    identity::refuse_used(disk.as_ref(), &options.directory)?;
    make_directories(disk.as_ref())?;
    let snapshots = Snapshots::open(Arc::clone(disk))?;
    let segments = match beginning.segments {
        None => Segments::in_memory(),
        Some(sizes) => {
            let records = snapshots.open_records(sizes)?;
            records
                .store()
                .set_owner(Arc::new(Filling(Arc::downgrade(&records))));
            records.segments()
        }
    };
    let mut state =
        fill(segments).map_err(|error| StorageError::io("failed to load the initial state", error))?;
    write_state(&snapshots, &options, beginning.id, &mut state)?;
    complete(disk, options, beginning.id, files)
}

/// As [`bootstrap_at`], at [`RESTORED`] and without segments.
///
/// # Errors
/// As [`bootstrap_at`].
pub fn bootstrap(
    disk: &Arc<dyn Disk>,
    options: Options,
    files: &[(&str, &[u8])],
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StorageError> {
    let beginning = Beginning::restored(None);
    bootstrap_at(disk, options, files, beginning, |_| Ok(Box::new(state)))
}

/// Writes the records on the thread that appends them. A full disk ends the work, because nothing will make room.
struct Filling(Weak<RecordStore>);

impl Owner for Filling {
    fn hold_back(&self) -> bool {
        self.0.upgrade().is_some_and(|records| {
            records
                .write(INLINE_BUDGET)
                .inspect_err(|error| records.segments().stop(error))
                .unwrap_or(false)
        })
    }
}

/// Writes everything but the state.
fn complete(
    disk: &Arc<dyn Disk>,
    options: Options,
    id: EntryId,
    files: &[(&str, &[u8])],
) -> Result<(), StorageError> {
    let group = options.group;
    let begun = HardState {
        term: id.term,
        vote: None,
    };
    let (mut wal, _) = Wal::open(Arc::clone(disk), Path::new(WAL_DIR), options.wal)?;
    wal.append(&[
        reset_to(group, id),
        Record::State {
            group: group.0,
            body: stored::encode_hard_state(&begun),
        },
    ])?;
    wal.sync()?;
    for (name, bytes) in files {
        write_file(disk.as_ref(), name, bytes).map_err(|error| StorageError::io(name, error))?;
    }
    Watermark::of_restore(options.identity.incarnation).write(disk.as_ref())?;
    identity::write(disk.as_ref(), options.identity)
}

fn write_state(
    snapshots: &Snapshots,
    options: &Options,
    id: EntryId,
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StorageError> {
    let meta = SnapshotMeta {
        id,
        configuration: Arc::new(options.configuration.clone()),
    };
    let mut writer = snapshots.create_own(&meta)?;
    for chunk in state {
        let chunk = chunk.map_err(|error| StorageError::io("failed to load the initial state", error))?;
        writer.write_chunk(&chunk)?;
    }
    if let Some(records) = snapshots.records() {
        records.cut(id)?;
    }
    writer.finish()
}

/// Writes one of the given files. The sync of the directory that makes the identity's name durable covers this
/// name too.
fn write_file(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(Path::new(name), OpenMode::CreateNew)?;
    file.write_at(0, bytes)?;
    file.sync_data()
}
