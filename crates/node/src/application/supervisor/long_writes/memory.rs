//! The part of [`LongWrites`](super::LongWrites) that a snapshot keeps.
//!
//! A member follows a decision long before it applies that decision's entry, and may restart in between. It must then
//! still tell the decisions that it has followed from those that contradict its state.

use quorate_raft::Index;

use crate::application::supervisor::entries::Question;

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::application::supervisor) struct Memory {
    #[prost(bool, tag = "1")]
    pub(super) is_enabled: bool,
    /// Decisions about the entries up to this index are no longer checked.
    #[prost(uint64, tag = "2")]
    forgotten: u64,
    /// The later questions whose first decision has been followed or applied, in ascending order.
    #[prost(message, repeated, tag = "3")]
    decided: Vec<Question>,
}

impl Memory {
    /// Returns true if this is known to be the first decision of `question`.
    pub(super) fn add_decision(&mut self, question: Question) -> bool {
        if question.entry <= self.forgotten {
            return false;
        }
        let Err(position) = self.decided.binary_search(&question) else {
            return false;
        };
        self.decided.insert(position, question);
        if self.decided.len() > MAX_DECISIONS {
            self.forget_through(Index(self.decided[0].entry));
        }
        true
    }

    pub(super) fn forget_through(&mut self, entry: Index) {
        self.forgotten = self.forgotten.max(entry.0);
        self.decided.retain(|question| question.entry > entry.0);
    }
}

/// Every commit of the store includes these. The comparison of states finds a divergence that this limit hides.
const MAX_DECISIONS: usize = 16;
