//! The dispatch of requests from other members, which arrive on the peer port.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::NodeId;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::background::memory_renewals;
use crate::dashboard::{self, DashboardMode, Recorder};
use crate::node::Node;
use crate::remaining_ttl;

/// Answers the requests of other members for as long as this member runs. An empty response is a refusal.
pub(crate) fn serve(node: &Arc<Node>, mode: DashboardMode, recorder: &Arc<Recorder>) {
    let runtime = Handle::current();
    let recorder = Arc::clone(recorder);
    // The node owns the function below, which therefore must not own the node.
    let weak = Arc::downgrade(node);
    node.replica().on_peer_request(move |request, respond| {
        let Some(node) = weak.upgrade() else { return };
        let recorder = Arc::clone(&recorder);
        runtime.spawn(timeout(TIMEOUT, async move {
            let response = if memory_renewals::is_request(&request) {
                memory_renewals::answer_peer(&node, &request).await
            } else if let Some(id) = remaining_ttl::decode_request(&request) {
                remaining_ttl::answer_peer(&node, id).await
            } else if let Some(times) = recorder.answer_peer(&request) {
                Some(times)
            } else {
                Some(dashboard::answer_peer(node, mode, recorder, &request).await)
            };
            // Fails if the peer has stopped waiting.
            let _ = respond.send(response.unwrap_or_default());
        }));
    });
}

/// Sends a request to a peer. Returns `None` if it fails or times out.
pub(crate) async fn ask(node: &Arc<Node>, peer: NodeId, request: Bytes) -> Option<Bytes> {
    let node = Arc::clone(node);
    let response = async move { node.replica().request_of_peer(peer, request).await };
    // The task outlives a caller that stops waiting. Otherwise the connection to a distant member, whose handshake
    // takes several round trips, might never be established.
    let in_time = tokio::spawn(timeout(TIMEOUT, response)).await.ok()?;
    in_time.ok()?.ok()
}

/// The time limit for a request, on both members.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(2500);
