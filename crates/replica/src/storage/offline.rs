//! Reads a data directory that no node uses, without changing anything in it.
//!
//! - The directory may be a copy, may be on a read-only disk, or may be one in which no node would start: the
//!   identity and the known peers are ignored.
//! - A directory that is locked by a running node is refused. A copy has no lock.
//! - Entries after [`OfflineDirectory::committed`] may or may not have been committed. Only the other members
//!   know.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::codec::stored;
use quorate_raft::{Entry, EntryId, Index, NodeId, SnapshotMeta};
use quorate_wal::flipped::FlippedBit;
use quorate_wal::salvage::salvage_log;
use quorate_wal::{Disk, OpenError, OsDisk, ReadOnlyDisk, RecoveredGroup, StoredLog};

use super::{
    Chunks, Contradiction, KnownPeers, LogReader, SNAPSHOTS_DIR, Snapshots, StorageError, WAL_DIR, kind,
    last_after,
};
use crate::config::FIRST_GROUP;

/// A data directory that is open for reading.
pub struct OfflineDirectory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    snapshots: Snapshots,
    log: Option<RecoveredGroup>,
    reader: LogReader,
    damage: Option<OpenError>,
    /// The bits that are read as corrected. `None` unless the directory is salvaged.
    corrected: Option<Vec<FlippedBit>>,
    /// Keeps nodes from starting in the directory. `None` if it cannot be locked.
    _lock: Option<File>,
}

#[derive(Clone, Copy)]
enum Reading {
    Strict,
    Salvage,
}

/// The reason why a data directory cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The directory contains no data of a node.
    #[error(
        "{} is not a data directory (no `wal` or `snapshots` subdirectory); specify the --data-dir used \
         by `quorate start`",
        .0.display()
    )]
    NoData(PathBuf),
    /// A running node uses the directory.
    #[error(
        "{} is in use by a running member; use --endpoints to take an online backup, or stop the member \
         first",
        .0.display()
    )]
    InUse(PathBuf),
    /// The directory cannot be opened.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The log or the snapshots cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl OfflineDirectory {
    /// Opens the data directory of a node that is not running.
    ///
    /// # Errors
    /// If it is not a data directory, is in use, or cannot be read. Damage is not an error here: see
    /// [`Self::damage`].
    pub fn open(path: &Path) -> Result<Self, OfflineError> {
        Self::open_as(path, Reading::Strict)
    }

    /// As [`Self::open`], for the last copy of damaged data. Flipped bits are read as corrected, the log goes on
    /// behind its damage, and damaged segments give what they still have. Entries and records that are lost fail when
    /// they are read.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn salvage(path: &Path) -> Result<Self, OfflineError> {
        Self::open_as(path, Reading::Salvage)
    }

    fn open_as(path: &Path, reading: Reading) -> Result<Self, OfflineError> {
        if ![WAL_DIR, SNAPSHOTS_DIR]
            .iter()
            .any(|part| path.join(part).is_dir())
        {
            return Err(OfflineError::NoData(path.to_owned()));
        }
        let lock = lock(path)?;
        let disk = OsDisk::open(path).map_err(|source| failed(path, source))?;
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(Arc::new(disk)));
        let directory = path.display().to_string();
        let (disk, corrected) = match reading {
            Reading::Strict => {
                super::refuse_mixture(&disk, &directory, FIRST_GROUP)?;
                (disk, None)
            }
            Reading::Salvage => {
                let (disk, bits) = super::salvaged(&disk);
                (disk, Some(bits))
            }
        };
        let stored = match reading {
            _ if !path.join(WAL_DIR).is_dir() => Ok(StoredLog::default()),
            Reading::Strict => quorate_wal::read_log(Arc::clone(&disk), Path::new(WAL_DIR)),
            Reading::Salvage => {
                // A log is named after the directory in which it was begun.
                let id = super::owner(path)
                    .ok()
                    .flatten()
                    .map_or(0, |owner| owner.incarnation.0);
                salvage_log(Arc::clone(&disk), Path::new(WAL_DIR), id)
            }
        };
        let stored = stored.map_err(|error| StorageError::from(error).within(&directory))?;
        Ok(Self {
            path: path.to_owned(),
            snapshots: Snapshots::of(Arc::clone(&disk)),
            disk,
            log: stored.recovered.groups.get(&FIRST_GROUP.0).cloned(),
            reader: LogReader::new(stored.reader, FIRST_GROUP),
            damage: stored.damage,
            corrected,
            _lock: lock,
        })
    }

    /// The points in the log from which the state can be rebuilt, latest first: the snapshots, and the beginning.
    ///
    /// # Errors
    /// If the snapshots cannot be listed.
    pub fn beginnings(&self) -> Result<Vec<EntryId>, StorageError> {
        let mut ids = self.snapshots.ids()?;
        if ids.first() != Some(&EntryId::ZERO) {
            ids.insert(0, EntryId::ZERO);
        }
        ids.reverse();
        Ok(ids)
    }

    /// The header and the machine's chunks of a snapshot.
    ///
    /// # Errors
    /// If the snapshot does not exist, or its header is damaged. Its chunks may still be damaged.
    pub fn snapshot(&self, id: EntryId) -> Result<(SnapshotMeta, Chunks), StorageError> {
        Ok((self.snapshots.meta(id)?, self.snapshots.read(id)?))
    }

    /// The records of a snapshot, or `None` if its chunks are the whole state. Appended records stay in memory.
    ///
    /// # Errors
    /// If the snapshot, its list or one of its segments is missing or damaged. Records may still be damaged.
    pub fn segments(&self, id: EntryId) -> Result<Option<crate::machine::segments::Segments>, StorageError> {
        match self.corrected {
            Some(_) => self.snapshots.salvage_segments(id),
            None => self.snapshots.segments(id),
        }
    }

    /// The flipped bits that [`Self::salvage`] reads as corrected.
    #[must_use]
    pub fn corrected(&self) -> &[FlippedBit] {
        self.corrected.as_deref().unwrap_or_default()
    }

    /// The last entry that the log has after a snapshot, or the snapshot's own id if there is none.
    ///
    /// # Errors
    /// If the log is missing, or lacks entries between the two.
    pub fn last_after(&self, snapshot: EntryId) -> Result<EntryId, Contradiction> {
        last_after(self.log.as_ref(), snapshot)
    }

    /// Some entries of the log, beginning at `from` and not beyond `to`.
    ///
    /// # Errors
    /// If the entries cannot be read, or do not exist.
    pub fn entries(&self, from: Index, to: Index) -> Result<Vec<Entry>, StorageError> {
        // A later entry may be the one that cannot be read.
        self.reader
            .entries(from, to, READ_BYTES)
            .or_else(|_| self.reader.entries(from, from, 0))
    }

    /// All entries that the log still has, whatever is missing before them. Those that cannot be read are left out.
    pub fn remaining_entries(&self) -> impl Iterator<Item = Entry> {
        let (mut next, last) = self.indexes().into_inner();
        let read = move || {
            let entries = (next <= last).then(|| self.entries(next, last).unwrap_or_default())?;
            next = entries.last().map_or(next, |entry| entry.id.index).next();
            Some(entries)
        };
        std::iter::from_fn(read).flatten()
    }

    /// The nodes with which this one has been in contact, former members included.
    ///
    /// # Errors
    /// If the file with them is damaged, or cannot be read.
    pub fn peers(&self) -> Result<Vec<NodeId>, StorageError> {
        let directory = self.path.display().to_string();
        Ok(KnownPeers::open(Arc::clone(&self.disk), &directory)?.nodes())
    }

    /// The last index that is known to be committed, whether or not its entry is in this directory.
    ///
    /// # Errors
    /// If the snapshots cannot be listed.
    pub fn committed(&self) -> Result<Index, StorageError> {
        // Snapshots contain applied entries only, and only entries in a snapshot are compacted.
        let newest = self.snapshots.ids()?.last().copied().unwrap_or(EntryId::ZERO);
        let log = self.log.as_ref().map_or(0, |log| {
            // A damaged state hides the index, but must not keep anybody from reading the rest.
            let state = log.state.clone().map(stored::decode_state);
            let known = state.and_then(Result::ok).map_or(0, |(_, committed)| committed.0);
            known.max(log.base.index)
        });
        Ok(newest.index.max(Index(log)))
    }

    /// The indexes of the entries that the log has.
    #[must_use]
    pub fn indexes(&self) -> std::ops::RangeInclusive<Index> {
        let ends = self.log.as_ref().map(|log| (log.base.index, log.last.index));
        let (base, last) = ends.unwrap_or_default();
        Index(base).next()..=Index(last)
    }

    /// The kind of machine that the directory has recorded. Quorate's server records none.
    #[must_use]
    pub fn kind(&self) -> Option<String> {
        kind::recorded(self.disk.as_ref()).ok().flatten()
    }

    /// Refuses a machine of another kind than the one that wrote `snapshot` and the log up to `last`.
    pub(crate) fn check_kind(&self, own: &str, snapshot: EntryId, last: Index) -> Result<(), StorageError> {
        if !kind::check_recorded(self.disk.as_ref(), own)? {
            let data = kind::Data {
                snapshots: &self.snapshots,
                snapshot,
                log: &self.reader,
                last,
            };
            data.check(own)?;
        }
        Ok(())
    }

    /// The first damage in the log, or `None` if the log is complete.
    #[must_use]
    pub fn damage(&self) -> Option<&OpenError> {
        self.damage.as_ref()
    }
}

