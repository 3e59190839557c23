//! The adapter from a user's [`StateMachine`] to a [`Machine`].

use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::EntryId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::application::supervisor::{
    Application, Effects, EncodedState, Publishes, Supervisor, encode_command,
};
use crate::application::{DecodeResponseError, Repeatable, StateMachine};
use crate::contract::{
    ApplyError, EncodeError, Machine, QueryTask, RestoreError, SnapshotError, Store, Supervise,
};

/// An adapter that implements [`Machine`] for a [`StateMachine`]. Commands, responses and the state are encoded as
/// MessagePack with named fields.
pub struct Typed<S: StateMachine>(Supervisor<InMemory<S>>);

impl<S: StateMachine> Typed<S> {
    /// Returns the application's state.
    #[must_use]
    pub fn state(&self) -> &S {
        &self.0.application.0
    }
}

impl<S: StateMachine> From<S> for Typed<S> {
    /// Creates a state machine with `state` as its initial state.
    fn from(state: S) -> Self {
        Self(Supervisor::new(InMemory(state)))
    }
}

impl<S: StateMachine> Default for Typed<S> {
    fn default() -> Self {
        Self::from(S::default())
    }
}

impl<S: StateMachine + fmt::Debug> fmt::Debug for Typed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Typed").field(self.state()).finish()
    }
}

impl<S: StateMachine> Machine for Typed<S> {
    type Command = S::Command;
    type Response = S::Response;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = EncodedState;

    fn encode(command: S::Command) -> Result<Bytes, EncodeError> {
        encode_command::<InMemory<S>>(&command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<S::Response, ApplyError> {
        self.0.apply(id, &command)
    }

    fn query(&mut self, query: S::Query) -> S::Answer {
        self.start_query(query).run()
    }

    fn start_query(&mut self, query: S::Query) -> QueryTask<S::Answer> {
        self.state().start_query(query)
    }

    fn begin_snapshot(&mut self) -> EncodedState {
        self.0.begin_snapshot()
    }

    fn snapshot_chunk(
        &mut self,
        snapshot: &mut EncodedState,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        snapshot.chunk(max_bytes)
    }

    fn end_snapshot(&mut self, _snapshot: EncodedState) {
        self.0.end_snapshot();
    }

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        self.0.restore(chunks)
    }

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        self.0.application.embedded_store()
    }

    fn kind(&self) -> Option<String> {
        let suffix = if self.0.has_store { " in a store" } else { "" };
        Some(format!("a state machine{suffix}"))
    }

    fn supervisor(&mut self) -> Option<&mut dyn Supervise> {
        Some(&mut self.0)
    }
}

impl<S: StateMachine> Repeatable for Typed<S>
where
    S::Response: Serialize + DeserializeOwned,
{
    fn encode_response(response: &S::Response) -> Result<Bytes, EncodeError> {
        encode_response(response)
    }

    fn decode_response(bytes: Bytes) -> Result<S::Response, DecodeResponseError> {
        decode_response(&bytes)
    }
}

impl<S: StateMachine + Publishes> Publishes for Typed<S> {
    type Change = S::Change;
}

/// The size of a response counts against the limits of sessions, so every release must encode it alike.
pub(crate) fn encode_response(response: &impl Serialize) -> Result<Bytes, EncodeError> {
    let bytes = rmp_serde::to_vec_named(response).map_err(|error| EncodeError(error.to_string()))?;
    Ok(Bytes::from(bytes))
}

pub(crate) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeResponseError> {
    rmp_serde::from_slice(bytes).map_err(|error| DecodeResponseError(error.to_string()))
}

struct InMemory<S>(S);

impl<S: StateMachine> Application for InMemory<S> {
    type State = S;
    type Command = S::Command;
    type Response = S::Response;

    const VERSION: u32 = S::VERSION;
    const OLDEST_VERSION: u32 = S::OLDEST_VERSION;
    const COMPARES_STATES: bool = S::COMPARES_STATES;

    fn state(&self) -> &S {
        &self.0
    }

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        self.0.embedded_store()
    }

    fn replace_state(&mut self, mut state: S) -> S {
        if let Some((open, new)) = self.0.embedded_store().zip(state.embedded_store()) {
            open.swap_with(new);
        }
        std::mem::replace(&mut self.0, state)
    }

    fn introduced_in(command: &S::Command) -> u32 {
        S::introduced_in(command)
    }

    fn apply(&mut self, command: S::Command, effects: &mut Effects) -> io::Result<S::Response> {
        Ok(self.0.apply_with(command, &mut effects.context()))
    }

    fn probe_migration(effects: &mut Effects) {
        let _ = S::default().try_migrate(&mut effects.context());
    }

    fn migrate(&mut self, effects: &mut Effects) -> io::Result<()> {
        self.0
            .try_migrate(&mut effects.context())
            .map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Sum {
        total: u64,
    }

    impl StateMachine for Sum {
        type Command = u64;
        type Response = u64;
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, command: u64) -> u64 {
            self.total += command;
            self.total
        }

        fn query(&self, (): ()) -> u64 {
            self.total
        }
    }

    fn snapshot(machine: &mut Typed<Sum>, max_bytes: usize) -> Vec<Bytes> {
        let mut view = machine.begin_snapshot();
        let mut chunks = Vec::new();
        while let Some(chunk) = machine.snapshot_chunk(&mut view, max_bytes).unwrap() {
            chunks.push(chunk);
        }
        machine.end_snapshot(view);
        chunks
    }

    #[test]
    fn a_snapshot_in_small_chunks_restores_the_state() {
        let mut machine = Typed::<Sum>::default();
        let command = Typed::<Sum>::encode(7).unwrap();
        assert_eq!(machine.apply(EntryId::ZERO, command), Ok(7));

        let chunks = snapshot(&mut machine, 3);
        assert!(chunks.len() > 1 && chunks.iter().all(|chunk| chunk.len() <= 3));
        let mut restored = Typed::<Sum>::default();
        restored.restore(&mut chunks.into_iter().map(Ok)).unwrap();
        assert_eq!(restored.query(()), 7);
    }

    #[test]
    fn an_unknown_command_is_refused_and_changes_nothing() {
        let mut machine = Typed::<Sum>::default();
        assert!(machine.apply(EntryId::ZERO, Bytes::from_static(b"\xc1")).is_err());
        assert_eq!(machine.query(()), 0);
    }

    #[test]
    fn a_snapshot_of_something_else_is_refused() {
        let mut chunks = [Ok(Bytes::from_static(b"\x01"))].into_iter();
        let restored = Typed::<Sum>::default().restore(&mut chunks);
        assert!(matches!(restored, Err(RestoreError::Invalid(_))));
    }
}
