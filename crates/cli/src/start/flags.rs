//! The flags of `quorate start`, by subject. Those about certificates are in [`super::security`].
//!
//! Names and meanings are etcd's, except some, which docs/6-reference/configuration.md marks.

use super::values::{self, bytes, duration, duration_or_off, or_default, streams};
use super::{DEFAULT_TOKEN, State};
use crate::args::positive;
use crate::logging::{self, Rotation};
use anyhow::ensure;
use clap::Args;
use quorate_ctl::list::{List, list};
use quorate_server::{
    AutoCompaction, DashboardMode, InitialCluster, KeepAlive, TokenKind, Url, WarnAfter, Web,
};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Member")]
pub(super) struct Member {
    /// Human-readable name of this member. Must be unique in the cluster. With --cluster-file, defaults to the member
    /// whose address belongs to this machine
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub(super) name: String,
    /// Path to this member's data directory [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Comma-separated URLs to listen on for peer traffic
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2380"
    )]
    pub(super) listen_peer_urls: List<Url>,
    /// Comma-separated URLs to listen on for client traffic
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2379"
    )]
    pub(super) listen_client_urls: List<Url>,
    /// Additional URLs to listen on for client traffic. These URLs serve the same gRPC and HTTP APIs as
    /// --listen-client-urls
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) listen_client_http_urls: List<Url>,
    /// Additional URLs to listen on that serve only the metrics and health endpoints
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) listen_metrics_urls: List<Url>,
    /// Client URLs of this member to advertise to clients [default: --listen-client-urls]
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) advertise_client_urls: List<Url>,
    /// Path to a YAML or JSON configuration file in etcd's format. Cannot be combined with other flags. Settings in
    /// environment variables are ignored when a configuration file is used
    #[arg(long, value_name = "FILE")]
    pub(super) config_file: Option<PathBuf>,
}

#[derive(Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct Cluster {
    /// Path to the cluster file from `quorate init`. Sets the member's name and URLs, and enables managed membership,
    /// automatic compaction and the file's encrypted backup. Unless the file leaves the certificates to the TLS flags,
    /// it also enables mutual TLS and authentication
    #[arg(long, value_name = "FILE")]
    pub(super) cluster_file: Option<PathBuf>,
    /// Accept plaintext as well as TLS from peers and clients, to move an existing cluster to TLS with rolling
    /// restarts. Without --cluster-file, only http:// client URLs accept both, and https:// client URLs still require
    /// TLS. Remove this flag once all members and clients use TLS
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) allow_plaintext: bool,
    /// Peer URLs of this member to advertise to the rest of the cluster [default: --listen-peer-urls]
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) initial_advertise_peer_urls: List<Url>,
    /// Initial cluster members for bootstrapping, as comma-separated NAME=PEER_URL pairs [default: only this
    /// member]
    #[arg(long, value_name = "MEMBERS")]
    pub(super) initial_cluster: Option<InitialCluster>,
    /// Path to a file that declares the cluster members as NAME=HOST:PORT entries. Enables managed membership: the
    /// cluster automatically adds and removes members to match the file, and replaces members that have lost their
    /// data
    #[arg(long, value_name = "FILE")]
    pub(super) members_file: Option<PathBuf>,
    /// Initial cluster state: `new` to bootstrap a cluster, or `existing` to join a running cluster
    #[arg(long, value_enum, default_value = "new")]
    pub(super) initial_cluster_state: State,
    /// Token used during bootstrap to distinguish clusters that have the same member names and peer URLs
    #[arg(long, value_name = "TOKEN", default_value = DEFAULT_TOKEN)]
    pub(super) initial_cluster_token: String,
    /// Names of the members in --initial-cluster that are witnesses. A witness votes but stores no key-value data.
    /// Must be the same on all members at bootstrap. Members added later obtain the list from the cluster
    #[arg(long, value_name = "NAMES", value_parser = list::<String>, default_value = "", hide_default_value = true)]
    pub(super) initial_witnesses: List<String>,
    /// Automatically promote learners to voting members once they have caught up with the leader. If false, promote
    /// learners with `quorate ctl member promote`
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub(super) auto_promote_learners: bool,
    /// Maximum number of learners in the cluster, including newly added members that have not been promoted yet
    #[arg(
        long,
        alias = "experimental-max-learners",
        value_name = "N",
        default_value_t = 1
    )]
    pub(super) max_learners: u32,
    /// Reject membership changes that would leave too few active members for a quorum
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) strict_reconfig_check: bool,
}

