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
    /// Name of this member, unique in the cluster
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub(super) name: String,
    /// Data directory of this member [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// URLs to listen on for the other members
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2380"
    )]
    pub(super) listen_peer_urls: List<Url>,
    /// URLs to listen on for clients
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2379"
    )]
    pub(super) listen_client_urls: List<Url>,
    /// Additional URLs to listen on for clients. They serve the same API as --listen-client-urls
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) listen_client_http_urls: List<Url>,
    /// Additional URLs to listen on. They serve only metrics and health endpoints
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) listen_metrics_urls: List<Url>,
    /// URLs at which clients reach this member [default: --listen-client-urls]
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) advertise_client_urls: List<Url>,
    /// Read all settings from this YAML file with etcd's keys. Other flags are then refused, and environment
    /// variables are ignored
    #[arg(long, value_name = "FILE")]
    pub(super) config_file: Option<PathBuf>,
}

#[derive(Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct Cluster {
    /// URLs at which the other members reach this one [default: --listen-peer-urls]
    #[arg(long, value_name = "URLS", value_parser = list::<Url>, default_value = "", hide_default_value = true)]
    pub(super) initial_advertise_peer_urls: List<Url>,
    /// All members, as name=URL,name=URL [default: this member alone]
    #[arg(long, value_name = "MEMBERS")]
    pub(super) initial_cluster: Option<InitialCluster>,
    /// File with the members as NAME=HOST:PORT. The cluster then manages its members by itself: it follows the file,
    /// and replaces members that have lost their data
    #[arg(long, value_name = "FILE")]
    pub(super) members_file: Option<PathBuf>,
    /// Either new, if the cluster starts for the first time, or existing, if this member joins a running cluster
    #[arg(long, value_enum, default_value = "new")]
    pub(super) initial_cluster_state: State,
    /// Text that tells apart clusters whose members have the same names and URLs
    #[arg(long, value_name = "TOKEN", default_value = DEFAULT_TOKEN)]
    pub(super) initial_cluster_token: String,
    /// Names of the initial members that are witnesses, which vote but keep no data. All members of a new cluster
    /// need the same list. A member that is added later learns the list from the cluster
    #[arg(long, value_name = "NAMES", value_parser = list::<String>, default_value = "", hide_default_value = true)]
    pub(super) initial_witnesses: List<String>,
    /// Let learners vote as soon as they have caught up; if false, they must be promoted by hand
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub(super) auto_promote_learners: bool,
    /// Maximum number of learners in the cluster, including new members that do not vote yet
    #[arg(
        long,
        alias = "experimental-max-learners",
        value_name = "N",
        default_value_t = 1
    )]
    pub(super) max_learners: u32,
    /// Refuse to add or remove a member if the members that answer would then be fewer than a majority
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) strict_reconfig_check: bool,
}

#[derive(Args)]
#[command(next_help_heading = "Elections and snapshots")]
pub(super) struct RaftFlags {
    /// Milliseconds between two heartbeats of the leader. Without this flag it is 100
    #[arg(long, value_name = "MS", value_parser = positive)]
    pub(super) heartbeat_interval: Option<NonZeroU64>,
    /// Milliseconds without a leader before a member starts an election. Without this flag it is 1000, and without
    /// `--heartbeat-interval` too, a member waits only 300 where heartbeats have been on time
    #[arg(long, value_name = "MS", value_parser = positive)]
    pub(super) election_timeout: Option<NonZeroU64>,
    /// Number of log entries between two snapshots. Snapshots come sooner if the entries are large, and later if
    /// the index of keys is large
    #[arg(long, value_name = "N", default_value = "10000", value_parser = or_default(10_000))]
    pub(super) snapshot_count: NonZeroU64,
    /// Number of entries that stay in the log although a snapshot covers them, so that a follower that is slightly
    /// behind needs no snapshot
    #[arg(
        long,
        aliases = ["experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"],
        value_name = "N",
        default_value = "5000",
        value_parser = or_default(5000)
    )]
    pub(super) snapshot_catchup_entries: NonZeroU64,
    /// Time without a leader after which a starting node answers serializable reads from its own data, which may be
    /// stale. It waits at least four election timeouts
    #[arg(
        long = "experimental-wait-cluster-ready-timeout",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = duration
    )]
    pub(super) leader_patience: Duration,
    /// Priority of this member as the leader. The leadership moves to the voter with the highest one that can lead,
    /// also after move-leader
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(super) leader_priority: u32,
}

