//! Limits the size of the log, and frees expendable files when disk space is low ("room is scarce";
//! docs/internals/design/storage.md).
//!
//! - Before the snapshot, the log keeps about [`Allowance::retained_bytes`] at most, however few entries that are.
//! - The only member with data keeps its log back to its older snapshot, because nobody can send it another one.
//! - The entries that a continuous backup still needs stay, up to [`Allowance::held_bytes`].
//! - Where room is scarce, none of this holds. Each finished file of the log goes, after a snapshot if it needs one, and so
//!   do spare files and the dead bytes of segments. A file waits only for a backup that is about to upload it.
//! - Only a snapshot frees room, and it needs some. So a little is kept in a file of its own, for the case that
//!   another program takes all the rest.
//!
//! The [`Saver`](crate::saver::Saver) calls [`SpaceManager::look`] regularly, and before it reports a snapshot as saved.

use std::sync::Arc;

use quorate_wal::locks::Mutex;

use quorate_raft::snapshot::LogBounds;
use quorate_raft::{EntryId, Index, MemberKind};
use quorate_wal::LogFile;

use super::{LogReader, Snapshots, StorageError};
use crate::tuning::{HELD_LOG_BYTES, LOG_FILE_BYTES, SCARCE_BELOW};

/// The room that a node allows itself, in bytes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Allowance {
    /// The entries before the snapshot that stay for followers. The log deletes whole files, so one more may stay.
    pub retained_bytes: u64,
    /// The entries that stay for a [`LogHold`]. If it needs more, the usual bounds apply.
    pub held_bytes: u64,
    /// Room is scarce if less is free than this and four snapshots.
    pub scarce_below: u64,
    /// The size of the file that [`Snapshots::release_reserve`] gives up.
    pub reserve_bytes: u64,
}

impl Allowance {
    /// The allowance of a log whose files have this size.
    #[must_use]
    pub fn of(log_file_bytes: u64) -> Self {
        Self {
            retained_bytes: LOG_FILE_BYTES,
            held_bytes: HELD_LOG_BYTES,
            scarce_below: SCARCE_BELOW * log_file_bytes,
            reserve_bytes: log_file_bytes / 8,
        }
    }

    /// The free bytes below which room is scarce, if the newest snapshot has this size.
    #[must_use]
    pub fn wanted_free(&self, snapshot_bytes: u64) -> u64 {
        self.scarce_below
            .saturating_add(snapshot_bytes.saturating_mul(SCARCE_BELOW))
    }
}

/// The index after which a reader of the log still needs all entries. It begins at 0. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LogHold(Arc<Mutex<Held>>);

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    after: Index,
    uploading_after: Option<Index>,
}

impl LogHold {
    /// Lets the entries up to `index` go.
    pub fn keep_after(&self, index: Index) {
        self.0.lock().after = index;
    }

    /// Keeps the entries after `index` even if free space is low, because the reader will have them within seconds. The
    /// reader passes `None` once it has stalled, or it could keep the disk full.
    pub fn set_uploading(&self, index: Option<Index>) {
        self.0.lock().uploading_after = index;
    }
}

/// The work that the owner has to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpacePlan {
    /// The bounds for the core: see [`DriverInput::BoundLog`](crate::driver::DriverInput::BoundLog).
    pub log: LogBounds,
    /// True if it is time for [`Storage::release_spares`](super::Storage::release_spares).
    pub is_scarce: bool,
    /// True if it is time for [`Applier::request_snapshot`](crate::apply::Applier::request_snapshot).
    pub wants_snapshot: bool,
}

/// Decides what a node keeps on its disk.
#[derive(Debug)]
pub struct SpaceManager {
    log: LogReader,
    snapshots: Snapshots,
    allowance: Allowance,
    hold: Option<LogHold>,
    /// The newest snapshot, and whether it names only one member with data.
    is_alone: Option<(EntryId, bool)>,
    /// The newest snapshot when room was last reserved.
    reserved_at: Option<EntryId>,
}

impl SpaceManager {
    /// Creates the space manager of a node.
    #[must_use]
    pub fn new(log: LogReader, snapshots: Snapshots, allowance: Allowance) -> Self {
        Self {
            log,
            snapshots,
            allowance,
            hold: None,
            is_alone: None,
            reserved_at: None,
        }
    }

    /// Keeps the entries that `hold` asks for, as long as there is room.
    #[must_use]
    pub fn with_hold(self, hold: Option<LogHold>) -> Self {
        Self { hold, ..self }
    }

