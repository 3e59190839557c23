//! A state machine whose values are too many for memory.
//!
//! The state is a serde type, as with [`StateMachine`](crate::application::StateMachine). Instead of each large value
//! it has a handle of eight bytes, a [`Stored`]. The values are in segments, and snapshots do not copy them.

mod overlay;

use std::cell::OnceCell;
use std::marker::PhantomData;
use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::EntryId;
use quorate_segments::{Options, Position, Segments};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::overlay::Overlay;
use crate::application::encoding::{hash_unordered, mix};
use crate::application::state_machine::never_called;
use crate::application::supervisor::{
    Application, Context, Effects, EncodedState, HasCommands, Publishes, Supervisor, encode_command,
};
use crate::application::typed::{decode_response, encode_response};
use crate::application::{DecodeResponseError, MigrationError, Repeatable};
use crate::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError, Supervise};

/// A replicated state machine that keeps large values on disk, in [`Values`].
///
/// The in-memory state holds a [`Stored`] handle for each value. The determinism, snapshot and versioning rules of
/// [`StateMachine`](crate::application::StateMachine) also apply to this trait.
pub trait LargeStateMachine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A replicated request that modifies the state.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A read-only request. Queries are not replicated.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// The version of the state machine's behavior. See
    /// [`StateMachine::VERSION`](crate::application::StateMachine::VERSION).
    const VERSION: u32 = 1;

    /// The oldest supported version. See
    /// [`StateMachine::OLDEST_VERSION`](crate::application::StateMachine::OLDEST_VERSION).
    const OLDEST_VERSION: u32 = 1;

    /// Whether members compare their states to detect divergence. For values on disk, the comparison covers only the
    /// bytes at the time of insertion. See
    /// [`StateMachine::COMPARES_STATES`](crate::application::StateMachine::COMPARES_STATES).
    const COMPARES_STATES: bool = true;

    /// Applies a committed command. All members must insert the same values in the same order.
    ///
    /// # Errors
    /// Return only errors that come from `values`. Any such error stops the node, even if this method ignores it,
    /// because the operation may have succeeded on other members.
    fn apply(&mut self, _command: Self::Command, _values: &mut Values) -> io::Result<Self::Response> {
        never_called::<Self>()
    }

    /// Like [`Self::apply`], but also receives the log entry's [`Context`]. Implement either this method or `apply`.
    ///
    /// # Errors
    /// See [`Self::apply`].
    fn apply_with(
        &mut self,
        command: Self::Command,
        values: &mut Values,
        _context: &mut Context<'_, Large<Self>>,
    ) -> io::Result<Self::Response> {
        LargeStateMachine::apply(self, command, values)
    }

    /// Runs a read-only query. No commands are applied while the query runs, including while it reads values from
    /// disk.
    fn query(&self, query: Self::Query, values: &Values) -> Self::Answer;

    /// Migrates the state to a new version. See [`StateMachine::migrate`](crate::application::StateMachine::migrate).
    ///
    /// # Errors
    /// See [`Self::apply`].
    fn migrate(&mut self, _values: &mut Values, _context: &mut Context<'_, Large<Self>>) -> io::Result<()> {
        Ok(())
    }

    /// Like [`Self::migrate`], but can fail without stopping the node. See
    /// [`StateMachine::try_migrate`](crate::application::StateMachine::try_migrate).
    ///
    /// A trial writes nothing to disk, so the migration can read back only the last 128 MiB of the values that it has
    /// inserted.
    ///
    /// # Errors
    /// After an error or a panic, the state, the values and the version stay as they were.
    fn try_migrate(
        &mut self,
        values: &mut Values,
        context: &mut Context<'_, Large<Self>>,
    ) -> Result<(), MigrationError> {
        if !context.skip_infallible_migration() {
            LargeStateMachine::migrate(self, values, context)?;
        }
        Ok(())
    }

    /// Returns the first version that supports `command`. See
    /// [`StateMachine::introduced_in`](crate::application::StateMachine::introduced_in).
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }
}

/// A handle to a value on disk. The value is retained until you pass the handle to [`Values::remove`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
#[must_use = "dropping the handle leaks the value on disk; keep the handle or pass it to `Values::remove`"]
pub struct Stored<T> {
    number: u64,
    #[serde(skip)]
    value: PhantomData<fn() -> T>,
}

/// On-disk storage for the values of a [`LargeStateMachine`].
#[derive(Debug)]
pub struct Values {
    segments: Segments,
    /// The first error of the present command.
    failure: OnceCell<io::Error>,
    /// A hash of the values that the present command has inserted.
    inserted: u64,
    /// Set during the dry run of a migration.
    overlay: Option<Overlay>,
}

