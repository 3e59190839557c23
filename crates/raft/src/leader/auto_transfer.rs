//! Decides when a leader hands over by itself: its disk is stalled, or a voter of higher rank can lead.
//!
//! - A voter with space outranks one without, whose log will soon stall. Otherwise the priority decides.
//! - It hands over only to a voter that can lead: one that is alive and acknowledges what it is sent.
//! - With a stalled disk, it also needs evidence that the other disks work: see `stall_probe`.
//! - Until then, a leader with a stalled disk still sends heartbeats and confirms reads, which need no disk.
//!   If nobody else can lead it stays, since stepping down would gain nothing.
//! - It hands over to a voter of higher rank after leading for an election timeout, and doubles the wait
//!   after each attempt. An attempt that fails can end the leadership, so the wait must outlive it.

use std::cmp::Reverse;

use crate::core::Core;
use crate::event::StepDown;
use crate::leader::Leader;
use crate::leader::leadership_transfer::{Cause, can_lead, rank};
use crate::node::Next;
use crate::types::NodeId;

/// The wait before this node, whenever it leads, hands over to a voter of higher rank again.
#[derive(Clone, Debug)]
pub(crate) struct TransferBackoff {
    /// Ticks since the last attempt began or ended.
    elapsed: u32,
    /// Ticks from one attempt to the next.
    timeout: u32,
    election_ticks: u32,
}

impl TransferBackoff {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            elapsed: election_ticks,
            timeout: election_ticks,
            election_ticks,
        }
    }

    /// Counts a tick in any role. After twice the wait without an attempt the wait is reset, since the reason
    /// why the last attempt failed may be gone.
    pub(crate) fn on_tick(&mut self) {
        self.elapsed = self.elapsed.saturating_add(1);
        if self.elapsed >= 2 * self.timeout {
            self.timeout = self.election_ticks;
        }
    }

    /// This node was elected. It hands over to nobody for an election timeout.
    pub(crate) fn on_elected(&mut self) {
        self.elapsed = self.elapsed.min(self.timeout - self.election_ticks);
    }

    fn is_due(&self) -> bool {
        self.elapsed >= self.timeout
    }

    fn wait_longer(&mut self) {
        self.elapsed = 0;
        self.timeout = (2 * self.timeout).min(MAX_TRANSFER_BACKOFF * self.election_ticks);
    }

    /// A transfer is under way. The wait for the next attempt begins when it ends.
    fn wait_for_end(&mut self) {
        self.elapsed = 0;
    }
}

impl Leader {
    /// Hands over if that helps. Called at every tick.
    pub(crate) fn tick_auto_transfer(&mut self, core: &mut Core) -> Next {
        if self.handover.is_some() {
            core.transfer_backoff.wait_for_end();
            return Next::Stay;
        }
        self.tick_stall_probe(core);
        if core.disk_is_stalled() {
            return self.transfer_from_stalled_disk(core);
        }
        if core.transfer_backoff.is_due()
            && let Some(to) = self.higher_ranked_successor(core)
        {
            // Before the attempt, which may end this leadership.
            core.transfer_backoff.wait_longer();
            self.begin_leadership_transfer(core, to, Cause::Preference);
            return self.continue_leadership_transfer(core);
        }
        Next::Stay
    }

    /// A leader keeps entries in memory until they are on its own disk, so with a stalled one it soon has to refuse
    /// commands.
    fn transfer_from_stalled_disk(&mut self, core: &mut Core) -> Next {
        if !self.stall_probe.allows_transfer(core) {
            return Next::Stay;
        }
        let able = self.able_successors(core);
        let best = able.max_by_key(|node| {
            let reached = self.progress.get(node).map(|progress| progress.match_index());
            (rank(core, *node), reached, Reverse(*node))
        });
        match best {
            Some(to) => {
                self.begin_leadership_transfer(core, to, Cause::StepsDown(StepDown::StalledDisk));
                self.continue_leadership_transfer(core)
            }
            None => Next::Stay,
        }
    }

    /// The voter of the highest rank above this leader's that has all committed entries.
    fn higher_ranked_successor(&self, core: &Core) -> Option<NodeId> {
        let has_committed = |node: &NodeId| {
            let reached = self.progress.get(node).map(|progress| progress.match_index());
            reached >= Some(core.log.commit_index())
        };
        self.able_successors(core)
            .filter(|node| rank(core, *node) > rank(core, core.id()) && has_committed(node))
            .max_by_key(|node| (rank(core, *node), Reverse(*node)))
    }

    /// The voters that can lead and whose disks work.
    fn able_successors(&self, core: &Core) -> impl Iterator<Item = NodeId> {
        let election_ticks = core.config.election_ticks;
        self.progress
            .iter()
            .filter(move |(node, progress)| {
                can_lead(core, **node)
                    && progress.is_there(election_ticks)
                    && progress.keeps_up(election_ticks)
            })
            .map(|(node, _)| *node)
    }
}

/// The longest wait between two attempts, in election timeouts.
const MAX_TRANSFER_BACKOFF: u32 = 512;
