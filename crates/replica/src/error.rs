//! Error types for starting and using a node.
//!
//! The errors of proposals, sessions, clients and reads have the methods `may_have_been_applied` and
//! `is_retryable`, so you can handle them without matching on their variants.

mod retry;

use std::path::PathBuf;
use std::sync::Arc;

use quorate_node::apply::ApplyFailure;
pub use quorate_node::startup::Conflict;
use quorate_raft::{ConfigError, ConfigurationError, NodeId, Rejection};

use crate::machine::{EncodeError, TooNew};
use crate::sessions::Refusal;
use crate::storage::{Damage, StorageError};
use crate::tls::TlsError;

/// The reason a node stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// The application shut down the node.
    #[error("the node was shut down")]
    Shutdown,
    /// The node stopped after a fatal error, because continuing could have lost acknowledged commands.
    /// Contains the error message.
    #[error("the node stopped: {0}")]
    Failed(Arc<str>),
    /// The node was permanently removed from the cluster and cannot rejoin with the same node ID.
    #[error("the node stopped: {0}")]
    Removed(Arc<str>),
    /// The data directory path now refers to a different directory than at startup, for example because a
    /// volume was mounted after the node started. Restart the node.
    #[error("the node stopped: {0}")]
    DirectoryReplaced(Arc<str>),
    /// Another cluster has replaced this one. Contains the source of that information: a member or the backup.
    #[error(
        "the node stopped: another cluster has replaced this one, according to {0}. The \
         old and new clusters may each contain acknowledged writes that the other is missing. To choose \
         which cluster to keep, {advice}",
        advice = quorate_node::health::RUN_RECOVERY
    )]
    Recovered(Arc<str>),
    /// The state machine's `query` method panicked during
    /// [`Replica::read_local`](crate::Replica::read_local). The node is still running.
    #[error("the state machine panicked in `query`; the node is still running")]
    QueryPanicked,
    /// A background query of [`Replica::read_local`](crate::Replica::read_local) was aborted, because too many
    /// queries were queued or the node installed a snapshot. The node is still running.
    #[error("the query was aborted because the node is overloaded or installed a snapshot; retry the query")]
    QueryAborted,
    /// The call was waiting for a state machine version whose migration failed. The node is still running.
    /// Contains the error message.
    #[error("{0}; the node is still running")]
    MigrationFailed(Arc<str>),
    /// A [recovery](crate::recovery) has stopped the node. Call [`Managed::start`](crate::managed::Managed::start) again,
    /// which waits until the member may continue.
    #[error("the node was stopped for a recovery")]
    Fenced,
    /// The [embedded store](crate::store) is corrupt. In a managed cluster, call
    /// [`Managed::start`](crate::managed::Managed::start) again to replace the data. Contains the error message.
    #[error("the node stopped: {0}")]
    Corrupt(Arc<str>),
}

impl Stopped {
    /// Returns `true` if the node was removed from the cluster.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::Removed(_))
    }

    /// Returns `true` if the node stopped because its data directory path refers to a different directory
    /// than at startup.
    #[must_use]
    pub fn is_directory_replaced(&self) -> bool {
        matches!(self, Self::DirectoryReplaced(_))
    }
}

/// An error returned when proposing a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The command was not proposed because it could not be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The command was not applied because some members do not support it yet.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The command was rejected and will never be applied. Either the rejection is not retryable, or every
    /// attempt before the deadline was rejected.
    #[error("the command was not applied: {0}")]
    Rejected(Rejection),
    /// The outcome is unknown: the command may have been applied, or may still be applied later. Use a
    /// [session](crate::sessions) to retry commands safely.
    #[error("request outcome is unknown: the command may or may not be applied")]
    Unknown,
    /// The node stopped. The cluster may have applied the command, or may still apply it.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned when opening a session. If the cluster created the session despite the error, the unused
/// session expires automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The cluster refused to open the session, usually because the session limit was reached.
    #[error("failed to open session: {0}")]
    Refused(Refusal),
    /// The request was rejected and did not succeed before the deadline. Contains the most recent rejection.
    #[error("failed to open session: {0}")]
    Rejected(Rejection),
    /// The request to open the session timed out.
    #[error("timed out opening a session")]
    TimedOut,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned when proposing a command in a session. Regardless of the error, the command is applied
