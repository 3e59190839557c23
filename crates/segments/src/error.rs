//! The errors of this crate.

use std::io;
use std::path::PathBuf;

use quorate_wal::disk_error::DiskError;

use crate::position::Position;

/// An error returned by a running storage engine.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentsError {
    /// An I/O error occurred during background work. The data being written may not have reached the disk, so the
    /// engine rejects all further operations.
    #[error("the storage engine has stopped: cannot {action} {}: {source}", file.display())]
    Io {
        /// The operation that failed, such as `"write"` or `"sync"`.
        action: &'static str,
        /// The file or directory on which the operation failed.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The engine stopped after an earlier error. This call had no effect.
    #[error("the storage engine stopped after an earlier error: {first}")]
    Stopped {
        /// The message of the error that stopped the engine.
        first: String,
    },
    /// The disk is full. No data was lost, and the engine resumes on the next call after space is freed.
    #[error("the disk is full: cannot {action} {}: {source}", file.display())]
    DiskFull {
        /// The operation that failed, such as `"write"` or `"sync"`.
        action: &'static str,
        /// The file that could not be written.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The write buffer is full, and the record was not stored. Retry after the background task has flushed
    /// buffered records.
    #[error(
        "the storage engine's write buffer is full: {waiting} bytes are waiting to be written to disk, \
         and the limit is {limit} bytes"
    )]
    Behind {
        /// The memory used by unwritten records, in bytes.
        waiting: usize,
        /// The value of [`crate::Options::waiting_limit`].
        limit: usize,
    },
    /// The record was not stored because its position is not greater than the position of the last record.
    #[error("out-of-order record: position {position} must be greater than the last position, {last}")]
    OutOfOrder {
        /// The position of the rejected record.
        position: Position,
        /// The position of the last record added.
        last: Position,
    },
    /// The record was not stored because it exceeds the size limit.
    #[error("record size of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The record size, in bytes.
        bytes: usize,
        /// The maximum record size, in bytes.
        limit: usize,
    },
    /// A peer sent invalid data instead of the requested records.
    #[error("received invalid segment data from a peer: {0}")]
    BadTransfer(&'static str),
    /// A segment list started by [`crate::Segments::cut`] is still in progress. This call had no effect.
    #[error(
        "cannot start a new snapshot of the segment list: the snapshot started at position {through} is \
         still in progress"
    )]
    ListPending {
        /// The last position covered by the pending list.
        through: Position,
    },
}

/// An error returned when reading a record.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The stored record is corrupt. Use [`crate::Segments::repair`] to replace it.
    #[error("{0}")]
    Damaged(Damage),
    /// An I/O error occurred. If the error persists, use [`crate::Segments::repair`] to replace the record.
    #[error("cannot read {}: {source}", file.display())]
    Io {
        /// The path of the segment file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The record is compressed, but the crate was built without the `zstd` feature.
    #[error("{} contains zstd-compressed records, but this binary was built without zstd support", file.display())]
    NotSupported {
        /// The path of the segment file.
        file: PathBuf,
    },
}

/// The location of a corrupt or unreadable record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is corrupt at byte {offset} (record at position {position})", file.display())]
pub struct Damage {
    /// The path of the corrupt segment file.
    pub file: PathBuf,
    /// The byte offset of the record in the file.
    pub offset: u64,
    /// The record's position.
    pub position: Position,
}

/// An error returned when opening the storage engine. No file referenced by a retained segment list was modified.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An I/O error occurred.
    #[error("cannot {action} {}: {source}", file.display())]
    Io {
        /// The operation that failed, such as `"write"` or `"sync"`.
        action: &'static str,
        /// The file or directory on which the operation failed.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file referenced by the segment list is missing or corrupt.
    #[error("{} is corrupt at byte {offset}: {what}", file.display())]
    Damaged {
        /// The path of the corrupt or missing file.
        file: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// The file was written by a newer release in an unsupported format.
    #[error(
        "{} has format version {found}, but this release only supports versions up to {supported}: use a \
         newer release",
        file.display()
    )]
    NewerVersion {
        /// The path of the segment file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The highest format version that this release supports.
        supported: u32,
    },
    /// The options are invalid.
    #[error("invalid storage engine options: {0}")]
    BadOptions(&'static str),
}

/// An error returned when decoding a segment list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListError {
    /// The input is corrupt, or was not produced by [`crate::SegmentList::encode`].
    #[error("the segment file list is corrupt: {0}")]
    Damaged(&'static str),
    /// The segment list was written by a newer release in an unsupported format.
    #[error(
        "the segment file list has format version {found}, but this release only supports versions up to \
         {supported}: use a newer release"
    )]
    NewerVersion {
        /// The list's format version.
        found: u32,
        /// The highest format version that this release supports.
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
        let is_damage = failure.is_damage();
        let (action, file, source) = failure.into_parts();
        if is_damage {
            return OpenError::Damaged {
                file,
                offset: 0,
                what: "disk read error",
            };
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
