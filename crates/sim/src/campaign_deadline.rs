//! Checks that a voter without a leader campaigns within three election timeouts (L1; paper §5.2).
//!
//! Its randomized timeout lasts at most one and a half election timeouts, and it may defer to another candidate once
//! for as long again. A voter that waits longer rarely stops the cluster, because another voter usually campaigns
//! instead, so the check of progress after healing would miss it.
//!
//! Time is counted in the ticks that the node has processed, so pauses and clock faults do not affect the check.

use quorate_node::driver::DriverInput;
use quorate_raft::message::Message;
use quorate_raft::{Configuration, MemberKind, Node, RoleKind, WriteSeq};

use crate::disruption::speaks_as_leader;
use crate::invariant::{Invariant, Violation};
use crate::ports::Input;
use crate::safety::StepOutputs;

/// The time for which one process has had no reason to delay its campaign.
#[derive(Debug)]
pub(crate) struct CampaignDeadline {
    kind: MemberKind,
    limit_ticks: u32,
    idle_ticks: u32,
    /// The latest write, until it is durable. A node with a stalled disk does not campaign.
    unsynced: Option<WriteSeq>,
}

impl CampaignDeadline {
    pub(crate) fn new(kind: MemberKind, election_ticks: u32) -> Self {
        Self {
            kind,
            limit_ticks: 3 * election_ticks,
            idle_ticks: 0,
            unsynced: None,
        }
    }

    /// Records an input for the core's next turn.
    pub(crate) fn given(&mut self, input: &Input) {
        if matches!(input, DriverInput::Tick) && self.unsynced.is_none() {
            self.idle_ticks += 1;
        } else if let DriverInput::Persisted(seq) = input {
            self.unsynced = self.unsynced.filter(|latest| latest > seq);
        } else if let DriverInput::Receive(envelope) = input
            && (speaks_as_leader(&envelope.message) || matches!(envelope.message, Message::TimeoutNow))
        {
            self.idle_ticks = 0;
        }
    }

    /// Checks a finished turn. `members` is `None` if the configuration changed during the turn.
    pub(crate) fn turned(
        &mut self,
        node: &Node,
        members: Option<&Configuration>,
        step: &StepOutputs,
    ) -> Result<(), Violation> {
        self.unsynced = step.writes.last().map(|write| write.seq).or(self.unsynced);
        if self.idle_ticks == 0 {
            return Ok(());
        }

        let view = node.view();
        let is_full_voter =
            |members: &Configuration| members.is_voter(view.id) && members.kind(view.id) == MemberKind::Full;
        let can_lead = self.kind == MemberKind::Full && members.is_some_and(is_full_voter);
        // Each vote, new term and change of role causes an event or a write.
        let is_idle = view.role == RoleKind::Follower && step.events.is_empty() && step.writes.is_empty();
        // A lease promise expires by the clock, so no number of ticks bounds it.
        let has_promised = node.promised().is_some();
        // A node whose log lacks backed-up entries must not campaign (G21).
        let is_held = node.election_hold().is_some();
        if !can_lead || !is_idle || has_promised || is_held {
            self.idle_ticks = 0;
        }
        Invariant::Progress.require(self.idle_ticks <= self.limit_ticks, || {
            format!(
                "voter ({view}) has not started an election after {} ticks without a leader (limit: {})",
                self.idle_ticks, self.limit_ticks
            )
        })
    }
}
