//! The data of a node on its disk: its identity, its log, its snapshots.
//!
//! ```text
//! ARCHIVED       how far the continuous backup has come, and the times of the later entries
//! DISPUTED       an empty file that exists while the log has committed entries that a leader lacked
//! IDENTITY       the owner of the directory, written once
//! MACHINE        the kind of machine whose data this is, unless that is a raw one
//! PEERS          the directory that each peer was first seen with
//! ORIGIN         whether the cluster started with an empty store or with an import
//! PREDECESSOR    the cluster from which a release before 0.3.0 has restored the data
//! PROGRESS       the state that the log must have reached, kept apart from the log
//! RESERVE        room for a snapshot on a disk that is full
//! STARTS         the last start of each peer, and the entry that its log must have reached
//! WATERMARK-…    an empty file whose name reveals an older copy that was restored over this directory
//! wal/           the log's segments (quorate-wal): terms, votes, entries
//! snapshots/     one file a snapshot, named by index and term, and the layers that large ones share
//! segments/      the records that snapshots list, if the machine has any (quorate-segments)
//! ```
//!
//! - [`Storage`] belongs to the log thread, and appends and syncs. Meanwhile other threads read entries with
//!   [`LogReader`] and snapshots with [`Snapshots`].
//! - [`Storage::append`] and [`Storage::sync`] are separate, so that one sync covers everything that waits, and so
//!   that a simulator can crash in between.
//! - [`layout`] tells these files from foreign ones, and [`FileGuard`] rewrites them if they are deleted.
//! - After an error nothing may be acknowledged any more: the log refuses all further work, and the node stops.
//!
//! If the log and the newest snapshot do not fit together at a start, a table in `recovery` decides what happens.

pub mod ancestry;
pub mod archived;
mod backlog;
mod bootstrap;
mod damage;
mod error;
pub(crate) mod file_copy;
mod first_use;
mod flipped;
mod guard;
mod healing;
pub mod identity;
pub mod invariants;
pub mod kind;
pub mod layout;
pub(crate) mod metadata;
mod mixture;
pub mod origin;
pub(crate) mod outline;
mod peers;
pub mod predecessor;
mod progress;
mod reader;
mod records;
mod recovered;
mod recovery;
mod room;
mod snapshot_repair;
mod snapshots;
mod space_manager;
mod starts;
mod updated_file;
mod watermark;
pub(crate) mod whole_file;

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_raft::{Configuration, Entry, EntryId, GroupId, Index, Stored, Write, WriteSeq};
use quorate_wal::{Cut, Disk, Record, Wal};

pub use backlog::Backlog;
pub use bootstrap::{Beginning, RESTORED, StateChunks, bootstrap, bootstrap_at};
pub use damage::{Damage, Remedy};
pub use error::{StorageError, disk_full_advice};
pub use first_use::refuse_data_store;
pub use flipped::{correct_log, correct_small_files, salvaged};
pub use guard::{FileGuard, Rewrite};
pub use healing::{Healing, Starter};
pub use identity::{FORMAT, Identity, SET_ASIDE, is_data, is_proof_of_node};
pub use mixture::refuse_mixture;
pub use peers::KnownPeers;
pub use progress::{Loss, ProgressFile, ProgressNote};
pub use reader::LogReader;
pub use records::{DIR as SEGMENTS_DIR, RecordStore};
pub use recovery::{Contradiction, last_after};
pub use room::DiskRoom;
pub use snapshot_repair::SnapshotRepair;
pub use snapshots::{Chunks, DIR as SNAPSHOTS_DIR, Incoming, Outgoing, SnapshotWriter, Snapshots};
pub use space_manager::{Allowance, LogHold, SpaceManager, SpacePlan};
pub use starts::{AtAddress, OldCopy, PeerStarts, Unproven, Unsaved};

pub(crate) use recovered::newest_or_first;

use crate::codec::{Incarnation, stored};
use progress::Held;
use recovered::recover;
use recovery::reconcile;
use watermark::Watermark;

/// The settings with which a node's storage is opened.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of the directory in errors.
    pub directory: String,
    /// The expected owner of the data. Each start draws a new incarnation, which becomes the name of that start;
    /// the directory keeps the incarnation of its first start.
    pub identity: Identity,
    /// The log to open.
    pub group: GroupId,
    /// The members of a new group. An existing group has its own.
    pub configuration: Configuration,
    /// The layout of the log's files, and the name of a new log.
    pub wal: quorate_wal::Options,
}

/// The data that was found on the disk.
#[derive(Clone, Debug)]
pub struct Opened {
    /// The owner of the directory.
    pub identity: Identity,
    /// The state from which the core starts. The state machine must be restored from its snapshot.
    pub stored: Stored,
    /// The last index that is known to be committed, as far as the log reaches.
    pub committed: Index,
    /// The unfinished end that a crash had left in the log and that was cut off, if there was one.
    pub cut: Option<Cut>,
}

