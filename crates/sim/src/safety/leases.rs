//! Checks of leases: reads without a quorum, the promises behind them, and commits meanwhile (I13).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{Envelope, Event, Index, NodeId, Term};

use super::Safety;
use super::membership::is_quorum;
use crate::invariant::{Invariant, Violation};
use crate::schedule::Time;

/// The leases that leaders hold, by true time.
#[derive(Debug, Default)]
pub(super) struct Leases {
    now: Time,
    /// The end of each node's lease, until which it serves reads without asking others. A dead node has none, but
    /// the promises made to it stay.
    until: BTreeMap<NodeId, Time>,
    /// The last promise of each node: it helps no other node be elected until that ends.
    promised: BTreeMap<NodeId, Promised>,
    /// The promise that binds the node that takes a step: the one from before the step, unless an event of the
    /// step has ended it.
    bound: Option<Promised>,
    /// The leaders that told a successor to campaign, with their terms. Nodes that vote for the successor break no
    /// promise.
    called: BTreeMap<NodeId, Term>,
    /// The nodes that were told to campaign, with the terms in which they may.
    successors: BTreeSet<(Term, NodeId)>,
    /// The nodes that asked for votes because a leader told them to campaign, with the terms.
    transfers: BTreeSet<(Term, NodeId)>,
}

/// A promise: the leader that it was made to, any leader if none, and its end by true time.
type Promised = (Option<NodeId>, Time);

impl Safety {
    /// Records that a node may serve reads by a lease until a certain time; none if it may not.
    pub(crate) fn holds_lease(&mut self, node: NodeId, now: Time, until: Option<Time>) {
        self.leases.now = now;
        match until {
            Some(until) => self.leases.until.insert(node, until),
            None => self.leases.until.remove(&node),
        };
    }

    /// Records a node's last promise after a step; none if it has made none. During the step its earlier promise
    /// binds it.
    pub(crate) fn promises(&mut self, node: NodeId, promised: Option<Promised>) {
        self.leases.bound = match promised {
            Some(promised) => self.leases.promised.insert(node, promised),
            None => self.leases.promised.remove(&node),
        };
    }

    /// Records that the node that takes a step follows `leader`. A promise to another leader no longer binds it,
    /// since that one has been replaced.
    pub(super) fn follows(&mut self, leader: NodeId) {
        self.leases.bound = self.leases.bound.filter(|(to, _)| *to == Some(leader));
    }

    /// A node starts from a disk without a term. So it has answered no leader, and has promised nothing.
    pub(super) fn never_answered(&mut self, node: NodeId) {
        self.leases.promised.remove(&node);
    }

    pub(super) fn calls_successor(&mut self, call: &Envelope) {
        self.leases.called.insert(call.from, call.term);
        self.leases.successors.insert((call.term.next(), call.to));
    }

    pub(super) fn stands_for_leader(&mut self, node: NodeId, term: Term) {
        self.leases.transfers.insert((term, node));
    }

    /// Checks that a node that has made a promise neither votes for another node nor campaigns until the promise
    /// ends, unless a leader asked for it. It may repeat an earlier vote.
    pub(super) fn check_promise_kept(&self, node: NodeId, event: &Event) -> Result<(), Violation> {
        let leases = &self.leases;
        let (candidate, is_free) = if let Event::VoteGranted { term, to } = event {
            let before = self.nodes.get(&node).map(|watched| watched.voted_before);
            let is_repeated = before.is_some_and(|before| before.term == *term && before.vote == Some(*to));
            (*to, is_repeated || leases.transfers.contains(&(*term, *to)))
        } else if let Event::BecameCandidate { term } = event {
            (node, leases.successors.contains(&(*term, node)))
        } else {
            return Ok(());
        };
        let binds = |(to, ends): Promised| to != Some(candidate) && ends > leases.now + ROUNDING && !is_free;
        let broken = leases.bound.filter(|promised| binds(*promised));
        Invariant::PromiseKept.require(broken.is_none(), || {
            format!(
                "{node} took part in an election (\"{event}\") at {} before the leader lease that it had \
                 granted expired (leader and expiry: {broken:?})",
                leases.now
            )
        })
    }

    /// Checks that each lease is backed by promises that last as long: the nodes without one are no quorum.
    pub(super) fn check_promises(&self) -> Result<(), Violation> {
        let held = self.leases.until.iter();
        for (holder, until) in held.filter(|(_, until)| **until > self.leases.now) {
            let watched = &self.nodes[holder];
            let (_, members) = watched.members.latest();
            let is_free = |node: NodeId| {
                let promised = self.leases.promised.get(&node);
                let is_bound = promised.is_some_and(|(to, ends)| {
                    to.is_none_or(|to| to == *holder) && *ends + ROUNDING >= *until
                });
                node != *holder && !is_bound
            };
            Invariant::LeaseIsPromised.require(!is_quorum(members, is_free), || {
                format!(
                    "{holder} holds a leader lease until {until}, but a quorum could elect another leader \
                     before then; lease grants by node: {:?}",
                    self.leases.promised
                )
            })?;
            let called = self.leases.called.get(holder);
            let has_called = called.is_some() && called.copied() == watched.leads;
            Invariant::LeaseIsPromised.require(!has_called, || {
                format!(
                    "{holder} still holds its leader lease after asking a leadership transfer target to \
                     start an election"
                )
            })?;
        }
        Ok(())
    }