    /// Measures the room, and says what is to be done by a node that has applied this entry. The segments learn
    /// here whether room is scarce.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn look(&mut self, applied: Index) -> Result<SpacePlan, StorageError> {
        let ids = self.snapshots.ids()?;
        let Some((&newest, older)) = ids.split_last() else {
            return Ok(SpacePlan::default());
        };
        // A disk that cannot tell its room shows the lack of it when it is written.
        let room = self.snapshots.disk_room().ok();
        let is_scarce = room.is_some_and(|room| room.free < self.allowance.wanted_free(room.snapshot));
        // Refill the reserve only once per saved snapshot. Otherwise a snapshot that does not fit would release the
        // reserve and be retried at once, in an endless loop.
        if self.reserved_at != Some(newest)
            && room.is_some_and(|room| {
                room.free.saturating_sub(room.snapshot) / 4 > self.allowance.reserve_bytes
            })
        {
            self.snapshots.keep_reserve(self.allowance.reserve_bytes)?;
            self.reserved_at = Some(newest);
        }
        if let Some(records) = self.snapshots.records() {
            records.set_scarce(is_scarce);
        }
        let fallback = older.last().filter(|_| !is_scarce && self.is_alone(newest));
        let files = self.log.finished_files();
        // A quarter of the free room, so that the hold ends long before writes are refused.
        let most = room
            .map_or(u64::MAX, |room| room.free / 4)
            .min(self.allowance.held_bytes);
        let hold = self.hold.as_ref().map(|hold| *hold.0.lock());
        let held = hold.map(|hold| hold.after);
        let affordable = held.filter(|held| !is_scarce && bytes_after(&files, *held) <= most);
        let uploading = hold
            .and_then(|hold| hold.uploading_after)
            .filter(|after| bytes_after(&files, *after) <= self.allowance.held_bytes);
        let fallback = fallback.map(|id| id.index);
        let retained = if is_scarce {
            0
        } else {
            self.allowance.retained_bytes
        };
        let delete_through = beyond(&files, newest.index, retained);
        Ok(SpacePlan {
            log: LogBounds {
                delete_through: fallback
                    .into_iter()
                    .chain(affordable)
                    .chain(uploading)
                    .fold(delete_through, Index::min),
                // This takes no room, because it keeps no finished file.
                keep_after: fallback.into_iter().chain(held).min(),
            },
            is_scarce,
            wants_snapshot: is_scarce && frees_a_file(&files, newest.index, applied),
        })
    }

    /// The space that must have become free before a snapshot that did not fit is tried again.
    pub(crate) fn retry_margin(&self) -> u64 {
        self.allowance.reserve_bytes / 8
    }

    fn is_alone(&mut self, newest: EntryId) -> bool {
        if self.is_alone.is_none_or(|(known, _)| known != newest) {
            // If the newest snapshot is unreadable, keep the log back to the older one in any case.
            let is_alone = self.snapshots.meta(newest).map_or(true, |meta| {
                let members = meta.configuration.members().into_iter();
                members
                    .filter(|node| meta.configuration.kind(*node) == MemberKind::Full)
                    .count()
                    == 1
            });
            self.is_alone = Some((newest, is_alone));
        }
        self.is_alone == Some((newest, true))
    }
}

/// The last entry of the newest file that the snapshot covers and that is not among the last `retained` bytes.
fn beyond(files: &[LogFile], snapshot: Index, retained: u64) -> Index {
    let mut bytes = 0;
    let mut covered = files.iter().rev().skip_while(|file| file.last > snapshot.0);
    let file = covered.find(|file| {
        // A file stays if half of it fits, so that files of just the retained size do not stay in pairs.
        let fits = bytes + file.bytes / 2 < retained;
        bytes += file.bytes;
        !fits
    });
    file.map_or(Index::ZERO, |file| Index(file.last))
}

/// The bytes of the files that have entries after `index`.
fn bytes_after(files: &[LogFile], index: Index) -> u64 {
    let later = files.iter().filter(|file| file.last > index.0);
    later.map(|file| file.bytes).sum()
}

/// True if a new snapshot would cover a finished file that the newest one does not.
fn frees_a_file(files: &[LogFile], snapshot: Index, applied: Index) -> bool {
    files
        .iter()
        .any(|file| file.last > snapshot.0 && file.last <= applied.0)
}
