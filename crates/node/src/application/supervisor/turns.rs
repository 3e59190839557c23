//! The turns in which members with a large state pause for a snapshot, so that the others go on serving.
//!
//! A member asks with an entry, and gives the turn back with another. It gets the turn if at its entry nobody has it,
//! and no comparison is under way. Nothing replicated depends on that, so each wait simply ends after a time.

use std::time::Duration;

use quorate_raft::NodeId;

use super::entries::Turn;
use super::{LONGEST_PAUSE, REPEAT_AFTER};
use crate::contract::Tick;

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The member that has the turn, and the time since it has got it.
    holder: Option<(NodeId, Duration)>,
    stage: Stage,
    /// True if the other members may believe that this one has the turn.
    may_be_holder: bool,
    /// True if another member with the state was heard at the last tick. If not, this one pauses without a turn.
    has_peers: bool,
    /// The time until this member proposes again what may have been lost.
    repeat_in: Duration,
}

/// Whether other work that pauses members, such as a state comparison, prevents a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    Free,
    Blocked,
}

/// The progress of this member's request for the turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// It has asked for this long while the turn was free.
    Asking(Duration),
    Granted,
    /// It has not used its turn within a tick, and gives it back at the next.
    Unused,
}

impl Turns {
    /// True if this member may pause now. Otherwise it asks for the turn.
    pub(super) fn take(&mut self) -> bool {
        let may = !self.has_peers || matches!(self.stage, Stage::Granted | Stage::Unused);
        if may {
            self.stage = Stage::Idle;
        } else if self.stage == Stage::Idle {
            self.stage = Stage::Asking(Duration::ZERO);
        }
        may
    }

    /// Gives the turn back after a restart. A snapshot is taken during a turn, so the entry that began the turn is not
    /// replayed, and the other members would wait until it expires.
    pub(super) fn release_after_restart(&mut self) {
        self.may_be_holder = true;
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.stage != Stage::Idle
    }

    pub(super) fn is_taken(&self) -> bool {
        self.holder.is_some()
    }

    /// Applies an entry on the member `own`. Turns are blocked while a comparison is under way.
    pub(super) fn on_turn(&mut self, turn: Turn, own: Option<NodeId>, availability: Availability) {
        let member = NodeId(turn.member);
        if !turn.begins {
            self.holder.take_if(|(holder, _)| *holder == member);
        } else if availability == Availability::Free && self.holder.is_none() {
            self.holder = Some((member, Duration::ZERO));
            if own == Some(member) && self.is_wanted() {
                self.stage = Stage::Granted;
            }
        }
        if own == Some(member) {
            self.repeat_in = Duration::ZERO;
        }
    }

    /// Returns the entry to propose. Turns are blocked while this member pauses, or a comparison is under way.
    pub(super) fn tick(
        &mut self,
        tick: &Tick<'_>,
        members: &[NodeId],
        availability: Availability,
    ) -> Option<Turn> {
        self.has_peers = tick.heard(members).len() > 1;
        self.repeat_in = self.repeat_in.saturating_sub(tick.passed);
        if self.has_peers && self.holder.is_none() && std::mem::take(&mut self.may_be_holder) {
            self.holder = Some((tick.node, Duration::ZERO));
        }
        if let Some((holder, age)) = &mut self.holder {
            *age += tick.passed;
            if *age >= LONGEST_PAUSE || !tick.hears(*holder) {
                self.holder = None;
            }
        }

        let is_free = availability == Availability::Free;
        let begins = self.holder.is_none();
        self.stage = match self.stage {
            Stage::Asking(waited) if waited >= WITHOUT_ANSWER => Stage::Granted,
            Stage::Asking(waited) if begins && is_free => Stage::Asking(waited + tick.passed),
            Stage::Asking(_) => Stage::Asking(Duration::ZERO),
            Stage::Granted => Stage::Unused,
            Stage::Idle | Stage::Unused => Stage::Idle,
        };
        let is_due = match (self.holder, self.stage) {
            (_, Stage::Granted | Stage::Unused) | (None, Stage::Idle) => false,
            (None, Stage::Asking(_)) => true,
            (Some((holder, _)), _) => holder == tick.node,
        };
        if !is_due || !is_free || !self.repeat_in.is_zero() {
            return None;
        }

        self.repeat_in = REPEAT_AFTER;
        Some(Turn {
            member: tick.node.0,
            begins,
        })
    }
}

/// A member whose entries are not committed for this long saves its snapshot without a turn.
const WITHOUT_ANSWER: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_raft::Index;

    use super::*;
    use crate::contract::Program;

    #[test]
    fn restarted_member_gives_its_turn_back() {
        let members = [NodeId(1), NodeId(2)];
        let mut peer = Turns::default();
        peer.on_turn(
            Turn {
                member: 1,
                begins: true,
            },
            Some(NodeId(2)),
            Availability::Free,
        );
        assert!(peer.is_taken());

        let mut restarted = Turns::default();
        restarted.release_after_restart();
        let tick = Tick {
            node: NodeId(1),
            is_leader: false,
            time_of_day: Duration::ZERO,
            passed: REPEAT_AFTER,
            applied: Index::ZERO,
            committed: Index::ZERO,
            programs: &BTreeMap::from([(NodeId(2), Program::default())]),
        };
        let release = restarted.tick(&tick, &members, Availability::Free).unwrap();
        peer.on_turn(release, Some(NodeId(2)), Availability::Free);
        restarted.on_turn(release, Some(NodeId(1)), Availability::Free);
        assert!(!peer.is_taken());
        assert!(restarted.tick(&tick, &members, Availability::Free).is_none());
    }
}
