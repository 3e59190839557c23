//! Metrics of the connections between this member and its peers.
//!
//! - The metrics of a peer exist from the first page on, starting at zero. Otherwise the first increase would
//!   not show up in a rate.
//! - The list of members and connections is that of the moment of the request. Counters of a peer remain
//!   after it has left the cluster.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quorate::NodeId;
use quorate::raft::{Delivery, Status};

use super::register::{BareCounter, Labels, add, counter, family, round_trip_histogram, transfer_histogram};

/// Metrics of the connections between this member and its peers.
pub(crate) struct PeerCounts {
    pub(super) sent: Family<Peer, Counter>,
    pub(super) received: Family<Peer, Counter>,
    pub(super) not_sent: Family<Peer, Counter>,
    pub(super) not_received: Family<Peer, Counter>,
    pub(super) round_trip: Family<Peer, Histogram, fn() -> Histogram>,
    pub(super) snapshots_sent: Transfers,
    pub(super) snapshots_received: Transfers,
    pub(super) connected: Mutex<BTreeSet<NodeId>>,
    known: Family<Pair, Gauge>,
    active: Family<Pair, Gauge>,
    pub(super) disconnected: Family<Pair, Counter>,
    pub(super) turned_away: Counter,
}

impl PeerCounts {
    pub(super) fn new(r: &mut Registry) -> PeerCounts {
        PeerCounts {
            sent: family(
                r,
                "etcd_network_peer_sent_bytes",
                "Total size of the messages sent to each peer, in bytes",
            ),
            received: family(
                r,
                "etcd_network_peer_received_bytes",
                "Total size of the messages received from each peer, in bytes",
            ),
            not_sent: family(
                r,
                "etcd_network_peer_sent_failures",
                "Total number of messages and snapshots that could not be sent to each peer",
            ),
            not_received: family(
                r,
                "etcd_network_peer_received_failures",
                "Total number of dropped messages and failed snapshot transfers from each peer",
            ),
            round_trip: add(
                r,
                "etcd_network_peer_round_trip_time_seconds",
                "Round-trip time to each peer, in seconds",
                Family::new_with_constructor(round_trip_histogram),
            ),
            snapshots_sent: Transfers::new(r, "send", "sent to each peer"),
            snapshots_received: Transfers::new(r, "receive", "received from each peer"),
            connected: Mutex::default(),
            known: family(
                r,
                "etcd_network_known_peers",
                "1 for each peer in the cluster membership",
            ),
            active: family(
                r,
                "etcd_network_active_peers",
                "1 if this member is connected to the peer, 0 otherwise",
            ),
            disconnected: family(
                r,
                "etcd_network_disconnected_peers",
                "Total number of disconnections from each peer",
            ),
            turned_away: counter(
                r,
                "quorate_peer_connections_refused",
                "Total number of connections to the peer port rejected by connection limits",
            ),
        }
    }

    /// True if this member is connected to the peer.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.lock().contains(&peer)
    }

    /// Updates the gauges that list the peers and their connections.
    pub(super) fn set_known(&self, status: &Status) {
        let connected = self.connected.lock().clone();
        // Members that have left the cluster must disappear from the page.
        self.known.clear();
        self.active.clear();
        let members = status.configuration.members();
        for peer in members.into_iter().filter(|peer| *peer != status.id) {
            let pair = pair_labels(status.id, peer);
            self.known.get_or_create(&pair).set(1);
            let is_active = connected.contains(&peer);
            self.active.get_or_create(&pair).set(is_active.into());
            from_zero(&self.disconnected, &pair);
            self.begin_at_zero(peer);
        }
    }

    fn begin_at_zero(&self, peer: NodeId) {
        let to = to_label(peer);
        let from = from_label(peer);
        from_zero(&self.sent, &to);
        from_zero(&self.received, &from);
        from_zero(&self.not_sent, &to);
        from_zero(&self.not_received, &from);
        from_zero(&self.round_trip, &to);
        self.snapshots_sent.begin_at_zero(&to);
        self.snapshots_received.begin_at_zero(&from);
    }
}

/// Metrics of snapshots in one direction, by peer.
pub(super) struct Transfers {
    inflight: Family<Peer, Gauge>,
    success: Family<Peer, BareCounter>,
    failures: Family<Peer, BareCounter>,
    duration: Family<Peer, Histogram, fn() -> Histogram>,
}

impl Transfers {
    fn new(r: &mut Registry, way: &str, what: &str) -> Transfers {
        let name = |what| format!("etcd_network_snapshot_{way}_{what}");
        Transfers {
            inflight: family(
                r,
                &name("inflights_total"),
                &format!("Number of snapshots currently being {what}"),
            ),
            success: family(
                r,
                &name("success"),
                &format!("Total number of snapshots successfully {what}"),
            ),
            failures: family(
                r,
                &name("failures"),
                &format!("Total number of snapshots that could not be {what}"),
            ),
            duration: add(
                r,
                &name("total_duration_seconds"),
                &format!("Transfer time of snapshots successfully {what}, in seconds"),
                Family::new_with_constructor(transfer_histogram),
            ),
        }
    }

    pub(super) fn begin(&self, peer: &Peer) {
        self.inflight.get_or_create(peer).inc();
    }

    pub(super) fn end(&self, peer: &Peer, outcome: Delivery, duration: Duration) {
        self.inflight.get_or_create(peer).dec();
        match outcome {
            Delivery::Delivered => {
                self.success.get_or_create(peer).inc();
                self.duration.get_or_create(peer).observe(duration.as_secs_f64());
            }
            Delivery::Failed => self.failures.get_or_create(peer).inc(),
        }
    }

    fn begin_at_zero(&self, peer: &Peer) {
        from_zero(&self.inflight, peer);
        from_zero(&self.success, peer);
        from_zero(&self.failures, peer);
        from_zero(&self.duration, peer);
    }
}

/// Creates the metric with these labels, so that it appears on the page with the value zero.
fn from_zero<L: Clone + Eq + Hash, M, C: MetricConstructor<M>>(family: &Family<L, M, C>, labels: &L) {
    drop(family.get_or_create(labels));
}

/// The id of a member in the format of etcd's labels, which is hexadecimal.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(super) struct Hex(pub(super) u64);

impl EncodeLabelValue for Hex {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), std::fmt::Error> {
        use std::fmt::Write;
        write!(encoder, "{:x}", self.0)
    }
}

// The capital letters in these labels are etcd's.
type Peer = Labels<1, Hex>;
type Pair = Labels<2, Hex>;

pub(super) fn to_label(peer: NodeId) -> Peer {
    [("To", Hex(peer.0))]
}

pub(super) fn from_label(peer: NodeId) -> Peer {
    [("From", Hex(peer.0))]
}

pub(super) fn pair_labels(local: NodeId, remote: NodeId) -> Pair {
    [("Local", Hex(local.0)), ("Remote", Hex(remote.0))]
}
