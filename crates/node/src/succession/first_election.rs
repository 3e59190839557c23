//! Lets the voter with the newest log win the first election after all members have started.
//!
//! Raft elects any log that is as new as those of a quorum. That is safe unless the quorum has forgotten entries, as it
//! has if the members were restored from copies that were taken one after another. The member with the latest copy
//! would then be outvoted, although it has acknowledged writes that the others lack.
//!
//! Each handshake reports where the peer's log ended at its start. Until it first has a leader, a node therefore ignores
//! candidates whose logs are older than that of a connected voter.
//!
//! # Invariants
//!
//! - Requests are only dropped, which Raft always tolerates.
//! - Only a few requests of each candidate are dropped, because the newest member may be unable to campaign.

use std::collections::BTreeMap;

use quorate_raft::{Configuration, EntryId, MemberKind, NodeId};

/// What a node knows about its peers' logs before it has had a leader.
#[derive(Debug, Default)]
pub struct FirstElection {
    is_over: bool,
    logs: BTreeMap<NodeId, EntryId>,
    ignored_requests: BTreeMap<NodeId, u32>,
}

impl FirstElection {
    /// True once the node has had a leader. No request is ignored from then on.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Decides whether to drop a request for a vote or pre-vote from a candidate whose log ends at `last`.
    pub fn ignores(&mut self, candidate: NodeId, last: EntryId, members: &Configuration) -> bool {
        let has_better_candidate = self.logs.iter().any(|(peer, log)| {
            let may_lead = members.is_voter(*peer) && members.kind(*peer) == MemberKind::Full;
            may_lead && *log > last
        });
        if self.is_over || !has_better_candidate {
            return false;
        }
        let ignored = self.ignored_requests.entry(candidate).or_default();
        *ignored = ignored.saturating_add(1);
        *ignored <= MAX_IGNORED_REQUESTS
    }

    /// Records that the connection to `peer` has failed.
    pub fn forget(&mut self, peer: NodeId) {
        self.logs.remove(&peer);
    }

    /// Records that an admitted peer started with a log that ended at `last`.
    pub(crate) fn meet(&mut self, peer: NodeId, last: EntryId) {
        self.logs.insert(peer, last);
    }

    pub(crate) fn on_leader(&mut self) {
        self.is_over = true;
    }
}

/// A candidate asks at most once per election timeout, and the newest member campaigns at least once in two.
const MAX_IGNORED_REQUESTS: u32 = 3;
