//! The errors that callers of a replica get.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_raft::{ConfigError, ConfigurationError, NodeId, Rejection};

use crate::apply::ApplyFailure;
use crate::machine::{EncodeError, TooNew};
use crate::sessions::Refusal;
use crate::storage::{Damage, StorageError};
use crate::tls::TlsError;

/// The reason why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// It was shut down.
    #[error("the node was shut down")]
    Shutdown,
    /// It could not go on without risking acknowledged commands. Contains the cause.
    #[error("the node stopped: {0}")]
    Failed(Arc<str>),
    /// It was removed from the cluster for good. Starting it again is of no use.
    #[error("the node stopped: {0}")]
    Removed(Arc<str>),
    /// The path of its data directory points to different data than at startup, as after a late mount. Start it again.
    #[error("the node stopped: {0}")]
    DirectoryReplaced(Arc<str>),
    /// The member at this address was named as the survivor of the node's cluster, and has begun a new one.
    #[error(
        "the node stopped: the member at {0} was named as the survivor of its cluster, and has begun a new one. Each cluster may have acknowledged writes that the other lacks: choose one, and move the directories of the other away"
    )]
    Recovered(Arc<str>),
    /// It has not stopped: the query of a [`Replica::read_local`](crate::Replica::read_local) has panicked.
    #[error("`query` panicked; the node goes on")]
    QueryPanicked,
}

impl Stopped {
    /// True if the node was removed from the cluster.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::Removed(_))
    }

    /// True if the path of the data directory points to different data than at startup.
    #[must_use]
    pub fn is_directory_replaced(&self) -> bool {
        matches!(self, Self::DirectoryReplaced(_))
    }
}

/// The reason why a proposal has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The command could not be encoded, and was not proposed.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The command was not applied, because not all members know it yet.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The command was not applied and never will be: the deadline passed, or repeating it is of no use.
    #[error("the command was not applied: {0}")]
    Rejected(Rejection),
    /// The command may or may not be applied, now or later. Use a [session](crate::sessions) to repeat it safely.
    #[error("it is unknown whether the command is applied")]
    Unknown,
    /// The node stopped; the command may or may not be applied.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why a session was not opened. If it was opened after all, it expires by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The session was refused, as a rule because there are too many.
    #[error("the session was not opened: {0}")]
    Refused(Refusal),
    /// The deadline passed. Contains the last rejection.
    #[error("the session was not opened: {0}")]
    Rejected(Rejection),
    /// The deadline passed.
    #[error("the session was not opened in time")]
    TimedOut,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why a request of a session has no response. The command is never applied twice, whatever the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The command could not be encoded, and was not proposed.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The command was not applied, because not all members know it yet.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The command was not applied and never will be: the deadline passed, or repeating it is of no use.
    #[error("the command was not applied: {0}")]
    Rejected(Rejection),
    /// The command was not applied and never will be. Contains the session's reason.
    #[error("the command was not applied: {0}")]
    Refused(Refusal),
    /// The command was applied, but its response was not kept, because there was no room for it.
    #[error("the command was applied, but its response is lost")]
    ResponseLost,
    /// The session ended while the outcome of an attempt was unknown. The command was applied before the session
    /// ended, or never will be.
    #[error("the session ended, and it is unknown whether the command was applied before")]
    Ended,
    /// The deadline passed. The command may be applied, until a later command of the session is.
    #[error("it is unknown whether the command is applied")]
    Unknown,
    /// The node stopped; the command may or may not be applied.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why a query has no answer. It is always safe to repeat the query, here or on another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node can answer no query, or the deadline passed. Contains the last rejection.
    #[error("the query was not answered: {0}")]
    Rejected(Rejection),
    /// The deadline passed.
    #[error("the query was not answered in time")]
    TimedOut,
    /// The machine's `query` has panicked. The node goes on, and another one would panic too.
    #[error("`query` panicked")]
    Panicked,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// Leadership was not transferred, and will not be.
    #[error("leadership was not handed over: {0}")]
    Rejected(Rejection),
    /// Leadership may still be transferred.
    #[error("it is unknown whether leadership was handed over")]
    Unknown,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why a change of members was not completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// No valid configuration has these members.
    #[error(transparent)]
    Impossible(#[from] ConfigurationError),
    /// The change names a node that is not a member.
    #[error("{0} is not a member")]
    NotAMember(NodeId),
    /// The cluster is [managed](crate::managed), and would undo the change. Change its list of members instead.
    #[error(transparent)]
    Managed(crate::managed::ListConflict),
    /// The change was not begun, or another change replaced it.
    #[error("the members were not changed: {0}")]
    Rejected(Rejection),
    /// The change may have begun, or may still begin.
    #[error("it is unknown whether the members are being changed")]
    Unknown,
    /// The node stopped. A change that has begun continues without it.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The reason why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is wrong.
    #[error("{setting}: {problem}")]
    Config {
        /// The name of the setting.
        setting: &'static str,
        /// The problem, and a valid value where there is one.
        problem: String,
    },
    /// The consensus core refuses its settings, or the data on disk.
    #[error(transparent)]
    Core(#[from] ConfigError),
    /// The data directory cannot be opened, is locked, or belongs to another node.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state cannot be restored from the newest snapshot.
    #[error("{directory}: {source}", directory = directory.display())]
    State {
        /// The data directory.
        directory: PathBuf,
        /// The cause.
        source: ApplyFailure,
    },
    /// The node cannot listen for peers.
    #[error("cannot listen for peers on {address}: {source}; stop what uses it or choose another address")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        source: std::io::Error,
    },
    /// The certificates for peers cannot be used.
    #[error("TLS between peers: {0}")]
    Tls(#[from] TlsError),
    /// The operating system refused a thread, random bytes or an event queue.
    #[error("cannot start the node's threads: {0}")]
    System(std::io::Error),
}

impl StartError {
    pub(crate) fn config(setting: &'static str, problem: impl ToString) -> Self {
        let problem = problem.to_string();
        Self::Config { setting, problem }
    }

    /// The error for settings of the continuous backup that cannot be used.
    pub(crate) fn of_archive(problem: impl ToString) -> Self {
        Self::config("the backup", problem)
    }

    /// True for the errors whose message starts with the path of the data directory.
    #[doc(hidden)]
    #[must_use]
    pub fn names_directory(&self) -> bool {
        match self {
            Self::Storage(error) => error.names_directory(),
            Self::State { .. } => true,
            Self::Config { .. } | Self::Core(_) | Self::Listen { .. } | Self::Tls(_) | Self::System(_) => {
                false
            }
        }
    }

    /// The damage that keeps the node from starting, if that is the reason.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Storage(error) => error.damage(),
            Self::State { directory, source } => {
                let Damage { problem, remedy } = source.damage()?;
                let problem = format!("{}: {problem}", directory.display());
                Some(Damage { problem, remedy })
            }
            Self::Config { .. } | Self::Core(_) | Self::Listen { .. } | Self::Tls(_) | Self::System(_) => {
                None
            }
        }
    }
}
