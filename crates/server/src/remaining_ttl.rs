//! The remaining TTL that `LeaseTimeToLive` reports (ADR 0005).
//!
//! A member that has restarted or lagged knows only an upper bound, so it reports the minimum over all members. That
//! is no more than the leader honors. It is no less than the client was promised, because every timer covers that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use quorate::NodeId;
use quorate::unanimity::full_members;
use quorate_etcd_api::EtcdError;
use quorate_kv::{Feature, LeaseId};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::peer_requests::ask;

/// Asks the other members for the remaining TTLs of leases.
pub(crate) struct PeerTtls {
    permits: Semaphore,
}

impl PeerTtls {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_CONCURRENT),
        }
    }

    /// The minimum of `own_secs` and the seconds left on the other members. Fails if the leader does not respond.
    pub(crate) async fn minimum(&self, node: &Arc<Node>, id: LeaseId, own_secs: i64) -> Result<i64, Status> {
        // No lease expires in a fenced cluster, and writes are paused while a rollback reads all of its leases.
        if node.shared().migration.is_fenced() {
            return Ok(own_secs);
        }
        let permit = timeout(QUEUE_TIMEOUT, self.permits.acquire()).await;
        let _permit = permit.map_err(|_elapsed| EtcdError::Timeout)?;

        let raft = node.raft_now().await?;
        let leader = raft.leader.ok_or(EtcdError::NoLeader)?;
        // Earlier releases do not know the request.
        let outdated = node.started_members_without(Feature::BoundedLeaseTime);
        let mut peers = full_members(&raft.configuration);
        peers.retain(|peer| *peer != raft.id && !outdated.contains(peer));

        let responses = peers.into_iter().map(|peer| async move {
            let secs = secs_left_on(node, peer, id);
            if peer == leader {
                secs.await.ok_or(EtcdError::Timeout)
            } else {
                Ok(timeout(FOLLOWER_TIMEOUT, secs)
                    .await
                    .ok()
                    .flatten()
                    .unwrap_or(own_secs))
            }
        });
        Ok(try_join_all(responses)
            .await?
            .into_iter()
            .fold(own_secs, i64::min))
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
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// A follower's timer matters only after a failover, so an unreachable follower must not fail the request.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(500);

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
