//! What `apply` may know and do beside changing the state.

use std::collections::VecDeque;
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
use crate::contract::{CommandStart, EncodeError, Program};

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
    pub(super) cancel_results: CancelResults,
    pub(super) migration_mode: MigrationMode,
    /// The changes of an attempt that may still be undone, each with its [`Publishes::KEPT_BYTES`].
    pub(super) unpublished: Option<Vec<(bytes::Bytes, usize)>>,
}

/// Lets a dry run find out that an application has only an infallible `migrate`, without calling it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MigrationMode {
    Real,
    DryRun,
    /// A dry run has reached the default implementation of `try_migrate`.
    Skipped,
}

/// Records or replays the results of [`Context::cancel_timer`], the only input of a call that depends on the timers.
#[derive(Debug)]
pub(super) enum CancelResults {
    Ignored,
    Recording(CallInputs),
    Replaying(VecDeque<bool>),
}

/// Everything that one call of the application has learned from its [`Context`].
#[derive(Debug)]
pub(super) struct CallInputs {
    id: EntryId,
    version: u32,
    time: u64,
    earlier_calls: u64,
    cancel_results: VecDeque<bool>,
}

impl Effects {
    pub(super) fn new(program: Program) -> Self {
        Self {
            id: EntryId::ZERO,
            version: 0,
            time: 0,
            calls: 0,
            timers: Timers::default(),
            notices: Arc::new(Notices::new(program)),
            outputs: None,
            cancel_results: CancelResults::Ignored,
            migration_mode: MigrationMode::Real,
            unpublished: None,
        }
    }

    /// Creates effects that give a call its original inputs, and that are not connected to the member.
    pub(super) fn for_redo(inputs: &CallInputs, program: Program) -> Self {
        Self {
            id: inputs.id,
            version: inputs.version,
            time: inputs.time,
            calls: inputs.earlier_calls,
            cancel_results: CancelResults::Replaying(inputs.cancel_results.clone()),
            ..Self::new(program)
        }
    }

    /// Makes the following calls reversible, until [`Self::keep_attempt`] or [`Self::undo_attempt`].
    #[inline]
    pub(super) fn begin_attempt(&mut self) {
        self.timers.begin_attempt();
        self.unpublished = Some(Vec::new());
    }

    #[inline]
    pub(super) fn keep_attempt(&mut self) {
        self.timers.keep_attempt();
        if let Some(changes) = self.unpublished.take().filter(|changes| !changes.is_empty()) {
            self.publish_all(changes);
        }
    }

    fn publish_all(&self, changes: Vec<(bytes::Bytes, usize)>) {
        let mut log = self.notices.changes();
        for (change, kept_bytes) in changes {
            log.push(change, self.id.index, kept_bytes);
        }
    }

    pub(super) fn undo_attempt(&mut self) {
        self.timers.undo_attempt();
        self.unpublished = None;
        // The hashes cannot be taken back, so this member's outputs are unknown until the next check.
        self.outputs = None;
    }

    /// One more than the number of the last change, including those that are not visible yet.
    fn change_position(&self) -> u64 {
        let changes = self.notices.changes();
        match self.unpublished.as_ref().map_or(0, Vec::len) {
            0 => changes.last().saturating_add(1),
            count => changes.next_number(self.id.index).saturating_add(count as u64),
        }
    }

    /// Starts to record the inputs of the next call, and returns those that the store needs.
    pub(super) fn begin_recording(&mut self) -> CommandStart {
        self.cancel_results = CancelResults::Recording(CallInputs {
            id: self.id,
            version: self.version,
            time: self.time,
            earlier_calls: self.calls,
            cancel_results: VecDeque::new(),
        });
        self.command_start()
    }

    pub(super) fn end_recording(&mut self) -> CallInputs {
        let recording = std::mem::replace(&mut self.cancel_results, CancelResults::Ignored);
        let CancelResults::Recording(inputs) = recording else {
            unreachable!("`begin_recording` precedes `end_recording`")
        };
        inputs
    }

    /// The time and seed that the context of the next call will have.
    pub(super) fn command_start(&self) -> CommandStart {
        CommandStart {
            time: Duration::from_micros(self.time),
            seed: self.seed_of(self.calls + 1),
            ..CommandStart::default()
        }
    }

    fn seed_of(&self, call: u64) -> u64 {
        [self.id.index.0, self.id.term.0, self.time, call]
            .into_iter()
            .fold(0, mix)
    }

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
        self.effects.seed_of(self.effects.calls)
    }

    /// Cancels the timer `name`. Returns false if no such timer exists.
    pub fn cancel_timer(&mut self, name: &str) -> bool {
        let existed = self.effects.timers.remove(name).is_some();
        match &mut self.effects.cancel_results {
            CancelResults::Ignored => {}
            CancelResults::Recording(inputs) => inputs.cancel_results.push_back(existed),
            CancelResults::Replaying(results) => return results.pop_front().unwrap_or(existed),
        }
        existed
    }

    /// Called by the default implementations of `try_migrate`. Returns true if they must not call `migrate`.
    pub(crate) fn skip_infallible_migration(&mut self) -> bool {
        let is_dry_run = self.effects.migration_mode != MigrationMode::Real;
        if is_dry_run {
            self.effects.migration_mode = MigrationMode::Skipped;
        }
        is_dry_run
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
        let position = self.effects.change_position();
        let Some(bytes) = self.encode(format_args!("a published change"), "change", position, &change) else {
            return;
        };
        let index = self.index();
        match &mut self.effects.unpublished {
            Some(unpublished) => unpublished.push((bytes, S::KEPT_BYTES)),
            None => self.effects.notices.changes().push(bytes, index, S::KEPT_BYTES),
        }
    }
}

const NOT_COMPARED: &str = "Outputs since the last state comparison may not be checked for divergence";
