//! Keeps a starting node from electing a leader while there is evidence that committed entries were lost.
//!
//! Raft assumes that a quorum keeps what it has acknowledged. If all disks are restored from older copies, the logs
//! agree with each other, and only something outside of the group, such as a backup, shows what they lack.
//!
//! - A hold only withholds campaigns and votes, which cannot violate safety.
//! - [`ElectionHold::Committed`] never blocks a correct election, because a node that can win one has all committed
//!   entries (paper §5.4.1).
//! - A hold ends when the node follows a leader that has all entries which are committed here. Clients already see that
//!   leader's state. The node refuses any other leader, and then still has its outdated log.

use crate::core::Core;
use crate::node::Node;
use crate::types::{EntryId, Index};

/// A restriction on the elections in which a node takes part until it has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionHold {
    /// The entries up to this index are committed. The node neither campaigns with a log that ends earlier, nor votes
    /// for one.
    Committed(Index),
    /// The node votes as usual, but does not campaign.
    NoCampaign,
}

impl Node {
    /// Restricts the node's elections until it follows a leader. Call it before the first input.
    #[must_use]
    pub fn with_election_hold(mut self, hold: Option<ElectionHold>) -> Self {
        self.core.election_hold = hold;
        self
    }

    /// Returns the restriction that is in effect.
    #[must_use]
    pub fn election_hold(&self) -> Option<ElectionHold> {
        self.core.election_hold
    }

    /// Ends the restriction without a leader.
    pub fn end_election_hold(&mut self) {
        self.core.election_hold = None;
    }
}

impl Core {
    /// Call it when the leader's log is known to agree with this one up to `index`.
    pub(crate) fn end_hold_if_confirmed(&mut self, index: Index) {
        if index >= self.log.commit_index() {
            self.election_hold = None;
        }
    }

    pub(crate) fn hold_allows_campaign(&self) -> bool {
        self.election_hold != Some(ElectionHold::NoCampaign) && self.hold_allows_log(self.log.last())
    }

    pub(crate) fn hold_allows_log(&self, last: EntryId) -> bool {
        match self.election_hold {
            Some(ElectionHold::Committed(index)) => last.index >= index,
            Some(ElectionHold::NoCampaign) | None => true,
        }
    }
}
