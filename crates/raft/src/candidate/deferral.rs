//! Avoids split votes: a node that grants a pre-vote defers its own campaign.
//!
//! The request for the vote follows one round trip after the pre-vote. A node that campaigns in between splits
//! the vote. Between distant members that is likely, because the round trip exceeds the differences between
//! their timeouts.
//!
//! - If the requests of two pre-candidates cross, both compare their logs and ranks, and exactly one defers.
//! - A node defers only once until it hears from a leader or enters a new term. A pre-candidate that cannot win
//!   therefore delays an election by at most one timeout (docs/internals/scenarios.md V4).
//! - Deferring changes only when a node campaigns, so it cannot affect safety.

use std::cmp::Reverse;

use crate::candidate::failover::turn_order;
use crate::core::Core;
use crate::types::{EntryId, NodeId};

/// Whether a node has deferred its campaign since it last heard from a leader or entered a new term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deferral {
    Unused,
    Used { ticks_left: u32 },
}

impl Deferral {
    pub(crate) fn on_tick(&mut self) {
        if let Self::Used { ticks_left } = self {
            *ticks_left = ticks_left.saturating_sub(1);
        }
    }

    pub(crate) fn is_waiting(self) -> bool {
        matches!(self, Self::Used { ticks_left: 1.. })
    }
}

impl Core {
    /// Defers this node's campaign by an election timeout. Returns false if it has deferred it before.
    pub(crate) fn defer_campaign(&mut self) -> bool {
        if self.deferral != Deferral::Unused {
            return false;
        }
        let ticks_left = self.draw_election_timeout();
        self.deferral = Deferral::Used { ticks_left };
        true
    }

    /// True if the pre-candidate `rival`, whose log ends with `last`, should campaign instead of this node.
    pub(crate) fn is_outranked_by(&self, rival: NodeId, last: EntryId) -> bool {
        let order = |node, last| (Reverse(last), turn_order(self.configuration(), node));
        order(rival, last) < order(self.id(), self.log.last())
    }
}
