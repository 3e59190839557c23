//! Describes a storage failure to the node: which file has failed, and whether a copy from a peer would repair it.

use std::io;
use std::path::{Path, PathBuf};

use quorate::store::CorruptStore;

use crate::error::{StorageError, is_corruption};
use crate::native;

/// A storage failure that can be kept, and reported repeatedly.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    message: String,
    cause: Cause,
}

#[derive(Clone, Debug)]
enum Cause {
    Corruption,
    /// The operating system has refused an operation on this file.
    File(PathBuf),
    Other(io::ErrorKind),
}

impl Failure {
    /// Classifies an error. This must run on the thread on which the error has occurred, which knows the file.
    pub(crate) fn new(error: impl Into<StorageError>) -> Self {
        let error = error.into();
        let file = native::take_failed_file().map(Cause::File);
        let other = Cause::Other(io::ErrorKind::Other);
        let (message, cause) = match &error {
            StorageError::Recorded(failure) => return failure.clone(),
            // After a failed read, SQLite can also report corruption.
            StorageError::Corrupt(problem) => (problem.clone(), file.unwrap_or(Cause::Corruption)),
            StorageError::Sqlite(cause) | StorageError::OnConnect(cause) if is_corruption(cause) => {
                (cause.to_string(), file.unwrap_or(Cause::Corruption))
            }
            StorageError::Sqlite(_) | StorageError::OnConnect(_) => {
                (error.to_string(), file.unwrap_or(other))
            }
            StorageError::Io(cause) => (cause.to_string(), Cause::Other(cause.kind())),
            StorageError::UnsupportedSqlite(_) | StorageError::InvalidSnapshot => (error.to_string(), other),
        };
        Self { message, cause }
    }

    pub(crate) fn is_corruption(&self) -> bool {
        matches!(self.cause, Cause::Corruption)
    }

    /// Returns the error for the node. `database` is the file on which the failed operation was working.
    pub(crate) fn in_database(&self, database: &Path) -> io::Error {
        let message = &self.message;
        match &self.cause {
            Cause::Corruption => {
                CorruptStore::new(format!("{} is corrupt: {message}", database.display())).into()
            }
            Cause::File(file) => io::Error::other(format!("{}: {message}", file.display())),
            Cause::Other(kind) => {
                // The failed file may be any in the store's directory.
                let directory = database.parent().unwrap_or(database);
                io::Error::new(*kind, format!("{}: {message}", directory.display()))
            }
        }
    }
}
