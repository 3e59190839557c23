//! Backups: the whole state in one file, from which a new cluster can begin.
//!
//! - [`Replica::backup`](crate::Replica::backup) saves the state of a running node.
//! - [`Setup::backup`](crate::Setup::backup) saves that of a stopped node, from its data directory.
//! - [`Config::restore`](crate::Config::restore) prepares the data directory of one member of a new cluster.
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
//! A file has checksums and a version. It gets its name once it is complete and durable, and only its owner may read
//! it.

mod file;
mod offline;
mod restore;
mod save;
pub(crate) mod staging;
mod stopped;

use std::io;
use std::path::{Path, PathBuf};

use quorate_raft::EntryId;

#[allow(deprecated)]
#[cfg_attr(not(api_check), doc(hidden))]
pub use crate::compat::save_directory;
pub(crate) use offline::read_stopped;
pub use offline::{Entries, describe_entry};
pub(crate) use restore::Succession;
pub use restore::verify;
#[doc(hidden)]
pub use {
    quorate_node::replay::Replay,
    restore::copy_records,
    staging::{Staging, refuse_unless_empty},
    stopped::{Rebuild, Stopped, Unreadable},
};

use crate::error::{ReadError, StartError};

/// The description of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The id of the cluster whose state it holds.
    pub cluster: u64,
    /// The last entry of the log that is in the state.
    pub last: EntryId,
    /// The kind of machine, such as "a state machine with sessions". `None` for a raw [`Machine`](crate::Machine).
    pub kind: Option<String>,
    /// The size of the file. For a continuous backup, the bytes that were read from it.
    pub bytes: u64,
    /// The number of entries that a stopped node's log has after `last`, and that the node did not know to be
    /// committed. See [`Entries`]. It is 0 for all other calls.
    pub left_out: u64,
}

/// The reason why a backup was not saved, read or restored, or a stopped node's directory was not read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file of the backup cannot be written or read.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is not a backup, is damaged, or has a newer format.
    #[error("{}: {problem}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        problem: String,
    },
    /// The data directory cannot be used for this call.
    #[error("{}: {problem}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The problem and its remedy.
        problem: String,
    },
    /// The running node cannot make sure that it has all acknowledged commands.
    #[error(
        "the node cannot confirm that its state is current ({0}); ask another member, or stop this one and call `Setup::backup`"
    )]
    NotCurrent(#[source] ReadError),
    /// The running node cannot save or read a snapshot of its state. Contains the cause.
    #[error("the node has no snapshot for the backup: {0}")]
    Snapshot(String),
    /// The settings are wrong, or the new data directory cannot be written.
    #[error(transparent)]
    Prepare(#[from] StartError),
    /// The continuous backup cannot be read, or does not have what was asked for.
    #[cfg(feature = "archive")]
    #[error(transparent)]
    Archive(#[from] crate::archive::ArchiveError),
}

impl Backup {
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