/// at most once.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The command was not proposed because it could not be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The command was not applied because some members do not support it yet.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The command was rejected and will never be applied. Either the rejection is not retryable, or every
    /// attempt before the deadline was rejected.
    #[error("the command was not applied: {0}")]
    Rejected(Rejection),
    /// The session layer refused the command, which will never be applied. Contains the reason.
    #[error("the command was not applied: {0}")]
    Refused(Refusal),
    /// The command was applied, but its response is unavailable because the session's response cache had no
    /// space for it.
    #[error("the command was applied, but its response is not available")]
    ResponseLost,
    /// The session expired or was closed while the outcome of the command was unknown. The command may
    /// already have been applied, but it cannot be applied in the future.
    #[error("the session expired or was closed; the command may or may not have been applied")]
    Ended,
    /// The request timed out with an unknown outcome. The command may have been applied, and can still be
    /// applied until a later command from the same session is applied.
    #[error("request outcome is unknown: the command may or may not be applied")]
    Unknown,
    /// The node stopped. The cluster may have applied the command, or may still apply it.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned by a read. It is always safe to retry a read, on the same node or on another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The read was rejected. Either this node cannot serve reads, or the retries did not succeed before the
    /// deadline. Contains the most recent rejection.
    #[error("the read was rejected: {0}")]
    Rejected(Rejection),
    /// The read timed out.
    #[error("the read timed out")]
    TimedOut,
    /// The state machine's `query` method panicked. The node keeps running. The same query would also panic
    /// on other nodes.
    #[error("the state machine panicked in `query`")]
    Panicked,
    /// The node had fallen behind, and a snapshot replaced the contents of its embedded store during the
    /// background query.
    #[error("the query was interrupted because the node installed a snapshot; retry the query")]
    Interrupted,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned by a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The leadership transfer was rejected and will not take place.
    #[error("leadership transfer failed: {0}")]
    Rejected(Rejection),
    /// The outcome is unknown: the leadership transfer may still complete.
    #[error("leadership transfer outcome is unknown; check which member is the leader")]
    Unknown,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned by a membership change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The requested membership is not a valid cluster configuration.
    #[error(transparent)]
    Impossible(#[from] ConfigurationError),
    /// The membership change refers to a node that is not a cluster member.
    #[error("node {0} is not a member of the cluster")]
    NotAMember(NodeId),
    /// The change conflicts with the member list of a [managed](crate::managed) cluster, which would
    /// automatically revert it. Update the member list instead.
    #[error(transparent)]
    Managed(crate::managed::ListConflict),
    /// The membership change was rejected, or was superseded by another change.
    #[error("membership change failed: {0}")]
    Rejected(Rejection),
    /// The outcome is unknown: the membership change may have started, or may still start.
    #[error("membership change outcome is unknown; check the member list before retrying")]
    Unknown,
    /// The node stopped. If the membership change had already started, the remaining members continue it.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An error returned when starting a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A configuration setting is invalid.
    #[error("{}: {problem}", setting_label(setting))]
    Config {
        /// The name of the invalid setting.
        setting: &'static str,
        /// A description of the problem, including a valid value where applicable.
        problem: String,
    },
    /// The Raft core rejected its configuration or the state stored on disk.
    #[error(transparent)]
    Core(#[from] ConfigError),
    /// The data directory cannot be opened, is locked, or belongs to another node.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine could not be restored from the latest snapshot.
    #[error("{directory}: {source}", directory = directory.display())]
    State {
        /// The path to the data directory.
        directory: PathBuf,
        /// The underlying error.
        source: ApplyFailure,
    },
    /// The node failed to listen for peer connections.
    #[error(
        "cannot listen for peers on {address}: {source}; stop the process that is using the address or \
         choose another address"
    )]
    Listen {
        /// The peer listen address.
        address: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The peer TLS certificates could not be loaded or are invalid.
    #[error("invalid peer TLS configuration: {0}")]
    Tls(#[from] TlsError),
    /// The operating system failed to provide a thread, random bytes or an event queue.
    #[error("failed to allocate system resources for the node: {0}")]
    System(std::io::Error),
    /// The data directory is newly restored, and a node in [`Config::peers`](crate::Config::peers) runs another cluster.
    #[error(
        "the data directory was restored as a new cluster, but the peer at {address} is running cluster \
         {cluster}, so starting it could cause split brain. Stop that cluster, and restore every member from \
         the same backup. To repair a single member, use `Replica::replace` instead of a restore"
    )]
    OtherCluster {
        /// The peer's address.
        address: String,
        /// The cluster that it runs.
        cluster: crate::config::ClusterId,
    },
    /// A peer or the continuous backup contradicts the data directory, which is unchanged.
    #[error("refusing to start from {}: {conflict}. {}", directory.display(), advice(conflict))]
    Refused {
        /// The path to the data directory.
        directory: PathBuf,
        /// The evidence.
        conflict: Conflict,
    },
}

