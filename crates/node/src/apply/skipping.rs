//! Names the command that the machine hangs in or has failed at, and skips it if an operator says so.
//!
//! A response is sent only after its command was applied. If no member can apply a command, then neither it nor any
//! later one was acknowledged, and its caller already treats the outcome as unknown. Skipping it loses no write. The
//! operator must establish that no member has applied it, also not with an earlier build before a crash.
//!
//! - Whether a command is skipped depends only on the entry and on the operator's [`CommandId`].
//! - A member that lacks the ID executes the command, and so hangs or stops again instead of diverging.
//! - A member whose stored state has applied the command refuses to start with its ID.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_raft::{EntryId, MemberKind};

use super::{Applier, ApplyFailure, Respond};
use crate::contract::{CommandId, Machine};
use crate::tuning::RESTORE_GAP;

/// Shows other threads the command that is being applied. After a failure, it keeps showing the failed command.
#[derive(Clone, Debug)]
pub struct CurrentCommand {
    /// The command that was begun last.
    slot: Arc<Mutex<Option<(EntryId, Bytes)>>>,
    /// Separate from `slot`, so that ending a command takes no lock.
    is_running: Arc<AtomicBool>,
    /// The last entry that has exceeded the embedded store's preliminary limit.
    long_write: Arc<Mutex<Option<EntryId>>>,
    /// Called only on demand, so that applying a command computes no checksum.
    identify: fn(EntryId, &[u8]) -> Option<CommandId>,
}

impl CurrentCommand {
    pub(super) fn new<M: Machine>() -> Self {
        Self {
            slot: Arc::default(),
            is_running: Arc::default(),
            long_write: Arc::default(),
            identify: CommandId::of::<M>,
        }
    }

    /// Returns the command's entry, or `None` between commands.
    #[must_use]
    pub fn entry(&self) -> Option<EntryId> {
        self.get().map(|(entry, _)| entry)
    }

    /// Returns the command's ID, or `None` between commands and for an entry that cannot be skipped.
    #[must_use]
    pub fn id(&self) -> Option<CommandId> {
        let (entry, command) = self.get()?;
        (self.identify)(entry, &command)
    }

    /// True if the command is known to be slow in the embedded store, whose limit will end it.
    #[must_use]
    pub fn is_long_write(&self) -> bool {
        let long_write = *self.long_write.lock().unwrap_or_else(PoisonError::into_inner);
        long_write.is_some() && long_write == self.entry()
    }

    pub(super) fn note_long_write(&self, entry: EntryId) {
        *self.long_write.lock().unwrap_or_else(PoisonError::into_inner) = Some(entry);
    }

    pub(super) fn get(&self) -> Option<(EntryId, Bytes)> {
        let slot = self.slot();
        slot.clone().filter(|_| self.is_running.load(Ordering::Relaxed))
    }

    #[inline]
    pub(super) fn begin(&self, entry: EntryId, command: Bytes) {
        let mut slot = self.slot();
        *slot = Some((entry, command));
        self.is_running.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn end(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    #[inline]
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

    /// Checks the skipped commands against the state with which the member starts. Only a supervisor records skips.
    ///
    /// # Errors
    /// If the member has applied one of them. It may have been acknowledged, so no other member may skip it.
    pub fn check_skipped_commands(&mut self) -> Result<(), ApplyFailure> {
        let Some(supervisor) = self
            .machine
            .supervisor()
            .filter(|_| self.kind == MemberKind::Full)
        else {
            return Ok(());
        };
        // The indexes jump at a restore, whose backup may have ended before the command.
        let last = self.applied.index.0;
        let passed = last - last % RESTORE_GAP..=last;
        let is_applied =
            |command: &&CommandId| passed.contains(&command.index().0) && !supervisor.has_skipped(**command);
        match self.skipped.iter().find(is_applied) {
            None => Ok(()),
            Some(command) => Err(ApplyFailure::Refused(format!(
                "command {command} must not be skipped, because this member has already applied that entry; remove \
                 the ID from `--skip-command` or `Config::skip_command` on all members"
            ))),
        }
    }

    /// Returns the operator's ID that matches this command.
    pub(super) fn reason_to_skip(&self, entry: EntryId, command: &[u8]) -> Option<CommandId> {
        if self.skipped.is_empty() {
            return None;
        }
        let id = CommandId::of::<M>(entry, command)?;
        // An operator may also have named a retry.
        let matching = self.skipped.iter().filter(|skipped| skipped.covers(id));
        matching.max_by_key(|skipped| skipped.index()).copied()
    }

    pub(super) fn skip(&mut self, entry: EntryId, command: &[u8]) {
        let reason = self
            .reason_to_skip(entry, command)
            .expect("the caller has checked it");
        if let Some(supervisor) = self.machine.supervisor() {
            supervisor.on_skipped(entry.index, reason);
            supervisor.warn(format!("skipped the command in entry {entry}, as configured"));
        }
        // After this snapshot, a restart does not reach the command again.
        self.is_owed = true;
    }
}
