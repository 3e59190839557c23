//! Items that exist only for programs written against earlier releases.

use crate::disk_error::{DiskError, Operation};
use crate::{MemDisk, OpenError};

/// Errors that name their operation by a verb. [`crate::disk_error`] has a type for it.
pub mod io_failure {
    use std::io;
    use std::path::{Path, PathBuf};

    /// An operation that failed, with the system's error.
    #[derive(Debug)]
    pub struct IoFailure {
        /// The operation, as a verb: "write".
        pub action: &'static str,
        /// The file or directory that it was applied to.
        pub file: PathBuf,
        /// The system's error.
        pub source: io::Error,
    }

    /// Adds the failed operation and the file to an I/O error.
    pub trait IoContext<T> {
        /// Returns the result, or the error with its context.
        ///
        /// # Errors
        /// If `self` is one.
        fn while_trying(self, action: &'static str, file: &Path) -> Result<T, IoFailure>;
    }

    impl<T> IoContext<T> for io::Result<T> {
        fn while_trying(self, action: &'static str, file: &Path) -> Result<T, IoFailure> {
            self.map_err(|source| IoFailure {
                action,
                file: file.to_owned(),
                source,
            })
        }
    }
}

impl From<io_failure::IoFailure> for DiskError {
    fn from(io_failure::IoFailure { action, file, source }: io_failure::IoFailure) -> DiskError {
        let known = [Operation::Open, Operation::Read, Operation::Sync];
        let operation = known.into_iter().find(|known| known.verb() == action);
        let operation = operation.unwrap_or(Operation::Other(action));
        DiskError {
            operation,
            file,
            source,
        }
    }
}

impl From<io_failure::IoFailure> for OpenError {
    fn from(failure: io_failure::IoFailure) -> OpenError {
        DiskError::from(failure).into()
    }
}

impl MemDisk {
    /// The old name of [`Self::clear_faults`].
    #[deprecated(since = "0.2.0", note = "renamed to `clear_faults`")]
    pub fn mend(&self) {
        self.clear_faults();
    }
}
