//! The configuration of a member, and values derived from it.
//!
//! - [`ServerConfig`] has a field for each of etcd's flags that has the same meaning here.
//! - [`ServerConfig::check`] turns it into an [`Identity`]. Nothing is opened or bound before the check
//!   passes.
//!
//! Flags, environment variables and configuration files belong to the command line and are not handled here.

mod check;
mod cluster;
mod error;
mod identity;
mod limits;
mod secret;
#[cfg(test)]
mod tests;
mod text;

pub use cluster::{ClusterState, InitialCluster, LearnerPromotion};
pub use error::ConfigError;
pub use identity::{Identity, MemberConfig};
pub use limits::Limits;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::auth::AuthConfig;
use crate::background::compaction::AutoCompaction;
use crate::connection::security::{ClientTls, MemberTls};
use crate::corruption::CorruptionChecks;
use crate::pages::web::Web;
use crate::url::{Scheme, Url};

/// The configuration of a member. Names and defaults are etcd's.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The member's name, unique in the cluster.
    pub name: String,
    /// The directory for the member's data, which is created if it does not exist.
    pub data_dir: PathBuf,
    /// The URLs on which the member listens for peers. At least one.
    pub listen_peer_urls: Vec<Url>,
    /// The URLs on which the member listens for clients. At least one.
    pub listen_client_urls: Vec<Url>,
    /// Additional URLs that serve only the HTTP pages, such as metrics and health.
    pub listen_metrics_urls: Vec<Url>,
    /// True if other processes may listen on the same ports (`SO_REUSEPORT`).
    pub reuse_port: bool,
    /// The URLs at which peers reach the member. Must equal the member's entry in `initial_cluster`.
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The URLs at which clients reach the member. If empty, those on which it listens.
    pub advertise_client_urls: Vec<Url>,
    /// The TLS settings for clients with `https://` URLs. `None` if there are no such URLs.
    pub client_tls: Option<ClientTls>,
    /// The TLS settings for peers. If set, all peer URLs must begin with `https://`.
    pub peer_tls: Option<MemberTls>,
    /// All members of a new cluster, this one included.
    pub initial_cluster: InitialCluster,
    /// A text that distinguishes clusters whose members are otherwise the same.
    pub initial_cluster_token: String,
    /// The state of the cluster: new, or existing and to be joined.
    pub initial_cluster_state: ClusterState,
    /// The names of those initial members that are witnesses: they vote and keep no data.
    pub initial_witnesses: BTreeSet<String>,
    /// The rule by which a learner becomes a voter.
    pub learner_promotion: LearnerPromotion,
    /// True if membership changes are refused while too few members are active.
    pub strict_reconfig_check: bool,
    /// The time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// The time without a leader after which a follower starts an election. At least five heartbeats. While both
    /// have their defaults, a follower may start sooner: see [`crate::StartOptions::learn_patience`].
    pub election_timeout: Duration,
    /// The time that a starting member waits for a leader before it answers serializable reads from its own,
    /// perhaps outdated, data. At least four election timeouts count.
    pub leader_patience: Duration,
    /// The number of commands applied between two snapshots of the state.
    pub snapshot_count: u64,
    /// The number of commands kept in the log after a snapshot, for followers that are slightly behind.
    /// Limited to `snapshot_count`.
    pub snapshot_catchup_entries: u64,
    /// The rule for automatic compaction of the history; `None` turns it off.
    pub auto_compaction: Option<AutoCompaction>,
    /// The pings that detect dead client connections.
    pub keep_alive: KeepAlive,
    /// The time within which a client must begin a request, send its header over HTTP/1.1, and continue its
    /// body through the gateway.
    pub client_patience: Duration,
    /// Access from browsers.
    pub web: Web,
    /// Limits on the requests of clients.
    pub limits: Limits,
    /// The interval of progress notifications to idle watchers that requested them.
    pub watch_progress_interval: Duration,
    /// Settings for passwords and tokens. Whether authentication is on is part of the replicated data.
    pub auth: AuthConfig,
    /// The durations from which requests are logged as slow.
    pub warn_after: WarnAfter,
    /// The schedule on which members compare their states.
    pub corruption_checks: CorruptionChecks,
}

/// The durations from which requests are logged as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WarnAfter {
    /// The limit for unary calls, from the request to its response.
    pub unary: Duration,
    /// The limit for applying a command or reading a range.
    pub apply: Duration,
}

impl Default for WarnAfter {
    fn default() -> WarnAfter {
        WarnAfter {
            unary: Duration::from_millis(300),
            apply: Duration::from_millis(100),
        }
    }
}

/// The settings for pings on idle client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The idle time after which a ping is sent.
    pub interval: Duration,
    /// The time to wait for the answer before the connection is closed.
    pub timeout: Duration,
}

impl Default for KeepAlive {
    /// etcd pings after two hours. The interval is shorter here, so that dead clients are noticed sooner.
    fn default() -> KeepAlive {
        KeepAlive {
            interval: Duration::from_secs(60),
            timeout: Duration::from_secs(20),
        }
    }
}

impl ServerConfig {
    /// A cluster of one member with etcd's defaults, listening on loopback.
    pub fn new(name: impl Into<String>, data_dir: impl Into<PathBuf>) -> ServerConfig {
        let name = name.into();
        let peer = Url::new("localhost", 2380);
        let mut initial_cluster = InitialCluster::default();
        initial_cluster.insert(name.clone(), peer.clone());
        ServerConfig {
            name,
            data_dir: data_dir.into(),
            listen_peer_urls: vec![peer.clone()],
            listen_client_urls: vec![Url::new("localhost", 2379)],
            listen_metrics_urls: Vec::new(),
            reuse_port: false,
            initial_advertise_peer_urls: vec![peer],
            advertise_client_urls: Vec::new(),
            client_tls: None,
            peer_tls: None,
            initial_cluster,
            initial_cluster_token: "etcd-cluster".to_owned(),
            initial_cluster_state: ClusterState::New,
            initial_witnesses: BTreeSet::new(),
            learner_promotion: LearnerPromotion::Automatic,
            strict_reconfig_check: true,
            heartbeat_interval: DEFAULT_HEARTBEAT_INTERVAL,
            election_timeout: DEFAULT_ELECTION_TIMEOUT,
            leader_patience: Duration::from_secs(5),
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            auto_compaction: None,
            keep_alive: KeepAlive::default(),
            client_patience: Duration::from_secs(30),
            web: Web::default(),
            limits: Limits::default(),
            watch_progress_interval: Duration::from_secs(600),
            auth: AuthConfig::default(),
            warn_after: WarnAfter::default(),
            corruption_checks: CorruptionChecks::default(),
        }
    }

    pub(crate) fn has_default_timeouts(&self) -> bool {
        self.heartbeat_interval == DEFAULT_HEARTBEAT_INTERVAL
            && self.election_timeout == DEFAULT_ELECTION_TIMEOUT
    }

    /// The deadline for a request: 5 s as in etcd, plus the time for two elections.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The shortest lease in seconds. It is longer than an election, so that no lease expires because of one.
    pub fn min_lease_ttl(&self) -> i64 {
        // etcd's formula: one and a half election timeouts, rounded up to seconds.
        let millis = self.election_timeout.as_millis() * 3 / 2;
        i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// The scheme of the peer URLs of all members.
    pub(crate) fn peer_scheme(&self) -> Scheme {
        match &self.peer_tls {
            None => Scheme::Http,
            Some(_) => Scheme::Https,
        }
    }
}

const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);
