//! The age of the oldest entry that waits for something: for the disk, for a majority, or for the state machine.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::Index;

/// Follows one index that is to catch up with another.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// Targets that have not been reached, each with the time at which it was first seen. Oldest first.
    marks: VecDeque<(Index, Duration)>,
}

impl Lag {
    /// Returns the time for which the entry after `reached` has been waiting.
    pub(super) fn measure(&mut self, reached: Index, target: Index, now: Duration) -> Duration {
        // A target goes back when entries are replaced, or when another member leads.
        self.marks.retain(|(mark, _)| reached < target.min(*mark));
        let is_new = self.marks.back().is_none_or(|(mark, _)| *mark < target);
        if reached < target && is_new {
            if self.marks.len() == MAX_MARKS {
                // The entries of the dropped mark count as younger than they are.
                self.marks.pop_back();
            }
            self.marks.push_back((target, now));
        }
        let oldest = self.marks.front();
        oldest.map_or(Duration::ZERO, |(_, seen)| now.saturating_sub(*seen))
    }
}

const MAX_MARKS: usize = 256;
