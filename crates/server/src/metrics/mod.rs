//! The metrics of a member. They have etcd's names, so that existing dashboards and alerts work.
//!
//! - Counters are updated when something happens. Gauges are set when the metrics page is requested.
//! - A metric of etcd that this member cannot measure is omitted. docs/6-reference/metrics.md lists all metrics, and a
//!   test compares it with the page.
//! - The encoder appends `_total` to the names of counters. Gauges of etcd with such names are registered
//!   under their full name.

mod applied;
mod features;
mod gauges;
mod health;
mod observer;
mod peers;
mod process;
mod register;
mod text;
mod watch_loop;

pub(crate) use applied::{Applied, LastCommand, RemovalStep};
pub(crate) use health::HealthCounts;
pub(crate) use observer::ReplicaObserver;
pub(crate) use peers::PeerCounts;
pub(crate) use process::{max_fds, memory_limit, resident_bytes, socket_bytes};
pub(crate) use register::{add, counter, disk_histogram, family};
pub(crate) use text::Format;
pub(crate) use watch_loop::WatchLoop;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use self::gauges::Gauges;
use self::process::Process;
use self::register::{BareCounter, Labels, gauge};
use crate::keyspace::machine::KeyspaceStats;
use crate::node::Node;
use crate::usage::Latencies;

/// The metrics of a member.
pub(crate) struct Metrics {
    /// Locked while a page is created, so that no page contains gauges that another request has only partly
    /// updated.
    registry: Mutex<Registry>,
    gauges: Gauges,
    /// Metrics of the keyspace.
    pub(crate) applied: Applied,
    /// Metrics of the connections to peers.
    pub(crate) peers: PeerCounts,
    /// Metrics of the health checks.
    pub(crate) health: HealthCounts,
    /// Proposals that failed because of the cluster, and not because of the client's request.
    pub(crate) proposals_failed: Counter,
    /// Proposals that wait for their outcome.
    pub(crate) proposals_pending: Gauge,
    /// Changes of the leader since the start, including the first leader.
    pub(crate) leader_changes: Counter,
    /// Linearizable reads that failed.
    pub(crate) read_indexes_failed: Counter,
    /// Linearizable reads that took long, including the time until the member was known to be current.
    pub(crate) slow_read_indexes: Counter,
    /// Leases revoked because they had expired.
    pub(crate) leases_expired: Counter,
    /// Events sent to watchers.
    pub(crate) events: Counter,
    /// The time that streams spend on their responses.
    pub(crate) watch_loop: WatchLoop,
    /// Connections closed because their address had too many.
    pub(crate) connections_refused: Counter,
    /// The duration of syncs of the log, in seconds.
    pub(crate) wal_fsync: Histogram,
    /// The same durations since the last sample for the dashboard.
    pub(crate) recent_syncs: Latencies,
    /// The duration of writing a snapshot of the keyspace, in seconds.
    pub(crate) snapshot_save: Histogram,
    promoted: BareCounter,
    not_promoted: Family<Labels<1, String>, BareCounter>,
}

impl Metrics {
    /// Creates all metrics and adds them to `registry`.
    pub(crate) fn new(mut registry: Registry) -> Metrics {
        let r = &mut registry;
        r.register_collector(Box::new(Process));
        Metrics {
            gauges: Gauges::new(r),
            applied: Applied::new(r),
            peers: PeerCounts::new(r),
            health: HealthCounts::new(r),
            proposals_failed: counter(
                r,
                "etcd_server_proposals_failed",
                "Total number of proposals that failed or were canceled by the client",
            ),
            proposals_pending: gauge(
                r,
                "etcd_server_proposals_pending",
                "Number of proposals waiting to be committed and applied",
            ),
            leader_changes: counter(
                r,
                "etcd_server_leader_changes_seen",
                "Total number of leader changes observed by this member",
            ),
            read_indexes_failed: counter(
                r,
                "etcd_server_read_indexes_failed",
                "Total number of failed linearizable reads",
            ),
            slow_read_indexes: counter(
                r,
                "etcd_server_slow_read_indexes",
                "Total number of linearizable reads that took longer than 500 ms, including failed reads",
            ),
            leases_expired: counter(
                r,
                "etcd_debugging_server_lease_expired",
                "Total number of leases that expired while this member was the leader",
            ),
            events: counter(r, "etcd_debugging_mvcc_events", "Total watch events sent"),
            watch_loop: WatchLoop::new(r),
            connections_refused: counter(
                r,
                "quorate_connections_refused",
                "Total number of client connections rejected by the per-address connection limit",
            ),
            wal_fsync: add(
                r,
                "etcd_disk_wal_fsync_duration_seconds",
                "Latency of write-ahead log (WAL) fsync calls, in seconds",
                disk_histogram(),
            ),
            recent_syncs: Latencies::default(),
            snapshot_save: add(
                r,
                "etcd_debugging_snap_save_total_duration_seconds",
                "Time taken to save a snapshot, in seconds",
                disk_histogram(),
            ),
            promoted: add(
                r,
                "etcd_server_learner_promote_successes",
                "Total number of successful MemberPromote requests to this member",
                BareCounter::default(),
            ),
            not_promoted: family(
                r,
                "etcd_server_learner_promote_failures",
                "Total number of failed MemberPromote requests to this member",
            ),
            registry: Mutex::new(registry),
        }
    }

    /// Counts a request to promote a learner.
    pub(crate) fn count_promotion<T>(&self, outcome: &Result<T, tonic::Status>) {
        match outcome {
            Ok(_) => self.promoted.inc(),
            Err(status) => {
                let labels = [("Reason", status.message().to_owned())];
                self.not_promoted.get_or_create(&labels).inc();
            }
        }
    }

    /// Creates the metrics page. Without `figures`, the gauges of the keyspace keep their previous values.
    pub(crate) fn page(&self, node: &Node, figures: Option<&KeyspaceStats>, format: Format) -> String {
        let registry = self.registry.lock();
        self.gauges.set(node, figures);
        self.peers.set_known(&node.raft());
        format.page(&registry)
    }
}