#[derive(Args)]
#[command(next_help_heading = "History")]
pub(super) struct History {
    /// Meaning of --auto-compaction-retention: periodic for a time, revision for a number of revisions
    #[arg(long, value_name = "MODE", default_value = "periodic", value_parser = ["periodic", "revision"])]
    pub(super) auto_compaction_mode: String,
    /// History to keep: a number of hours, a duration such as 30m, or a number of revisions. 0 keeps all
    #[arg(long, value_name = "KEPT", default_value = "0")]
    pub(super) auto_compaction_retention: String,
    /// Time between two progress notifications to an idle watcher that asked for them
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
    /// Maximum size of a request that writes, in bytes
    #[arg(long, value_name = "BYTES", default_value = "1572864", value_parser = bytes::<u64>)]
    pub(super) max_request_bytes: u64,
    /// Maximum number of comparisons in a transaction, and of operations in each of its branches
    #[arg(long, value_name = "N", default_value = "128", value_parser = or_default(128))]
    pub(super) max_txn_ops: NonZeroU64,
    /// Maximum number of requests and streams at one time on one connection. Further ones wait
    #[arg(long, value_name = "N", default_value = "20000", value_parser = streams)]
    pub(super) max_concurrent_streams: u32,
    /// Maximum number of client connections from one address. Further ones are closed
    #[arg(long, value_name = "N", default_value = "10000", value_parser = positive)]
    pub(super) max_connections_per_address: NonZeroU64,
    /// Maximum number of TLS handshakes with clients at one time. One address may use an eighth of them. Further
    /// ones wait
    #[arg(long, value_name = "N", default_value = "1024", value_parser = positive)]
    pub(super) max_handshakes: NonZeroU64,
    /// Maximum number of connections to the peer port from one address. Further ones are closed
    #[arg(long, value_name = "N", default_value = "128", value_parser = positive)]
    pub(super) max_peer_connections_per_address: NonZeroU64,
    /// Maximum number of connections to the peer port that have not identified their member yet. One address may
    /// use a quarter of them. Further ones are closed
    #[arg(long, value_name = "N", default_value = "128", value_parser = positive)]
    pub(super) max_pending_peer_connections: NonZeroU64,
    /// Maximum number of watchers on one stream
    #[arg(long, value_name = "N", default_value = "100000", value_parser = positive)]
    pub(super) max_watchers_per_stream: NonZeroU64,
    /// Maximum number of watchers of all clients of this member
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = positive)]
    pub(super) max_watchers: NonZeroU64,
    /// Maximum number of leases in the cluster
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = positive)]
    pub(super) max_leases: NonZeroU64,
    /// Quota for keys, their history and leases, in bytes; writes that need more are refused. 0 means etcd's
    /// default of 2 GiB, and a negative number means no quota [default: no quota]
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, value_parser = bytes::<i64>)]
    pub(super) quota_backend_bytes: Option<i64>,
    /// Memory that this member may use, in bytes. It limits the number of keys [default: the memory of the
    /// machine or of its control group]
    #[arg(long, value_name = "BYTES", value_parser = bytes::<NonZeroU64>)]
    pub(super) memory_limit: Option<NonZeroU64>,
}

#[derive(Args)]
#[command(next_help_heading = "Connections")]
pub(super) struct Connections {
    /// Time without activity after which a client is pinged; 0 means never
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration_or_off)]
    pub(super) grpc_keepalive_interval: Duration,
    /// Time to wait for the answer to a ping before the client's connection is closed
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration_or_off)]
    pub(super) grpc_keepalive_timeout: Duration,
    /// Let other processes listen on the same ports (SO_REUSEPORT)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) socket_reuse_port: bool,
    /// Serve the JSON gateway
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) enable_grpc_gateway: bool,
    /// Serve the dashboard at /dashboard/; it needs the JSON gateway
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = true,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    enable_dashboard: bool,
    /// Let the dashboard change data while authentication is off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    dashboard_edits: bool,
    /// Origins of web pages that may read answers over HTTP; * means all [default: none]
    #[arg(long, value_name = "ORIGINS", value_parser = list::<String>, default_value = "", hide_default_value = true)]
    pub(super) cors: List<String>,
    /// Host names that an HTTP request without TLS may have in its Host header; * means all
    #[arg(long, value_name = "HOSTS", value_parser = list::<String>, default_value = "*")]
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
    /// Kind of token for users who log in: simple, or jwt,sign-method=...,pub-key=...,priv-key=...,ttl=...
    #[arg(long, value_name = "KIND", default_value = "simple")]
    pub(super) auth_token: TokenKind,
    /// Number of seconds without use after which a simple token expires
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = or_default(300))]
    pub(super) auth_token_ttl: NonZeroU64,
    /// Cost of hashing a password, from 4 to 31; each step doubles the work
    #[arg(long, value_name = "N", default_value = "10")]
    pub(super) bcrypt_cost: u32,
    /// Minimum length of a new password, in bytes
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u8).range(1..=32))]
    pub(super) min_password_bytes: u8,
    /// Number of failed logins as one user from one address before further ones must wait
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) max_failed_logins: u32,
}

#[derive(Args)]
#[command(next_help_heading = "Logging")]
pub(super) struct Log {
    /// Lowest level of log lines that are written
    #[arg(long, value_enum, ignore_case = true, default_value = "info")]
    pub(super) log_level: logging::Level,
    /// Format of log lines
    #[arg(long, value_enum, default_value = "console")]
    pub(super) log_format: logging::Format,
    /// Destinations of log lines: stderr, stdout, or paths of files, to which lines are appended
    #[arg(
        long,
        alias = "log-output",
        value_name = "OUTPUTS",
        value_parser = list::<logging::Output>,
        default_value = "default"
    )]
    pub(super) log_outputs: List<logging::Output>,
    /// Log each unary call that takes longer than this, with its method and sizes
    #[arg(
        long,
        alias = "experimental-warning-unary-request-duration",
        value_name = "DURATION",
        default_value = "300ms",
        value_parser = duration
    )]
    pub(super) warning_unary_request_duration: Duration,
    /// Log each command that takes longer than this to apply, and each range that takes longer to read
    #[arg(
        long,
        alias = "experimental-warning-apply-duration",
        value_name = "DURATION",
        default_value = "100ms",
        value_parser = duration
    )]
    pub(super) warning_apply_duration: Duration,
    /// Rename a log file when it is full, and begin a new one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) enable_log_rotation: bool,
    /// Limits of log rotation, as JSON: maxsize in megabytes (0 means 100), maxage in days and maxbackups in
    /// files (0 means no limit)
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
            "--enable-log-rotation: there is no file to rotate, give its path with --log-outputs"
        );
        Ok(self.enable_log_rotation.then_some(self.log_rotation_config_json))
    }
}
