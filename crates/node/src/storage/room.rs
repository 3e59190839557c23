//! The room on the disk: for the log, which has a reserve for the case that the disk is full, and for the next
//! snapshot.

use std::io;
use std::path::Path;

use quorate_raft::{Payload, Write};
use quorate_wal::OpenMode;

use super::{Snapshots, Storage, StorageError};

/// The room on a node's disk in bytes. Health classifies the disk by these figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskRoom {
    /// The bytes that new files can take at the moment.
    pub free: u64,
    /// The size of the newest snapshot.
    pub snapshot: u64,
    /// The bytes that would be freed before the next snapshot is refused: older snapshots, and unfinished ones.
    pub reclaimable: u64,
    /// True if the log still has its reserve, which is room for half a file more.
    pub has_log_reserve: bool,
}

impl Storage {
    /// Reserves room in the log for these writes, and returns whether there is enough. If not, nothing has failed:
    /// the writes can be appended later.
    ///
    /// # Errors
    /// If the log cannot be written for another reason. It then takes no further work.
    pub fn reserve(&mut self, writes: &[Write]) -> Result<bool, StorageError> {
        // One more record: a commit index may follow the writes.
        let records = writes.iter().flat_map(bodies).chain([SMALL_RECORD]);
        Ok(self.wal.reserve(records)?)
    }

    /// Reserves room in the log for half a file more, and returns whether there is enough.
    ///
    /// # Errors
    /// As [`Self::reserve`].
    pub fn reserve_ahead(&mut self) -> Result<bool, StorageError> {
        Ok(self.wal.reserve_ahead()?)
    }

    /// True if there is room for [`Self::compact`], which may be so even if there is none for writes.
    #[must_use]
    pub fn can_compact(&self) -> bool {
        self.wal.can_compact()
    }

    /// The approximate number of bytes that the log can take without a new file.
    #[must_use]
    pub fn reserved(&self) -> u64 {
        self.wal.reserved()
    }

    /// Frees the files of compacted entries, and deletes the spare files that the log keeps only for speed. Returns
    /// whether there were any. Appended writes become durable.
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn release_spares(&mut self) -> Result<bool, StorageError> {
        // Files are freed by a sync, and a full disk may see no write that causes one.
        self.sync()?;
        Ok(self.wal.release_spares()?)
    }
}

impl Snapshots {
    /// Deletes the reserve file, to make room for a snapshot that does not fit. Returns false if there was none.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn release_reserve(&self) -> Result<bool, StorageError> {
        match self.disk().remove(Path::new(RESERVE)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(StorageError::io(RESERVE, error)),
        }
    }

    /// Reserves room, unless that is done or the disk is full. Nothing depends on the file, so it is not synced.
    pub(super) fn keep_reserve(&self, bytes: u64) -> Result<(), StorageError> {
        let open = |mode| self.disk().open(Path::new(RESERVE), mode);
        let file = match open(OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => open(OpenMode::CreateNew),
            opened => opened,
        };
        let kept = file.and_then(|file| match file.len()? == bytes {
            true => Ok(()),
            false => file.allocate(bytes),
        });
        match kept {
            Err(error) if !quorate_wal::is_full(&error) => Err(StorageError::io(RESERVE, error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The size of the file system, if it reports one.
    pub(crate) fn disk_capacity(&self) -> Result<Option<u64>, StorageError> {
        self.disk()
            .capacity()
            .map_err(|error| StorageError::io(".", error))
    }

    /// The room on the disk of the snapshots.
    ///
    /// # Errors
    /// If the disk cannot be asked.
    pub fn disk_room(&self) -> Result<DiskRoom, StorageError> {
        let (snapshot, reclaimable) = self.bytes()?;
        Ok(DiskRoom {
            free: self.free()?,
            snapshot,
            reclaimable,
            // Unknown here. The caller, which owns the log, corrects it.
            has_log_reserve: true,
        })
    }
}

impl StorageError {
    /// True if the only problem is a full disk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        is_full(self)
    }
}

/// True if the cause of an error is a full disk.
pub(super) fn is_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut systems = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    systems.any(quorate_wal::is_full)
}

/// The largest possible sizes of the records of a write. They may include a term with a vote and a commit index.
fn bodies(write: &Write) -> impl Iterator<Item = usize> {
    let entries = write.entries.iter().map(|entry| {
        let weight = usize::try_from(entry.weight()).unwrap_or(usize::MAX);
        match entry.payload {
            Payload::Command(_) | Payload::Noop | Payload::Stripped => weight,
            // The weight counts 8 bytes for an id, and protobuf can take 10 and more.
            Payload::Configuration(_) => weight.saturating_mul(2) + SMALL_RECORD,
        }
    });
    let reset = write.reset.iter().map(|_| SMALL_RECORD);
    reset.chain([SMALL_RECORD]).chain(entries)
}

/// The name of the file that reserves room for a snapshot. The log has a separate reserve.
pub(super) const RESERVE: &str = "RESERVE";
/// More than the size of a record with a term and a vote.
const SMALL_RECORD: usize = 256;
