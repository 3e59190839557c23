//! Keeps the history that the old cluster still lacks, while this cluster is the source.
//!
//! A compaction that would discard such history succeeds, because Kubernetes and cron jobs expect that. It stops at the
//! old cluster's revision, and the member completes it once that cluster has caught up. If the history threatens to
//! exhaust the quota first, serving clients takes precedence over the rollback.
//!
//! The deferred part is kept only in memory. After a restart, the next compaction covers it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::ResponseHeader;
use quorate_kv::{Caller, Command, Revision};
use tokio::sync::Notify;
use tonic::Status;

use crate::background::beat::next_beat;
use crate::node::Node;
use crate::translate::is_etcd_error;

/// The compactions that this member has acknowledged but not completed.
#[derive(Default)]
pub(super) struct Retention {
    deferred: Mutex<Option<Revision>>,
    added: Notify,
}

impl Node {
    /// Compacts the history up to `revision`, and defers the part that the old cluster of a migration needs.
    pub(crate) async fn compact(&self, caller: Caller, revision: Revision) -> Result<ResponseHeader, Status> {
        let Some(limit) = self.compaction_limit().await?.filter(|limit| *limit < revision) else {
            return Ok(self.propose(caller, Command::Compact { revision }).await?.0);
        };
        let stats = self.keyspace_stats().await?;
        if revision > stats.revision {
            return Err(EtcdError::FutureRev.into());
        }
        if revision <= stats.compacted {
            return Err(EtcdError::Compacted.into());
        }
        ensure_compacted(self, caller, limit).await?;

        let retention = &self.shared().migration.retention;
        let mut deferred = retention.deferred.lock();
        *deferred = (*deferred).max(Some(revision));
        retention.added.notify_one();
        Ok(self.header_now())
    }

    /// Returns the newest revision that may be compacted now, if there is a limit.
    ///
    /// # Errors
    /// If this cluster is the replica of a takeover. A proposal could be applied just after a cutover, without a limit.
    pub(crate) async fn compaction_limit(&self) -> Result<Option<Revision>, Status> {
        let migration = &self.shared().migration;
        if !migration.state().needs_host() {
            return Ok(None);
        }
        self.confirm_current().await?;
        let state = migration.state();
        if state.is_fenced() {
            return Err(crate::translate::refused(quorate_kv::Error::Closed));
        }
        Ok(state.compaction_limit())
    }
}

/// Completes the deferred compactions. Never returns.
pub(crate) async fn complete_compactions(node: Arc<Node>) {
    let retention = &node.shared().migration.retention;
    loop {
        retention.added.notified().await;
        let Some(revision) = retention.deferred.lock().take() else {
            continue;
        };
        while let Err(status) = complete(&node, revision).await {
            tracing::debug!(%status, "failed to complete a deferred compaction; retrying");
        }
    }
}

async fn complete(node: &Node, revision: Revision) -> Result<(), Status> {
    let migration = &node.shared().migration;
    let started = Instant::now();
    loop {
        next_beat(CHECK_EVERY).await;
        // After a rollback, this cluster follows the old one's compactions.
        if migration.is_fenced() {
            return Ok(());
        }
        let Some(limit) = node.compaction_limit().await?.filter(|limit| *limit < revision) else {
            return ensure_compacted(node, Caller::Member, revision).await;
        };
        let stats = node.keyspace_stats().await?;
        let history = stats.history_bytes.unsigned_abs();
        if started.elapsed() >= GRACE
            && is_history_too_large(history, node.shared().bytes(), node.quota_bytes())
        {
            tracing::warn!(
                revision = revision.0,
                old_cluster_revision = limit.0,
                "compacting history that the old cluster has not received, because this cluster is running out of \
                 space; a rollback now requires restoring the old cluster from a snapshot of this one"
            );
            return ensure_compacted(node, Caller::Member, revision).await;
        }
    }
}

async fn ensure_compacted(node: &Node, caller: Caller, revision: Revision) -> Result<(), Status> {
    match node.propose(caller, Command::Compact { revision }).await {
        Err(status) if is_etcd_error(&status, EtcdError::Compacted) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// True if at most a quarter of the capacity is free, and a compaction could at least double that.
fn is_history_too_large(history: u64, used: u64, capacity: u64) -> bool {
    let free = capacity.saturating_sub(used);
    free <= capacity / 4 && history >= free
}

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A healthy old cluster catches up within this time, so a nearly full cluster can still be rolled back.
const GRACE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_released_only_if_space_is_short_and_that_helps() {
        assert!(!is_history_too_large(70, 74, 100));
        assert!(is_history_too_large(70, 75, 100));
        assert!(!is_history_too_large(5, 90, 100));
        assert!(is_history_too_large(5, 101, 100));
    }
}
