//! What `apply` may know and do beside changing the state.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate_raft::{EntryId, Index, Term};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::micros;
use super::notices::{Notices, Trouble};
use super::timers::Timers;
use crate::encoding::fields::Fields;
use crate::encoding::{self, Summary, hash_bytes, mix};
use crate::machine::StateMachine;

/// The entry that is being applied: its index, version, time and seed, which are the same on all members. It also sets
/// timers and publishes changes.
#[derive(Debug)]
pub struct Context<'a, S> {
    effects: &'a mut Effects,
    machine: PhantomData<fn(S)>,
}

/// A machine that tells subscribers what has changed. See [`Context::publish`].
pub trait Publishes {
    /// One change, as subscribers get it.
    type Change: Serialize + DeserializeOwned + Send + 'static;

    /// The bytes of the latest changes that are kept for subscribers, in memory and in each snapshot. A change counts
    /// 64 bytes more than its encoding. All changes of a command stay until later commands have published this much.
    const KEPT_BYTES: usize = 4 << 20;
}

/// A machine whose commands can wait in a timer. Every state machine is one.
pub trait HasCommands {
    /// The machine's command.
    type Timed: Serialize + DeserializeOwned;
}

impl<S: StateMachine> HasCommands for S {
    type Timed = S::Command;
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
    /// The index of the entry in the log. It grows with each command, but not always by one. Timers that fire at an
    /// entry see its index too.
    #[must_use]
    pub fn index(&self) -> Index {
        self.effects.id.index
    }

    /// The term of the leader that wrote the entry. A command whose fencing token is lower comes from an earlier leader.
    #[must_use]
    pub fn term(&self) -> Term {
        self.effects.id.term
    }

    /// The version whose rules count for this entry. It is below the machine's `VERSION` until all members run that.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.effects.version
    }

    /// The time at which the command was proposed, by the clocks of a majority of the voters. It goes back only if you
    /// call `Replica::rewind_time`.
    #[must_use]
    #[allow(clippy::disallowed_types, reason = "it comes from the log, not from a clock")]
    pub fn now(&self) -> std::time::SystemTime {
        UNIX_EPOCH + Duration::from_micros(self.effects.time)
    }

    /// A random number for this command. It can be guessed, so do not use it for secrets.
    #[must_use]
    pub fn seed(&self) -> u64 {
        let Effects { id, time, calls, .. } = &*self.effects;
        [id.index.0, id.term.0, *time, *calls].into_iter().fold(0, mix)
    }

    /// Removes the timer `name`. Returns false if there is none.
    pub fn cancel_timer(&mut self, name: &str) -> bool {
        self.effects.timers.remove(name).is_some()
    }

    /// Encodes a value, and adds it to the outputs. No command may stop the members, so a failure is only reported.
    fn encode<T: Serialize + DeserializeOwned>(
        &mut self,
        what: fmt::Arguments<'_>,
        (output, position): (&str, u64),
        value: &T,
    ) -> Option<bytes::Bytes> {
        let summary = match &mut self.effects.outputs {
            Some(outputs) => outputs.add_value(output, position, value),
            None => Summary::whole(value),
        };
        let report = |error| {
            let index = self.effects.id.index;
            let detail = format!("has dropped {what} at entry {index}: {error}. {NOT_COMPARED}");
            self.effects
                .notices
                .set_trouble(Trouble::Unwritable, Some(detail));
        };
        let bytes = encoding::encode_summarized(value, &summary)
            .map_err(|error| report(error.0))
            .ok()?;
        Some(bytes.into_boxed_slice().into())
    }
}

impl<S: HasCommands> Context<'_, S> {
    /// Lets all members apply `command` when `after` has passed, counted from [`Self::now`]. It replaces an earlier
    /// timer of the same name, survives restarts and changes of the leader, and fires once. Its response is dropped.
    ///
    /// A timer fires before any later command whose time has reached it. If `command` cannot be read back as it was
    /// written, no timer is set, and the node's health says so.
    pub fn set_timer(&mut self, name: impl Into<String>, after: Duration, command: S::Timed) {
        let name = name.into();
        let position = mix(self.index().0, hash_bytes(name.as_bytes()));
        if let Some(bytes) = self.encode(format_args!("the timer {name:?}"), ("timer", position), &command) {
            let due = self.effects.time.saturating_add(micros(after));
            self.effects.timers.set(name, due, bytes);
        }
    }
}

impl<S: Publishes> Context<'_, S> {
    /// Adds a change to the stream that subscribers read.
    ///
    /// If it cannot be read back as it was written, it is dropped, and the node's health says so.
    pub fn publish(&mut self, change: S::Change) {
        let position = self.effects.notices.last_change().saturating_add(1);
        if let Some(bytes) = self.encode(format_args!("a change"), ("change", position), &change) {
            self.effects
                .notices
                .changes()
                .push(bytes, self.index(), S::KEPT_BYTES);
        }
    }
}

const NOT_COMPARED: &str = "Its outputs since the last comparison may not be compared";