#[derive(Args)]
#[command(next_help_heading = "Elections and snapshots")]
pub(super) struct RaftFlags {
    /// Interval between leader heartbeats, in milliseconds [default: 100]
    #[arg(long, value_name = "MS", value_parser = positive)]
    pub(super) heartbeat_interval: Option<NonZeroU64>,
    /// Time in milliseconds that a follower waits for a heartbeat before starting an election. If neither this flag
    /// nor --heartbeat-interval is set, the timeout is adaptive and drops to as low as 300 ms while heartbeats
    /// arrive on time [default: 1000]
    #[arg(long, value_name = "MS", value_parser = positive)]
    pub(super) election_timeout: Option<NonZeroU64>,
    /// Number of applied Raft log entries that triggers a snapshot. Snapshots are taken more often if the entries
    /// are large, and less often if the key index is large
    #[arg(long, value_name = "N", default_value = "10000", value_parser = or_default(10_000))]
    pub(super) snapshot_count: NonZeroU64,
    /// Number of Raft log entries to retain after a snapshot, so that a slow follower can catch up without a
    /// snapshot transfer
    #[arg(
        long,
        aliases = ["experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"],
        value_name = "N",
        default_value = "5000",
        value_parser = or_default(5000)
    )]
    pub(super) snapshot_catchup_entries: NonZeroU64,
    /// How long a starting member waits for a leader before serving serializable reads from its local data, which
    /// may be stale. The member always waits at least four election timeouts
    #[arg(
        long = "experimental-wait-cluster-ready-timeout",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = duration
    )]
    pub(super) leader_patience: Duration,
    /// Leadership priority of this member. Leadership is automatically transferred to the eligible voting member
    /// with the highest priority, even after a manual `quorate ctl move-leader`
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(super) leader_priority: u32,
}

#[derive(Args)]
#[command(next_help_heading = "Compaction and watches")]
pub(super) struct History {
    /// How to interpret --auto-compaction-retention: `periodic` for time-based retention, or `revision` for a
    /// number of revisions
    #[arg(long, value_name = "MODE", default_value = "periodic", value_parser = ["periodic", "revision"])]
    pub(super) auto_compaction_mode: String,
    /// Amount of key history that automatic compaction retains. In periodic mode, a number of hours or a duration
    /// such as 30m. In revision mode, a number of revisions. 0 disables automatic compaction
    #[arg(long, value_name = "RETENTION", default_value = "0")]
    pub(super) auto_compaction_retention: String,
    /// Interval between progress notifications sent to idle watchers that request them
    #[arg(
        long,
        alias = "experimental-watch-progress-notify-interval",
        value_name = "DURATION",
        default_value = "10m",
        value_parser = duration
    )]
    pub(super) watch_progress_notify_interval: Duration,
}

impl History {
    pub(super) fn auto_compaction(&self) -> anyhow::Result<Option<AutoCompaction>> {
        values::auto_compaction(&self.auto_compaction_mode, &self.auto_compaction_retention)
    }
}

#[derive(Args)]
#[command(next_help_heading = "Limits")]
pub(super) struct Limits {
    /// Maximum size of a write request, in bytes
    #[arg(long, value_name = "BYTES", default_value = "1572864", value_parser = bytes::<u64>)]
    pub(super) max_request_bytes: u64,
    /// Maximum number of operations in a transaction. The limit applies separately to the comparisons, the success
    /// branch and the failure branch
    #[arg(long, value_name = "N", default_value = "128", value_parser = or_default(128))]
    pub(super) max_txn_ops: NonZeroU64,
    /// Maximum number of concurrent requests and streams per client connection. Additional requests are queued
    #[arg(long, value_name = "N", default_value = "20000", value_parser = streams)]
    pub(super) max_concurrent_streams: u32,
    /// Maximum number of client connections per source IP address. Connections over the limit are closed
    #[arg(long, value_name = "N", default_value = "10000", value_parser = positive)]
    pub(super) max_connections_per_address: NonZeroU64,
    /// Maximum number of concurrent client TLS handshakes. Each source IP address is limited to one eighth of this
    /// number. Additional handshakes are queued
    #[arg(long, value_name = "N", default_value = "1024", value_parser = positive)]
    pub(super) max_handshakes: NonZeroU64,
    /// Maximum number of peer connections per source IP address. Connections over the limit are closed
    #[arg(long, value_name = "N", default_value = "128", value_parser = positive)]
    pub(super) max_peer_connections_per_address: NonZeroU64,
    /// Maximum number of incoming peer connections that have not yet completed the peer handshake. Each source IP
    /// address is limited to one quarter of this number. Connections over the limit are closed
    #[arg(long, value_name = "N", default_value = "128", value_parser = positive)]
    pub(super) max_pending_peer_connections: NonZeroU64,
    /// Maximum number of watchers per watch stream
    #[arg(long, value_name = "N", default_value = "100000", value_parser = positive)]
    pub(super) max_watchers_per_stream: NonZeroU64,
    /// Maximum number of watchers on this member, across all clients
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = positive)]
    pub(super) max_watchers: NonZeroU64,
    /// Maximum number of leases in the cluster
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = positive)]
    pub(super) max_leases: NonZeroU64,
    /// Storage quota for keys, key history and leases, in bytes. Writes that would exceed the quota are rejected. 0
    /// selects etcd's default of 2 GiB, and a negative value disables the quota [default: no quota]
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, value_parser = bytes::<i64>)]
    pub(super) quota_backend_bytes: Option<i64>,
    /// Amount of memory available to this member, in bytes. Because the key index is held in memory, this also
    /// limits the number of keys [default: the machine's memory or the cgroup memory limit]
    #[arg(long, value_name = "BYTES", value_parser = bytes::<NonZeroU64>)]
    pub(super) memory_limit: Option<NonZeroU64>,
}

