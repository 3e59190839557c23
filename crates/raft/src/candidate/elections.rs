//! The answers to nodes that ask for votes or pre-votes, in every role.
//!
//! - A node votes once per term, for a log at least as up to date as its own (paper §5.2, §5.4.1).
//! - Where leaders hold leases, a node that promised to support one leader votes for another only at that
//!   leader's request.
//! - The answer to a request for a pre-vote binds nobody, and changes neither term nor vote (thesis §9.6).

use crate::event::Event;
use crate::message::{Campaign, Message, PreVerdict, PreVoteResponse, RequestPreVote, RequestVote, Verdict};
use crate::node::{Next, Node, Role};
use crate::types::NodeId;

impl Node {
    /// Thesis §9.6: says whether this node would vote for the sender. A node that cannot win learns so
    /// without raising its term, which would end a working leadership when the others hear of it.
    pub(crate) fn on_request_pre_vote(&mut self, from: NodeId, msg: RequestPreVote) -> Next {
        // A leader that asks for votes has stopped leading, so its own followers may support it
        // (docs/internals/scenarios.md V4).
        let hears_leader = self.protects_leader() && self.leader() != Some(from);
        let shelters = hears_leader || self.core.promise.forbids(from);
        // If the leader proves to be gone a moment later, the answer changes: see `failover`.
        if let Role::Follower(follower) = &mut self.role
            && shelters
        {
            follower.on_pre_vote_denied_for_leader(from, msg);
        }
        let (term, last) = (msg.term, self.core.log.last());
        let verdict = if term <= self.core.term() {
            PreVerdict::TermPassed
        } else if shelters {
            PreVerdict::HasLeader
        } else if !self.core.is_up_to_date(msg.last) {
            PreVerdict::MoreUpToDate(last)
        } else {
            PreVerdict::Granted
        };
        let answer = PreVoteResponse { term, verdict };
        self.core.send(from, Message::PreVoteResponse(answer));
        match &mut self.role {
            Role::Follower(follower) if matches!(verdict, PreVerdict::MoreUpToDate(_)) => {
                follower.on_pre_vote_denied_for_log(&mut self.core)
            }
            Role::Follower(_) if verdict == PreVerdict::Granted => {
                self.core.defer_campaign();
                Next::Stay
            }
            Role::PreCandidate(_) if verdict == PreVerdict::Granted => {
                let withdraws = self.core.is_outranked_by(from, msg.last) && self.core.defer_campaign();
                if withdraws { Next::Follow(None) } else { Next::Stay }
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => Next::Stay,
        }
    }

    /// A pre-candidate campaigns once a quorum would vote for it. In other roles the question is settled.
    pub(crate) fn on_pre_vote_response(&mut self, from: NodeId, msg: PreVoteResponse) -> Next {
        match &mut self.role {
            Role::PreCandidate(candidate) => candidate.on_response(&mut self.core, from, msg),
            Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) => Next::Stay,
        }
    }

    /// Paper §5.2 and §5.4.1: one vote per term, so that a term has at most one leader; and only for a log at
    /// least as up to date, so that this leader has all committed entries.
    pub(crate) fn on_request_vote(&mut self, from: NodeId, msg: RequestVote) -> Next {
        let vote = self.core.vote();
        let promised = msg.cause == Campaign::Timeout && self.core.promise.forbids(from);
        // The vote for a candidate is repeated when it asks again: the first answer may have been lost.
        let free = vote == Some(from) || (vote.is_none() && self.leader().is_none() && !promised);
        if !free || !self.core.is_up_to_date(msg.last) {
            self.core
                .send_when_durable(from, Message::VoteResponse(Verdict::Denied));
            return Next::Stay;
        }
        self.core.vote_for(from);
        self.core.event(Event::VoteGranted {
            term: self.core.term(),
            to: from,
        });
        self.core
            .send_when_durable(from, Message::VoteResponse(Verdict::Granted));
        match &mut self.role {
            Role::Follower(follower) => {
                follower.on_vote_granted(&mut self.core);
                Next::Stay
            }
            // Only pre-candidates come here: a candidate and a leader have voted for themselves.
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => Next::Follow(None),
        }
    }

    /// Only the candidate of the current term counts votes. Late ones change nothing
    /// (docs/internals/scenarios.md S10).
    pub(crate) fn on_vote_response(&mut self, from: NodeId, verdict: Verdict) -> Next {
        match &mut self.role {
            Role::Candidate(candidate) => candidate.on_response(&self.core, from, verdict),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Leader(_) => Next::Stay,
        }
    }

    /// The host of `peer` refuses connections, so its process has probably ended. Its followers need not wait for a
    /// timeout.
    pub(crate) fn on_peer_gone(&mut self, peer: NodeId) -> Next {
        match &mut self.role {
            Role::Follower(follower) => follower.on_peer_gone(&mut self.core, peer),
            Role::Leader(leader) => {
                leader.on_peer_gone(peer);
                Next::Stay
            }
            Role::PreCandidate(_) | Role::Candidate(_) => Next::Stay,
        }
    }

    /// True if this node leads, or heard of a leader so recently that no other should be elected (thesis
    /// §4.2.3).
    pub(crate) fn protects_leader(&self) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.protects_leader(&self.core),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }
}