    /// Checks that a leader commits only what every other node with a lease has committed before. Reads at that
    /// node would miss anything else.
    pub(super) fn check_leases(&self, node: NodeId, index: Index) -> Result<(), Violation> {
        let leads = self.nodes[&node].leads.is_some();
        let held = self.leases.until.iter();
        for (holder, until) in
            held.filter(|(holder, until)| leads && **holder != node && **until > self.leases.now)
        {
            let known = self.nodes[holder].commit;
            Invariant::LeaseExcludes.require(index <= known, || {
                format!(
                    "{node} committed index {index} while {holder} still holds a leader lease, so the lease \
                     holder could serve stale reads at index {known} until {until}"
                )
            })?;
        }
        Ok(())
    }
}

/// The tolerance for the rounding of clock readings, at each end of a lease and of a promise.
const ROUNDING: Duration = Duration::from_micros(10);

#[cfg(test)]
mod tests {
    use quorate_raft::Limits;

    use super::*;

    const VOTER: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);

    /// Half-way through the promise of [`VOTER`] to [`LEADER`], or to any leader.
    fn bound(to: Option<NodeId>) -> Safety {
        let mut safety = Safety::new(Limits::default());
        safety.promises(VOTER, Some((to, Time(2_000))));
        step(&mut safety, to, 1_000);
        safety
    }

    /// The voter takes a step at `now`, after which it is bound to `to`.
    fn step(safety: &mut Safety, to: Option<NodeId>, now: u64) {
        safety.promises(VOTER, Some((to, Time(2_000))));
        safety.holds_lease(VOTER, Time(now), None);
    }

    fn votes_for(safety: &Safety, to: NodeId) -> Result<(), Violation> {
        safety.check_promise_kept(VOTER, &Event::VoteGranted { term: Term(2), to })
    }

    #[test]
    fn a_vote_for_another_breaks_a_promise_until_it_ends() {
        let mut safety = bound(Some(LEADER));
        let outcome = votes_for(&safety, OTHER).unwrap_err();
        assert_eq!(outcome.invariant, Invariant::PromiseKept);
        assert!(
            votes_for(&safety, LEADER).is_ok(),
            "a leader that asks leads no more"
        );
        assert!(
            votes_for(&bound(None), LEADER).is_err(),
            "whom an earlier life heard is forgotten"
        );
        step(&mut safety, Some(LEADER), 2_000);
        assert!(votes_for(&safety, OTHER).is_ok());
    }

    #[test]
    fn a_promise_binds_until_another_leader_is_followed() {
        let mut safety = bound(Some(LEADER));
        safety.follows(LEADER);
        assert!(votes_for(&safety, OTHER).is_err());
        safety.follows(OTHER);
        assert!(votes_for(&safety, LEADER).is_ok(), "it leads no more");

        let mut safety = bound(None);
        assert!(votes_for(&safety, OTHER).is_err());
        safety.follows(OTHER);
        assert!(votes_for(&safety, OTHER).is_ok());
    }

    #[test]
    fn a_promise_that_is_forgotten_binds() {
        let mut safety = bound(Some(LEADER));
        safety.promises(VOTER, None);
        assert!(votes_for(&safety, OTHER).is_err());
        safety.never_answered(VOTER);
        safety.promises(VOTER, None);
        assert!(votes_for(&safety, OTHER).is_ok(), "nobody counts on it");
    }

    #[test]
    fn only_one_that_a_leader_called_is_helped_in_spite_of_a_promise() {
        let mut safety = bound(Some(LEADER));
        safety.stands_for_leader(OTHER, Term(1));
        assert!(votes_for(&safety, OTHER).is_err(), "that was in another term");
        safety.stands_for_leader(OTHER, Term(2));
        assert!(votes_for(&safety, OTHER).is_ok());
    }

    #[test]
    fn a_campaign_of_its_own_breaks_a_promise_unless_it_was_called() {
        let mut safety = bound(Some(LEADER));
        let campaigns = Event::BecameCandidate { term: Term(2) };
        assert!(safety.check_promise_kept(VOTER, &campaigns).is_err());
        safety.calls_successor(&Envelope {
            group: quorate_raft::GroupId(1),
            from: LEADER,
            to: VOTER,
            term: Term(1),
            message: quorate_raft::message::Message::TimeoutNow,
        });
        assert!(safety.check_promise_kept(VOTER, &campaigns).is_ok());
    }
}