impl StartError {
    pub(crate) fn config(setting: &'static str, problem: impl ToString) -> Self {
        let problem = problem.to_string();
        Self::Config { setting, problem }
    }

    /// The error for settings of the continuous backup that cannot be used.
    pub(crate) fn of_archive(problem: impl ToString) -> Self {
        Self::config(BACKUP_SETTING, problem)
    }

    /// True for the errors whose message starts with the path of the data directory.
    #[doc(hidden)]
    #[must_use]
    pub fn names_directory(&self) -> bool {
        match self {
            Self::Storage(error) => error.names_directory(),
            Self::State { .. } => true,
            Self::Config { .. }
            | Self::Core(_)
            | Self::Listen { .. }
            | Self::Tls(_)
            | Self::System(_)
            | Self::OtherCluster { .. }
            | Self::Refused { .. } => false,
        }
    }

    /// Returns details of the data corruption that prevented startup, or `None` if the error has another
    /// cause.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Storage(error) => error.damage(),
            Self::State { directory, source } => {
                let Damage { problem, remedy } = source.damage()?;
                let problem = format!("{}: {problem}", directory.display());
                Some(Damage { problem, remedy })
            }
            Self::Config { .. }
            | Self::Core(_)
            | Self::Listen { .. }
            | Self::Tls(_)
            | Self::System(_)
            | Self::OtherCluster { .. }
            | Self::Refused { .. } => None,
        }
    }
}

/// Returns the next step for an unmanaged node, which cannot take part in a [recovery](crate::recovery).
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other conflicts concern managed members or the server"
)]
fn advice(conflict: &Conflict) -> &'static str {
    match conflict {
        Conflict::DataLost(_) => {
            "Mount the node's volume. If its data is lost, replace it with a new node ID using `Replica::replace`. If \
             a majority has lost its data, back up a remaining node with `Setup::backup`, and restore every node with \
             `Config::restore`"
        }
        Conflict::BackupExists => {
            "Mount the node's volume, and start the other nodes. If their data is lost too, restore every node with \
             `Config::restore_archive`, and use a new backup location. An empty cluster also needs a new one"
        }
        Conflict::PeerRestored(_) => "Mount the node's volume, or restore the same backup on this node",
        Conflict::Replaced(_) => {
            "Check that the right volume is mounted. To continue with this data, save it with `Setup::backup`, and \
             restore that as a new cluster"
        }
        _ => "Start the member with the settings that it last used",
    }
}

/// Returns the name under which error messages display a setting.
fn setting_label(setting: &str) -> &str {
    match setting {
        MEMBERS_SETTING => "member list",
        "state" => "initial data",
        BACKUP_SETTING => "continuous backup",
        other => other,
    }
}

// Applications can match on these values of `StartError::Config::setting`, so they must not change.
pub(crate) const MEMBERS_SETTING: &str = "the list of members";
const BACKUP_SETTING: &str = "the backup";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_setting_values_are_displayed_with_labels() {
        let shown = |setting| StartError::config(setting, "invalid").to_string();
        assert_eq!(shown("the list of members"), "member list: invalid");
        assert_eq!(shown("the backup"), "continuous backup: invalid");
        assert_eq!(shown("peers"), "peers: invalid");
    }
}
