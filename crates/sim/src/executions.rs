//! The commands that state machines carried out, by the index of their entry (H4, H5).
//!
//! - Clients never write the same value twice, so a value identifies a request, however often the request is
//!   repeated. A repeated request that is carried out twice is noticed here.
//! - All nodes apply the same commands at the same indexes, so the first node that applies one stands for all.
//! - A local read may return an old state, but only one that existed, and later reads at the node never go back
//!   behind it.

use std::collections::BTreeMap;

use quorate_raft::{Index, NodeId};

use crate::history::{Answer, History, Key, Value};
use crate::invariant::{Invariant, Violation};
use crate::server::Life;

/// A command that a state machine carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) index: Index,
    pub(crate) key: Key,
    /// The value to be written, which identifies the request.
    pub(crate) wanted: Value,
    /// The value of the key afterwards.
    pub(crate) left: Option<Value>,
}

/// Every command carried out, and every value that a key has had.
#[derive(Debug, Default)]
pub(crate) struct Executions {
    done: BTreeMap<Value, Index>,
    /// Each value of a key, with the index that brought it, in order.
    versions: BTreeMap<Key, Vec<(Index, Value)>>,
    /// The oldest state that the next local read may find, by node and life.
    floors: BTreeMap<(NodeId, Life), Index>,
}

impl Executions {
    /// Records a command that a node's state machine carried out, and checks that it was carried out at one index
    /// only.
    pub(crate) fn ran(&mut self, node: NodeId, execution: Execution) -> Result<(), Violation> {
        let Execution { index, wanted, .. } = execution;
        let first = *self.done.entry(wanted).or_insert(index);
        Invariant::OnceOnly.require(first == index, || {
            format!(
                "{node} applied the request to write value {} at index {index}, but the request was already \
                 applied at index {first}",
                wanted.0
            )
        })?;
        let versions = self.versions.entry(execution.key).or_default();
        let is_news = versions.last().is_none_or(|(last, _)| *last < index);
        if is_news && execution.left == Some(wanted) {
            versions.push((index, wanted));
        }
        Ok(())
    }

    /// Checks what a client read locally at a node, in one of the node's lives.
    pub(crate) fn read_locally(
        &mut self,
        (node, life): (NodeId, Life),
        key: Key,
        found: Option<Value>,
    ) -> Result<(), Violation> {
        let span = self.lifetime(key, found);
        let floor = self.floors.entry((node, life)).or_default();
        let goes_forward = span.is_some_and(|(_, end)| end.is_none_or(|end| end > *floor));
        Invariant::PastState.require(goes_forward, || {
            format!(
                "a local read on {node} returned the stale or invalid value {found:?} for key {}: the node \
                 had already reached log index {floor}, but the key held that value only in the index range \
                 {span:?}",
                key.0
            )
        })?;
        let (begin, _) = span.unwrap_or_default();
        *floor = begin.max(*floor);
        Ok(())
    }

    /// Sets the oldest state that local reads may find after a restart: the newest state shown before, as far as
    /// the node's disk knows it to be committed.
    pub(crate) fn restarted(&mut self, (node, life): (NodeId, Life), committed: Index) {
        let lives = (node, Life::default())..(node, life);
        let shown = self.floors.range(lives).next_back().map(|(_, floor)| *floor);
        let floor = shown.unwrap_or_default().min(committed);
        self.floors.insert((node, life), floor);
    }

    /// Checks the answer to a request: the entry at `index` is the one that carried it out.
    pub(crate) fn answered(&self, wanted: Value, index: Index) -> Result<(), Violation> {
        let done = self.done.get(&wanted);
        Invariant::OnceOnly.require(done == Some(&index), || {
            format!(
                "the write of value {} was acknowledged at log index {index}, but was applied at index \
                 {done:?}",
                wanted.0
            )
        })
    }

    /// Checks that every command that a client was told is done was carried out.
    pub(crate) fn check_answers(&self, history: &History) -> Result<(), Violation> {
        for operation in history.operations() {
            if let Some(Answer::Written | Answer::Swapped | Answer::Kept(_)) = operation.answer()
                && let Some(wanted) = operation.action.new_value()
            {
                Invariant::OnceOnly.require(self.done.contains_key(&wanted), || {
                    format!("an acknowledged operation was never applied by any state machine: {operation}")
                })?;
            }
        }
        Ok(())
    }

