//! Background tasks of a member: reactions to changes of the leader, and clean-up.

use std::sync::Arc;
use std::time::Duration;

use quorate::machine::segments::Load;
use quorate::raft::{RoleKind, Status as RaftStatus};
use quorate::tuning::RemovalPace;
use tokio::sync::watch;
use tonic::Status;

use crate::keyspace::machine::{DeferredWork, Query};
use crate::node::{Node, answer};

/// Waits until the removal of this member is committed. Never returns if the server stops first.
pub(crate) async fn removed(node: &Node) {
    // A leader that has been removed must first let another member take over.
    let is_removed = |status: &Arc<RaftStatus>| status.removed && status.role != RoleKind::Leader;
    let at_start = Arc::clone(&node.watch_raft().borrow());
    if !at_start.configuration.is_unknown() && !at_start.configuration.is_member(at_start.id) {
        tracing::warn!(
            members = node
                .announced()
                .names
                .describe_in(&at_start.configuration.to_string()),
            "this member is not in the cluster membership recorded in its Raft log; waiting for the \
             cluster to confirm its membership. If the member was removed, its data directory is no longer \
             needed"
        );
    }
    if node.watch_raft().wait_for(is_removed).await.is_err() {
        // The replica has stopped for another reason, which it reports itself.
        std::future::pending().await
    }
}

/// Follows changes of the leader. Without a leader, lease time is suspended, and after three election
/// timeouts the streams that require a leader are told to end.
pub(crate) async fn follow_leader(node: Arc<Node>, leaderless: watch::Sender<bool>) {
    let mut raft = node.watch_raft();
    // As in etcd, so that an ordinary election ends no stream.
    let timeout = 3 * node.config().election_timeout;
    let shared = node.shared();
    let mut known = None;
    loop {
        let leader = raft.borrow_and_update().leader;
        // A leader that was out of reach for a moment and returns is no change.
        if leader != known && leader.is_some() {
            node.metrics().leader_changes.inc();
            known = leader;
        }
        match leader {
            Some(_) => {
                shared.leases.lock().resume(shared.now());
                leaderless.send_replace(false);
            }
            // Without a leader no client can renew a lease, so none may expire.
            None => shared.leases.lock().suspend(shared.now()),
        }
        let changed = raft.wait_for(|status| status.leader != leader);
        let overdue = async {
            match leader {
                Some(_) => std::future::pending().await,
                None => tokio::time::sleep(timeout).await,
            }
        };
        tokio::select! {
            changed = changed => if changed.is_err() { return },
            () = overdue => { leaderless.send_replace(true); }
        }
    }
}

/// Removes compacted history whenever there is some, until the replica stops.
pub(crate) async fn remove_compacted(node: Arc<Node>) {
    let shared = node.shared();
    let mut pace = RemovalPace::new(shared.written());
    while let Ok(answer) = node.read_local(Query::RemoveCompacted).await {
        match answer!(answer, DeferredWork) {
            DeferredWork::Left => {
                let load = node.replica().load().unwrap_or(Load::Idle);
                if let Some(pause) = pace.pause(load, shared.written(), shared.bytes(), node.quota_bytes()) {
                    tokio::time::sleep(pause).await;
                }
            }
            DeferredWork::Blocked => {
                shared.budget.release_history();
                tokio::time::sleep(PAUSE_WHEN_BLOCKED).await;
            }
            DeferredWork::Done => {
                shared.removals.notified().await;
                pace = RemovalPace::new(shared.written());
            }
        }
    }
}

/// Removes compacted history without pauses, except for what a backup or a hash still needs.
pub(crate) async fn finish_removal(node: &Node) -> Result<(), Status> {
    let mut pauses = 0..PAUSES_FOR_READS;
    loop {
        match answer!(node.read_local(Query::RemoveCompacted).await?, DeferredWork) {
            DeferredWork::Left => {}
            DeferredWork::Blocked if pauses.next().is_some() => tokio::time::sleep(PAUSE_WHEN_BLOCKED).await,
            DeferredWork::Blocked | DeferredWork::Done => return Ok(()),
        }
    }
}

/// Sends progress notifications to idle watchers that requested them.
pub(crate) async fn tick_watches(node: Arc<Node>) {
    loop {
        let shared = node.shared();
        let now = shared.now();
        let next = shared.watches.lock().tick(now);
        tokio::time::sleep(next.saturating_sub(now).max(MIN_TICK)).await;
    }
}

const MIN_TICK: Duration = Duration::from_millis(10);
const PAUSE_WHEN_BLOCKED: Duration = Duration::from_millis(100);
/// The pauses within which the reads from before a compaction end.
const PAUSES_FOR_READS: u32 = 10;
