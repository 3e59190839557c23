//! Finds out whether the other voters' disks work while the leader's disk does not respond.
//!
//! Members that share a storage system stall together, and then a leader change only prolongs the outage.
//! Acknowledgments of earlier entries prove nothing, because they may date from just before the stall. The leader
//! therefore appends an empty entry during its stall. If that probe commits, a quorum has stored it without the
//! leader, and that quorum can also elect a successor.
//!
//! The probe cannot reach a voter that needs older data from the stalled disk. Waiting for that voter could block
//! writes forever, so its disk is assumed to work if it responds to heartbeats and another voter's disk works.
//!
//! An unreachable voter never counts. If it is down, no successor can be elected, and stepping down would also stop
//! reads. A caller that knows that a successor can reach the voter requests a leadership transfer itself.

use crate::core::Core;
use crate::entry::Payload;
use crate::leader::Leader;
use crate::leader::progress::Progress;
use crate::types::Index;

/// A leader's most recent probe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StallProbe {
    index: Index,
    /// The ticks since the probe passed. `None` once its result is outdated.
    passed_ticks: Option<u32>,
}

impl StallProbe {
    /// Discards the result, because the leader's disk has responded or a transfer has failed.
    pub(super) fn end(&mut self) {
        self.passed_ticks = None;
    }

    /// True if a quorum without the leader is presumed to have working disks. Disks do not recover from a shared
    /// stall at exactly the same moment, so the leader's disk gets a quarter of an election timeout to follow.
    pub(super) fn allows_transfer(self, core: &Core) -> bool {
        self.passed_ticks
            .is_some_and(|ticks| ticks > core.config.election_ticks / 4)
    }
}

impl Leader {
    /// Appends a probe after half an election timeout without a response from the disk. Its result is then known
    /// by the time that the disk counts as stalled.
    pub(super) fn tick_stall_probe(&mut self, core: &mut Core) {
        let index = self.stall_probe.index;
        if let Some(ticks) = self.stall_probe.passed_ticks {
            // A probe stops passing if a voter that it relies on becomes unreachable or turns out to be stalled.
            self.stall_probe.passed_ticks = if self.has_probe_passed(core) {
                Some(ticks.saturating_add(1))
            } else {
                Some(0)
            };
            return;
        }
        // On a disk that is always this slow, each probe would otherwise cause another one.
        let writes_only_probe = core.log.last().index == index && core.log.durable_index().next() == index;
        let is_due = core.disk_silent_ticks() >= core.config.election_ticks.div_ceil(2);
        let others_are_quorum = || core.configuration().has_quorum(|node| node != core.id());
        if is_due && !writes_only_probe && others_are_quorum() {
            self.stall_probe = StallProbe {
                index: self.append(core, Payload::Noop).index,
                passed_ticks: Some(0),
            };
        }
    }

    /// True if some voters have stored the probe, and form a reachable quorum with those that it cannot be sent to.
    fn has_probe_passed(&self, core: &Core) -> bool {
        let members = core.configuration();
        let has_stored = |peer: &Progress| peer.match_index() >= self.stall_probe.index;
        let may_work = |peer: &Progress| {
            peer.is_there(core.config.election_ticks) && (has_stored(peer) || peer.waits_for_leader_disk())
        };

        let mut peers = self.progress.iter();
        let is_stored = peers.any(|(node, peer)| members.is_voter(*node) && has_stored(peer));
        is_stored && members.has_quorum(|node| self.progress.get(&node).is_some_and(may_work))
    }
}
