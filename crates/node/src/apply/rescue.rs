//! Recovers a member whose next command needs a record that is damaged locally, and that no other member still has.
//!
//! The others have applied that command, so any snapshot of theirs that reaches it contains its effect. The machine
//! is restored from one, and is then ahead of the entries that it is given. It skips those that the snapshot covers.
//! The core is not involved: to it the member is a follower that applies slowly.
//! A member whose state has diverged heals in the same way (see `differing`).

use quorate_raft::EntryId;

use super::{Applier, ApplyFailure, Respond};
use crate::contract::Machine;

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// The number of reads so far that have found a record damaged and got no copy of it.
    pub(super) fn misses(&self) -> u64 {
        self.records
            .as_ref()
            .map_or(0, |records| records.store().misses())
    }

    /// Restores the machine from a snapshot that covers the entry `failed`, asking the peers until one arrives. Returns
    /// false if none can ever come.
    pub(super) fn rescue(&mut self, failed: EntryId) -> Result<bool, ApplyFailure> {
        loop {
            if let Some(meta) = self
                .snapshots
                .newest()?
                .filter(|meta| meta.id.index >= failed.index)
            {
                self.restore(&meta)?;
                // The core knows only of older snapshots, which name the damaged record.
                self.is_owed = true;
                return Ok(true);
            }
            if !self.snapshots.fetch(failed.index) {
                return Ok(false);
            }
        }
    }
}
