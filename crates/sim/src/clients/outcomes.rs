//! Checks that a node reports what became of a command as soon as it can know it (C2).
//!
//! - Terms never decrease along a log. So once a node is told a committed entry of a later term than the one in
//!   which it took a command in, the command is committed before that entry or never will be. The node must have
//!   reported which.
//! - A node need not report commands whose entries a snapshot may have replaced, and a removed node need not
//!   report any.
//! - The outcome of a command that could be mistaken for another may stay unknown.
//! - A node gives up on old commands at a tick. Entries that it is told of in the same turn come too late for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::contract::Machine;
use quorate_node::driver::{DriverInput, Failure};
use quorate_raft::invariants::View;
use quorate_raft::{Event, Term};

use super::RequestId;
use crate::invariant::{Invariant, Violation};
use crate::ports::{DriverOutputs, Input, Reply};
use crate::replicated::Replicated;

/// The commands that one process has taken in, and whose outcome it has not reported.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    open: BTreeMap<RequestId, Command>,
    /// The highest term of a committed entry that the process was told of.
    told: Term,
    /// True if the present turn has a tick.
    ticks: bool,
}

#[derive(Debug)]
struct Command {
    bytes: Bytes,
    /// The term of the process when it took the command in; none before the end of that turn.
    term: Option<Term>,
    /// True if the process had an equal command at the same time. It may mistake one for the other.
    has_twin: bool,
}

impl Outcomes {
    /// Records an input for the process's next turn.
    pub(crate) fn given(&mut self, input: &Input) {
        self.ticks |= matches!(input, DriverInput::Tick);
        let DriverInput::Propose { command, proposer } = input else {
            return;
        };
        if !Replicated::is_unique(command) {
            return;
        }
        let mut has_twin = false;
        for open in self.open.values_mut().filter(|open| open.bytes == *command) {
            (open.has_twin, has_twin) = (true, true);
        }
        let command = Command {
            bytes: command.clone(),
            term: None,
            has_twin,
        };
        self.open.insert(proposer.request, command);
    }

    /// Checks a finished turn: the process is in state `after`, and `did` holds its outputs.
    pub(crate) fn turned(&mut self, after: &View, did: &DriverOutputs) -> Result<(), Violation> {
        let skips = |event: &Event| matches!(event, Event::SnapshotInstalled { .. } | Event::Removed { .. });
        if did.step.events.iter().any(skips) {
            self.open.clear();
        }
        for (_, proposer) in did.tasks.iter().flat_map(|task| &task.proposers) {
            self.open.remove(&proposer.request);
        }
        let entries = did.tasks.iter().flat_map(|task| &task.entries);
        let told_before = self.told;
        self.told = entries.map(|entry| entry.id.term).fold(self.told, Term::max);
        let told_in_time = match std::mem::take(&mut self.ticks) {
            true => told_before,
            false => self.told,
        };
        for reply in did.outbox.borrow().iter() {
            if let Reply::Failed(request, failure) = reply
                && let Some(command) = self.open.remove(request)
            {
                let is_told = !command.has_twin && command.term.is_some_and(|term| term < told_in_time);
                Invariant::OutcomeTold.require(!is_told || *failure != Failure::Unknown, || {
                    format!(
                        "node ({after}) reported an unknown outcome for a command from term {:?}, although \
                         the outcome is decided because the node has committed entries from the later term \
                         {}",
                        command.term, self.told
                    )
                })?;
            }
        }
        for command in self.open.values_mut() {
            // Proposals are taken in at the end of a turn, after everything that can change the term.
            let term = *command.term.get_or_insert(after.term);
            Invariant::OutcomeTold.require(term >= self.told, || {
                format!(
                    "node ({after}) has not reported the outcome of a command from term {term}, although \
                     the outcome is decided because the node has committed entries from the later term {}",
                    self.told
                )
            })?;
        }
        Ok(())
    }
}
