//! Calls the application, and repairs its embedded store when the store's open transaction is rolled back.
//!
//! One transaction spans many commands, whose responses have already been sent. A rollback discards them all, so the
//! supervisor keeps a journal of its calls since the last commit, and executes them again (*redo*).
//!
//! - Redo runs on a temporary copy of the in-memory state, with a temporary context. Only the store is affected:
//!   responses, timers and published changes are discarded.
//! - Calls are deterministic and get the same inputs, so they write the same data again.
//! - Members commit at different entries, and therefore redo different calls. All of them end with the same contents.
//! - The journal is bounded like the transaction, and is not persisted: a restart replays the Raft log instead.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::{Application, Supervisor};
use crate::application::encoding;
use crate::application::supervisor::context::{CallInputs, Effects};
use crate::application::supervisor::entries::WritePosition;
use crate::contract::{CommandEnd, CommandStart, Store};

/// The calls of the application in the store's open transaction.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The transaction to which `steps` belong. `None` if the store cannot roll back, in which case nothing is recorded.
    transaction: Option<u64>,
    steps: Vec<Step>,
    /// The encoded commands of all calls, in one buffer to avoid an allocation for each.
    commands: Vec<u8>,
}

/// The application code that a call runs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work<'a> {
    /// An encoded command, from a log entry or a timer.
    Command(&'a [u8]),
    Migration,
}

#[derive(Debug)]
enum Step {
    /// The encoded in-memory state from which the following calls start.
    State(Vec<u8>),
    Call(Call),
}

#[derive(Debug)]
struct Call {
    /// The location in [`Journal::commands`], or `None` for a migration.
    command: Option<Range<usize>>,
    inputs: CallInputs,
    /// Set if this call caused a rollback, which redo must not cause again.
    write_limit: Option<u64>,
    canceled_write: Option<u64>,
}

/// A position in the journal, which is valid until the store's next commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct UndoPoint(usize);

impl<A: Application> Supervisor<A> {
    /// Runs `code`, which must do the `work` that is named. This is the only way in which an entry changes the store.
    #[inline]
    pub(super) fn call<T>(
        &mut self,
        work: Work<'_>,
        code: impl FnOnce(&mut A, &mut Effects) -> io::Result<T>,
    ) -> io::Result<T> {
        if !self.has_store {
            return code(&mut self.application, &mut self.effects);
        }
        let is_journaled = self.undo_point()?.is_some();
        let call = self.effects.calls;
        let mut canceled = self.attempt.canceled.iter().filter(|it| it.call == call);
        let start = CommandStart {
            work_limit: self.attempt.limit,
            canceled_write: canceled.next_back().map(|it| it.write),
            ..self.effects.begin_recording()
        };
        self.store().begin_command(start);
        // Unwind safe: the panic goes on unless the caller undoes the call.
        let result = catch_unwind(AssertUnwindSafe(|| {
            code(&mut self.application, &mut self.effects)
        }));
        let end = self.store().end_command();
        let inputs = self.effects.end_recording();
        if let CommandEnd::RolledBack { earlier_writes } = end
            && self.store().has_exceeded_limit()
        {
            // The application's reaction does not count, because members are interrupted at different points.
            self.stopped_at = Some(WritePosition {
                call,
                write: earlier_writes,
            });
            return Err(io::Error::other("a write exceeded the embedded store's limit"));
        }
        let result = result.unwrap_or_else(|payload| resume_unwind(payload));
        if !is_journaled {
            if end != CommandEnd::Completed {
                // Acknowledged writes are gone, and only a restart can apply them again.
                return Err(io::Error::other(
                    "the embedded store rolled back its transaction, but does not implement `Store::transaction_number`",
                ));
            }
            return result;
        }

        let write_limit = match end {
            CommandEnd::Completed => None,
            CommandEnd::RolledBack { earlier_writes } => Some(earlier_writes),
        };
        let command = match work {
            Work::Command(bytes) => {
                let commands = &mut self.journal.commands;
                commands.extend_from_slice(bytes);
                Some(commands.len() - bytes.len()..commands.len())
            }
            Work::Migration => None,
        };
        self.journal.steps.push(Step::Call(Call {
            command,
            inputs,
            write_limit,
            canceled_write: start.canceled_write,
        }));
        if write_limit.is_some() {
            // Redo cuts this call short, so it cannot reproduce the call's effect on the in-memory state.
            self.journal_state()?;
            self.undo_store_to(UndoPoint(self.journal.steps.len()))?;
        }
        result
    }

