//! The errors of locking, opening, writing and reading a log.

use std::io;
use std::path::PathBuf;

use crate::disk_error::{DiskError, Operation};
use crate::record::LogId;

/// The reason why a log could not be opened. Nothing on the disk was changed. The exception is [`OpenError::Io`],
/// after which an unfinished tail may have been cut in part; the next attempt to open the log completes that.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The operating system reported an error.
    #[error("cannot {action} {}: {source}", file.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory that it was applied to.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Bytes that had been synced are wrong or missing.
    #[error("{} is corrupt at byte {offset}: {what}; {advice}", file.display())]
    Damaged {
        /// The damaged or missing file.
        file: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
        /// The advice for the operator.
        advice: &'static str,
    },
    /// A later release wrote this log.
    #[error(
        "{} has format version {found}, but this release only supports versions up to {supported}: use a \
         newer release",
        file.display()
    )]
    NewerVersion {
        /// The segment's file.
        file: PathBuf,
        /// The version in the file.
        found: u32,
        /// The highest version this release reads.
        supported: u32,
    },
    /// The options are invalid.
    #[error("invalid WAL options: {0}")]
    BadOptions(&'static str),
}

impl From<DiskError> for OpenError {
    fn from(refused: DiskError) -> OpenError {
        let is_damage = refused.operation == Operation::Read && refused.is_damage();
        let (action, file, source) = refused.into_parts();
        if is_damage {
            return damaged(file, 0, format!("disk read error: {source}"));
        }
        OpenError::Io { action, file, source }
    }
}

/// The reason why a write or a sync failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// The operating system reported an error. The records appended since the last sync may be lost or not, and
    /// the log refuses all further work: a repeated sync could succeed although the data is lost.
    #[error("the WAL has stopped accepting writes: cannot {action} {}: {source}", file.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory that it was applied to.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An earlier call failed, so this one did nothing.
    #[error("the WAL stopped accepting writes after an earlier error: {first}")]
    Poisoned {
        /// The text of the first error.
        first: String,
    },
    /// The record does not fit into a segment. Nothing was written, and the log remains usable.
    #[error("record size of {bytes} bytes exceeds the WAL limit of {limit} bytes")]
    TooLarge {
        /// The size of the record's body.
        bytes: u64,
        /// The size limit of this log, in bytes.
        limit: u64,
    },
    /// The entry would leave a gap. Nothing was written, and the log remains usable.
    #[error(
        "Raft group {group}: cannot append log entry {index} because it would leave a gap after entry \
         {last}"
    )]
    Gap {
        /// The group.
        group: u64,
        /// The index of the refused entry.
        index: u64,
        /// The group's last entry.
        last: LogId,
    },
    /// The entry is at or before the base. Nothing was written, and the log remains usable.
    #[error(
        "Raft group {group}: cannot append log entry {index} because the log is compacted up to entry \
         {base}"
    )]
    BeforeBase {
        /// The group.
        group: u64,
        /// The index of the refused entry.
        index: u64,
        /// The group's base.
        base: LogId,
    },
}

/// The reason why entries could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The entries are at or before the group's base.
    #[error("Raft log entries up to {base} have been compacted")]
    Compacted {
        /// The group's base.
        base: LogId,
    },
    /// The group has no such entry.
    #[error("Raft log entry {index} not found: the last entry is {last}")]
    NotFound {
        /// The index that was asked for.
        index: u64,
        /// The group's last entry.
        last: LogId,
    },
    /// The entry is there, but its bytes have changed since they were written.
    #[error("{} is corrupt at byte {offset}", file.display())]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The offset of the damaged record.
        offset: u64,
    },
    /// The operating system reported an error.
    #[error("cannot read {}: {source}", file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// The reason why a directory could not be locked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another process holds the lock.
    #[error("{} is in use by another process: stop that process, or use a different data directory", dir.display())]
    Held {
        /// The directory.
        dir: PathBuf,
    },
    /// The lock file cannot be created, opened or locked.
    #[error("cannot lock {}: {source}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// Builds the error for damage, with advice for the operator.
pub(crate) fn damaged(file: PathBuf, offset: u64, what: impl Into<String>) -> OpenError {
    OpenError::Damaged {
        file,
        offset,
        what: what.into(),
        advice: ADVICE,
    }
}

const ADVICE: &str = "no files were modified. To recover, restore the data directory from a copy taken \
    after the member last stopped, or replace the member";
