//! Errors of the operating system, with the operation and the file that they are about.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{is_full, is_unreadable};

/// An operation on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Finding the number of the next segment of the log.
    BeginSegment,
    /// Overwriting the unfinished end of the log.
    ClearEnd,
    /// Creating a file or a directory.
    Create,
    /// Listing a directory.
    List,
    /// Opening a file.
    Open,
    /// Reading a file or its length.
    Read,
    /// Removing a file.
    Remove,
    /// Renaming a file.
    Rename,
    /// Reserving space for a file.
    Reserve,
    /// Shortening a file.
    Shorten,
    /// Making a file or a directory durable.
    Sync,
    /// Writing to a file.
    Write,
}

impl Operation {
    /// The words for it in "cannot write FILE".
    #[must_use]
    pub fn verb(self) -> &'static str {
        match self {
            Self::BeginSegment => "create a segment file in",
            Self::ClearEnd => "clear the end of",
            Self::Create => "create",
            Self::List => "list",
            Self::Open => "open",
            Self::Read => "read",
            Self::Remove => "remove",
            Self::Rename => "rename",
            Self::Reserve => "reserve space for",
            Self::Shorten => "truncate",
            Self::Sync => "sync",
            Self::Write => "write",
        }
    }
}

/// An operation that failed, with the system's error.
#[derive(Debug)]
pub struct DiskError {
    /// The operation.
    pub operation: Operation,
    /// The file or directory that it was applied to.
    pub file: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

impl DiskError {
    /// True if the disk cannot read the file, which then counts as damaged and may be repaired.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self.operation, Operation::Open | Operation::Read) && is_unreadable(&self.source)
    }

    /// True if the same can be tried again once there is space. A sync never can: a repeated one may succeed although
    /// the data is lost.
    #[must_use]
    pub fn is_lack_of_space(&self) -> bool {
        self.operation != Operation::Sync && is_full(&self.source)
    }

    /// The verb, the file and the system's error, as public errors have them.
    #[must_use]
    pub fn into_parts(self) -> (&'static str, PathBuf, io::Error) {
        (self.operation.verb(), self.file, self.source)
    }
}

/// Adds the failed operation and the file to an I/O error.
pub trait DiskContext<T> {
    /// Returns the result, or the error with its context.
    ///
    /// # Errors
    /// If `self` is one.
    fn while_trying(self, operation: Operation, file: &Path) -> Result<T, DiskError>;
}

impl<T> DiskContext<T> for io::Result<T> {
    fn while_trying(self, operation: Operation, file: &Path) -> Result<T, DiskError> {
        self.map_err(|source| DiskError {
            operation,
            file: file.to_owned(),
            source,
        })
    }
}
