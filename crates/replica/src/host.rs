//! The program that runs a node, and the advice that fits it.
//!
//! The users of a program that embeds the library have none of the server's commands and flags.

use quorate_node::health::RUN_RECOVERY;

use crate::health::Cause;
use crate::storage::StorageError;

/// The program that runs a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Host {
    /// A program with its own state machine.
    #[default]
    Library,
    /// Quorate's server. It logs the events of the core, keeps metrics, finds its cluster's id and stops a removed
    /// member by itself.
    Server,
}

impl Host {
    /// The operator's next step for a health finding.
    pub(crate) fn advice(self, cause: Cause) -> &'static str {
        match self {
            Self::Library => cause.advice(),
            Self::Server => cause.server_advice(),
        }
    }

    /// The call or command that changes a member's address, for advice in messages.
    pub(crate) fn update_member(self) -> &'static str {
        match self {
            Self::Library => "`Replica::change_members`",
            Self::Server => "`quorate ctl member update`",
        }
    }

    /// The call or command that replaces a member, for advice in messages.
    pub(crate) fn replace_member(self) -> &'static str {
        match self {
            Self::Library => "`Replica::replace`",
            Self::Server => "`quorate recover`",
        }
    }

    /// The steps that make a new cluster of the data in `directory`.
    pub(crate) fn restore_from(self, directory: &str) -> String {
        match self {
            Self::Library => format!(
                "stop all members, create a backup from {directory} with `Setup::backup`, then restore \
                 every member from that backup with `Config::restore`"
            ),
            Self::Server => format!(
                "run `quorate recover --data-dir {}`",
                crate::shell_word(directory)
            ),
        }
    }

    /// The error about a directory that is not a node's. Only the server can take over etcd's data.
    pub(crate) fn reword(self, error: StorageError) -> StorageError {
        match (self, error) {
            (Self::Library, StorageError::EtcdData { directory }) => {
                let found = "etcd data".to_owned();
                StorageError::NotEmpty { directory, found }
            }
            (_, error) => error,
        }
    }

    /// The name of a setting, given as that of the field in [`Config`](crate::Config).
    pub(crate) fn setting(self, field: &str) -> String {
        match self {
            Self::Library => format!("`Config::{field}`"),
            Self::Server => field.replace('_', "-"),
        }
    }

    /// The call or command that completes an interrupted recovery.
    pub(crate) fn complete_recovery(self) -> &'static str {
        match self {
            Self::Library => "the application's `recover` command",
            Self::Server => "`quorate recover`",
        }
    }

    /// Reduces the recovery advice in a message of the `node` crate, which covers both hosts, to that for this one.
    #[must_use]
    pub fn specialize(self, message: &str) -> String {
        let advice = match self {
            Self::Library => "run the application's `recover` command",
            Self::Server => "run `quorate recover`",
        };
        message.replace(RUN_RECOVERY, advice)
    }

    /// The name of the client port in log messages.
    pub(crate) fn client_port(self) -> &'static str {
        match self {
            Self::Library => "the client port (`Replica::serve_clients`)",
            Self::Server => "a client URL (--listen-client-urls)",
        }
    }

    /// The same, for a client that has come to the port for members.
    pub(crate) fn client_port_for_strangers(self) -> &'static str {
        match self {
            Self::Library => "the client port",
            Self::Server => "a client URL (--listen-client-urls)",
        }
    }

    /// A further explanation for a member that comes with an unknown data directory.
    pub(crate) fn other_cluster(self) -> &'static str {
        match self {
            Self::Library => {
                ". The node may instead belong to another cluster with the same cluster ID; check \
                 `Config::peers` and give each cluster a unique `Config::cluster_name`"
            }
            Self::Server => "",
        }
    }
}
