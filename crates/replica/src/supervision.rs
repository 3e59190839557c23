//! What the threads and handles of a node share of its machine's [supervisor](quorate_node::supervisor).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::supervisor::{Notices, Program, TooNew};
use quorate_raft::NodeId;
use tokio::sync::watch;

use crate::error::Stopped;
use crate::health::{Cause, Effect, Finding, Verdict};
use crate::machine::Machine;
use crate::replica::Replica;

pub(crate) struct Supervision {
    pub(crate) notices: Arc<Notices>,
    /// The programs of the peers, from their reports of health.
    pub(crate) programs: Mutex<BTreeMap<NodeId, Program>>,
    /// The version in effect and the last change, for those who wait for one of them.
    pub(crate) progress: watch::Sender<(Option<u32>, u64)>,
    /// The milliseconds by which the other members' clocks are ahead, while this node's is known to be wrong.
    correction: AtomicI64,
}

impl Supervision {
    pub(crate) fn new(notices: Arc<Notices>) -> Arc<Self> {
        Arc::new(Self {
            progress: watch::Sender::new((notices.version(), notices.last_change())),
            notices,
            programs: Mutex::default(),
            correction: AtomicI64::new(0),
        })
    }

    /// The time since 1970. The log's time never goes back, so one wrong clock must not carry it into the future.
    pub(crate) fn time_of_day(&self) -> Duration {
        let own = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let correction = self.correction.load(Ordering::Relaxed);
        let by = Duration::from_millis(correction.unsigned_abs());
        match correction < 0 {
            true => own.saturating_sub(by),
            false => own.saturating_add(by),
        }
    }

    /// Wakes those who wait, if a batch of entries has changed the version or published something.
    pub(crate) fn announce(&self) {
        let now = (self.notices.version(), self.notices.last_change());
        self.progress
            .send_if_modified(|shown| std::mem::replace(shown, now) != now);
    }

    pub(crate) fn findings(&self, node: NodeId) -> impl Iterator<Item = Finding> {
        let troubles = self.notices.troubles().into_iter();
        troubles.map(move |detail| Finding::new(node, Cause::StateMachine, Effect::Warning, detail))
    }

    /// Follows the median of the members' clocks, if the verdict blames this node's.
    pub(crate) fn correct_clock(&self, verdict: &Verdict) {
        let is_own =
            |finding: &Finding| finding.cause == Cause::ClockSkew && finding.member == Some(verdict.node);
        let peers = verdict.members.iter().filter(|(node, _)| **node != verdict.node);
        let mut offsets: Vec<i64> = peers
            .filter_map(|(_, peer)| peer.clock_offset_millis)
            .chain([0])
            .collect();
        offsets.sort_unstable();
        let correction = match verdict.findings.iter().any(is_own) {
            true => offsets[(offsets.len() - 1) / 2],
            false => 0,
        };
        self.correction.store(correction, Ordering::Relaxed);
    }
}

impl<M: Machine> Replica<M> {
    /// The version of the state machine whose rules count, as far as this node has applied the log. It reaches the
    /// machine's `VERSION` when all members run that. `None` in the first moments of a new cluster, and for a raw
    /// [`Machine`].
    #[must_use]
    pub fn version(&self) -> Option<u32> {
        self.shared.supervision.as_ref()?.notices.version()
    }

    /// Waits until `version` or a later one is in effect.
    ///
    /// # Errors
    /// If the node stops first.
    pub async fn wait_for_version(&self, version: u32) -> Result<(), Stopped> {
        self.wait_for_progress(|(now, _)| *now >= Some(version)).await
    }

    pub(crate) async fn wait_for_progress(
        &self,
        is_reached: impl FnMut(&(Option<u32>, u64)) -> bool,
    ) -> Result<(), Stopped> {
        let Some(supervision) = &self.shared.supervision else {
            return Err(self.closed().await);
        };
        let mut progress = supervision.progress.subscribe();
        tokio::select! {
            biased;
            // The sender lives as long as this handle.
            _ = progress.wait_for(is_reached) => Ok(()),
            reason = self.closed() => Err(reason),
        }
    }

    /// Gives an encoded command its time, and the program that proposes it.
    pub(crate) fn stamp(&self, command: Bytes) -> Result<Bytes, TooNew> {
        match &self.shared.supervision {
            Some(supervision) => supervision.notices.stamp::<M>(command, supervision.time_of_day()),
            None => Ok(command),
        }
    }
}
