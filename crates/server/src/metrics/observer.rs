//! What the replica reports, as metrics and as lines of the log.

use std::sync::Arc;
use std::time::Duration;

use quorate::config::SnapshotDirection;
use quorate::raft::{Delivery, Event, IncompleteLeader};
use quorate::{NodeId, Observer};

use super::Metrics;
use super::peers::{from_label, pair_labels, to_label};
use crate::config::Identity;
use crate::corruption::Announcements;

/// Turns events of the replica into metrics and log lines.
pub(crate) struct ReplicaObserver {
    metrics: Arc<Metrics>,
    announced: Arc<Announcements>,
    name: String,
    id: NodeId,
}

impl ReplicaObserver {
    /// The observer of this member.
    pub(crate) fn new(
        name: &str,
        identity: &Identity,
        metrics: &Arc<Metrics>,
        announced: &Arc<Announcements>,
    ) -> ReplicaObserver {
        announced.names.add_configured(name, identity);
        ReplicaObserver {
            metrics: Arc::clone(metrics),
            announced: Arc::clone(announced),
            name: name.to_owned(),
            id: NodeId(identity.member_id),
        }
    }

    /// The text of an event, with members by name and by the hexadecimal id that clients show.
    fn tell(&self, event: &Event) -> String {
        event.log_message(|member| self.announced.names.describe(member.0))
    }
}

impl Observer for ReplicaObserver {
    fn event(&self, event: &Event) {
        // Every write commits something, so these events would fill the log.
        if matches!(event, Event::Committed { .. }) {
            return;
        }
        let name = &self.name;
        let event_text = self.tell(event);
        if matches!(event, Event::SecondLeader { .. } | Event::EntriesLost { .. }) {
            tracing::error!(%name, "{event_text}");
        } else if matches!(event, Event::LeaderLacksCommitted(_)) {
            tracing::error!(%name, "{event_text}: {}", IncompleteLeader::ADVICE);
        } else if matches!(event, Event::Ignored { .. }) {
            tracing::warn!(%name, "{event_text}");
        } else if matches!(event, Event::BecamePreCandidate { .. }) {
            // Without a majority the member becomes a pre-candidate again and again, and the replica already
            // logs what it waits for.
            tracing::debug!(%name, "{event_text}");
        } else {
            tracing::info!(%name, "{event_text}");
        }
    }

    fn logs_events(&self) -> bool {
        true
    }

    fn name_of(&self, node: NodeId) -> Option<String> {
        self.announced.names.get(node.0)
    }

    fn synced(&self, duration: Duration) {
        self.metrics.wal_fsync.observe(duration.as_secs_f64());
        self.metrics.recent_syncs.observe(duration);
    }

    fn snapshot_saved(&self, duration: Duration) {
        self.metrics.snapshot_save.observe(duration.as_secs_f64());
    }

    fn sent(&self, to: NodeId, bytes: usize) {
        let sent = &self.metrics.peers.sent;
        sent.get_or_create(&to_label(to)).inc_by(bytes as u64);
    }

    fn received(&self, from: NodeId, bytes: usize) {
        let received = &self.metrics.peers.received;
        received.get_or_create(&from_label(from)).inc_by(bytes as u64);
    }

    fn connected(&self, to: NodeId) {
        self.metrics.peers.connected.lock().insert(to);
    }

    fn disconnected(&self, to: NodeId) {
        let peers = &self.metrics.peers;
        peers.connected.lock().remove(&to);
        peers.disconnected.get_or_create(&pair_labels(self.id, to)).inc();
    }

    fn round_trip(&self, to: NodeId, duration: Duration) {
        let times = &self.metrics.peers.round_trip;
        times.get_or_create(&to_label(to)).observe(duration.as_secs_f64());
    }

    fn not_sent(&self, to: NodeId, messages: usize) {
        let failures = &self.metrics.peers.not_sent;
        failures.get_or_create(&to_label(to)).inc_by(messages as u64);
    }

    fn not_received(&self, from: NodeId, messages: usize) {
        let failures = &self.metrics.peers.not_received;
        failures.get_or_create(&from_label(from)).inc_by(messages as u64);
    }

    fn turned_away(&self) {
        self.metrics.peers.turned_away.inc();
    }

    fn snapshot_began(&self, way: SnapshotDirection) {
        let peers = &self.metrics.peers;
        match way {
            SnapshotDirection::To(peer) => peers.snapshots_sent.begin(&to_label(peer)),
            SnapshotDirection::From(peer) => peers.snapshots_received.begin(&from_label(peer)),
        }
    }

    /// As in etcd, a failed snapshot also counts as a failed message.
    fn snapshot_ended(&self, way: SnapshotDirection, outcome: Delivery, took: Duration) {
        let peers = &self.metrics.peers;
        match way {
            SnapshotDirection::To(peer) => peers.snapshots_sent.end(&to_label(peer), outcome, took),
            SnapshotDirection::From(peer) => peers.snapshots_received.end(&from_label(peer), outcome, took),
        }
        match (way, outcome) {
            (_, Delivery::Delivered) => {}
            (SnapshotDirection::To(peer), Delivery::Failed) => self.not_sent(peer, 1),
            (SnapshotDirection::From(peer), Delivery::Failed) => self.not_received(peer, 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;
    use quorate::raft::Term;

    use super::*;
    use crate::config::ServerConfig;

    #[test]
    fn members_are_logged_by_name_and_hexadecimal_id() {
        let identity = ServerConfig::new("m1", "nowhere").check().unwrap();
        let metrics = Arc::new(Metrics::new(Registry::default()));
        let observer = ReplicaObserver::new("m1", &identity, &metrics, &Arc::default());
        let leader = NodeId(identity.member_id);
        let event = Event::BecameFollower {
            term: Term(3),
            leader: Some(leader),
        };
        let text = observer.tell(&event);
        assert!(text.contains(&format!("\"m1\" ({:016x})", leader.0)), "{text}");
        assert!(!text.contains(&leader.to_string()), "{text}");
    }
}