#[derive(Args)]
#[command(next_help_heading = "Connections")]
pub(super) struct Connections {
    /// Idle time after which the server sends a keepalive ping on a client connection. 0 disables keepalive pings
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration_or_off)]
    pub(super) grpc_keepalive_interval: Duration,
    /// How long the server waits for a response to a keepalive ping before closing the client connection
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration_or_off)]
    pub(super) grpc_keepalive_timeout: Duration,
    /// Set SO_REUSEPORT on listening sockets, which allows other processes to bind to the same ports
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) socket_reuse_port: bool,
    /// Enable the gRPC gateway, which serves the etcd v3 API as JSON over HTTP
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) enable_grpc_gateway: bool,
    /// Serve the web dashboard at /dashboard/ on the client URLs. Requires --enable-grpc-gateway
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    enable_dashboard: bool,
    /// Allow data to be modified from the dashboard while authentication is disabled
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    dashboard_edits: bool,
    /// Comma-separated origins allowed for cross-origin resource sharing (CORS). Use * to allow all origins
    /// [default: none]
    #[arg(long, value_name = "ORIGINS", value_parser = list::<String>, default_value = "", hide_default_value = true)]
    pub(super) cors: List<String>,
    /// Comma-separated host names accepted in the Host header of non-TLS HTTP requests. Use * to accept all host
    /// names [default: browsers must use an IP address, a name without a dot or an advertised name, and other clients
    /// can use any name]
    #[arg(long, value_name = "HOSTS", value_parser = list::<String>, default_value = "", hide_default_value = true)]
    pub(super) host_whitelist: List<String>,
}

/// An interval that never passes, since no connection lives so long.
const NEVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

impl Connections {
    pub(super) fn dashboard(&self) -> DashboardMode {
        match (self.enable_dashboard, self.dashboard_edits) {
            (false, _) => DashboardMode::Off,
            (true, false) => DashboardMode::On,
            (true, true) => DashboardMode::Edit,
        }
    }

    pub(super) fn keep_alive(&self) -> KeepAlive {
        let or = |duration: Duration, default| if duration.is_zero() { default } else { duration };
        KeepAlive {
            interval: or(self.grpc_keepalive_interval, NEVER),
            timeout: or(self.grpc_keepalive_timeout, KeepAlive::default().timeout),
        }
    }

    pub(super) fn web(&self) -> Web {
        Web {
            hosts: self.host_whitelist.iter().cloned().collect(),
            origins: self.cors.iter().cloned().collect(),
            gateway: self.enable_grpc_gateway,
        }
    }
}

impl From<Limits> for quorate_server::Limits {
    fn from(flags: Limits) -> Self {
        Self {
            max_request_bytes: NonZeroU64::new(flags.max_request_bytes)
                .map_or(Self::default().max_request_bytes, count),
            max_txn_ops: count(flags.max_txn_ops),
            max_concurrent_streams: flags.max_concurrent_streams,
            max_connections_per_address: count(flags.max_connections_per_address),
            max_handshakes: count(flags.max_handshakes),
            max_peer_connections_per_address: count(flags.max_peer_connections_per_address),
            max_pending_peer_connections: count(flags.max_pending_peer_connections),
            max_watchers_per_stream: count(flags.max_watchers_per_stream),
            max_watchers: count(flags.max_watchers),
            max_leases: count(flags.max_leases),
            quota_bytes: flags.quota_backend_bytes.and_then(quota),
            memory_bytes: flags.memory_limit.map(NonZeroU64::get),
            ..Self::default()
        }
    }
}

