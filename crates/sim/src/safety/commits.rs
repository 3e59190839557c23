//! Checks of what is committed, by which leader, and on which disks (I4, I5, I6, I7, I8, I9).

use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, Index, NodeId, Term};

use super::Safety;
use super::logs::key_of;
use super::membership::is_quorum;
use crate::invariant::{Invariant, Violation};

/// The entry committed at an index.
#[derive(Clone, Debug)]
pub(super) struct Committed {
    id: EntryId,
    /// The term of the leader that committed it.
    by: Term,
    /// The members whose quorum committed it.
    counted_by: Arc<Configuration>,
}

impl Safety {
    /// The highest index that any node has ever committed.
    pub(crate) fn commit_index(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Checks an entry that a client is told of: it is committed, and on the disks of a quorum.
    pub(crate) fn acknowledged(&self, id: EntryId) -> Result<(), Violation> {
        let committed = self.committed_at(id.index);
        let is_committed = committed.is_some_and(|committed| committed.id == id);
        Invariant::QuorumLog.require(is_committed, || {
            format!(
                "entry {id} was acknowledged to a client, but the committed entry at that index is \
                 {committed:?}"
            )
        })?;
        // Later members were committed by a quorum of their own, whose logs hold everything before.
        let later = self.committed_configuration(self.commit_index());
        let later = later.filter(|(index, _)| *index > id.index);
        let members = committed.map(|committed| &committed.counted_by);
        let mut counted = members.into_iter().chain(later.map(|(_, members)| members));
        let lacking = counted.find(|members| !self.is_on_disks(id, members));
        Invariant::QuorumLog.require(lacking.is_none(), || {
            format!(
                "entry {id} was acknowledged to a client, but is durable only on {:?}, which is not a \
                 quorum of {lacking:?}",
                self.holders(id)
            )
        })
    }

    /// Checks a node's new commit index.
    pub(super) fn advanced(&mut self, node: NodeId, index: Index) -> Result<(), Violation> {
        let watched = self.watched(node);
        let before = std::mem::replace(&mut watched.commit, index);
        Invariant::Monotone.require(before <= index, || {
            format!("the commit index of {node} decreased from {before} to {index}")
        })?;
        if index > self.commit_index() {
            self.committed_first(node, before, index)?;
        }
        let written = &self.nodes[&node].written;
        let committed = self.committed_id(index);
        Invariant::StateMachineSafety.require(committed.is_none_or(|id| written.holds(id)), || {
            format!(
                "{node} advanced its commit index to {index}, but its log does not contain committed entry \
                 {committed:?}; log: {written:?}"
            )
        })
    }

    /// Checks entries that no node has committed before. The leader had committed up to `before`.
    fn committed_first(&mut self, node: NodeId, before: Index, index: Index) -> Result<(), Violation> {
        let watched = &self.nodes[&node];
        let (term, leads) = (watched.written.term_at(index), watched.leads);
        Invariant::OwnTermCommit.require(leads.is_some() && leads == term, || {
            format!(
                "{node} was the first node to commit index {index}, but is not the leader of that entry's \
                 term (entry term {term:?}, leader term {leads:?})"
            )
        })?;
        let by = term.expect("a leader's term, as checked above");
        let id = EntryId::new(index, by);
        let counted_by = self.check_durable(node, before, id)?;
        for next in self.commit_index().0 + 1..=index.0 {
            let term = self.nodes[&node].written.term_at(Index(next));
            let id = EntryId::new(Index(next), term.unwrap_or_default());
            let counted_by = Arc::clone(&counted_by);
            self.committed.push(Committed { id, by, counted_by });
        }
        self.check_later_leaders(id)
    }

    /// Checks that a committed entry is on the disks of a quorum of the members in effect, one of which keeps
    /// data. Returns these members.
    ///
    /// One step may commit the entry that brought the members in effect at its begin, and go on to the next ones.
    /// That entry is counted by its own members.
    fn check_durable(
        &self,
        node: NodeId,
        commit: Index,
        id: EntryId,
    ) -> Result<Arc<Configuration>, Violation> {
        let watched = &self.nodes[&node];
        let ((at, before), (_, now)) = (&watched.members_before, watched.members.latest());
        let is_settled_now = commit < *at && *at <= id.index && watched.members.contains(*at, before);
        let in_effect = [before].into_iter().chain((!is_settled_now).then_some(now));
        let counted_by = in_effect
            .into_iter()
            .find(|members| self.is_on_disks(id, members));
        Invariant::DurableOnQuorum.require(counted_by.is_some(), || {
            format!(
                "{node} committed entry {id}, which is durable only on {:?} and not on a quorum \
                 (configuration before the step: {before}; after the step: {now})",
                self.holders(id)
            )
        })?;
        let counted_by = counted_by.expect("required above");
        // A leaving node stays a member until the entry that removes it is committed, so its disk counts until
        // then.
        let (_, settled) = watched.members.before(Index(id.index.0 + 1));
        let mut holders = self.holders(id).into_iter();
        let is_voter = |node| counted_by.is_voter(node) || settled.is_voter(node);
        let has_data = holders.any(|node| is_voter(node) && !self.witnesses.contains(&node));
        Invariant::DurableOnQuorum.require(has_data, || {
            format!(
                "{node} committed entry {id}, but the only voters that persisted it are witnesses, which \
                 store no data (configuration: {counted_by}; persisted on: {:?})",
                self.holders(id)
            )
        })?;
        Ok(Arc::clone(counted_by))
    }

    /// A leader of a higher term may have been elected before this entry was known to be committed.
    fn check_later_leaders(&self, id: EntryId) -> Result<(), Violation> {
        for (node, watched) in &self.nodes {
            let lacks = watched.leads.is_some_and(|term| term > id.term) && !watched.written.holds(id);
            Invariant::LeaderCompleteness.require(!lacks, || {
                format!(
                    "{node} is leader in term {:?} but is missing committed entry {id}",
                    watched.leads
                )
            })?;
        }
        Ok(())
    }

    /// The entry committed at an index; none if there is none.
    pub(super) fn committed_id(&self, index: Index) -> Option<EntryId> {
        self.committed_at(index).map(|committed| committed.id)
    }

    fn committed_at(&self, index: Index) -> Option<&Committed> {
        let position = usize::try_from(index.0.checked_sub(1)?).ok()?;
        self.committed.get(position)
    }

    /// The last entry that was committed by a leader of a term before `term`.
    ///
    /// The terms of committing leaders never decrease along the log, so a binary search finds it.
    pub(super) fn last_committed_before(&self, term: Term) -> Option<EntryId> {
        let before = self.committed.partition_point(|committed| committed.by < term);
        before.checked_sub(1).map(|at| self.committed[at].id)
    }

    /// The newest configuration committed at or before `index`; the initial one if none has changed it.
    pub(super) fn committed_configuration(&self, index: Index) -> Option<(Index, &Arc<Configuration>)> {
        let up_to = self.configurations.range(..=(index, Term(u64::MAX)));
        let is_committed = |key: &(Index, Term)| self.committed_id(key.0).map(key_of) == Some(*key);
        up_to
            .rev()
            .find(|(key, _)| is_committed(key))
            .map(|((index, _), members)| (*index, members))
            .or_else(|| Some((Index::ZERO, self.first_members.as_ref()?)))
    }

    fn is_on_disks(&self, id: EntryId, members: &Configuration) -> bool {
        is_quorum(members, |node| self.is_on_disk(node, id))
    }

    fn is_on_disk(&self, node: NodeId, id: EntryId) -> bool {
        let watched = self.nodes.get(&node);
        watched.is_some_and(|watched| watched.durable.holds(id))
    }

    fn holders(&self, id: EntryId) -> Vec<NodeId> {
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node| self.is_on_disk(*node, id)).collect()
    }
}
