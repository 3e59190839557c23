//! The etcd v3 API over a replicated keyspace.
//!
//! [`Server::start`] runs one member of a cluster: it binds its ports, opens its data, joins its peers
//! and serves etcd's clients by gRPC, and people and probes by HTTP on the same port.
//!
//! ```text
//!   client -> connection -> routing -> services -> node -> quorate::Replica <- peers
//!                            |    |                          | apply thread
//!                      gateway    pages                  keyspace::machine over quorate_kv::Keyspace
//! ```
//!
//! - The keyspace decides the effect of a request, the replica the order of requests, and `budget` what clients
//!   may hold meanwhile.
//! - Errors have etcd's code and text wherever etcd has such an error.
//! - Nothing is opened, bound or changed before the configuration has been checked.

#[cfg(feature = "global-allocator")]
mod allocator;
mod auth;
mod background;
mod bool_channel;
mod budget;
mod config;
mod connection;
mod corruption;
mod dashboard;
mod etcd_guard;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gateway;
mod identity;
mod keyspace;
mod log_space;
mod member_names;
mod metrics;
mod migration;
mod node;
mod pages;
mod peer_requests;
mod process;
mod rebuild;
mod reflection;
mod remaining_ttl;
mod remedy;
mod reply;
mod restore;
mod routing;
mod security_report;
mod server;
mod services;
mod threads;
mod transition;
mod translate;
mod url;
mod usage;
pub use quorate::health::view;

#[cfg(feature = "global-allocator")]
pub use allocator::configure_allocator;
pub use auth::current_access;
pub use auth::{PasswordResetError, reset_root_password};
pub use background::compaction::AutoCompaction;
pub use config::{
    ClusterState, ConfigError, Identity, InitialCluster, KeepAlive, LearnerPromotion, Limits, MemberConfig,
    ServerConfig, WarnAfter,
};
pub use connection::security::{ClientName, ClientTls, CommonNames, MemberTls, SecurityError};
pub use corruption::CorruptionChecks;
pub use dashboard::DashboardMode;
pub use migration::hosting::ReplicatorHost;
pub use pages::web::Web;
pub use process::ServerProcess;
pub use quorate::archive;
pub use quorate::config::{AllowedPeers, TlsPolicy, TlsProtocol};
pub use quorate::{KeyPairFiles, PeerTls};
pub use quorate_auth::{AuthConfig, AuthTokenError, BcryptCost, JwtConfig, SignMethod, TokenKind};
pub use quorate_backup::LatestAccess;
pub use quorate_backup::{
    Archived, Backup, BackupError, HashCheck, Losses, OfflineState, OfflineStateError, Origin, Position,
    Status as BackupStatus,
};
pub use quorate_tls::{Allowed, Clients, PolicyError, Suite, Version};
pub use rebuild::cluster_builder;
pub use rebuild::rebuild;
pub use remedy::REVISION_BUMP;
pub use remedy::RepairSteps;
pub use restore::AccessRule;
pub use restore::{ArchiveRestore, Bump, CheckedRestore, Restore, RestoreError, Restored};
pub use server::{Server, StartError, StartOptions};
pub use url::{Scheme, Url, UrlError};

/// Options for reading a stopped member's data directory with [`OfflineState::load`].
pub mod offline {
    pub use quorate::backup::Entries;
}

/// The version of etcd whose API this server implements, as reported to clients. Some clients refuse old
/// versions: kubeadm does, and etcd's own client if configured to.
pub const ETCD_VERSION: &str = "3.7.1";

/// The cluster version that is reported to clients.
pub const CLUSTER_VERSION: &str = "3.7.0";
