//! The metrics of a node, reported to the recorder of the crate `metrics`. `docs/4-library/operating.md` lists them.
//!
//! - Each has the label `node`. Those of a connection have `peer` too.
//! - Metrics that change with each command or message are registered at startup, so updates need no look-up.

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Histogram, Label, Unit, counter, gauge, histogram};
use quorate_raft::{Delivery, Event, NodeId, RoleKind, Status};

use crate::config::{Config, Host, Observer, SnapshotDirection};
use crate::health::{State, Verdict};

/// Turns what happens in a node into metrics, and passes it on to the program's own observer.
pub(crate) struct Metrics {
    node: Label,
    next: Arc<dyn Observer>,
    syncs: Histogram,
    sent: Counter,
    received: Counter,
    applied: Histogram,
    failed: Counter,
}

struct Nobody;

impl Observer for Nobody {}

impl Metrics {
    /// Puts the metrics in front of the observer in `config`. The server has its own.
    pub(crate) fn install(config: &mut Config) -> Option<Arc<Self>> {
        if config.host == Host::Server {
            return None;
        }
        describe();
        let node = Label::new("node", config.node.0.to_string());
        let labels = || vec![node.clone()];
        let metrics = Arc::new(Self {
            next: config.observer.take().unwrap_or_else(|| Arc::new(Nobody)),
            syncs: histogram!("quorate_log_sync_seconds", labels()),
            sent: counter!("quorate_peer_sent_bytes_total", labels()),
            received: counter!("quorate_peer_received_bytes_total", labels()),
            applied: histogram!("quorate_proposal_seconds", labels()),
            failed: counter!("quorate_proposals_failed_total", labels()),
            node,
        });
        counter!("quorate_elections_won_total", metrics.own()).increment(0);
        config.observer = Some(Arc::clone(&metrics) as Arc<dyn Observer>);
        Some(metrics)
    }

    /// Notes the end of a proposal.
    pub(crate) fn proposed<T, E>(&self, begun: tokio::time::Instant, outcome: &Result<T, E>) {
        match outcome {
            Ok(_) => self.applied.record(begun.elapsed()),
            Err(_) => self.failed.increment(1),
        }
    }

    /// Sets the gauges.
    pub(crate) fn sample(&self, status: &Status, verdict: &Verdict) {
        let is_well = verdict.state == State::Well;
        for (name, value) in [
            ("quorate_has_leader", u64::from(status.leader.is_some())),
            ("quorate_is_leader", u64::from(status.role == RoleKind::Leader)),
            ("quorate_serves", u64::from(verdict.serves())),
            ("quorate_is_well", u64::from(is_well)),
            ("quorate_findings", verdict.findings.len() as u64),
            ("quorate_term", status.term.0),
            ("quorate_voters", status.configuration.voters().len() as u64),
            ("quorate_last_index", status.last.index.0),
            ("quorate_commit_index", status.commit_index.0),
            ("quorate_applied_index", status.applied_index.0),
            ("quorate_snapshot_index", status.snapshot.index.0),
        ] {
            gauge!(name, self.own()).set(value as f64);
        }
        if let Some(lag) = verdict.backup_lag {
            gauge!("quorate_backup_lag_seconds", self.own()).set(lag);
        }
    }

    /// Sets the gauges that must not keep their last value when the node has stopped.
    pub(crate) fn stopped(&self) {
        for name in [
            "quorate_has_leader",
            "quorate_is_leader",
            "quorate_serves",
            "quorate_is_well",
        ] {
            gauge!(name, self.own()).set(0.0);
        }
    }

    fn own(&self) -> Vec<Label> {
        vec![self.node.clone()]
    }

    fn of_peer(&self, peer: NodeId) -> Vec<Label> {
        vec![self.node.clone(), Label::new("peer", peer.0.to_string())]
    }
}

impl Observer for Metrics {
    fn event(&self, event: &Event) {
        if matches!(event, Event::BecameLeader { .. }) {
            counter!("quorate_elections_won_total", self.own()).increment(1);
        }
        self.next.event(event);
    }

    fn logs_events(&self) -> bool {
        self.next.logs_events()
    }

    fn name_of(&self, node: NodeId) -> Option<String> {
        self.next.name_of(node)
    }

    fn synced(&self, duration: Duration) {
        self.syncs.record(duration);
        self.next.synced(duration);
    }

    fn snapshot_saved(&self, duration: Duration) {
        histogram!("quorate_snapshot_save_seconds", self.own()).record(duration);
        self.next.snapshot_saved(duration);
    }

