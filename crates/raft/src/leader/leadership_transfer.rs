//! Leadership transfer: a leader has another node take over (thesis §3.10).
//!
//! - While it lasts, the leader accepts no new commands, so that the successor can catch up completely.
//! - It lasts an election timeout at most. If the successor does not lead by then, the transfer is given up.
//! - The leader has no lease meanwhile, and none for the rest of its term once the successor was told to
//!   campaign.
//! - It is part of the leadership and ends with it (docs/internals/scenarios.md V7).

use crate::core::Core;
use crate::event::{Event, StepDown};
use crate::io::{Outcome, Rejection, Transferee};
use crate::leader::Leader;
use crate::members::membership::MemberKind;
use crate::message::Message;
use crate::node::Next;
use crate::types::{NodeId, Ticket};

/// A leadership transfer under way.
#[derive(Clone, Debug)]
pub(crate) struct LeadershipTransfer {
    to: NodeId,
    cause: Cause,
    /// Ticks since it began.
    elapsed: u32,
    /// True once the successor was told to campaign.
    asked: bool,
}

/// The reason for a transfer. It decides what the leader does if the transfer fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Another leader is preferred. If the transfer fails, this one keeps leading.
    Preference,
    /// This leader must stop for this reason, whether the transfer succeeds or not.
    StepsDown(StepDown),
}

impl Leader {
    /// An operator asked for another leader.
    pub(crate) fn transfer(&mut self, core: &mut Core, ticket: Ticket, to: Transferee) {
        let successor = match to {
            Transferee::Node(node) if node == core.id() => {
                core.requests.resolve(ticket, Outcome::Transferred);
                return;
            }
            Transferee::Node(node) => Some(node).filter(|node| can_lead(core, *node)),
            Transferee::Best => self.successor(core),
        };
        match successor {
            _ if self.handover.is_some() => core.requests.reject(ticket, Rejection::Transferring),
            None => core.requests.reject(ticket, Rejection::BadTransferee),
            Some(to) => {
                core.requests.transfer(ticket, to);
                self.begin_leadership_transfer(core, to, Cause::Preference);
                self.continue_leadership_transfer(core);
            }
        }
    }

    /// Stops leading, and first has the best successor take over if there is one.
    pub(crate) fn leave(&mut self, core: &mut Core, reason: StepDown) -> Next {
        if let Some(handover) = &mut self.handover {
            // The transfer under way goes on: two successors would compete for the same votes.
            handover.cause = Cause::StepsDown(reason);
        } else {
            match self.successor(core) {
                None => return Next::StepDown(reason),
                Some(to) => self.begin_leadership_transfer(core, to, Cause::StepsDown(reason)),
            }
        }
        self.continue_leadership_transfer(core)
    }

    /// Thesis §3.10: tells the successor to campaign, but only once it has the whole log. With a shorter one
    /// it could lose the election, and the group would be without a leader.
    pub(crate) fn continue_leadership_transfer(&mut self, core: &mut Core) -> Next {
        let Some(handover) = &mut self.handover else {
            return Next::Stay;
        };
        let last = core.log.last().index;
        let caught_up = self
            .progress
            .get(&handover.to)
            .is_some_and(|progress| progress.match_index() == last);
        if caught_up && !handover.asked {
            handover.asked = true;
            // Voters ignore their promises for this candidate, and the message may reach it at any time.
            self.lease.forfeit();
            core.send(handover.to, Message::TimeoutNow);
        }
        match handover.cause {
            Cause::StepsDown(reason) if handover.asked => Next::StepDown(reason),
            Cause::StepsDown(_) | Cause::Preference => Next::Stay,
        }
    }

    /// Gives up a transfer that takes too long: clients are refused while it lasts.
    pub(crate) fn tick_leadership_transfer(&mut self, core: &mut Core) -> Next {
        let Some(handover) = &mut self.handover else {
            return Next::Stay;
        };
        handover.elapsed += 1;
        if handover.elapsed < core.config.election_ticks {
            return Next::Stay;
        }
        core.event(Event::TransferAborted { to: handover.to });
        // Rounds that were answered during the transfer do not count. Only later ones earn the lease again.
        self.lease.give_up();
        core.requests.end_transfer(if handover.asked {
            // The successor may have been told and be slow. It may still campaign.
            Outcome::Unknown
        } else {
            Outcome::Rejected(Rejection::BadTransferee)
        });
        match self.handover.take().map(|handover| handover.cause) {
            // The successor's disk may have stalled too, and then no member could win an election. A leader that
            // stays still confirms reads, and hands over once a new probe has passed.
            Some(Cause::StepsDown(StepDown::StalledDisk)) => {
                self.stall_probe.end();
                Next::Stay
            }
            Some(Cause::Preference) | None => Next::Stay,
            Some(Cause::StepsDown(reason)) => Next::StepDown(reason),
        }
    }

    /// The voter that can take over soonest, among those that are alive and have the data. The order: one
    /// that acknowledges what it is sent before one whose disk may be stalled, then the higher [`rank`], then
    /// the longer log.
    pub(crate) fn successor(&self, core: &Core) -> Option<NodeId> {
        let election_ticks = core.config.election_ticks;
        self.progress
            .iter()
            .filter(|(node, progress)| can_lead(core, **node) && progress.is_there(election_ticks))
            .max_by_key(|(node, progress)| {
                let first_of_equals = std::cmp::Reverse(**node);
                let keeps_up = progress.keeps_up(election_ticks);
                (
                    keeps_up,
                    rank(core, **node),
                    progress.match_index(),
                    first_of_equals,
                )
            })
            .map(|(node, _)| *node)
    }

    pub(crate) fn begin_leadership_transfer(&mut self, core: &mut Core, to: NodeId, cause: Cause) {
        // Thesis §6.4.1: voters ignore the promises that a lease relies on if the leader asked the candidate to
        // campaign.
        self.lease.give_up();
        core.event(Event::TransferStarted { to });
        self.handover = Some(LeadershipTransfer {
            to,
            cause,
            elapsed: 0,
            asked: false,
        });
    }
}

/// True if `node` can take over from this leader: it is a voter and has the data.
pub(crate) fn can_lead(core: &Core, node: NodeId) -> bool {
    let configuration = core.configuration();
    // A voter of the outgoing set alone would have to step down at the end of the change.
    configuration.voters().contains(&node)
        && configuration.kind(node) == MemberKind::Full
        && node != core.id()
}

/// How much `node` is preferred as the leader. Space counts before priority: otherwise a full member with a high
/// priority would get the leadership back each time it had handed over.
pub(crate) fn rank(core: &Core, node: NodeId) -> impl Ord + use<> {
    (core.has_space(node), core.configuration().priority(node))
}