/// A group's log, and the snapshots beside it.
#[derive(derive_more::Debug)]
#[debug("Storage {{ group: {group:?}, appended: {appended:?}, .. }}")]
pub struct Storage {
    wal: Wal,
    guard: Arc<FileGuard>,
    group: GroupId,
    snapshots: Snapshots,
    records: Vec<Record>,
    /// The highest write appended.
    appended: WriteSeq,
    /// The term, the vote and the commit index, as appended. `durable` holds those that were synced.
    held: Held,
    durable: Held,
    /// The id of the last entry.
    last: EntryId,
    progress: ProgressFile,
}

impl Storage {
    /// Opens the directory that `disk` is rooted at, or sets it up if it is empty.
    ///
    /// # Errors
    /// If the directory belongs to another node, is damaged, or cannot be read or written. A directory of another
    /// node or of a newer version is left unchanged.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Opened), StorageError> {
        let identity = identity::establish(disk.as_ref(), &options.directory, options.identity)?;
        refuse_mixture(&disk, &options.directory, options.group)?;
        make_directories(disk.as_ref())?;
        let guard = FileGuard::begin(disk)?;
        let disk: Arc<dyn Disk> = guard.clone();
        let snapshots = Snapshots::open_guarded(&guard)?;
        // Before the log is opened, because that creates a missing one.
        refuse_without_log(disk.as_ref(), &snapshots, &options.directory)?;
        let (mut wal, recovered) = Wal::open(Arc::clone(&disk), Path::new(WAL_DIR), options.wal)?;
        let log = recovered.groups.get(&options.group.0);
        let newest = newest_or_first(&snapshots, log, options.configuration)?;
        let action = reconcile(log, newest.id).map_err(|source| StorageError::Recovery {
            directory: options.directory.clone(),
            source,
        })?;
        if matches!(action, recovery::LogAction::Reset) {
            // The last process may have ended before the snapshot's name was durable. The log is about to rely on it.
            disk.sync_dir(Path::new(snapshots::DIR))
                .map_err(|error| StorageError::io(snapshots::DIR, error))?;
        }
        let (stored, committed) = recover(&mut wal, options.group, log, newest, action)?;
        let name = name_of(options.identity.incarnation);
        let held = Held {
            hard_state: stored.hard_state,
            committed,
        };
        let storage = Self {
            progress: ProgressFile::begin(
                disk,
                &options.directory,
                identity.incarnation,
                name,
                &stored,
                committed,
            )?,
            wal,
            guard,
            group: options.group,
            snapshots,
            records: Vec::new(),
            appended: WriteSeq::default(),
            held,
            durable: held,
            last: stored.last,
        };
        let opened = Opened {
            identity,
            stored,
            committed,
            cut: recovered.cut,
        };
        Ok((storage, opened))
    }

    /// Appends writes in order. They become durable with the next [`Self::sync`].
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn append(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.append_with(writes, &[])
    }

    /// As [`Self::append`], with commit indexes. Each comes with the number of `writes` that were made before it
    /// was known. A commit index without any write needs no sync of its own.
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn append_with(
        &mut self,
        writes: &[Write],
        committed: &[(usize, Index)],
    ) -> Result<(), StorageError> {
        // One allocation for the bodies of all entries, which are views of it.
        let mut bodies = BytesMut::with_capacity(writes.iter().map(body_bytes).sum());
        let mut committed = committed.iter().peekable();
        for (number, write) in writes.iter().enumerate() {
            let mut is_news = write.hard_state.is_some();
            // Not before earlier writes: after a crash, entries that those replace would count as committed.
            while let Some((_, index)) = committed.next_if(|(before, _)| *before <= number) {
                self.held.committed = self.held.committed.max(*index);
                is_news = true;
            }
            self.held.hard_state = write.hard_state.unwrap_or(self.held.hard_state);
            assert!(
                write.seq > self.appended,
                "write {} came after {}: writes must keep their order",
                write.seq,
                self.appended
            );
            self.appended = write.seq;
            self.push_records(write, is_news, &mut bodies);
        }
        if let Some((_, index)) = committed.last() {
            self.held.committed = self.held.committed.max(*index);
            self.push_state();
        }
        self.append_records()
    }

    /// Makes all appended writes durable, and returns the number of the last one.
    ///
    /// # Errors
    /// If it is not certain that they are durable. The log then takes no further work.
    pub fn sync(&mut self) -> Result<WriteSeq, StorageError> {
        self.wal.sync()?;
        assert!(
            self.durable.hard_state.term <= self.held.hard_state.term,
            "the term on the disk went back from {:?} to {:?}",
            self.durable,
            self.held
        );
        self.durable = self.held;
        Ok(self.appended)
    }

    /// The state that should be written to the progress file now and then, by a thread for which nobody waits.
    #[must_use]
    pub fn progress(&self) -> ProgressNote {
        self.progress.note(self.durable)
    }

    /// The progress file, which also counts the starts of this node.
    #[must_use]
    pub fn progress_file(&self) -> ProgressFile {
        self.progress.clone()
    }

    /// Records that the node stops in good order, so that the next start can check that the log still has
    /// everything.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn end(&mut self) -> Result<(), StorageError> {
        // The progress file may only name what is durable in the log.
        self.sync()?;
        self.progress.end(self.durable, self.last)
    }

    /// Deletes the log up to and including this entry. Needs no sync of its own.
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn compact(&mut self, upto: EntryId) -> Result<(), StorageError> {
        assert!(
            upto.index <= self.last.index,
            "the log is compacted to {upto}, and ends at {}: the writes before must be appended first",
            self.last
        );
        self.records.push(Record::Compact {
            group: self.group.0,
            index: upto.index.0,
            term: upto.term.0,
        });
        self.append_records()
    }

    /// A reader of the log for other threads.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.wal.reader(), self.group)
    }

    /// The disk through which all changes to the node's files must go while this storage is open.
    #[must_use]
    pub fn guard(&self) -> Arc<FileGuard> {
        Arc::clone(&self.guard)
    }

    /// The snapshots.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    /// The size of the log, and counters of its work.
    #[must_use]
    pub fn stats(&self) -> quorate_wal::Stats {
        self.wal.stats()
    }

    /// Records the term, the vote and the commit index.
    fn push_state(&mut self) {
        self.records.push(Record::State {
            group: self.group.0,
            body: stored::encode_state(&self.held.hard_state, self.held.committed),
        });
    }

    fn push_records(&mut self, write: &Write, has_state: bool, bodies: &mut BytesMut) {
        let group = self.group.0;
        if let Some(snapshot) = &write.reset {
            self.records.push(reset_to(self.group, snapshot.id));
            self.last = snapshot.id;
        }
        // Before the entries, because a crash must not leave entries of a term that the log does not know.
        if has_state {
            self.push_state();
        }
        for entry in &write.entries {
            self.last = entry.id;
            stored::encode_payload(&entry.payload, bodies);
            self.records.push(Record::Entry {
                group,
                index: entry.id.index.0,
                term: entry.id.term.0,
                body: bodies.split().freeze(),
            });
        }
    }

    fn append_records(&mut self) -> Result<(), StorageError> {
        self.wal.append(&self.records)?;
        self.records.clear();
        Ok(())
    }
}