    fn sent(&self, to: NodeId, bytes: usize) {
        self.sent.increment(bytes as u64);
        self.next.sent(to, bytes);
    }

    fn received(&self, from: NodeId, bytes: usize) {
        self.received.increment(bytes as u64);
        self.next.received(from, bytes);
    }

    fn connected(&self, to: NodeId) {
        gauge!("quorate_peer_connected", self.of_peer(to)).set(1.0);
        self.next.connected(to);
    }

    fn disconnected(&self, to: NodeId) {
        gauge!("quorate_peer_connected", self.of_peer(to)).set(0.0);
        self.next.disconnected(to);
    }

    fn round_trip(&self, to: NodeId, duration: Duration) {
        histogram!("quorate_peer_round_trip_seconds", self.of_peer(to)).record(duration);
        self.next.round_trip(to, duration);
    }

    fn not_sent(&self, to: NodeId, messages: usize) {
        counter!("quorate_peer_dropped_messages_total", self.of_peer(to)).increment(messages as u64);
        self.next.not_sent(to, messages);
    }

    fn not_received(&self, from: NodeId, messages: usize) {
        counter!("quorate_peer_dropped_messages_total", self.of_peer(from)).increment(messages as u64);
        self.next.not_received(from, messages);
    }

    fn turned_away(&self) {
        counter!("quorate_peer_refused_connections_total", self.own()).increment(1);
        self.next.turned_away();
    }

    fn snapshot_began(&self, way: SnapshotDirection) {
        self.next.snapshot_began(way);
    }

    fn snapshot_ended(&self, way: SnapshotDirection, outcome: Delivery, duration: Duration) {
        let (SnapshotDirection::To(peer) | SnapshotDirection::From(peer)) = way;
        histogram!("quorate_snapshot_transfer_seconds", self.of_peer(peer)).record(duration);
        self.next.snapshot_ended(way, outcome, duration);
    }
}

fn describe() {
    for (name, text) in GAUGES {
        metrics::describe_gauge!(name, text);
    }
    for (name, text) in COUNTERS {
        metrics::describe_counter!(name, text);
    }
    for (name, text) in HISTOGRAMS {
        metrics::describe_histogram!(name, Unit::Seconds, text);
    }
}

#[rustfmt::skip]
const GAUGES: [(&str, &str); 14] = [
    ("quorate_has_leader", "Whether this node has a known leader (1) or not (0)."),
    ("quorate_is_leader", "Whether this node is the leader (1) or not (0)."),
    ("quorate_serves", "Whether this node can serve writes (1) or not (0)."),
    ("quorate_is_well", "Whether all cluster members are healthy (1) or not (0)."),
    ("quorate_findings", "Number of problems currently reported by health checks."),
    ("quorate_term", "Current Raft term of this node."),
    ("quorate_voters", "Number of voting members in the cluster."),
    ("quorate_last_index", "Index of the last entry in this node's Raft log."),
    ("quorate_commit_index", "Highest Raft log index known to be committed."),
    ("quorate_applied_index", "Highest Raft log index applied to the state machine."),
    ("quorate_snapshot_index", "Raft log index of the latest snapshot."),
    ("quorate_backup_lag_seconds", "Age in seconds of the oldest write not yet in the continuous backup."),
    ("quorate_peer_connected", "Whether this node is connected to the peer (1) or not (0)."),
    ("quorate_client_connections", "Number of open connections on the client port."),
];
#[rustfmt::skip]
const COUNTERS: [(&str, &str); 7] = [
    ("quorate_proposals_failed_total", "Total number of proposals that returned an error."),
    ("quorate_elections_won_total", "Total number of leader elections won by this node."),
    ("quorate_peer_sent_bytes_total", "Total number of bytes sent to peers."),
    ("quorate_peer_received_bytes_total", "Total number of bytes received from peers."),
    ("quorate_peer_dropped_messages_total", "Total number of dropped messages to or from the peer."),
    ("quorate_peer_refused_connections_total", "Total number of peer connections rejected by a connection limit."),
    ("quorate_client_refused_connections_total", "Total number of client connections rejected by a connection limit."),
];
#[rustfmt::skip]
const HISTOGRAMS: [(&str, &str); 5] = [
    ("quorate_proposal_seconds", "Latency of successful proposals in seconds."),
    ("quorate_log_sync_seconds", "Latency of write-ahead log syncs in seconds."),
    ("quorate_snapshot_save_seconds", "Time taken to save a snapshot, in seconds."),
    ("quorate_snapshot_transfer_seconds", "Time taken to send or receive a snapshot, in seconds."),
    ("quorate_peer_round_trip_seconds", "Round-trip time to the peer in seconds."),
];
