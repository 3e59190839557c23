//! Checks of the writes to nodes' logs (I2, I3, I6, I9, I15).

use std::sync::Arc;

use quorate_raft::{Entry, EntryId, NodeId, Payload, Stored, Term, Write};

use super::Safety;
use crate::digest::Digest;
use crate::expected_log::{ExpectedLog, changes};
use crate::invariant::{Invariant, Violation};

impl Safety {
    /// Checks a write of a node's core. The node led term `leads` before it; entries of a later leader, if the
    /// write has any, come after its own.
    pub(super) fn wrote(
        &mut self,
        node: NodeId,
        write: &Write,
        leads: Option<Term>,
    ) -> Result<(), Violation> {
        self.check_hard_state(node, write)?;
        self.check_append_only(node, write, leads)?;
        self.check_permitted(node, write)?;
        let watched = self.watched(node);
        for change in changes(write) {
            watched.written.change(change);
            watched.pending.push_back(change);
        }
        watched.unevictable.wrote(write);
        let mut changes = watched.members.write(write);
        self.check_changes(node, &changes)?;
        if leads.is_some() {
            let written = &self.nodes[&node].written;
            changes.retain(|(_, (index, _))| written.term_at(*index) == leads);
            self.check_newcomers(node, &changes)?;
        }
        self.check_log_matching(node, &write.entries)
    }

    fn check_hard_state(&self, node: NodeId, write: &Write) -> Result<(), Violation> {
        let Some(after) = write.hard_state else {
            return Ok(());
        };
        let before = self.nodes[&node].written.hard_state();
        Invariant::Monotone.require(before.term <= after.term, || {
            format!(
                "the term of {node} decreased from {} to {}",
                before.term, after.term
            )
        })?;
        let keeps = before.term < after.term || before.vote.is_none() || before.vote == after.vote;
        Invariant::Monotone.require(keeps, || {
            format!(
                "{node} changed its vote in term {} from {:?} to {:?}",
                after.term, before.vote, after.vote
            )
        })
    }

    fn check_append_only(&self, node: NodeId, write: &Write, leads: Option<Term>) -> Result<(), Violation> {
        let (Some(term), Some(first)) = (leads, write.entries.first()) else {
            return Ok(());
        };
        let last = self.nodes[&node].written.last();
        Invariant::LeaderAppendOnly.require(first.id.index > last.index, || {
            format!(
                "{node} overwrote its own log while leader in term {term}: the log ended at entry {last}, \
                 but the write starts at entry {}",
                first.id
            )
        })
    }

    /// Checks that committed entries are replaced by nothing but a snapshot of an entry committed later.
    fn check_permitted(&self, node: NodeId, write: &Write) -> Result<(), Violation> {
        let log = &self.nodes[&node].written;
        if let Some(meta) = &write.reset {
            let committed = self.committed_id(meta.id.index);
            Invariant::PermittedLogChanges.require(committed == Some(meta.id), || {
                format!(
                    "{node} replaced its log with snapshot {}, but the committed entry at that index is \
                     {committed:?}",
                    meta.id
                )
            })?;
            let members = self.committed_configuration(meta.id.index);
            let is_of_then = members.is_some_and(|(_, members)| *members == meta.configuration);
            Invariant::ConfigurationOfLog.require(is_of_then, || {
                format!(
                    "{node} installed snapshot {} with configuration {}, but the committed configuration at \
                     that index is {members:?}",
                    meta.id, meta.configuration
                )
            })?;
            return Invariant::PermittedLogChanges.require(meta.id.index > log.base().index, || {
                format!(
                    "{node} had already compacted its log up to entry {}, but installed snapshot {}, which \
                     is not newer",
                    log.base(),
                    meta.id
                )
            });
        }
        let Some(first) = write.entries.first() else {
            return Ok(());
        };
        let index = first.id.index;
        let loses = self
            .committed_id(index)
            .is_some_and(|id| log.term_at(index) == Some(id.term));
        Invariant::PermittedLogChanges.require(!loses, || {
            format!(
                "{node} overwrote the committed entry at index {index} with entry {}",
                first.id
            )
        })
    }

    fn check_log_matching(&mut self, node: NodeId, entries: &[Entry]) -> Result<(), Violation> {
        let Some(first) = entries.first() else {
            return Ok(());
        };
        let mut prev = self.nodes[&node].written.term_at(first.id.index.prev());
        for entry in entries {
            let id = entry.id;
            let found = (prev.unwrap_or_default(), digest_of(entry));
            let known = *self.entries.entry((id.index, id.term)).or_insert(found);
            // Witnesses receive entries without their data.
            let is_bare = is_stripped(entry) && self.witnesses.contains(&node);
            let is_same = known == found || (is_bare && known.0 == found.0);
            Invariant::LogMatching.require(is_same && prev.is_some(), || {
                format!(
                    "{node} wrote entry {id} after an entry from term {prev:?}, which conflicts with a \
                     previously written entry that has the same index and term (preceding term and payload \
                     hash: got {found:?}, expected {known:?})"
                )
            })?;
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configurations
                    .insert((id.index, id.term), Arc::clone(configuration));
            }
            prev = Some(id.term);
        }
        Ok(())
    }

    /// Checks that a node starts with exactly the members that the entries in its log name.
    pub(super) fn check_members_found(
        &self,
        node: NodeId,
        found: &ExpectedLog,
        stored: &Stored,
    ) -> Result<(), Violation> {
        let snapshot = stored.snapshot.id;
        let in_log = self
            .configurations
            .iter()
            .filter(|((index, term), _)| *index > snapshot.index && found.term_at(*index) == Some(*term));
        let expected = in_log.map(|((index, _), members)| (*index, Arc::clone(members)));
        let expected: Vec<_> = expected.collect();
        Invariant::ConfigurationOfLog.require(expected == stored.configurations, || {
            format!(
                "{node} recovered the configurations {:?} after snapshot {snapshot}, but its log contains \
                 {expected:?}",
                stored.configurations
            )
        })?;
        let before = self.committed_configuration(snapshot.index);
        let in_snapshot = &stored.snapshot.configuration;
        Invariant::ConfigurationOfLog.require(
            in_snapshot.is_unknown() || before.is_none_or(|(_, members)| members == in_snapshot),
            || {
                format!(
                    "{node} recovered snapshot {snapshot} with configuration {in_snapshot}, but the \
                     committed configuration at that index is {before:?}"
                )
            },
        )
    }
}

/// A hash over the contents of an entry, without its index and term.
pub(crate) fn digest_of(entry: &Entry) -> Digest {
    match &entry.payload {
        Payload::Noop => Digest::EMPTY.number(1),
        Payload::Stripped => Digest::EMPTY.number(4),
        Payload::Command(command) => Digest::EMPTY.number(2).bytes(command),
        Payload::Configuration(members) => Digest::EMPTY.number(3).display(&format_args!("{members:?}")),
    }
}

/// True if the entry's data were removed, as they are for witnesses.
pub(super) fn is_stripped(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Stripped)
}

/// The key of an entry in maps that are ordered by index.
pub(super) fn key_of(id: EntryId) -> (quorate_raft::Index, Term) {
    (id.index, id.term)
}