impl Values {
    /// Creates in-memory storage, for testing a state machine without a node.
    #[must_use]
    pub fn in_memory() -> Self {
        Self {
            segments: Segments::in_memory(),
            failure: OnceCell::new(),
            inserted: 0,
            overlay: None,
        }
    }

    /// Stores a value and returns its handle. The value is written to disk in the background.
    ///
    /// # Errors
    /// Fails if the value cannot be serialized or exceeds 64 MiB, or if the disk has failed.
    pub fn insert<T: Serialize>(&mut self, value: &T) -> io::Result<Stored<T>> {
        let bytes = self.noted(rmp_serde::to_vec_named(value))?;
        self.inserted = mix(self.inserted, hash_unordered(&bytes));
        let bytes = Bytes::from(bytes.into_boxed_slice());
        let number = if let Some(overlay) = &mut self.overlay {
            let inserted = overlay.insert(bytes);
            self.noted(inserted)?
        } else {
            let number = self.segments.last().main + 1;
            self.noted(self.segments.append(Position::new(number, 0), bytes))?;
            number
        };
        Ok(Stored {
            number,
            value: PhantomData,
        })
    }

    /// Reads a value. If the local copy is corrupt, the value is fetched from another member.
    ///
    /// # Errors
    /// Fails if no member has an intact copy, or if the value cannot be deserialized as `T`.
    pub fn get<T: DeserializeOwned>(&self, stored: &Stored<T>) -> io::Result<T> {
        if let Some(overlay) = &self.overlay
            && let Some(bytes) = self.noted(overlay.get(stored.number))?
        {
            return self.noted(rmp_serde::from_slice(bytes));
        }
        let location = self.noted(self.segments.place(Position::new(stored.number, 0)))?;
        let location = self.noted(location.ok_or(REMOVED))?;
        self.noted(rmp_serde::from_slice(&self.noted(location.read())?))
    }

    /// Removes a value. Its disk space is reclaimed in the background.
    ///
    /// # Errors
    /// Fails if the disk has failed.
    pub fn remove<T>(&mut self, stored: Stored<T>) -> io::Result<()> {
        if let Some(overlay) = &mut self.overlay {
            overlay.remove(stored.number);
            return Ok(());
        }
        self.noted(self.segments.remove(Position::new(stored.number, 0)))
            .map(drop)
    }

    fn noted<T>(&self, result: Result<T, impl fmt::Display>) -> io::Result<T> {
        result.map_err(|error| {
            self.failure.get_or_init(|| io::Error::other(error.to_string()));
            io::Error::other(error.to_string())
        })
    }
}

/// An adapter that implements [`Machine`] for a [`LargeStateMachine`].
#[derive(Debug)]
pub struct Large<S> {
    supervisor: Supervisor<OnDisk<S>>,
    options: Options,
}

impl<S: LargeStateMachine> Large<S> {
    /// Creates a state machine with the default state and the given segment file options.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let application = OnDisk {
            state: S::default(),
            values: Values::in_memory(),
        };
        let supervisor = Supervisor::new(application);
        Self { supervisor, options }
    }

    /// Sets the initial state. The `state` closure inserts the initial values and returns a state that holds their
    /// handles.
    ///
    /// # Errors
    /// Returns any error from the closure.
    pub fn begin_with(&mut self, state: impl FnOnce(&mut Values) -> io::Result<S>) -> io::Result<()> {
        let application = &mut self.supervisor.application;
        application.state = state(&mut application.values)?;
        Ok(())
    }
}

impl<S: LargeStateMachine> Default for Large<S> {
    fn default() -> Self {
        Self::new(Options::default())
    }
}

impl<S: LargeStateMachine> Machine for Large<S> {
    type Command = S::Command;
    type Response = S::Response;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = EncodedState;

