//! Names the command that the machine hangs in or has failed at, and skips it if an operator says so.
//!
//! A response is sent only after its command was applied. If no member can apply a command, then neither it nor any
//! later one was acknowledged, and its caller already treats the outcome as unknown. Skipping it loses no write. The
//! operator must establish that no member has applied it, also not with an earlier build before a crash.
//!
//! - Whether a command is skipped depends only on the entry and on the operator's [`CommandId`].
//! - A member that lacks the ID executes the command, and so hangs or stops again instead of diverging.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_raft::EntryId;

use super::{Applier, Respond};
use crate::contract::{CommandId, Machine};

/// Shows other threads the command that is being applied. After a failure, it keeps showing the failed command.
#[derive(Clone, Debug)]
pub struct CurrentCommand {
    slot: Arc<Mutex<Option<(EntryId, Bytes)>>>,
    /// Called only on demand, so that applying a command computes no checksum.
    identify: fn(EntryId, &[u8]) -> Option<CommandId>,
}

impl CurrentCommand {
    pub(super) fn new<M: Machine>() -> Self {
        Self {
            slot: Arc::default(),
            identify: CommandId::of::<M>,
        }
    }

    /// Returns the command's entry, or `None` between commands.
    #[must_use]
    pub fn entry(&self) -> Option<EntryId> {
        self.slot().as_ref().map(|(entry, _)| *entry)
    }

    /// Returns the command's ID, or `None` between commands and for an entry that cannot be skipped.
    #[must_use]
    pub fn id(&self) -> Option<CommandId> {
        let (entry, command) = self.slot().clone()?;
        (self.identify)(entry, &command)
    }

    pub(super) fn set(&self, command: Option<(EntryId, Bytes)>) {
        *self.slot() = command;
    }

    fn slot(&self) -> MutexGuard<'_, Option<(EntryId, Bytes)>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Returns a handle that stays readable while the applier is busy.
    #[must_use]
    pub fn current_command(&self) -> CurrentCommand {
        self.current.clone()
    }

    /// Makes the applier skip these commands and their retries.
    pub fn skip_commands(&mut self, commands: &[CommandId]) {
        self.skipped = commands.to_vec();
    }

    pub(super) fn skip(&mut self, entry: EntryId) {
        if let Some(supervisor) = self.machine.supervisor() {
            supervisor.on_skipped(entry.index);
            supervisor.warn(format!("skipped the command in entry {entry}, as configured"));
        }
        // After this snapshot, a restart does not reach the command again.
        self.is_owed = true;
    }

    pub(super) fn is_skipped(&self, entry: EntryId, command: &[u8]) -> bool {
        !self.skipped.is_empty()
            && CommandId::of::<M>(entry, command)
                .is_some_and(|id| self.skipped.iter().any(|skipped| skipped.covers(id)))
    }
}
