//! Lease handling outside the keyspace: ids, expiry and checkpoints.
//!
//! - Only the leader proposes that a lease has expired. The proposal names the epoch that expired, so it has
//!   no effect if a renewal was committed before it.
//! - Expiries have no limit on their rate. Only a few batches are under way at once, so that the commands of
//!   clients get between them.
//! - While there are leases, the leader reports the passing of time to the log (ADR 0046).
//! - Before it revokes leases, the leader probes whether the log still commits (ADR 0005).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::StreamExt;
use quorate_kv::{Caller, Command, ExpiryProbe, LeaseCheckpoint, LeaseEpoch, LeaseId, LogEntry};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::background::beat::next_beat;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

/// Generates ids for leases whose clients did not choose one.
///
/// An id consists of the member's id, its start time and a counter. So members do not generate the same ids,
/// and a restarted member continues above its earlier ones.
pub(crate) struct LeaseIds(AtomicU64);

impl LeaseIds {
    /// Creates the generator of a member that starts now.
    pub(crate) fn new(member_id: u64) -> LeaseIds {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = u64::try_from(since_epoch.as_millis()).unwrap_or(0);
        // 16 bits of the member's id, 40 of the time and 8 of the counter, which may run over into the time.
        // A member that picks fewer than 256 ids in a millisecond still starts above its earlier ones.
        LeaseIds(AtomicU64::new(member_id << 48 | (millis << 8 & 0xffff_ffff_ffff)))
    }

    /// The next id, which is always positive.
    pub(crate) fn next(&self) -> LeaseId {
        let next = self.0.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        // The id is a signed number in etcd's API, where 0 asks the server to pick one.
        LeaseId((next & i64::MAX as u64).max(1).cast_signed())
    }
}

/// Ends expired leases and proposes checkpoints while this member is the leader, until the server stops.
pub(crate) async fn expire(node: Arc<Node>) {
    let probed = Notify::new();
    tokio::join!(
        end_expired(&node, &probed),
        propose_probes(&node, &probed),
        propose_checkpoints(&node)
    );
}

async fn end_expired(node: &Arc<Node>, probed: &Notify) {
    let mut batches = JoinSet::new();
    loop {
        while batches.len() < MAX_BATCHES
            && let Some(expired) = next_batch(node).await
        {
            batches.spawn(timeout(BATCH_TIMEOUT, revoke_batch(Arc::clone(node), expired)));
        }
        tokio::select! {
            Some(_) = batches.join_next() => {}
            () = probed.notified() => {}
            () = next_beat(POLL_INTERVAL) => {}
        }
    }
}

/// The next leases to revoke; `None` if none has expired, this member is not the leader, or the cluster is closed.
async fn next_batch(node: &Node) -> Option<Vec<(LeaseId, LeaseEpoch)>> {
    let shared = node.shared();
    let is_revocation_due = node.is_leader() && shared.leases.lock().has_expired(shared.now());
    if !is_revocation_due || shared.migration.is_fenced() {
        return None;
    }
    let expired = answer!(node.read_local(Query::ExpiredLeases).await.ok()?, ExpiredLeases);
    (!expired.is_empty()).then_some(expired)
}

/// Proposes the end of these leases. The clock reports them again if that fails.
async fn revoke_batch(node: Arc<Node>, expired: Vec<(LeaseId, LeaseEpoch)>) {
    if expired.len() < MIN_SHARED_ENTRY {
        let leases = futures::stream::iter(expired);
        return leases
            .for_each_concurrent(MAX_REVOKING, |lease| revoke(&node, lease))
            .await;
    }
    let entry = LogEntry::Expiries(expired.clone()).encode();
    if let Err(error) = node.replica().propose(entry).await {
        return tracing::debug!(leases = expired.len(), %error, "failed to revoke expired leases");
    }
    let (clock, now) = (node.shared().leases.lock(), node.shared().now());
    let ended = expired
        .iter()
        .filter(|(id, _)| clock.remaining(*id, now).is_none());
    node.metrics().leases_expired.inc_by(ended.count() as u64);
}

async fn revoke(node: &Node, lease: (LeaseId, LeaseEpoch)) {
    match node.propose(Caller::Member, Command::expiry(lease)).await {
        Ok(_) => {
            node.metrics().leases_expired.inc();
        }
        Err(status) => tracing::debug!(lease = %lease.0, %status, "failed to revoke expired lease"),
    }
}

/// Commits a probe whenever leases are overdue, and notifies `probed` when they can be revoked.
async fn propose_probes(node: &Node, probed: &Notify) {
    let shared = node.shared();
    loop {
        next_beat(POLL_INTERVAL).await;
        if !node.is_leader() || shared.migration.is_fenced() {
            continue;
        }
        let Some(probe) = shared.leases.lock().probe(shared.now()) else {
            continue;
        };
        match node.replica().propose(ExpiryProbe::proposal().encode()).await {
            Ok(_) => {
                shared.leases.lock().confirm(probe);
                probed.notify_one();
            }
            Err(error) => {
                tracing::debug!(
                    %error,
                    "postponing revocation of expired leases because a Raft proposal failed to commit"
                )
            }
        }
    }
}

async fn propose_checkpoints(node: &Node) {
    let shared = node.shared();
    loop {
        next_beat(POLL_INTERVAL).await;
        if !node.is_leader() {
            continue;
        }
        let checkpoint = shared.leases.lock().due_checkpoint(shared.now());
        if let Some(checkpoint) = checkpoint
            && let Err(error) = node.replica().propose(encode_checkpoint(node, checkpoint)).await
        {
            // The next checkpoint covers this time too.
            tracing::debug!(%error, "failed to commit lease checkpoint");
        }
    }
}

/// Encodes a checkpoint, which also opens renewal windows for the leases that were just renewed.
fn encode_checkpoint(node: &Node, checkpoint: LeaseCheckpoint) -> Bytes {
    let may_open = node.is_current();
    let clock = node.shared().leases.lock();
    let entry = if may_open {
        clock.window_checkpoint(checkpoint)
    } else {
        clock.checkpoint_without_new_windows(checkpoint)
    };
    match entry {
        Some(entry) => entry.encode(),
        None => LogEntry::Checkpoint(checkpoint).encode(),
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The batches of expiries that are under way at once.
const MAX_BATCHES: usize = 4;
/// The time after which a batch without an answer makes room for the next. The clock reports its leases again then.
const BATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The fewest leases that share one entry. Fewer are quick enough with an entry each.
const MIN_SHARED_ENTRY: usize = 512;
/// The leases of one batch that are revoked at once if each has its own entry.
const MAX_REVOKING: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picked_ids_are_positive_and_differ() {
        for member in [0, 1, u64::MAX] {
            let ids = LeaseIds::new(member);
            let (a, b) = (ids.next(), ids.next());
            assert!(a.0 > 0 && b.0 > 0 && a != b, "{a} {b}");
        }
        assert_ne!(LeaseIds::new(1).next(), LeaseIds::new(2).next());
    }
}
