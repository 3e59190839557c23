//! What `apply` may know and do beside changing the state.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate_raft::{EntryId, Index, Term};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::notices::{Notices, Trouble};
use super::timers::Timers;
use crate::application::encoding::fields::Fields;
use crate::application::encoding::{self, Summary, hash_bytes, mix};
use crate::clock::micros;
use crate::contract::EncodeError;

/// Provides the index, version, timestamp and random seed of the log entry being applied. These values are identical
/// on all members. Also use the context to set timers and publish changes.
#[derive(Debug)]
pub struct Context<'a, S> {
    effects: &'a mut Effects,
    machine: PhantomData<fn(S)>,
}

/// A state machine that publishes a stream of changes to subscribers. See [`Context::publish`].
pub trait Publishes {
    /// The change event that subscribers receive.
    type Change: Serialize + DeserializeOwned + Send + 'static;

    /// How many bytes of recent changes are retained for subscribers, both in memory and in each snapshot. Each
    /// change counts as its encoded size plus 64 bytes. All changes from one command are retained until later
    /// commands have published this many bytes.
    const KEPT_BYTES: usize = 4 << 20;
}

/// Specifies the command type that a state machine's timers can schedule. Implemented for every state machine.
pub trait HasCommands {
    /// The state machine's command type.
    type Timed: Serialize + DeserializeOwned;
}

/// The part of a supervisor that a [`Context`] reads and changes.
#[derive(Debug)]
pub(crate) struct Effects {
    pub(super) id: EntryId,
    pub(super) version: u32,
    /// Microseconds since 1970.
    pub(super) time: u64,
    /// The number of calls of the machine for this entry so far: timers and migrations share its index.
    pub(super) calls: u64,
    pub(super) timers: Timers,
    pub(super) notices: Arc<Notices>,
    /// Hashes of the responses, timers and changes since the last check. `None` if unknown or not compared.
    pub(super) outputs: Option<Fields>,
}

impl Effects {
    /// Adds an output of which only the hash of its bytes is known. Other programs may encode it differently.
    pub(crate) fn note_output(&mut self, name: &'static str, hash: u64) {
        if let Some(outputs) = &mut self.outputs {
            let program = self.notices.program();
            let origin = [program.commands, program.state]
                .into_iter()
                .fold(program.version.into(), mix);
            outputs.add_hash(name, origin, self.id.index.0, hash);
        }
    }

    pub(crate) fn context<S>(&mut self) -> Context<'_, S> {
        self.calls += 1;
        Context {
            effects: self,
            machine: PhantomData,
        }
    }
}

impl<S> Context<'_, S> {
    /// Returns the entry's log index. The index increases with each command, but not always by one. Timers that fire
    /// at an entry share that entry's index.
    #[must_use]
    pub fn index(&self) -> Index {
        self.effects.id.index
    }

    /// Returns the term of the leader that appended the entry. A command that carries a lower fencing token was
    /// issued by an earlier leader.
    #[must_use]
    pub fn term(&self) -> Term {
        self.effects.id.term
    }

    /// Returns the state machine version in effect for this entry. During a rolling upgrade, the result is lower than
    /// `VERSION` until all members have been upgraded.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.effects.version
    }

    /// Returns the time at which the command was proposed, based on the clocks of a majority of the voting members.
    /// The time never decreases unless you call `Replica::rewind_time`.
    #[must_use]
    #[allow(clippy::disallowed_types, reason = "it comes from the log, not from a clock")]
    pub fn now(&self) -> std::time::SystemTime {
        UNIX_EPOCH + Duration::from_micros(self.effects.time)
    }

    /// Returns a pseudorandom seed for this command. The seed is predictable, so do not use it to generate secrets.
    #[must_use]
    pub fn seed(&self) -> u64 {
        let Effects { id, time, calls, .. } = &*self.effects;
        [id.index.0, id.term.0, *time, *calls].into_iter().fold(0, mix)
    }

    /// Cancels the timer `name`. Returns false if no such timer exists.
    pub fn cancel_timer(&mut self, name: &str) -> bool {
        self.effects.timers.remove(name).is_some()
    }

    /// Encodes a value, and adds it to the outputs. No command may stop the members, so a failure is only reported.
    fn encode<T: Serialize + DeserializeOwned>(
        &mut self,
        what: fmt::Arguments<'_>,
        output: &str,
        position: u64,
        value: &T,
    ) -> Option<bytes::Bytes> {
        let summary = match &mut self.effects.outputs {
            Some(outputs) => outputs.add_value(output, position, value),
            None => Summary::whole(value),
        };
        let bytes = match encoding::encode_summarized(value, &summary) {
            Ok(bytes) => bytes,
            Err(EncodeError(error)) => {
                let index = self.effects.id.index;
                let detail = format!("dropped {what} at entry {index}: {error}. {NOT_COMPARED}");
                self.effects
                    .notices
                    .set_trouble(Trouble::Unwritable, Some(detail));
                return None;
            }
        };
        Some(bytes.into_boxed_slice().into())
    }
}

impl<S: HasCommands> Context<'_, S> {
    /// Schedules `command` to be applied on all members at [`Self::now`] plus `after`, replacing any timer with the
    /// same name. The timer survives restarts and leader changes, and fires once. The command's response is
    /// discarded.
    ///
    /// A timer fires before any later command whose timestamp is at or after the timer's deadline. If `command` does
    /// not survive a serialization round trip unchanged, the timer is not set and the node reports a health finding.
    pub fn set_timer(&mut self, name: impl Into<String>, after: Duration, command: S::Timed) {
        let name = name.into();
        let position = mix(self.index().0, hash_bytes(name.as_bytes()));
        if let Some(bytes) = self.encode(format_args!("the timer {name:?}"), "timer", position, &command) {
            let due = self.effects.time.saturating_add(micros(after));
            self.effects.timers.set(name, due, bytes);
        }
    }
}

impl<S: Publishes> Context<'_, S> {
    /// Publishes a change to subscribers.
    ///
    /// If the change does not survive a serialization round trip unchanged, it is dropped and the node reports a
    /// health finding.
    pub fn publish(&mut self, change: S::Change) {
        let position = self.effects.notices.last_change().saturating_add(1);
        if let Some(bytes) = self.encode(format_args!("a published change"), "change", position, &change) {
            self.effects
                .notices
                .changes()
                .push(bytes, self.index(), S::KEPT_BYTES);
        }
    }
}

const NOT_COMPARED: &str = "Outputs since the last state comparison may not be checked for divergence";
