//! Decides from the remaining disks if a cluster that has lost some can still elect a leader (L1, L3).
//!
//! - A leader needs data, and the votes of a quorum of the members in its own log. A node votes only for a log
//!   that is no older than its own (thesis §3.6.1).
//! - A node that lacks entries may fetch them from another before it campaigns, so it can win with any log that is
//!   left.

use quorate_raft::{Configuration, EntryId, Index, NodeId, Term};

use super::membership::is_quorum;
use super::{Safety, Watched};

impl Safety {
    /// True if one of the nodes for which `is_left` holds can win an election, with its own log or with entries that it
    /// can fetch. All others are gone for good.
    pub(crate) fn can_elect(&self, is_left: impl Fn(NodeId) -> bool) -> bool {
        let with_data = || {
            let nodes = self.nodes.iter();
            nodes.filter(|(node, _)| is_left(**node) && !self.witnesses.contains(node))
        };
        let votes_for = |members: &Configuration, log: EntryId| {
            let keeps_data = |voter: &NodeId| is_left(*voter) && !self.witnesses.contains(voter);
            // Entries that only witnesses have do not count as committed (docs/internals/design/membership.md).
            is_quorum(members, |voter| is_left(voter) && self.is_no_newer(voter, log))
                && members.voters().iter().any(keeps_data)
        };
        // A node may campaign if it votes by any configuration that may still be in effect. It counts votes by its
        // newest one.
        let candidates = || {
            with_data().filter(|(node, watched)| {
                let mut live = watched.members.live(|index| index <= watched.commit);
                live.any(|members| members.is_voter(**node))
            })
        };
        // Votes are counted by the members in its own log, or in the part that it fetches of a newer one.
        let reaches = |own: &Watched| {
            let (last, latest) = (own.durable.last(), &own.members.latest().1);
            let fetches = |end: &EntryId| age(end) > age(&last);
            let others = with_data().flat_map(|(_, watched)| watched.prefixes());
            let mut fetched = others.filter(|(end, _)| fetches(end));
            votes_for(latest, last) || fetched.any(|(end, members)| votes_for(members.unwrap_or(latest), end))
        };
        candidates().any(|(_, watched)| reaches(watched))
    }

    /// True if every configuration that may be in effect has a quorum left, so that none can block the cluster.
    pub(crate) fn can_bear(&self, is_left: impl Fn(NodeId) -> bool) -> bool {
        let mut known = self.live_configurations(&is_left);
        known.all(|members| is_quorum(members, &is_left))
    }

    fn is_no_newer(&self, voter: NodeId, log: EntryId) -> bool {
        let last = self.nodes.get(&voter).map(|watched| watched.durable.last());
        last.is_none_or(|last| age(&last) <= age(&log))
    }
}

impl Watched {
    /// For each configuration, the last entry of the longest prefix of the log in which it is in effect, and the
    /// configuration itself; none if that is unknown.
    fn prefixes(&self) -> impl Iterator<Item = (EntryId, Option<&Configuration>)> {
        let last = self.durable.last();
        self.members.until(last.index).filter_map(move |(end, members)| {
            let term = self.durable.term_at(end)?;
            let says = (!members.is_unknown()).then_some(&**members);
            Some((EntryId::new(end, term), says))
        })
    }
}

/// The key by which logs are compared (thesis §3.6.1).
fn age(last: &EntryId) -> (Term, Index) {
    (last.term, last.index)
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Limits, Stored};

    use super::*;
    use crate::expected_log::Change;

    /// Voters 1, 2 and so on, whose disks hold this many entries of term 1.
    fn cluster(logs: &[u64]) -> Safety {
        let mut safety = Safety::new(Limits::default());
        let nodes = || (1..=logs.len() as u64).map(NodeId);
        let members = Configuration::new(nodes(), []).unwrap();
        for (node, entries) in nodes().zip(logs) {
            start(&mut safety, node, members.clone(), *entries);
        }
        safety
    }

    fn start(safety: &mut Safety, node: NodeId, members: Configuration, entries: u64) {
        safety.started(node, &Stored::new(members)).unwrap();
        for index in 1..=entries {
            let id = EntryId::new(Index(index), Term(1));
            safety.watched(node).durable.change(Change::Append(id));
        }
    }

    fn without(lost: &'static [u64]) -> impl Fn(NodeId) -> bool {
        |node| !lost.contains(&node.0)
    }

    #[test]
    fn a_quorum_that_is_left_goes_on_and_less_does_not() {
        let safety = cluster(&[5, 5, 3]);
        assert!(safety.can_elect(without(&[])));
        assert!(safety.can_elect(without(&[1])));
        assert!(!safety.can_elect(without(&[1, 2])));
    }

    #[test]
    fn a_witness_denies_its_vote_to_data_that_is_older() {
        let mut safety = cluster(&[5, 3, 5]);
        safety.keeps_no_data(NodeId(3));
        assert!(safety.can_elect(without(&[2])));
        assert!(!safety.can_elect(without(&[1])));
        assert!(!safety.can_elect(without(&[1, 2])), "nobody has data");
    }

    #[test]
    fn what_a_learner_has_may_be_fetched() {
        let mut safety = cluster(&[5, 3, 5]);
        safety.keeps_no_data(NodeId(3));
        start(&mut safety, NodeId(4), Configuration::unknown(), 5);
        assert!(safety.can_elect(without(&[1])));
    }
}
