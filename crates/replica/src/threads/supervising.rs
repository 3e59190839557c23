//! The ticks of a machine's supervisor, on the apply thread. The supervisor gives a typed machine its versions, time
//! and timers, and compares the members. The entries that a tick returns are proposed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_node::apply::{Applier, ApplyFailure};
use quorate_node::contract::Tick;
use quorate_raft::{RoleKind, Status};
use tokio::sync::watch;

use super::inbox::Inbox;
use super::requests::Asker;
use crate::machine::Machine;
use crate::supervision::Supervision;

pub(super) struct Supervising {
    pub(super) supervision: Arc<Supervision>,
    pub(super) status: watch::Receiver<Arc<Status>>,
    pub(super) every: Duration,
    pub(super) last: Instant,
}

impl Supervising {
    pub(super) fn next_tick(&self) -> Instant {
        self.last + self.every
    }

    /// Call it after each batch of work, and at [`Self::next_tick`].
    pub(super) fn after_batch<M: Machine>(
        &mut self,
        applier: &mut Applier<M, Asker<M>>,
        inbox: &Inbox<M>,
    ) -> Result<(), ApplyFailure> {
        self.supervision.announce();
        let now = Instant::now();
        if now < self.next_tick() {
            return Ok(());
        }
        let status = Arc::clone(&self.status.borrow());
        let time_of_day = self.supervision.time.now();
        let tick = Tick {
            node: status.id,
            applied: applier.applied().index,
            committed: status.commit_index,
            // The entries of a leader carry the time, so they wait until it is known.
            is_leader: status.role == RoleKind::Leader && time_of_day.is_some(),
            time_of_day: time_of_day.unwrap_or_default(),
            passed: now - std::mem::replace(&mut self.last, now),
            programs: &self.supervision.programs.lock().clone(),
        };
        let pause = self.supervision.notices.pause();
        for entry in applier.tick(&tick) {
            drop(inbox.propose(entry));
        }
        if let Some(pause) = pause.filter(|_| self.supervision.notices.pause().is_none()) {
            tracing::info!(node = %status.id, reason = ?pause, "resumed applying commands after a pause");
        }
        applier.probe(status.commit_index)
    }
}
