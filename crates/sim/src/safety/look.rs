//! Compares a core's own status with its log, its disk and the disks of its peers (I9, I12, I14, I15).

use std::collections::BTreeMap;

use quorate_raft::{EntryId, Index, NodeId, RoleKind, Status, Term};

use super::{Safety, Watched};
use crate::invariant::{Invariant, Violation};

/// The match indexes of a leader when it was last looked at.
#[derive(Debug)]
pub(super) struct Matched {
    term: Term,
    /// The index of the entry that named the members.
    members: Index,
    indexes: BTreeMap<NodeId, Index>,
}

impl Safety {
    /// Checks the status of a node's core after a step.
    pub(crate) fn looked(&mut self, status: &Status) -> Result<(), Violation> {
        let node = status.id;
        let watched = &self.nodes[&node];
        Invariant::DurablePromise.require(watched.has_on_disk(status.durable_index), || {
            format!(
                "{node} reports index {} as durable, but its durable log is {:?}",
                status.durable_index, watched.durable
            )
        })?;
        let (index, members) = watched.members.latest();
        Invariant::ConfigurationOfLog.require(status.configuration == *members, || {
            format!(
                "{node} uses configuration {}, but the latest configuration in its log is {members} at \
                 index {index}",
                status.configuration
            )
        })?;
        Invariant::StateTransitions.require(watched.leads == leads(status), || {
            format!(
                "{node} reports role {:?} in term {}, which contradicts its role change events (according \
                 to those events, it is leader in term {:?})",
                status.role, status.term, watched.leads
            )
        })?;
        self.check_load(status)?;
        if status.role == RoleKind::Leader {
            self.check_matches(status)?;
            self.check_matches_grow(status)?;
        }
        Ok(())
    }

    /// Checks that memory is bounded. The input taken in last may exceed a limit, but nothing beyond it.
    fn check_load(&mut self, status: &Status) -> Result<(), Violation> {
        let unevictable = self.watched(status.id).unevictable.looked(status.durable_index);
        let (load, limits) = (status.load, &self.limits);
        let message = limits.max_message_bytes + LARGEST;
        let within = load.uncommitted_bytes <= limits.max_uncommitted_bytes + message
            && load.inflight_bytes <= limits.max_inflight_bytes + message
            && load.window_bytes <= limits.window_bytes + unevictable
            && load.applying_bytes <= 2 * limits.max_applying_bytes + message
            && load.pending_reads <= limits.max_pending_reads;
        Invariant::Bounded.require(within, || {
            format!(
                "{} exceeded its memory limits (usage: {load:?}; bytes that may not be durable yet: \
                 {unevictable}; limits: {limits:?})",
                status.id
            )
        })
    }

    /// Checks that the entries that a leader counts as replicated are on the follower's disk while both are in the
    /// same term. Committed ones must stay there for good. A node that has never started holds nothing.
    fn check_matches(&self, status: &Status) -> Result<(), Violation> {
        let leader = &self.nodes[&status.id];
        for (peer, progress) in &status.progress {
            let index = progress.match_index;
            let follower = self.nodes.get(peer);
            let is_on_disk = follower.map_or(index == Index::ZERO, |follower| {
                holds_match(leader, follower, index)
            });
            let has_moved_on = follower
                .is_some_and(|follower| follower.written.hard_state().term > status.term)
                && !self.is_settled(leader, index);
            Invariant::MatchIsDurable.require(is_on_disk || has_moved_on, || {
                format!(
                    "leader {} in term {} has match index {index} for {peer}, but that follower's durable \
                     log is {:?}",
                    status.id,
                    status.term,
                    follower.map(|follower| &follower.durable)
                )
            })?;
        }
        Ok(())
    }

    fn check_matches_grow(&mut self, status: &Status) -> Result<(), Violation> {
        let (node, term) = (status.id, status.term);
        let is_member = |peer: &NodeId| status.configuration.is_member(*peer);
        let matches = status.progress.iter().filter(|(peer, _)| is_member(peer));
        let indexes: BTreeMap<NodeId, Index> = matches
            .map(|(peer, peer_status)| (*peer, peer_status.match_index))
            .collect();
        let earlier = self.watched(node).matched.take();
        if let Some(earlier) = earlier.filter(|earlier| earlier.term == term) {
            let members = &self.nodes[&node].members;
            // A peer that was removed and added again is counted anew.
            let stayed = |peer: NodeId| members.always_since(earlier.members, peer);
            let shrunk = indexes.iter().find(|(peer, index)| {
                stayed(**peer) && earlier.indexes.get(peer).is_some_and(|before| before > *index)
            });
            Invariant::MonotonicMatch.require(shrunk.is_none(), || {
                format!(
                    "a follower's match index on leader {node} decreased in term {term}: now {shrunk:?}, \
                     previously {:?}",
                    earlier.indexes
                )
            })?;
        }
        let members = self.nodes[&node].members.latest().0;
        self.watched(node).matched = Some(Matched {
            term,
            members,
            indexes,
        });
        Ok(())
    }
}

