//! Single-file backups of the complete state, from which you can restore a new cluster.
//!
//! - [`Replica::backup`](crate::Replica::backup) backs up a running node.
//! - [`Setup::backup`](crate::Setup::backup) backs up a stopped node from its data directory.
//! - [`Config::restore`](crate::Config::restore) initializes one member of a new cluster from a backup file.
//!
//! ```no_run
//! # use quorate::{Config, ReplicaOf, StateMachine};
//! # async fn example<S: StateMachine>(node: ReplicaOf<S>, config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! node.backup("seats.backup").await?;
//! // Later, on each machine of the new cluster:
//! config.restore("seats.backup")?;
//! let node = config.start::<S>()?;
//! # Ok(())
//! # }
//! ```
//!
//! Backup files are checksummed, carry a format version and are readable only by their owner. A backup is
//! written to a temporary file, which is renamed after it is complete and synced to disk.

mod destination;
mod file;
mod import;
mod install;
mod offline;
mod rehearsal;
mod restore;
mod save;
pub(crate) mod staging;
mod stopped;

use std::io;
use std::path::{Path, PathBuf};

use quorate_node::recovery::{Data, LogSummary};
use quorate_raft::EntryId;

pub(crate) use offline::read_stopped;
pub use offline::{Entries, describe_entry};
pub use rehearsal::{Rehearsal, RehearsalError};
pub(crate) use restore::Succession;
pub use restore::verify;
#[doc(hidden)]
pub use {
    destination::{Destination, Freshness},
    install::Restoration,
    quorate_node::replay::Replay,
    restore::{copy_records, with_image},
    staging::{Staging, refuse_unless_empty},
    stopped::{Rebuild, Stopped, Unreadable},
};

use crate::config::ClusterId;
use crate::error::{ReadError, StartError};

/// Metadata about a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The ID of the cluster that was backed up.
    pub cluster: u64,
    /// The ID of the last Raft log entry included in the backup.
    pub last: EntryId,
    /// The kind of state machine, such as "a state machine with sessions", or `None` for a low-level
    /// [`Machine`](crate::Machine).
    pub kind: Option<String>,
    /// The size of the backup file in bytes. For a restore from a continuous backup, this is the number of
    /// bytes read.
    pub bytes: u64,
    /// The number of log entries after `last` that were excluded because they were not known to be committed.
    /// This is nonzero only when backing up a stopped node. See [`Entries`].
    pub left_out: u64,
}

/// An error returned when saving, verifying or restoring a backup, or when reading a stopped node's data
/// directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The path to the backup file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a backup, is corrupt, uses a newer format version, or must not be overwritten.
    #[error("{}: {problem}", path.display())]
    Invalid {
        /// The path to the backup file.
        path: PathBuf,
        /// A description of the problem and how to fix it.
        problem: String,
    },
    /// The data directory cannot be used for the requested operation.
    #[error("{}: {problem}", path.display())]
    Directory {
        /// The path to the data directory.
        path: PathBuf,
        /// A description of the problem and how to fix it.
        problem: String,
    },
    /// The node could not confirm that its state includes all acknowledged commands.
    #[error(
        "cannot confirm that the node's state is up to date ({0}); back up another member, or stop this \
         node and call `Setup::backup`"
    )]
    NotCurrent(#[source] ReadError),
    /// The node failed to save or read the snapshot for the backup. Contains the error message.
    #[error("failed to create a snapshot for the backup: {0}")]
    Snapshot(String),
    /// The configuration is invalid, or the new data directory could not be written.
    #[error(transparent)]
    Prepare(#[from] StartError),
    /// The continuous backup could not be read, or does not contain the requested recovery target.
    #[cfg(feature = "archive")]
    #[error(transparent)]
    Archive(#[from] crate::archive::ArchiveError),
}

impl Backup {
    /// Describes the backup for a comparison with other copies of the data.
    #[doc(hidden)]
    #[must_use]
    pub fn describe(&self) -> Data {
        let mut data = Data::default();
        data.revision = Some(self.last.index.0);
        data.required_bytes = self.bytes;
        data.log = Some(LogSummary {
            cluster: ClusterId(self.cluster),
            last: self.last,
            committed: self.last.index,
            term_starts: Vec::new(),
        });
        data
    }

    fn of(header: file::Header, bytes: u64) -> Self {
        Self {
            cluster: header.cluster.0,
            last: header.last,
            kind: header.kind,
            bytes,
            left_out: 0,
        }
    }
}

impl BackupError {
    pub(crate) fn file(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::File { path, source }
    }

    fn directory(path: &Path, problem: impl ToString) -> Self {
        let (path, problem) = (path.to_owned(), problem.to_string());
        Self::Directory { path, problem }
    }
}
