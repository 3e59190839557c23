//! Checks of the inputs of state machines, and of their states (I5, I6, I10).

use quorate_raft::{Entry, EntryId, Index, NodeId};

use super::Safety;
use super::logs::{digest_of, is_stripped, key_of};
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};

impl Safety {
    /// Checks an entry that is handed to a node's state machine.
    pub(crate) fn applying(&mut self, node: NodeId, entry: &Entry) -> Result<(), Violation> {
        let id = entry.id;
        let committed = self.committed_id(id.index);
        Invariant::StateMachineSafety.require(committed == Some(id), || {
            format!("{node} applied entry {id}, but the committed entry at that index is {committed:?}")
        })?;
        let known = self.entries.get(&key_of(id)).map(|(_, digest)| *digest);
        Invariant::StateMachineSafety.require(
            known == Some(digest_of(entry)) || (is_stripped(entry) && self.witnesses.contains(&node)),
            || format!("{node} applied entry {id} with a different payload than was written to the log"),
        )?;
        let watched = self.watched(node);
        let applied = watched.applied;
        Invariant::Monotone.require(id.index == applied.next(), || {
            format!("{node} applied entry {id} out of order; its applied index was {applied}")
        })?;
        watched.applied = id.index;
        Ok(())
    }

    /// Checks a snapshot that is handed to a node's state machine.
    pub(crate) fn restoring(&mut self, node: NodeId, id: EntryId) -> Result<(), Violation> {
        let committed = self.committed_id(id.index);
        Invariant::StateMachineSafety.require(committed == Some(id), || {
            format!("{node} installed snapshot {id}, but the committed entry at that index is {committed:?}")
        })?;
        let watched = self.watched(node);
        let applied = watched.applied;
        Invariant::Monotone.require(id.index >= applied, || {
            format!("{node} installed snapshot {id}, which is older than its applied index {applied}")
        })?;
        watched.applied = id.index;
        Ok(())
    }

    /// Checks that a node's state after the entry at `index` equals that of the others.
    pub(crate) fn in_state(&mut self, node: NodeId, index: Index, state: Digest) -> Result<(), Violation> {
        if self.witnesses.contains(&node) {
            return Ok(());
        }
        let first = *self.states.entry(index).or_insert(state);
        Invariant::EqualState.require(first == state, || {
            format!(
                "{node} has state hash {state} at index {index}, but another node had hash {first} at the \
                 same index"
            )
        })
    }

    /// Checks that a node's snapshot at `index`, made or restored, has the same contents as those of the others.
    pub(crate) fn holds(&mut self, node: NodeId, index: Index, content: Digest) -> Result<(), Violation> {
        if self.witnesses.contains(&node) {
            return Ok(());
        }
        let first = *self.contents.entry(index).or_insert(content);
        Invariant::EqualState.require(first == content, || {
            format!(
                "the snapshot of {node} at index {index} has hash {content}, but another node's snapshot at \
                 the same index has hash {first}"
            )
        })
    }
}