impl Watched {
    /// True if the log that this node has written is on its disk up to `index`. Entries of another log at these
    /// indexes do not count.
    pub(super) fn has_on_disk(&self, index: Index) -> bool {
        holds_match(self, self, index)
    }
}

fn leads(status: &Status) -> Option<Term> {
    (status.role == RoleKind::Leader).then_some(status.term)
}

fn holds_match(leader: &Watched, follower: &Watched, index: Index) -> bool {
    let is_same = |term| follower.durable.holds(EntryId::new(index, term));
    index <= follower.durable.last().index && leader.written.term_at(index).is_none_or(is_same)
}

/// More bytes than all commands that the simulator's clients can have under way at once.
const LARGEST: u64 = 8 << 10;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_raft::{
        Configuration, Entry, Event, HardState, Limits, Load, Payload, PeerMode, PeerStatus, Stored, Write,
        WriteSeq,
    };

    use super::*;
    use crate::safety::StepOutputs;

    const LEADER: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    /// A cluster of one, which has committed an entry in term 1.
    fn alone() -> Safety {
        let mut safety = Safety::new(Limits::default());
        let members = Configuration::new([LEADER], []).unwrap();
        safety.started(LEADER, &Stored::new(members)).unwrap();
        stands(&mut safety, LEADER, 1);
        let leads = Event::BecameLeader { term: Term(1) };
        append(&mut safety, LEADER, leads);
        let index = Index(1);
        let events = vec![Event::Committed { index }];
        let step = StepOutputs {
            events,
            ..StepOutputs::default()
        };
        safety.stepped(LEADER, &step).unwrap();
        safety
    }

    /// A candidate whose term and vote are on its disk.
    fn stands(safety: &mut Safety, node: NodeId, term: u64) {
        let (term, vote) = (Term(term), Some(node));
        let step = StepOutputs {
            events: vec![Event::BecameCandidate { term }],
            writes: vec![write(Some(HardState { term, vote }), Vec::new())],
            ..StepOutputs::default()
        };
        safety.stepped(node, &step).unwrap();
        safety.synced(node, 1);
    }

    /// The entry 1@1 comes to the node's disk.
    fn append(safety: &mut Safety, node: NodeId, event: Event) {
        let (id, payload) = (EntryId::new(Index(1), Term(1)), Payload::Noop);
        let step = StepOutputs {
            events: vec![event],
            writes: vec![write(None, vec![Entry { id, payload }])],
            ..StepOutputs::default()
        };
        safety.stepped(node, &step).unwrap();
        safety.synced(node, 1);
    }

    fn write(hard_state: Option<HardState>, entries: Vec<Entry>) -> Write {
        Write {
            seq: WriteSeq(1),
            reset: None,
            hard_state,
            entries,
        }
    }

    /// True if the leader may count [`PEER`] up to `index`.
    fn may_count(safety: &Safety, index: Index) -> bool {
        let watched = &safety.nodes[&LEADER];
        let peer = PeerStatus {
            match_index: index,
            next_index: index.next(),
            mode: PeerMode::Replicate,
            active: true,
        };
        let status = Status {
            id: LEADER,
            term: Term(1),
            role: RoleKind::Leader,
            leader: Some(LEADER),
            commit_index: watched.commit,
            applied_index: watched.applied,
            last: watched.written.last(),
            durable_index: watched.durable.last().index,
            base: EntryId::ZERO,
            snapshot: EntryId::ZERO,
            configuration: Arc::clone(&watched.members.latest().1),
            configuration_index: Index::ZERO,
            removed: false,
            refuses: None,
            progress: BTreeMap::from([(PEER, peer)]),
            load: Load::default(),
        };
        safety.check_matches(&status).is_ok()
    }

    #[test]
    fn nothing_is_counted_of_a_peer_that_never_started() {
        let safety = alone();
        assert!(may_count(&safety, Index::ZERO));
        assert!(!may_count(&safety, Index(1)));
    }

    #[test]
    fn a_later_term_excuses_no_loss_of_what_is_committed() {
        let mut safety = alone();
        let stored = Stored::new(Configuration::unknown());
        safety.started(PEER, &stored).unwrap();
        assert!(!may_count(&safety, Index(1)));
        stands(&mut safety, PEER, 2);
        assert!(!may_count(&safety, Index(1)));
        assert!(
            may_count(&safety, Index(2)),
            "that was uncommitted, and may be gone"
        );
        let follows = Event::BecameFollower {
            term: Term(2),
            leader: None,
        };
        append(&mut safety, PEER, follows);
        assert!(may_count(&safety, Index(1)));
    }

    #[test]
    fn entries_that_are_to_be_replaced_are_not_on_the_disk() {
        let mut safety = alone();
        let id = EntryId::new(Index(1), Term(2));
        let watched = safety.watched(LEADER);
        assert!(watched.has_on_disk(Index(1)) && !watched.has_on_disk(Index(2)));
        watched.written.change(crate::expected_log::Change::Append(id));
        assert!(!watched.has_on_disk(Index(1)));
        watched.durable.change(crate::expected_log::Change::Append(id));
        assert!(watched.has_on_disk(Index(1)));
    }
}