/// Takes a shared lock, so that several programs can read at once. A running node holds an exclusive one.
fn lock(path: &Path) -> Result<Option<File>, OfflineError> {
    let file = path.join("LOCK");
    let opened = match File::open(&file) {
        Ok(opened) => opened,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return lock_directory(path),
        Err(source) => return Err(failed(&file, source)),
    };
    match opened.try_lock_shared() {
        Ok(()) => Ok(Some(opened)),
        Err(TryLockError::WouldBlock) => Err(OfflineError::InUse(path.to_owned())),
        Err(TryLockError::Error(source)) => Err(failed(&file, source)),
    }
}

/// True if a node or another writer is using the directory. Creates no file.
#[must_use]
pub fn is_locked(path: &Path) -> bool {
    matches!(lock(path), Err(OfflineError::InUse(_)))
}

/// True if no node is using the directory. False if that cannot be determined.
pub(crate) fn is_unlocked(path: &Path) -> bool {
    lock(path).is_ok()
}

/// A running node also locks its directory, which reveals it even if the file `LOCK` was deleted.
fn lock_directory(path: &Path) -> Result<Option<File>, OfflineError> {
    let directory = File::open(path).map_err(|source| failed(path, source))?;
    match directory.try_lock_shared() {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Err(OfflineError::InUse(path.to_owned())),
        // Some network file systems cannot lock a directory.
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

fn failed(path: &Path, source: io::Error) -> OfflineError {
    let path = path.to_owned();
    OfflineError::Io { path, source }
}

/// The bytes of the log that are read at once.
const READ_BYTES: u64 = 4 << 20;
