//! The state machine that the simulated nodes replicate: a value per key.
//!
//! - It hashes everything that it applies, entry by entry. Two replicas that differ once therefore differ for
//!   ever, which shows at the next entry.
//! - The hash is part of its snapshots, so a restored replica continues it.

use std::collections::BTreeMap;
use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_raft::{EntryId, Index};

use crate::digest::Digest;
use crate::executions::Execution;
use crate::history::{Action, Answer, Key, Value};

/// A client's command, with an action that may change something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) key: Key,
    pub(crate) action: Action,
    /// The number of meaningless bytes, which make commands differ in size.
    pub(crate) padding: usize,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) id: EntryId,
    pub(crate) answer: Answer,
}

/// The value of each key, and a hash over all entries applied.
#[derive(Debug)]
pub(crate) struct Registers {
    values: BTreeMap<Key, Value>,
    chain: Digest,
    /// The state before and after each entry applied since [`Registers::take_states`].
    states: Vec<(Index, [Digest; 2])>,
    /// The commands carried out since [`Registers::take_executions`].
    executions: Vec<Execution>,
    quirk: MachineFlaw,
}

/// A deliberate flaw of the state machine, which the simulator must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineFlaw {
    /// No flaw.
    None,
    /// The machine skips every entry whose index is a multiple of 64.
    Forgetful,
}

impl Registers {
    pub(crate) fn new(quirk: MachineFlaw) -> Self {
        Self {
            values: BTreeMap::new(),
            chain: Digest::EMPTY,
            states: Vec::new(),
            executions: Vec::new(),
            quirk,
        }
    }

    /// Returns the state before and after each entry applied since the last call.
    pub(crate) fn take_states(&mut self) -> Vec<(Index, [Digest; 2])> {
        std::mem::take(&mut self.states)
    }

    /// Returns the commands carried out since the last call.
    pub(crate) fn take_executions(&mut self) -> Vec<Execution> {
        std::mem::take(&mut self.executions)
    }

    /// The hash over all entries applied.
    pub(crate) fn state(&self) -> Digest {
        self.chain
    }

    /// A hash over everything that a snapshot must carry.
    pub(crate) fn content(&self) -> Digest {
        let values = self.values.iter();
        values.fold(self.chain, |digest, (key, value)| {
            digest.number(key.0).number(value.0)
        })
    }

    fn act(&mut self, key: Key, action: Action) -> Answer {
        let value = self.values.get(&key).copied();
        match action {
            Action::Write(new) => {
                self.values.insert(key, new);
                Answer::Written
            }
            Action::Swap { expected, new } if expected == value => {
                self.values.insert(key, new);
                Answer::Swapped
            }
            Action::Swap { .. } => Answer::Kept(value),
            Action::Read => Answer::Found(value),
        }
    }

    /// Adds an entry to the hash. Its index is included because entries without a command are not hashed.
    fn note(&mut self, id: EntryId, key: Key) {
        let value = self.values.get(&key).map_or(0, |value| value.0 + 1);
        let chain = self.chain.number(id.index.0).number(id.term.0);
        let before = std::mem::replace(&mut self.chain, chain.number(key.0).number(value));
        self.states.push((id.index, [before, self.chain]));
    }
}

impl Machine for Registers {
    type Command = Command;
    type Response = Response;
    type Query = Key;
    type Answer = Option<Value>;
    type Snapshot = Bytes;

    fn encode(command: Command) -> Result<Bytes, EncodeError> {
        let mut bytes = BytesMut::with_capacity(32 + command.padding);
        let (kind, expected, new) = match command.action {
            Action::Write(new) => (WRITE, None, new),
            Action::Swap { expected, new } => (SWAP, expected, new),
            Action::Read => return Err(EncodeError("a read is a query, not a command".to_owned())),
        };
        bytes.put_u8(kind);
        bytes.put_u64(command.key.0);
        bytes.put_u64(new.0);
        bytes.put_u64(expected.map_or(0, |value| value.0 + 1));
        bytes.put_bytes(b'.', command.padding);
        Ok(bytes.freeze())
    }

    /// Always true, since clients never write the same value twice.
    fn is_unique(_command: &[u8]) -> bool {
        true
    }