/// Creates the directories durably before anything is written into them: after a crash a file must not be there
/// without its directory.
fn make_directories(disk: &dyn Disk) -> Result<(), StorageError> {
    for dir in [WAL_DIR, snapshots::DIR] {
        disk.create_dir(Path::new(dir))
            .map_err(|error| StorageError::io(dir, error))?;
    }
    disk.sync_dir(Path::new(""))
        .map_err(|error| StorageError::io(".", error))
}

/// Refuses a directory that has lost its log. The log is created before the first snapshot, and before the watermark
/// of the setup is replaced.
fn refuse_without_log(disk: &dyn Disk, snapshots: &Snapshots, directory: &str) -> Result<(), StorageError> {
    let files = disk
        .list(Path::new(WAL_DIR))
        .map_err(|error| StorageError::io(WAL_DIR, error))?;
    if files.iter().any(|name| quorate_wal::is_log_segment(name)) {
        return Ok(());
    }
    let is_being_set_up = Watermark::all(disk)?.into_iter().any(Watermark::is_of_setup);
    let source = match snapshots.ids()?.pop() {
        Some(snapshot) => Contradiction::NoLog { snapshot },
        None if is_being_set_up => return Ok(()),
        None => Contradiction::Incomplete,
    };
    Err(StorageError::Recovery {
        directory: directory.to_owned(),
        source,
    })
}

/// The random name of a start, taken from the incarnation that was drawn for it.
fn name_of(drawn: Incarnation) -> u64 {
    // The mask leaves 64 bits, so the conversion cannot fail.
    u64::try_from(drawn.0 & u128::from(u64::MAX)).unwrap_or_default()
}

fn reset_to(group: GroupId, id: EntryId) -> Record {
    Record::Reset {
        group: group.0,
        index: id.index.0,
        term: id.term.0,
    }
}

fn body_bytes(write: &Write) -> usize {
    let bytes: u64 = write.entries.iter().map(Entry::weight).sum();
    // Only a hint for the allocation, which grows if necessary.
    usize::try_from(bytes).unwrap_or(0)
}

/// The directory of the log.
pub const WAL_DIR: &str = "wal";
