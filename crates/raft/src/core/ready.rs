//! The work that a node wants done, gathered for the caller: writes, entries to apply, changes to announce.

use std::mem;
use std::sync::Arc;

use super::Core;
use crate::event::Event;
use crate::io::{Purpose, ReadLog, Ready, Write};
use crate::log::EntryBatch;
use crate::types::Index;

impl Core {
    /// True if [`Core::gather_ready`] has anything to return.
    pub(crate) fn has_ready(&mut self) -> bool {
        // Here and not at each cause, which may be a commit, a finished read, or entries that were applied.
        if self.log.handed_index() < self.log.commit_index() {
            self.queue_apply();
        }
        self.announced.is_none()
            || self.writes.hard_state_dirty
            || self.commit_to_store().is_some()
            || self.log.has_unwritten()
            || self.requests.has_outcomes()
            || !self.out.is_empty()
    }

    /// Completes the work that this node wants done. The caller takes it, and leaves an empty `Ready` in its place.
    pub(crate) fn gather_ready(&mut self) -> &mut Ready {
        self.announce();
        // Before `take_write`: after it, the entries of this write would count as given out.
        self.out.committed = self.take_commit();
        self.out.write = self.take_write();
        if self.requests.has_outcomes() {
            self.requests
                .take_outcomes(&mut self.out.resolved, &mut self.out.reads);
        }
        self.log.evict(self.config.limits.window_bytes);
        &mut self.out
    }

    /// Tells the caller who the members are, if they have changed since it was last told.
    fn announce(&mut self) {
        let configuration = self.log.configuration();
        if let Some(announced) = &self.announced {
            if Arc::ptr_eq(announced, configuration) {
                return;
            }
            if announced == configuration {
                // A snapshot has replaced the entry with this configuration.
                self.announced = Some(Arc::clone(configuration));
                return;
            }
            let index = self.log.configuration_index();
            self.out.events.push(Event::ConfigurationChanged { index });
        }
        self.announced = Some(Arc::clone(configuration));
        self.out.configuration = Some(Arc::clone(configuration));
    }

    /// The commit index, if it is to be stored now: with a write, or alone if none is under way. This node may
    /// be the last that knows an entry to be committed, and its process may end at any moment.
    ///
    /// Entries of the current write are left out, so that no disk records an entry as committed that it does
    /// not have.
    fn commit_to_store(&self) -> Option<Index> {
        let writes_now = self.writes.hard_state_dirty || self.log.has_unwritten();
        if !writes_now && self.writes.persisted < self.writes.last {
            return None;
        }
        let index = self.log.commit_index().min(self.log.given_out()?);
        (index > self.writes.commit).then_some(index)
    }

    fn take_commit(&mut self) -> Option<Index> {
        let index = self.commit_to_store()?;
        self.writes.commit = index;
        Some(index)
    }

    fn take_write(&mut self) -> Option<Write> {
        if !self.writes.hard_state_dirty && !self.log.has_unwritten() {
            return None;
        }
        let seq = self.writes.last.next();
        self.writes.last = seq;
        let hard_state = mem::take(&mut self.writes.hard_state_dirty).then_some(self.hard_state);
        if hard_state.is_some() {
            self.writes.hard_state = seq;
        }
        let (reset, entries) = self.log.take_unwritten(seq);
        Some(Write {
            seq,
            reset,
            hard_state,
            entries,
        })
    }

    /// Hands out committed entries to be applied, within the limit, and asks the caller for those not in
    /// memory. They need not be on this node's own disk, because a quorum has stored them.
    #[inline(never)]
    fn queue_apply(&mut self) {
        let limit = self.config.limits.max_applying_bytes;
        while self.restoring.is_none() && !self.apply.reading && self.apply.bytes < limit {
            let (from, to) = (self.log.handed_index().next(), self.log.commit_index());
            if from > to {
                return;
            }
            match self.log.window_entries(from, to, limit) {
                Some(batch) => self.hand_out(batch),
                None => {
                    self.apply.reading = true;
                    let max_bytes = self.config.limits.max_message_bytes;
                    self.read_log(ReadLog {
                        purpose: Purpose::Apply,
                        from,
                        to,
                        max_bytes,
                    });
                }
            }
        }
    }

    pub(super) fn hand_out(&mut self, batch: EntryBatch) {
        let EntryBatch { mut entries, bytes } = batch;
        if let Some(last) = entries.last().map(|entry| entry.id.index) {
            // The caller needs these outcomes in the same `Ready` as the entries.
            self.requests.on_committed(&entries);
            self.log.hand_out(last);
            self.apply.batches.push_back((last, bytes));
            self.apply.bytes += bytes;
            // Usually there is one batch, which is then moved and not copied.
            if self.out.apply.is_empty() {
                self.out.apply = entries;
            } else {
                self.out.apply.append(&mut entries);
            }
        }
    }
}
