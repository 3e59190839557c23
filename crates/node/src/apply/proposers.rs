//! Matches the callers that wait for responses with their entries.

use std::collections::VecDeque;

use quorate_raft::{EntryId, Index};

/// The callers that proposed entries which have not been applied yet, in the order of the log.
#[derive(Debug)]
pub struct Proposers<P>(VecDeque<(EntryId, P)>);

impl<P> Default for Proposers<P> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<P> Proposers<P> {
    pub(super) fn extend(&mut self, mut proposers: Vec<(EntryId, P)>) {
        proposers.sort_by_key(|(id, _)| id.index);
        if self.0.is_empty() {
            self.0 = proposers.into();
        } else {
            self.0.extend(proposers);
        }
    }

    pub(super) fn next_for(&mut self, id: EntryId) -> Option<P> {
        let next = self.0.pop_front_if(|(proposed, _)| *proposed == id);
        next.map(|(_, proposer)| proposer)
    }

    pub(super) fn take_through(&mut self, last: Index) -> impl Iterator<Item = P> {
        let count = self.0.partition_point(|(id, _)| id.index <= last);
        self.0.drain(..count).map(|(_, proposer)| proposer)
    }

    pub(super) fn assert_all_answered(&self) {
        let left = self.0.front().map(|(id, _)| *id);
        assert!(
            left.is_none(),
            "{left:?} was reported as committed, but is not in this batch: the core must hand over both at once"
        );
    }
}
