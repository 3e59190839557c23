//! The health state that a node shares with its handles.
//!
//! A finding is one problem of a member or of the cluster. The verdict is the cluster's health as this node sees it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use quorate_node::health::{Finding, SpaceGauge, Verdict};
use quorate_raft::NodeId;

/// The latest verdict, and the findings that the application and other parts of the node have set for the next one.
pub(crate) struct Board {
    /// The verdict and the time at which it was made. One that is too old reads as "unknown".
    verdict: RwLock<(Arc<Verdict>, Instant)>,
    given: Mutex<BTreeMap<&'static str, Vec<Finding>>>,
    /// The proposals of unknown outcome since the last one that succeeded.
    /// If the count keeps growing, the verdict reports this member as failing.
    pub(super) lost_proposals: AtomicU64,
    /// The latest measurement of the disk space.
    pub(crate) space: Mutex<Option<SpaceGauge>>,
    /// The application's estimate of the bytes that the next snapshot will write.
    pub(crate) next_snapshot_bytes: Mutex<Option<u64>>,
    /// When each certificate in use expires, in seconds since the Unix epoch.
    pub(crate) certificate_expiry: Mutex<BTreeMap<&'static str, i64>>,
}

impl Board {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            verdict: RwLock::new((Arc::new(Verdict::unknown(node)), Instant::now())),
            given: Mutex::default(),
            lost_proposals: AtomicU64::new(0),
            space: Mutex::default(),
            certificate_expiry: Mutex::default(),
            next_snapshot_bytes: Mutex::default(),
        }
    }

    pub(super) fn post(&self, verdict: Arc<Verdict>) {
        *self.verdict.write() = (verdict, Instant::now());
    }

    /// The latest verdict, or "unknown" if its thread has stalled, for example in a log that blocks.
    pub(crate) fn verdict(&self, now: Instant) -> Arc<Verdict> {
        let (verdict, made) = &*self.verdict.read();
        match now.saturating_duration_since(*made) < VERDICT_LIFE {
            true => Arc::clone(verdict),
            false => Arc::new(Verdict::unknown(verdict.node)),
        }
    }

    pub(crate) fn note_lost_proposal(&self) {
        self.lost_proposals.fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn note_success(&self) {
        // Checking first spares successful callers a contended write to the counter.
        if self.lost_proposals.load(Ordering::Relaxed) != 0 {
            self.lost_proposals.store(0, Ordering::Relaxed);
        }
    }

    /// Replaces the findings of one topic.
    pub(crate) fn set(&self, topic: &'static str, findings: Vec<Finding>) {
        self.given.lock().insert(topic, findings);
    }

    /// The findings of all topics.
    pub(super) fn given(&self) -> Vec<Finding> {
        self.given.lock().values().flatten().cloned().collect()
    }
}

const VERDICT_LIFE: Duration = quorate_node::health::TICK.saturating_mul(20);

#[cfg(test)]
mod tests {
    use quorate_node::health::{Cause, Effect, State};

    use super::*;

    #[test]
    fn a_verdict_that_is_not_renewed_becomes_unknown() {
        let (board, before) = (Board::new(NodeId(1)), Instant::now());
        let finding = Finding::new(NodeId(1), Cause::DiskHung, Effect::NotStoring, "hangs");
        board.post(Arc::new(Verdict::of(NodeId(1), finding)));
        assert_ne!(board.verdict(before).state, State::Unknown);
        assert_eq!(board.verdict(Instant::now() + VERDICT_LIFE).state, State::Unknown);
    }
}