    /// The indexes from which on, and before which, a key had this value; none if it never had.
    fn lifetime(&self, key: Key, value: Option<Value>) -> Option<(Index, Option<Index>)> {
        let none = Vec::new();
        let versions = self.versions.get(&key).unwrap_or(&none);
        let Some(value) = value else {
            return Some((Index::ZERO, versions.first().map(|(index, _)| *index)));
        };
        let position = versions.iter().rposition(|(_, other)| *other == value)?;
        Some((
            versions[position].0,
            versions.get(position + 1).map(|(index, _)| *index),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Action;

    const NODE: (NodeId, Life) = (NodeId(1), Life(1));

    fn write(index: u64, key: u64, value: u64) -> Execution {
        Execution {
            index: Index(index),
            key: Key(key),
            wanted: Value(value),
            left: Some(Value(value)),
        }
    }

    fn broken(result: Result<(), Violation>) -> Option<Invariant> {
        result.err().map(|violation| violation.invariant)
    }

    #[test]
    fn a_request_is_carried_out_at_one_index_only() {
        let mut executions = Executions::default();
        executions.ran(NodeId(1), write(3, 1, 10)).unwrap();
        executions.ran(NodeId(2), write(3, 1, 10)).unwrap();
        let again = executions.ran(NodeId(2), write(5, 1, 10));
        assert_eq!(broken(again), Some(Invariant::OnceOnly));
    }

    #[test]
    fn what_was_answered_was_carried_out() {
        let mut history = History::default();
        let id = history.invoke(1, Key(1), Action::Write(Value(10)));
        history.answer(id, Answer::Written);
        let mut executions = Executions::default();
        assert_eq!(
            broken(executions.check_answers(&history)),
            Some(Invariant::OnceOnly)
        );
        executions.ran(NodeId(1), write(3, 1, 10)).unwrap();
        executions.check_answers(&history).unwrap();
    }

    #[test]
    fn a_swap_that_kept_what_was_there_was_carried_out_too() {
        let mut history = History::default();
        let new = Value(10);
        let id = history.invoke(1, Key(1), Action::Swap { expected: None, new });
        history.answer(id, Answer::Kept(Some(Value(9))));
        let lacking = Executions::default().check_answers(&history);
        assert_eq!(broken(lacking), Some(Invariant::OnceOnly));
    }

    #[test]
    fn an_answer_is_that_of_the_request_it_is_given_to() {
        let mut executions = Executions::default();
        executions.ran(NodeId(1), write(3, 1, 10)).unwrap();
        executions.ran(NodeId(1), write(4, 1, 11)).unwrap();
        executions.answered(Value(10), Index(3)).unwrap();
        for (wanted, index) in [(10, 4), (11, 3), (12, 5)] {
            let swapped = executions.answered(Value(wanted), Index(index));
            assert_eq!(broken(swapped), Some(Invariant::OnceOnly));
        }
    }

    #[test]
    fn local_reads_may_be_late_and_not_go_back() {
        let mut executions = Executions::default();
        for (index, key, value) in [(1, 1, 10), (2, 2, 20), (3, 1, 11)] {
            executions.ran(NodeId(1), write(index, key, value)).unwrap();
        }
        let mut read =
            |at, key, value: Option<u64>| broken(executions.read_locally(at, Key(key), value.map(Value)));
        assert_eq!(read(NODE, 1, None), None);
        assert_eq!(read(NODE, 1, Some(10)), None);
        assert_eq!(read(NODE, 2, None), None, "the state after 1");
        assert_eq!(read(NODE, 1, Some(11)), None);
        assert_eq!(
            read(NODE, 2, None),
            Some(Invariant::PastState),
            "20 was there before 11"
        );
        assert_eq!(read(NODE, 1, Some(10)), Some(Invariant::PastState));
        assert_eq!(
            read(NODE, 1, Some(99)),
            Some(Invariant::PastState),
            "it never was"
        );
        assert_eq!(
            read((NodeId(2), Life(1)), 1, Some(10)),
            None,
            "another node may be behind"
        );
        let lives = [(2, 0, None), (3, 2, None), (4, 3, Some(Invariant::PastState))];
        for (life, committed, expected) in lives {
            let again = (NodeId(1), Life(life));
            executions.read_locally(NODE, Key(1), Some(Value(11))).unwrap();
            executions.floors.insert(NODE, Index(3));
            executions.floors.retain(|at, _| *at == NODE);
            executions.restarted(again, Index(committed));
            let read = executions.read_locally(again, Key(1), Some(Value(10)));
            assert_eq!(broken(read), expected, "its disk knew of {committed}");
        }
    }
}
