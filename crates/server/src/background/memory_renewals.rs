//! Renews leases without a disk write, by asking every member that has a keyspace to restart their timers (ADR 0005).
//!
//! - All members must agree, in the same term and with the same membership. As with a read index, this confirms that
//!   the leader among them knows every committed entry.
//! - A failed attempt is harmless, and the keep-alive then uses the log.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate::NodeId;
use quorate_kv::{Caller, Command, LeaseId, Proposal};
use serde::Serialize;
use tokio::time::timeout;

use super::renewal_budget::RenewalBudget;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::peer_requests::ask;

/// A member's confirmation that it has restarted the timers. A renewal succeeds if all confirmations are identical.
#[derive(Serialize)]
struct Confirmation {
    term: u64,
    /// The members that have a keyspace, in ascending order.
    members: Vec<u64>,
    ttls: Vec<i64>,
}

impl Confirmation {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("numbers can be serialized")
            .into()
    }
}

/// Renews the leases on all members and returns their TTLs. Returns `None` if they must be renewed through the log.
pub(super) async fn try_renew(
    node: &Arc<Node>,
    budget: &Mutex<RenewalBudget>,
    caller: &Caller,
    ids: &[LeaseId],
) -> Option<Vec<i64>> {
    let shared = node.shared();
    if !ids.iter().all(|id| shared.leases.lock().may_have_window(*id)) {
        return None;
    }
    let begun = shared.now();
    let limit = budget.lock().begin(begun)?;
    // Boxed, so that the future of a renewal through the log stays small.
    let result = Box::pin(timeout(limit, renew_everywhere(node, caller, ids))).await;

    let now = shared.now();
    match &result {
        Ok(Some(_)) => budget.lock().record_success(now - begun, now),
        Ok(None) => budget.lock().record_refusal(now - begun, now),
        Err(_elapsed) => budget.lock().record_timeout(now),
    }
    result.ok().flatten()
}

/// True if a peer's request is for [`answer_peer`].
pub(crate) fn is_request(request: &[u8]) -> bool {
    request.starts_with(REQUEST_PREFIX)
}

/// The confirmation for a peer's request, or `None` if this member refuses.
pub(crate) async fn answer_peer(node: &Node, request: &Bytes) -> Option<Bytes> {
    let (caller, ids) = decode_request(request)?;
    Some(renew_locally(node, caller, ids).await?.encode())
}

async fn renew_everywhere(node: &Arc<Node>, caller: &Caller, ids: &[LeaseId]) -> Option<Vec<i64>> {
    let own = renew_locally(node, caller.clone(), ids.to_vec()).await?;
    let request = encode_request(caller, ids);
    let mut responses = FuturesUnordered::new();
    for &member in &own.members {
        if member != node.identity().member_id {
            responses.push(ask(node, NodeId(member), request.clone()));
        }
    }

    let expected = own.encode();
    while let Some(response) = responses.next().await {
        if response? != expected {
            return None;
        }
    }
    Some(own.ttls)
}

async fn renew_locally(node: &Node, caller: Caller, ids: Vec<LeaseId>) -> Option<Confirmation> {
    // The published status can be older than the keep-alive.
    let raft = node.raft_now().await.ok()?;
    if !node.is_current() {
        return None;
    }
    let answer = node
        .read_local(Query::RenewInMemory(caller, ids, Box::new(raft)))
        .await;
    let (view, ttls) = answer!(answer.ok()?, RenewInMemory)?;
    Some(Confirmation {
        term: view.term.0,
        members: view.members.iter().map(|member| member.0).collect(),
        ttls,
    })
}

fn encode_request(caller: &Caller, ids: &[LeaseId]) -> Bytes {
    let proposal = Proposal {
        caller: caller.clone(),
        command: Command::LeaseRenew { ids: ids.to_vec() },
    };
    [REQUEST_PREFIX, &proposal.encode()].concat().into()
}

fn decode_request(request: &Bytes) -> Option<(Caller, Vec<LeaseId>)> {
    let body = request
        .strip_prefix(REQUEST_PREFIX)
        .filter(|body| body.len() <= MAX_REQUEST_BYTES)?;
    let Proposal { caller, command } = Proposal::decode(request.slice_ref(body)).ok()?;
    let Command::LeaseRenew { ids } = command else {
        return None;
    };
    Some((caller, ids))
}

/// Distinguishes these requests from the others between members, which are JSON.
const REQUEST_PREFIX: &[u8] = b"renew";
const MAX_REQUEST_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let request = encode_request(&Caller::Anonymous, &[LeaseId(7)]);
        assert_eq!(request, b"renew\x01\x3a\x03\x0a\x01\x07"[..]);
        assert_eq!(
            decode_request(&request),
            Some((Caller::Anonymous, vec![LeaseId(7)]))
        );
        for length in 0..request.len() {
            assert_eq!(decode_request(&request.slice(..length)), None);
        }

        let confirmation = Confirmation {
            term: 2,
            members: vec![1, 5],
            ttls: vec![10],
        };
        assert_eq!(confirmation.encode(), r#"{"term":2,"members":[1,5],"ttls":[10]}"#);
    }
}
