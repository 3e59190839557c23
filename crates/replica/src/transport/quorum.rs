//! Logs which peers are missing while a node has no connection to a majority.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::NodeId;

use super::TransportContext;
use super::peer_streams::SendQueues;
use crate::startup::Severity;

/// Checks the connections for as long as the node runs.
pub(super) async fn watch(shared: Arc<TransportContext>, lanes: Arc<SendQueues>) {
    let mut log = QuorumLog::default();
    loop {
        // The first check comes when there was time to connect.
        tokio::time::sleep(shared.timeout).await;
        let roster = shared.roster();
        let is_connected = |node: NodeId| lanes.is_connected(node);
        if roster.configuration().is_unknown() {
            continue;
        }
        if roster.has_quorum(is_connected) {
            if log.on_quorum() {
                tracing::info!("connected to a quorum of members");
            }
        } else if let Some(severity) = log.on_no_quorum(shared.origin.elapsed()) {
            let missing = roster.missing(is_connected).into_iter();
            let names: Vec<String> = missing.map(|peer| shared.describe(peer)).collect();
            let not_connected = names.join(", ");
            match severity {
                Severity::Info => tracing::info!(%not_connected, "waiting for a quorum of members"),
                Severity::Warning => tracing::warn!(
                    %not_connected,
                    "cannot reach a quorum of members; writes and linearizable reads are unavailable"
                ),
            }
        }
    }
}

/// Decides when, and at which level, a missing quorum is logged.
#[derive(Default)]
struct QuorumLog {
    had_quorum: bool,
    /// The severity of the last message about the current outage, and the uptime at which it was logged.
    logged: Option<(Severity, Duration)>,
}

impl QuorumLog {
    /// Returns `true` if this ends an outage that was logged.
    fn on_quorum(&mut self) -> bool {
        self.had_quorum = true;
        self.logged.take().is_some()
    }

    /// Returns the severity of the message to log, if one is due.
    fn on_no_quorum(&mut self, uptime: Duration) -> Option<Severity> {
        let severity = if self.had_quorum {
            Severity::Warning
        } else {
            Severity::after(uptime)
        };
        let is_repeat = self
            .logged
            .is_some_and(|(last, at)| last == severity && uptime < at + LOG_PERIOD);
        if is_repeat {
            return None;
        }
        self.logged = Some((severity, uptime));
        Some(severity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::GRACE_PERIOD;

    #[test]
    fn missing_quorum_becomes_a_warning_after_the_grace_period() {
        let mut log = QuorumLog::default();
        assert_eq!(log.on_no_quorum(Duration::ZERO), Some(Severity::Info));
        assert_eq!(log.on_no_quorum(GRACE_PERIOD / 2), None);
        assert_eq!(log.on_no_quorum(GRACE_PERIOD), Some(Severity::Warning));
        assert_eq!(log.on_no_quorum(GRACE_PERIOD + LOG_PERIOD / 2), None);
        assert_eq!(
            log.on_no_quorum(GRACE_PERIOD + LOG_PERIOD),
            Some(Severity::Warning)
        );
        assert!(log.on_quorum());
    }

    #[test]
    fn quorum_loss_is_a_warning_during_the_grace_period() {
        let mut log = QuorumLog::default();
        assert!(!log.on_quorum());
        assert_eq!(log.on_no_quorum(Duration::ZERO), Some(Severity::Warning));
    }
}
