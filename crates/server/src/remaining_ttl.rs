//! The remaining TTL that `LeaseTimeToLive` reports (ADR 0005).
//!
//! A member that has restarted or lagged knows only an upper bound, so it reports the minimum over all members. That
//! is no more than the leader honors. It is no less than the client was promised, because every timer covers that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate::NodeId;
use quorate::unanimity::full_members;
use quorate_etcd_api::EtcdError;
use quorate_kv::LeaseId;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::peer_requests::ask;

/// Asks the other members for the remaining TTLs of leases.
pub(crate) struct PeerTtls {
    permits: Semaphore,
    /// The followers that have recently timed out. Waiting for them in every request would limit the request rate.
    skipped_until: Mutex<BTreeMap<NodeId, Duration>>,
}

impl PeerTtls {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_CONCURRENT),
            skipped_until: Mutex::default(),
        }
    }

    /// The minimum of `own_secs` and the seconds left on the other members. Fails if the leader does not respond.
    pub(crate) async fn minimum(&self, node: &Arc<Node>, id: LeaseId, own_secs: i64) -> Result<i64, Status> {
        // No lease expires in a fenced cluster, and writes are paused while a rollback reads all of its leases.
        if node.shared().migration.is_fenced() {
            return Ok(own_secs);
        }
        // Retries hide a failover from the client, as for other reads.
        let retrying = async {
            let _permit = self.permits.acquire().await;
            loop {
                if let Some(secs) = self.try_minimum(node, id, own_secs).await {
                    return secs;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let result = timeout(TOTAL_TIMEOUT, retrying).await;
        result.map_err(|_elapsed| EtcdError::Timeout.into())
    }

    /// Returns `None` if there is no leader, or if it does not respond.
    async fn try_minimum(&self, node: &Arc<Node>, id: LeaseId, own_secs: i64) -> Option<i64> {
        let raft = node.raft_now().await.ok()?;
        let leader = raft.leader?;
        let mut peers = full_members(&raft.configuration);
        peers.retain(|peer| *peer != raft.id);

        let requests = peers.into_iter().map(|peer| async move {
            if peer == leader {
                secs_left_on(node, peer, id).await
            } else {
                Some(self.ask_follower(node, peer, id).await.unwrap_or(own_secs))
            }
        });
        let mut minimum = own_secs;
        for response in join_all(requests).await {
            minimum = minimum.min(response?);
        }
        Some(minimum)
    }

    async fn ask_follower(&self, node: &Arc<Node>, peer: NodeId, id: LeaseId) -> Option<i64> {
        let now = node.shared().now();
        self.skipped_until.lock().retain(|_, until| now < *until);
        if self.skipped_until.lock().contains_key(&peer) {
            return None;
        }
        let response = timeout(FOLLOWER_TIMEOUT, secs_left_on(node, peer, id)).await;
        if response.is_err() {
            self.skipped_until.lock().insert(peer, now + SKIP_TIME);
        }
        response.ok().flatten()
    }
}

/// The lease that a peer asks about. Returns `None` for other kinds of requests.
pub(crate) fn decode_request(request: &[u8]) -> Option<LeaseId> {
    decode(request).map(LeaseId)
}

/// The response with the seconds left on this member, or `None` if it cannot read the lease.
pub(crate) async fn answer_peer(node: &Node, id: LeaseId) -> Option<Bytes> {
    // Linearizable, because the timer of a lagging member may predate a renewal.
    let (_, lease) = answer!(node.read(Query::Lease(id)).await.ok()?, Lease).ok()?;
    Some(encode(lease.map_or(0, |lease| lease.left_secs)))
}

async fn secs_left_on(node: &Arc<Node>, peer: NodeId, id: LeaseId) -> Option<i64> {
    decode(&ask(node, peer, encode(id.0)).await?)
}

/// Encodes the lease ID of a request, or the seconds of a response.
fn encode(number: i64) -> Bytes {
    [PREFIX, &number.to_be_bytes()].concat().into()
}

fn decode(message: &[u8]) -> Option<i64> {
    let number = message.strip_prefix(PREFIX)?.try_into().ok()?;
    Some(i64::from_be_bytes(number))
}

const PREFIX: &[u8] = b"ttl";
/// Below the transport's limit on pending requests to a peer, which renewals and reports share.
const MAX_CONCURRENT: usize = 4;
const TOTAL_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A follower's timer matters only after a failover, so an unreachable follower must not fail the request.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(500);
const SKIP_TIME: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let message = encode(258);
        assert_eq!(message, b"ttl\0\0\0\0\0\0\x01\x02"[..]);
        assert_eq!(decode(&message), Some(258));
        for length in 0..message.len() {
            assert_eq!(decode(&message[..length]), None);
        }
    }
}
