//! Errors in a configuration.

use std::time::Duration;

use thiserror::Error;

use crate::auth::AuthTokenError;
use crate::connection::security::SecurityError;
use crate::url::{Url, UrlError};

/// An error in a configuration, in one line that says how to correct it.
#[derive(Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// A URL cannot be read.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The TLS settings contradict each other.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The name is empty.
    #[error("member name is empty; set --name")]
    NoName,
    /// A name or path was not passed on as its author meant it.
    #[error(
        "{setting} {value:?} {problem}; correct the flag, its variable ETCD_{} or the configuration file",
        setting.trim_start_matches('-').replace('-', "_").to_uppercase()
    )]
    Mangled {
        /// The flag.
        setting: &'static str,
        /// Its value.
        value: String,
        /// The mistake.
        problem: &'static str,
    },
    /// A part of `--initial-cluster` is not `name=URL`.
    #[error("--initial-cluster: {0:?} must have the form name=http://host:port")]
    ClusterForm(String),
    /// The member is missing from `--initial-cluster`.
    #[error(
        "--initial-cluster has no member named {0:?}; add {0}=<peer URL> to --initial-cluster, or \
         correct --name"
    )]
    NotAMember(String),
    /// The advertised peer URLs differ from those in `--initial-cluster`.
    #[error(
        "--initial-advertise-peer-urls is {advertised}, but --initial-cluster lists {listed} for member \
         {name:?}; use the same URLs in both flags"
    )]
    PeerUrlsDiffer {
        /// The member's name.
        name: String,
        /// The advertised peer URLs.
        advertised: String,
        /// The peer URLs in `--initial-cluster`.
        listed: String,
    },
    /// Two members share a peer URL.
    #[error(
        "--initial-cluster: members {0:?} and {1:?} have the same peer URL {2}; peer URLs must be unique"
    )]
    SharedPeerUrl(String, String, Url),
    /// A list of URLs is empty.
    #[error("{0} requires {1}")]
    ListenUrls(&'static str, &'static str),
    /// Clients and peers are configured to use the same address.
    #[error(
        "--listen-client-urls and --listen-peer-urls both contain {0}; use different ports for clients \
         and peers"
    )]
    SharedListenUrl(Url),
    /// `--initial-cluster-state` is neither of its two values.
    #[error("--initial-cluster-state {0:?} must be \"new\" or \"existing\"")]
    ClusterState(String),
    /// The member is to join a cluster, but no other member is listed.
    #[error(
        "cannot join a cluster: --initial-cluster-state is \"existing\" and data directory {0} has no \
         data, but --initial-cluster lists no other members; add the existing members to \
         --initial-cluster, or set --data-dir to this member's previous data directory. If a one-member \
         cluster has lost its data, start it once with an existing, empty directory, and then run \
         `quorate recover`"
    )]
    NobodyToJoin(String),
    /// A witness is missing from `--initial-cluster`.
    #[error(
        "--initial-witnesses: member {0:?} is not in --initial-cluster; add the member to \
         --initial-cluster, or correct the name"
    )]
    UnknownWitness(String),
    /// All members are witnesses, so that none would keep the data.
    #[error(
        "--initial-witnesses lists every member, but witnesses store no keys; at least one member must \
         not be a witness"
    )]
    OnlyWitnesses,
    /// The election timeout does not fit the heartbeat interval, or is too long.
    #[error(
        "--election-timeout {election:?} must be at least 5 times --heartbeat-interval {heartbeat:?} and at most 50s"
    )]
    Timing {
        /// The election timeout.
        election: Duration,
        /// The heartbeat interval.
        heartbeat: Duration,
    },
    /// The settings for tokens are invalid.
    #[error(transparent)]
    AuthToken(#[from] AuthTokenError),
    /// The limit on requests exceeds the size that the log accepts.
    #[error("--max-request-bytes must be at most {0}")]
    TooManyRequestBytes(usize),
    /// A setting that must be positive is 0.
    #[error("{0} must be greater than 0")]
    NotPositive(&'static str),
}
