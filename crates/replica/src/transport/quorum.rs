//! Logs which peers are missing while a node has no connection to a majority.

use std::sync::Arc;
use std::time::Instant;

use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::NodeId;

use super::TransportContext;
use super::peer_streams::SendQueues;

/// Checks the connections for as long as the node runs.
pub(super) async fn watch(shared: Arc<TransportContext>, lanes: Arc<SendQueues>) {
    let mut told: Option<Instant> = None;
    loop {
        // The first check comes when there was time to connect.
        tokio::time::sleep(shared.timeout).await;
        let roster = shared.roster();
        let is_connected = |node: NodeId| lanes.is_connected(node);
        if roster.configuration().is_unknown() || roster.has_quorum(is_connected) {
            if told.take().is_some() {
                tracing::info!("a majority of the members is connected again");
            }
        } else if told.is_none_or(|at| at.elapsed() >= LOG_PERIOD) {
            let missing = roster.missing(is_connected).into_iter();
            let names: Vec<String> = missing.map(|peer| shared.describe(peer)).collect();
            let not_connected = names.join(", ");
            tracing::warn!(%not_connected, "waits for a majority of the members: nothing is served without it");
            told = Some(Instant::now());
        }
    }
}
