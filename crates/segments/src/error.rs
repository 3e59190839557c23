//! The errors of this crate.

use std::io;
use std::path::PathBuf;

use quorate_wal::disk_error::DiskError;

use crate::position::Position;

/// The reason why a call on a running engine failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentsError {
    /// The operating system reported an error during background work. The engine refuses all further work: what was
    /// being written may be lost or not.
    #[error("the storage engine has stopped: cannot {action} {}: {source}", file.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory that it was applied to.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An earlier call failed, so this one did nothing.
    #[error("the storage engine stopped earlier: {first}")]
    Stopped {
        /// The text of the first error.
        first: String,
    },
    /// The disk is full. Nothing is lost: the engine goes on with the next call after room was made.
    #[error("the disk is full: cannot {action} {}: {source}", file.display())]
    DiskFull {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file that needed room.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The records that are not written yet take all the memory that they may. Nothing was stored, and there is room
    /// again after some steps of the background work.
    #[error("{waiting} bytes of records wait to be written, and {limit} are allowed")]
    Behind {
        /// The memory of the records that wait.
        waiting: usize,
        /// [`crate::Options::waiting_limit`].
        limit: usize,
    },
    /// The position is not after that of the last record. Nothing was stored.
    #[error("a record at {position} cannot follow the one at {last}")]
    OutOfOrder {
        /// The position of the refused record.
        position: Position,
        /// The last position.
        last: Position,
    },
    /// The record is too large. Nothing was stored.
    #[error("a record of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size of the record.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// Another member has sent something else than the records that were asked for.
    #[error("the other member's answer is refused: {0}")]
    BadTransfer(&'static str),
    /// A list was begun by [`crate::Segments::cut`] and is not finished yet. The call did nothing.
    #[error("the list that was begun at {through} is not finished")]
    ListPending {
        /// The last position of that list.
        through: Position,
    },
}

/// The reason why a record could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The record's bytes have changed since they were written. [`crate::Segments::repair`] replaces them.
    #[error("{0}")]
    Damaged(Damage),
    /// The operating system reported an error. If it lasts, [`crate::Segments::repair`] helps here too.
    #[error("cannot read {}: {source}", file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The record is packed, and this build cannot unpack: it was made without the feature `zstd`.
    #[error("{} has records that are compressed with zstd, which this build does not support", file.display())]
    NotSupported {
        /// The file.
        file: PathBuf,
    },
}

/// A record whose bytes in a file are not those that were written, or cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {offset}, in the record at {position}", file.display())]
pub struct Damage {
    /// The damaged file.
    pub file: PathBuf,
    /// The offset of the record in the file.
    pub offset: u64,
    /// The record's position.
    pub position: Position,
}

/// The reason why an engine could not be opened. All files that the kept lists name are as they were.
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
    /// A file that the list names is missing, or is not what was written.
    #[error("{} is damaged at byte {offset}: {what}", file.display())]
    Damaged {
        /// The damaged or missing file.
        file: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// A later release wrote this file.
    #[error("{} has format version {found}; this release reads up to {supported}: use a newer release", file.display())]
    NewerVersion {
        /// The file.
        file: PathBuf,
        /// The version in the file.
        found: u32,
        /// The highest version this release reads.
        supported: u32,
    },
    /// The options are invalid.
    #[error("bad options of the storage engine: {0}")]
    BadOptions(&'static str),
}

/// The reason why bytes are not a list of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListError {
    /// The bytes are not those that [`crate::SegmentList::encode`] returned.
    #[error("the list of segments is damaged: {0}")]
    Damaged(&'static str),
    /// A later release wrote this list.
    #[error(
        "the list of segments has format version {found}; this release reads up to {supported}: use a newer release"
    )]
    NewerVersion {
        /// The version of the list.
        found: u32,
        /// The highest version this release reads.
        supported: u32,
    },
}

impl From<DiskError> for ReadError {
    fn from(failure: DiskError) -> ReadError {
        let DiskError { file, source, .. } = failure;
        ReadError::Io { file, source }
    }
}

impl From<DiskError> for OpenError {
    fn from(failure: DiskError) -> OpenError {
        let (is_damage, (action, file, source)) = (failure.is_damage(), failure.into_parts());
        if is_damage {
            let (offset, what) = (0, "the disk cannot read it");
            return OpenError::Damaged { file, offset, what };
        }
        OpenError::Io { action, file, source }
    }
}

impl From<DiskError> for SegmentsError {
    fn from(failure: DiskError) -> SegmentsError {
        let (is_full, (action, file, source)) = (failure.is_lack_of_space(), failure.into_parts());
        if is_full {
            SegmentsError::DiskFull { action, file, source }
        } else {
            SegmentsError::Io { action, file, source }
        }
    }
}
