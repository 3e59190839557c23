//! Keeps the entries that follow a long write, while the members decide whether to complete or cancel it.
//!
//! The decision is a later entry in the log, so the applier must *read ahead*: it shows the waiting entries to the
//! supervisor without applying them. Meanwhile, the state is that of the entry before the write, and can be read and
//! saved as usual.

use std::collections::VecDeque;

use quorate_raft::{Entry, Index, Payload};

use super::{Applier, ApplyFailure, Respond};
use crate::contract::{Machine, is_own};

/// The entries that have been handed over, but not applied. It is empty between tasks unless the first is undecided.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<Entry>,
    /// The number of entries at the front that the supervisor has seen since the first one was undone.
    examined: usize,
}

impl Backlog {
    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        if self.entries.is_empty() {
            self.entries = entries.into();
        } else {
            self.entries.extend(entries);
        }
    }

    /// Returns an entry whose attempt was undone to the front.
    pub(super) fn put_back(&mut self, entry: Entry) {
        self.entries.push_front(entry);
        self.examined = 1;
    }

    /// Drops the entries that a snapshot replaces.
    pub(super) fn discard_through(&mut self, last: Index) {
        self.entries.retain(|entry| entry.id.index > last);
        self.examined = 0;
    }

    pub(super) fn is_undecided(&self) -> bool {
        self.examined > 0
    }
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// The last entry that waits behind an undecided write, if there is one. The owner must report it to the driver as
    /// [`ReadAhead`](crate::driver::DriverInput::ReadAhead), or the decision may never be handed over.
    #[must_use]
    pub fn last_waiting(&self) -> Option<&Entry> {
        self.backlog.entries.back()
    }

    /// Takes the next entry up to `last`, unless it waits for a decision.
    #[inline]
    pub(super) fn next_entry(&mut self, last: Index) -> Option<Entry> {
        if self.backlog.is_undecided() && !self.read_ahead() {
            return None;
        }
        self.backlog.entries.pop_front_if(|entry| entry.id.index <= last)
    }

    /// Returns true if the first entry may be attempted again.
    fn read_ahead(&mut self) -> bool {
        let supervisor = self
            .machine
            .supervisor()
            .expect("only a supervisor undoes an entry");
        for entry in self.backlog.entries.range(self.backlog.examined..) {
            if !supervisor.awaits_decision() {
                break;
            }
            if let Payload::Command(command) = &entry.payload
                && is_own(command)
            {
                supervisor.read_ahead(command);
            }
        }
        let is_decided = !supervisor.awaits_decision();
        self.backlog.examined = if is_decided { 0 } else { self.backlog.entries.len() };
        is_decided
    }

    /// Runs the undecided entry up to the full limit and undoes it, if the log up to `committed` has no decision.
    ///
    /// Call it after each [tick](Self::tick). It can take as long as that limit allows.
    ///
    /// # Errors
    /// If the machine cannot go on.
    ///
    /// # Panics
    /// If the supervisor does not undo the entry.
    pub fn probe(&mut self, committed: Index) -> Result<(), ApplyFailure> {
        let Some((first, last)) = self.backlog.entries.front().zip(self.backlog.entries.back()) else {
            return Ok(());
        };
        let supervisor = self
            .machine
            .supervisor()
            .expect("only a supervisor undoes an entry");
        if !supervisor.begin_probe(last.id.index, committed) {
            return Ok(());
        }
        let Payload::Command(command) = first.payload.clone() else {
            unreachable!("only a command is undone");
        };
        let Err(error) = self.execute(first.id, command)? else {
            panic!("a probe has changed the state");
        };
        if !self.was_undone() {
            return Err(error.into());
        }
        self.finish_undo()
    }

    /// Decides about the undecided entry without the other members.
    pub(super) fn decide_alone(&mut self) -> Result<(), ApplyFailure> {
        self.probe(Index::ZERO)?;
        let supervisor = self
            .machine
            .supervisor()
            .expect("only a supervisor undoes an entry");
        supervisor.decide_alone();
        Ok(())
    }

    /// True if the error of the last command only means that it was undone.
    pub(super) fn was_undone(&mut self) -> bool {
        self.machine.supervisor().is_some_and(|it| it.take_undone())
    }

    /// Commits the store, so that undoing the next attempt does not repeat the earlier commands.
    pub(super) fn finish_undo(&mut self) -> Result<(), ApplyFailure> {
        // Health attributes the whole wait to the current command.
        let finished = self.finish_entry();
        self.current.end();
        finished
    }
}