    fn apply(&mut self, id: EntryId, mut command: Bytes) -> Result<Response, ApplyError> {
        let malformed = |error: bytes::TryGetError| ApplyError(format!("entry {id}: {error}"));
        let kind = command.try_get_u8().map_err(malformed)?;
        let key = Key(command.try_get_u64().map_err(malformed)?);
        let new = Value(command.try_get_u64().map_err(malformed)?);
        let expected = command
            .try_get_u64()
            .map_err(malformed)?
            .checked_sub(1)
            .map(Value);
        let action = match kind {
            WRITE => Action::Write(new),
            SWAP => Action::Swap { expected, new },
            other => return Err(ApplyError(format!("entry {id}: unknown command type {other}"))),
        };
        if self.quirk == MachineFlaw::Forgetful && id.index.0.is_multiple_of(64) {
            return Ok(Response {
                id,
                answer: Answer::Written,
            });
        }
        let answer = self.act(key, action);
        self.note(id, key);
        self.executions.push(Execution {
            index: id.index,
            key,
            wanted: new,
            left: self.values.get(&key).copied(),
        });
        Ok(Response { id, answer })
    }

    fn query(&mut self, key: Key) -> Option<Value> {
        self.values.get(&key).copied()
    }

    fn begin_snapshot(&mut self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.chain.value());
        for (key, value) in &self.values {
            bytes.put_u64(key.0);
            bytes.put_u64(value.0);
        }
        bytes.freeze()
    }

    fn snapshot_chunk(
        &mut self,
        snapshot: &mut Bytes,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        if snapshot.is_empty() {
            return Ok(None);
        }
        Ok(Some(snapshot.split_to(max_bytes.clamp(1, snapshot.len()))))
    }

    fn end_snapshot(&mut self, _snapshot: Bytes) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let mut bytes = BytesMut::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk?);
        }
        let cut = |_| RestoreError::Invalid("the snapshot data is truncated".to_owned());
        let chain = bytes.try_get_u64().map_err(cut)?;
        let mut values = BTreeMap::new();
        while bytes.has_remaining() {
            let key = Key(bytes.try_get_u64().map_err(cut)?);
            values.insert(key, Value(bytes.try_get_u64().map_err(cut)?));
        }
        self.chain = Digest::from_value(chain);
        self.values = values;
        Ok(())
    }
}

const WRITE: u8 = 1;
const SWAP: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Term;

    fn apply(machine: &mut Registers, index: u64, action: Action) -> Answer {
        let command = Command {
            key: Key(1),
            action,
            padding: 3,
        };
        let bytes = Registers::encode(command).unwrap();
        machine
            .apply(EntryId::new(Index(index), Term(1)), bytes)
            .unwrap()
            .answer
    }

    #[test]
    fn commands_do_what_they_say() {
        let mut machine = Registers::new(MachineFlaw::None);
        assert_eq!(apply(&mut machine, 1, Action::Write(Value(0))), Answer::Written);
        let swap = |expected, new| Action::Swap {
            expected,
            new: Value(new),
        };
        assert_eq!(
            apply(&mut machine, 2, swap(None, 5)),
            Answer::Kept(Some(Value(0)))
        );
        assert_eq!(apply(&mut machine, 3, swap(Some(Value(0)), 6)), Answer::Swapped);
        assert_eq!(machine.query(Key(1)), Some(Value(6)));
        assert_eq!(machine.query(Key(2)), None);
    }

    #[test]
    fn a_snapshot_in_small_chunks_carries_state_and_hash() {
        let mut machine = Registers::new(MachineFlaw::None);
        apply(&mut machine, 1, Action::Write(Value(4)));
        let mut view = machine.begin_snapshot();
        let mut chunks = Vec::new();
        while let Some(chunk) = machine.snapshot_chunk(&mut view, 5).unwrap() {
            chunks.push(Ok(chunk));
        }
        let mut restored = Registers::new(MachineFlaw::None);
        restored.restore(&mut chunks.into_iter()).unwrap();
        assert_eq!(restored.query(Key(1)), Some(Value(4)));
        assert_eq!(restored.state(), machine.state());
        let short = [Ok(Bytes::from_static(b"short"))];
        assert!(restored.restore(&mut short.into_iter()).is_err());
    }

    #[test]
    fn malformed_commands_are_refused() {
        let mut machine = Registers::new(MachineFlaw::None);
        for command in [vec![1, 2, 3], vec![9; 30]] {
            assert!(machine.apply(EntryId::ZERO, command.into()).is_err());
        }
    }
}
