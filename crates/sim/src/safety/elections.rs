//! Checks of votes and of leaders (I1, I4, I6, I9, I15).

use quorate_raft::invariants::View;
use quorate_raft::{Envelope, Event, HardState, NodeId, Term};

use super::membership::is_quorum;
use super::{OwnLog, Safety, StepOutputs};
use crate::invariant::{Invariant, Violation};

impl Safety {
    /// Checks a node's state after a step. The term and vote are those that it has written, also in its last life
    /// (I6), and no lease is longer than was promised (I13).
    pub(crate) fn seen(&self, view: &View) -> Result<(), Violation> {
        let written = self.nodes[&view.id].written.hard_state();
        let agrees = written.term == view.term && written.vote == view.vote;
        Invariant::Monotone.require(agrees, || {
            format!(
                "the term or vote of node ({view}) differs from the state written to its log: {written:?}"
            )
        })?;
        self.check_promises()
    }

    /// Checks a new leader: its term has no other, and it has the votes and all committed entries.
    pub(super) fn elected(&mut self, node: NodeId, term: Term, log: OwnLog) -> Result<(), Violation> {
        let leader = *self.leaders.entry(term).or_insert(node);
        Invariant::ElectionSafety.require(leader == node, || {
            format!("{leader} and {node} were both elected leader in term {term}")
        })?;
        self.watched(node).leads = Some(term);
        if log == OwnLog::Kept {
            self.check_votes(node, term)?;
        }
        self.expect_of_newcomers(node, term);
        self.check_completeness(node, term)
    }

    /// Checks that each new term began with a candidate (paper §5.1), or with a node that left the term before it
    /// because it fetched another log. Such a node must leave, since its log no longer holds what it acknowledged
    /// in that term (ADR 0008).
    pub(super) fn check_terms(
        &mut self,
        node: NodeId,
        step: &StepOutputs,
        before: Term,
    ) -> Result<(), Violation> {
        for event in &step.events {
            if let Event::BecameCandidate { term } = event {
                self.campaigned = self.campaigned.max(*term);
            }
        }
        let states = step.writes.iter().filter_map(|write| write.hard_state);
        let terms: Vec<Term> = states.map(|state| state.term).collect();
        let has_fetched = step
            .events
            .iter()
            .any(|event| matches!(event, Event::LogFetched { .. }));
        if has_fetched {
            let heard = terms.iter().filter(|term| **term <= self.campaigned).max();
            let left = heard.map_or(before, |term| before.max(*term));
            self.campaigned = self.campaigned.max(left.next());
        }
        let term = terms.into_iter().max().unwrap_or_default();
        Invariant::TermsByCampaign.require(term <= self.campaigned, || {
            format!(
                "{node} is in term {term}, but no node has started an election for a term greater than {}",
                self.campaigned
            )
        })
    }

    /// Checks that a new leader has all committed entries. By log matching, the last entry committed before its
    /// term stands for all of them.
    fn check_completeness(&self, node: NodeId, term: Term) -> Result<(), Violation> {
        let last = self.last_committed_before(term);
        let log = &self.nodes[&node].written;
        Invariant::LeaderCompleteness.require(last.is_none_or(|id| log.holds(id)), || {
            format!(
                "{node} became leader in term {term} but is missing committed entry {last:?}; log: {log:?}"
            )
        })
    }

    /// Checks that a quorum of the members named by the candidate's log voted for it. No other votes count.
    fn check_votes(&self, node: NodeId, term: Term) -> Result<(), Violation> {
        let watched = &self.nodes[&node];
        let begins = watched.written.first_of(term);
        let (index, members) = watched.members.before(begins);
        // A candidate sends no message for its own vote: only its disk shows it.
        let own = watched.durable.hard_state();
        let votes = |voter: NodeId| {
            let sent = self.votes.get(&(voter, term)) == Some(&node);
            sent || (voter == node && keeps_vote(own, term, node))
        };
        Invariant::VotersOnly.require(is_quorum(members, votes), || {
            let voters = members.members().into_iter().filter(|voter| votes(*voter));
            format!(
                "{node} became leader in term {term} without a quorum of votes (votes: {:?}; configuration \
                 at index {index}: {members})",
                voters.collect::<Vec<_>>()
            )
        })
    }

    /// Checks a vote for another node: it is the only one in its term, and on the disk.
    pub(super) fn voted(&mut self, envelope: &Envelope) -> Result<(), Violation> {
        let (node, term, to) = (envelope.from, envelope.term, envelope.to);
        let first = *self.votes.entry((node, term)).or_insert(to);
        Invariant::Monotone.require(first == to, || {
            format!("{node} voted for both {first} and {to} in term {term}")
        })?;
        let durable = self.nodes[&node].durable.hard_state();
        Invariant::DurablePromise.require(keeps_vote(durable, term, to), || {
            format!(
                "{node} sent a vote for {to} in term {term} before persisting it; durable state: {durable:?}"
            )
        })
    }

    /// Checks a change of role: a node leads only the term it campaigned in, and steps down before it campaigns
    /// again (paper, figure 4).
    pub(super) fn check_transition(&mut self, node: NodeId, event: &Event) -> Result<(), Violation> {
        let Some(change) = RoleChange::of(event) else {
            return Ok(());
        };
        let watched = self.watched(node);
        let (stands, leads) = (watched.stands, watched.leads);
        let is_possible = match change {
            RoleChange::Candidate(_) | RoleChange::Follower => leads.is_none(),
            RoleChange::Leader(term) => stands == Some(term) && leads.is_none(),
            RoleChange::SteppedDown(term) => leads == Some(term),
        };
        watched.stands = match change {
            RoleChange::Candidate(term) => Some(term),
            RoleChange::Follower | RoleChange::Leader(_) | RoleChange::SteppedDown(_) => None,
        };
        Invariant::StateTransitions.require(is_possible, || {
            format!(
                "invalid role transition \"{event}\" on {node} (state before the transition: candidate in \
                 term {stands:?}, leader in term {leads:?})"
            )
        })
    }
}

/// A change of a node's role.
#[derive(Clone, Copy, Debug)]
enum RoleChange {
    /// To follower or pre-candidate.
    Follower,
    Candidate(Term),
    Leader(Term),
    SteppedDown(Term),
}

impl RoleChange {
    fn of(event: &Event) -> Option<Self> {
        if let Event::BecameCandidate { term } = event {
            return Some(Self::Candidate(*term));
        }
        if let Event::BecameLeader { term } = event {
            return Some(Self::Leader(*term));
        }
        if let Event::SteppedDown { term, .. } = event {
            return Some(Self::SteppedDown(*term));
        }
        let rests = matches!(
            event,
            Event::BecameFollower { .. } | Event::BecamePreCandidate { .. }
        );
        rests.then_some(Self::Follower)
    }
}

/// True if a disk that holds `state` can never give the vote of `term` to a node other than `to`.
fn keeps_vote(state: HardState, term: Term, to: NodeId) -> bool {
    state.term > term || (state.term == term && state.vote == Some(to))
}
