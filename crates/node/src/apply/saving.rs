//! The applier's half of saving a snapshot. [`crate::saver`] has the other half, and the protocol between them.
//!
//! The owner carries each step that is returned here to the saver.

use std::time::Duration;

use quorate_raft::EntryId;

use super::{Applier, Respond, View};
use crate::contract::Machine;
use crate::saver::{SaveReply, SaveStep, Saver, SaverOutput};
use crate::storage::StorageError;
use crate::tuning::CHUNK_BYTES;

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Begins a snapshot if one [is due](Self::snapshot_due), unless it still waits for disk space. Call it after each
    /// batch of work, and at [`Self::next_poll`].
    pub fn poll_snapshot(&mut self, now: Duration) -> Option<SaveStep> {
        if !self.snapshot_due() {
            return None;
        }
        // If the disk cannot be asked, the attempt itself will show whether there is space.
        let free = || self.snapshots.free().unwrap_or(u64::MAX);
        self.retry = self.retry.and_then(|retry| retry.look(now, free));
        match self.retry {
            Some(_) => None,
            None => self.begin_snapshot().map(SaveStep::Begin),
        }
    }

    /// The time at which a snapshot that waits for disk space looks for it again.
    #[must_use]
    pub fn next_poll(&self) -> Option<Duration> {
        self.retry.map(|retry| retry.next_look)
    }

    /// Begins a snapshot because somebody has asked for one, if there is anything to gain. With segments there always
    /// is: the new snapshot lets go of those that were rewritten.
    pub fn trigger_snapshot(&mut self) -> Option<SaveStep> {
        if self.records.is_some() || self.snapshots.is_copy_wanted() {
            self.request_snapshot();
        }
        // The last one may have been given up, because it could not be read back.
        if self.machine.supervisor().is_some() && !self.is_saved().unwrap_or(true) {
            self.begin_snapshot_again().map(SaveStep::Begin)
        } else {
            self.begin_snapshot().map(SaveStep::Begin)
        }
    }

    fn is_saved(&self) -> Result<bool, StorageError> {
        Ok(self.snapshots.ids()?.last() == Some(&self.applied))
    }

    /// Begins a snapshot in place of one whose file is damaged, unless there is a newer one already.
    ///
    /// # Errors
    /// If the directory cannot be read. The node must stop.
    pub fn replace_snapshot(&mut self, damaged: EntryId) -> Result<Option<SaveStep>, StorageError> {
        let ids = self.snapshots.ids()?;
        // Newer snapshots may share its layers. If it is gone, it was only removed before it could be sent.
        if let Some(records) = self.records.as_ref().filter(|_| ids.contains(&damaged)) {
            records.layers.lock().save_single_files();
        }
        // If the snapshot has no copy of the store, the attempt to send it has requested a new one already.
        if ids.last() != Some(&damaged) || self.snapshots.lacks_copy(damaged) {
            return Ok(None);
        }
        Ok(self.begin_snapshot_again().map(SaveStep::Begin))
    }

    /// Saves the state of a supervised machine before a stop in good order, so that the next program replays nothing.
    /// `saver` must be idle. A snapshot that another one has begun is given up.
    ///
    /// # Errors
    /// If the disk fails. A full disk is no error: the log still has every entry.
    pub fn save_now(&mut self, saver: &mut Saver) -> Result<(), StorageError> {
        if self.machine.supervisor().is_none() {
            return Ok(());
        }
        self.close_view(View::None);
        self.snapshots.forget_demand();
        let is_saved = self.is_saved()?;
        let mut next = if is_saved {
            None
        } else {
            self.begin_snapshot_now().map(SaveStep::Begin)
        };
        while let Some(step) = next.take() {
            for output in saver.step(step, Duration::ZERO, self.applied.index)? {
                if let SaverOutput::Reply(reply) = output {
                    next = self.on_saver(reply, CHUNK_BYTES);
                }
            }
        }
        Ok(())
    }

    /// Takes the saver's reply. A chunk has about `chunk_bytes` bytes at most.
    pub fn on_saver(&mut self, reply: SaveReply, chunk_bytes: usize) -> Option<SaveStep> {
        match reply {
            SaveReply::NextChunk => {
                if let Some(check) = self.machine.supervisor().and_then(|own| own.take_read_back()) {
                    return Some(SaveStep::ReadBack(check));
                }
                if let View::Copying(copying) = &mut self.view
                    && let Some(check) = copying.take_verification()
                {
                    return Some(SaveStep::ReadBack(check));
                }
                return Some(match self.snapshot_chunk(chunk_bytes) {
                    Ok(Some(chunk)) => SaveStep::Chunk(chunk),
                    Ok(None) => SaveStep::Finish,
                    Err(why) => SaveStep::GiveUp(why),
                });
            }
            SaveReply::Ended => self.snapshot_ended(),
            SaveReply::PutOff(retry) => {
                self.snapshot_put_off();
                // A received snapshot may have made it unnecessary.
                self.retry = retry.filter(|_| self.is_owed);
                self.put_copy_off();
            }
            SaveReply::Wanted => self.request_snapshot(),
        }
        None
    }
}
