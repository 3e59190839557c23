//! The errors that prevent a member from starting.

use std::io;

use quorate::config::Host;
use thiserror::Error;

use crate::config::ConfigError;
use crate::remedy::RepairSteps;
use crate::url::Url;

/// An error that kept a member from starting, in one line that says what to do. Nothing has been changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid or contradicts itself.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The server cannot listen on an address.
    #[error("cannot listen on {url}: {source}; {}", listen_advice(source, flag))]
    Listen {
        /// The address it was to listen on.
        url: Url,
        /// The flag that sets the address.
        flag: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error("TLS: {0}")]
    Tls(#[from] quorate_tls::TlsError),
    /// None of the members in `--initial-cluster` told the new member its identity.
    #[error(
        "failed to join the cluster listed in --initial-cluster (the data directory is empty and \
         --initial-cluster-state is \"existing\"): {0}"
    )]
    Join(quorate::InquiryError),
    /// The data directory was taken over by another member or cluster while this member started.
    #[error(transparent)]
    Foreign(quorate::StartError),
    /// The folder `member` in the data directory was replaced or deleted, as scripts do with etcd's data.
    #[error("{0}")]
    MemberFile(String),
    /// The data is damaged.
    #[error("{problem}. {way_back}")]
    Damaged {
        /// The damage, and the file it is in.
        problem: String,
        /// The steps that repair or replace the member.
        way_back: Box<RepairSteps>,
    },
    /// A file is damaged, and the member can run without it.
    #[error("{problem}. To start without this file, run `rm {file}`; {cost}")]
    SpareFile {
        /// The damage.
        problem: String,
        /// The path of the file, quoted for a shell.
        file: String,
        /// The consequence of removing the file.
        cost: &'static str,
    },
    /// The data directory is empty, but another member remembers this one.
    #[error(
        "data directory {directory} is empty, but {member} reports that this member has already been part \
         of the cluster; refusing to bootstrap a new cluster because this member has lost its data. \
         {way_back}"
    )]
    DataLost {
        /// The data directory.
        directory: String,
        /// The member that remembers this one, and its address.
        member: String,
        /// The steps that replace the member.
        way_back: Box<RepairSteps>,
    },
    /// The data cannot be opened, belongs to another member or cluster, or is in use.
    #[error(transparent)]
    Replica(quorate::StartError),
    /// The data directory is newly restored, and a member in `--initial-cluster` runs another cluster.
    #[error(transparent)]
    RestoreConflict(quorate::succession::RestoreConflict),
    /// The data directory is empty, and a recovered cluster expects this member. [`crate::ServerProcess`] joins it.
    #[error("the data directory is empty, and cluster {} was recovered without this member; add the member to it", .0.cluster)]
    Invited(quorate::succession::Invitation),
    /// The continuous backup or a late mount contradicts the data directory.
    #[error("refusing to start from {directory}: {}", Host::Server.specialize(&conflict.with_advice()))]
    Refused {
        /// The data directory.
        directory: String,
        /// The evidence.
        conflict: quorate::error::Conflict,
    },
    /// The member requires TLS, but the peers at these addresses accept only plaintext.
    #[error(
        "cannot require TLS yet, because these peers accept only plaintext: {}. Restart each member with \
         --allow-plaintext first, and then restart each member without it",
        .0.join(", ")
    )]
    PlaintextPeers(Vec<String>),
}

impl From<quorate::StartError> for StartError {
    fn from(error: quorate::StartError) -> StartError {
        use quorate::storage::StorageError;
        if let quorate::StartError::Storage(StorageError::Foreign { .. }) = error {
            return StartError::Foreign(error);
        }
        StartError::Replica(error)
    }
}

fn listen_advice(source: &io::Error, flag: &str) -> String {
    let kind = source.kind();
    if kind == io::ErrorKind::AddrInUse {
        format!("stop the process that is using the address, or choose another address with {flag}")
    } else if kind == io::ErrorKind::AddrNotAvailable {
        format!("the address does not belong to this machine, so set {flag} to a local address")
    } else {
        format!("check the value of {flag}")
    }
}