    /// Returns the current position in the journal, or `None` if there is no store that can roll back.
    pub(super) fn undo_point(&mut self) -> io::Result<Option<UndoPoint>> {
        let transaction = self
            .application
            .embedded_store()
            .and_then(|store| store.transaction_number());
        if transaction.is_none() {
            return Ok(None);
        }
        if transaction != self.journal.transaction {
            self.journal.transaction = transaction;
            self.journal.steps.clear();
            self.journal.commands.clear();
            self.journal_state()?;
        }
        Ok(Some(UndoPoint(self.journal.steps.len())))
    }

    /// Returns the store to its contents at `point`. The in-memory state is not changed.
    pub(super) fn undo_store_to(&mut self, point: UndoPoint) -> io::Result<()> {
        if let Some(real_state) = self.redo_to(point)? {
            self.application.replace_state(real_state);
        }
        Ok(())
    }

    /// Returns both the store and the in-memory state to their contents at `point`.
    pub(super) fn undo_all_to(&mut self, point: UndoPoint) -> io::Result<()> {
        self.redo_to(point).map(drop)
    }

    /// Executes the journal again up to `point`, and returns the in-memory state that this has replaced.
    fn redo_to(&mut self, point: UndoPoint) -> io::Result<Option<A::State>> {
        if self.store().check().is_err() {
            // The applier checks the store after this entry, and stops the member before it responds.
            return Ok(None);
        }
        let mut steps = std::mem::take(&mut self.journal.steps);
        steps.truncate(point.0);
        self.store().rollback()?;

        let mut real_state = None;
        for step in &steps {
            match step {
                Step::State(bytes) => {
                    let state = encoding::decode(bytes).map_err(io::Error::other)?;
                    let replaced = self.application.replace_state(state);
                    real_state.get_or_insert(replaced);
                }
                Step::Call(call) => self.redo(call)?,
            }
        }
        assert!(real_state.is_some(), "a journal starts with a state");
        self.journal.steps = steps;
        Ok(real_state)
    }

    fn redo(&mut self, call: &Call) -> io::Result<()> {
        if call.write_limit == Some(0) {
            return Ok(());
        }
        let decoded = call
            .command
            .clone()
            .map(|range| self.decode(&self.journal.commands[range]));
        let decoded = decoded.transpose().map_err(io::Error::other)?;
        let mut effects = Effects::for_redo(&call.inputs, self.program());
        let start = CommandStart {
            write_limit: call.write_limit,
            canceled_write: call.canceled_write,
            ..effects.command_start()
        };
        self.store().begin_command(start);
        let run = || match decoded {
            Some((command, _stamp)) => self.application.apply(command, &mut effects).map(drop),
            None => self.application.migrate(&mut effects).map(drop),
        };
        if call.write_limit.is_some() {
            // At the limit, the application gets another error than it did originally, and may react in any way. Its
            // writes are complete by then, and the temporary state is replaced by the next step.
            let _ = catch_unwind(AssertUnwindSafe(run));
        } else {
            run()?;
        }
        match self.store().end_command() {
            CommandEnd::Completed => Ok(()),
            CommandEnd::RolledBack { .. } => Err(io::Error::other(
                "a command behaved differently when it was executed again; `apply` must be deterministic",
            )),
        }
    }

    fn journal_state(&mut self) -> io::Result<()> {
        let state = encoding::write(self.application.state(), self.byte_lists()).map_err(io::Error::other)?;
        self.journal.steps.push(Step::State(state));
        Ok(())
    }

    fn store(&mut self) -> &mut dyn Store {
        self.application
            .embedded_store()
            .expect("a machine has a store always or never")
    }
}