    fn encode(command: S::Command) -> Result<Bytes, EncodeError> {
        encode_command::<OnDisk<S>>(&command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<S::Response, ApplyError> {
        self.supervisor.apply(id, &command)
    }

    fn query(&mut self, query: S::Query) -> S::Answer {
        let OnDisk { state, values } = &self.supervisor.application;
        state.query(query, values)
    }

    fn begin_snapshot(&mut self) -> EncodedState {
        self.supervisor.begin_snapshot()
    }

    fn snapshot_chunk(
        &mut self,
        snapshot: &mut EncodedState,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        snapshot.chunk(max_bytes)
    }

    fn end_snapshot(&mut self, _snapshot: EncodedState) {
        self.supervisor.end_snapshot();
    }

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        self.supervisor.restore(chunks)
    }

    fn segment_options(&self) -> Option<Options> {
        Some(self.options)
    }

    fn attach(&mut self, segments: Segments) {
        self.supervisor.application.values.segments = segments;
    }

    fn kind(&self) -> Option<String> {
        Some("a large state machine".to_owned())
    }

    fn supervisor(&mut self) -> Option<&mut dyn Supervise> {
        Some(&mut self.supervisor)
    }
}

impl<S: LargeStateMachine<Response: Serialize + DeserializeOwned>> Repeatable for Large<S> {
    fn encode_response(response: &S::Response) -> Result<Bytes, EncodeError> {
        encode_response(response)
    }

    fn decode_response(bytes: Bytes) -> Result<S::Response, DecodeResponseError> {
        decode_response(&bytes)
    }
}

impl<S: LargeStateMachine> HasCommands for Large<S> {
    type Timed = S::Command;
}

impl<S: Publishes> Publishes for Large<S> {
    type Change = S::Change;

    const KEPT_BYTES: usize = S::KEPT_BYTES;
}

#[derive(Debug)]
struct OnDisk<S> {
    state: S,
    values: Values,
}

impl<S> OnDisk<S> {
    /// Changes the state. An error of the values counts even if `change` hides it.
    fn change<T>(
        &mut self,
        effects: &mut Effects,
        change: impl FnOnce(&mut S, &mut Values, &mut Effects) -> io::Result<T>,
    ) -> io::Result<T> {
        // Discard any error left by a query, which cannot have changed the state.
        self.values.failure.take();
        self.values.inserted = 0;
        let outcome = change(&mut self.state, &mut self.values, effects)?;
        effects.note_output("value", self.values.inserted);
        self.values.failure.take().map_or(Ok(outcome), Err)
    }
}

impl<S: LargeStateMachine> Application for OnDisk<S> {
    type State = S;
    type Command = S::Command;
    type Response = S::Response;

    const VERSION: u32 = S::VERSION;
    const OLDEST_VERSION: u32 = S::OLDEST_VERSION;
    const COMPARES_STATES: bool = S::COMPARES_STATES;

    fn state(&self) -> &S {
        &self.state
    }

    fn replace_state(&mut self, state: S) -> S {
        std::mem::replace(&mut self.state, state)
    }

    fn introduced_in(command: &S::Command) -> u32 {
        S::introduced_in(command)
    }

    fn apply(&mut self, command: S::Command, effects: &mut Effects) -> io::Result<S::Response> {
        self.change(effects, |state, values, effects| {
            state.apply_with(command, values, &mut effects.context())
        })
    }

    fn migrate(&mut self, effects: &mut Effects) -> io::Result<()> {
        self.change(effects, |state, values, effects| {
            state
                .try_migrate(values, &mut effects.context())
                .map_err(io::Error::other)
        })
    }

    fn probe_migration(effects: &mut Effects) {
        let _ = S::default().try_migrate(&mut Values::in_memory(), &mut effects.context());
    }

    fn begin_dry_run(&mut self) {
        self.values.overlay = Some(Overlay::after(self.values.segments.last().main));
    }

    fn end_dry_run(&mut self) {
        self.values.overlay = None;
    }
}

const REMOVED: &str = "the `Stored` handle refers to a value that has been removed";

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the handle in each command and query, and hides all errors.
    #[derive(Default, Serialize, Deserialize)]
    struct Careless;

    impl LargeStateMachine for Careless {
        type Command = Stored<u8>;
        type Response = Option<u8>;
        type Query = Stored<u8>;
        type Answer = Option<u8>;

        fn apply(&mut self, stored: Stored<u8>, values: &mut Values) -> io::Result<Option<u8>> {
            Ok(self.query(stored, values))
        }

        fn query(&self, stored: Stored<u8>, values: &Values) -> Option<u8> {
            values.get(&stored).ok()
        }
    }

    #[test]
    fn a_hidden_error_stops_a_command_and_one_of_a_query_does_not() {
        let mut machine = Large::<Careless>::default();
        let missing = || Stored {
            number: 9,
            value: PhantomData,
        };
        let present = machine.supervisor.application.values.insert(&7).unwrap();
        assert_eq!(machine.query(missing()), None);
        let mut apply = |stored| machine.apply(EntryId::ZERO, Large::<Careless>::encode(stored).unwrap());
        assert_eq!(apply(present), Ok(Some(7)));
        assert!(apply(missing()).is_err());
    }
}