/// The quota for a value of `--quota-backend-bytes`, or `None` for a negative one. As in etcd, 0 means 2 GiB.
fn quota(bytes: i64) -> Option<u64> {
    match bytes {
        0 => Some(2 << 30),
        bytes => u64::try_from(bytes).ok(),
    }
}

fn count(number: NonZeroU64) -> usize {
    usize::try_from(number.get()).unwrap_or(usize::MAX)
}

#[derive(Args)]
#[command(next_help_heading = "Authentication")]
pub(super) struct Auth {
    /// Authentication token type and options: `simple`, or
    /// `jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=DURATION`
    #[arg(long, value_name = "KIND", default_value = "simple")]
    pub(super) auth_token: TokenKind,
    /// Time in seconds after which an unused simple authentication token expires
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = or_default(300))]
    pub(super) auth_token_ttl: NonZeroU64,
    /// Cost factor for hashing passwords with bcrypt, from 4 to 31. Each increment doubles the hashing time
    #[arg(long, value_name = "N", default_value = "10")]
    pub(super) bcrypt_cost: u32,
    /// Minimum length of a new password, in bytes
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u8).range(1..=32))]
    pub(super) min_password_bytes: u8,
    /// Number of failed authentication attempts per user and source IP address after which further attempts are
    /// rate limited
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) max_failed_logins: u32,
}

#[derive(Args)]
#[command(next_help_heading = "Logging")]
pub(super) struct Log {
    /// Minimum severity of log messages: debug, info, warn or error
    #[arg(long, value_enum, ignore_case = true, default_value = "info")]
    pub(super) log_level: logging::Level,
    /// Log format: console or json
    #[arg(long, value_enum, default_value = "console")]
    pub(super) log_format: logging::Format,
    /// Comma-separated log destinations: stderr, stdout or paths of files to append to. The value `default` means
    /// stderr
    #[arg(
        long,
        alias = "log-output",
        value_name = "OUTPUTS",
        value_parser = list::<logging::Output>,
        default_value = "default"
    )]
    pub(super) log_outputs: List<logging::Output>,
    /// Log a warning if a unary request takes longer than this duration. The warning includes the method and the
    /// request and response sizes
    #[arg(
        long,
        alias = "experimental-warning-unary-request-duration",
        value_name = "DURATION",
        default_value = "300ms",
        value_parser = duration
    )]
    pub(super) warning_unary_request_duration: Duration,
    /// Log a warning if applying a request or reading a key range takes longer than this duration
    #[arg(
        long,
        alias = "experimental-warning-apply-duration",
        value_name = "DURATION",
        default_value = "100ms",
        value_parser = duration
    )]
    pub(super) warning_apply_duration: Duration,
    /// Rotate the log files in --log-outputs when they reach the size set in --log-rotation-config-json
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) enable_log_rotation: bool,
    /// Log rotation settings, as JSON. `maxsize` is the file size in megabytes that triggers rotation (0 means
    /// 100). `maxage` is the number of days to retain rotated files, and `maxbackups` is the number of rotated
    /// files to retain (0 means unlimited for both)
    #[arg(long, value_name = "JSON", default_value = r#"{"maxsize":100}"#)]
    pub(super) log_rotation_config_json: Rotation,
}

impl Log {
    pub(super) fn warn_after(&self) -> WarnAfter {
        WarnAfter {
            unary: self.warning_unary_request_duration,
            apply: self.warning_apply_duration,
        }
    }

    /// The rotation of log files, or `None` if it is off.
    ///
    /// # Errors
    ///
    /// If it is on and no output is a file.
    pub(super) fn rotation(&self) -> anyhow::Result<Option<Rotation>> {
        let is_file = |output: &logging::Output| matches!(output, logging::Output::File(_));
        ensure!(
            !self.enable_log_rotation || self.log_outputs.iter().any(is_file),
            "--enable-log-rotation requires a log file; add a file path to --log-outputs"
        );
        Ok(self.enable_log_rotation.then_some(self.log_rotation_config_json))
    }
}
