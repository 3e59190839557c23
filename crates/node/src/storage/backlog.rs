//! Writes that wait for the log, in order, and the position up to which the log may be deleted.
//!
//! Writes wait here until there is certainly room for them, because the log takes no further work after an append
//! that failed.

use quorate_raft::entry::weight_of;
use quorate_raft::{EntryId, Index, Write};

use super::{Storage, StorageError};

/// The work that waits for the log.
#[derive(Debug, Default)]
pub struct Backlog {
    writes: Vec<Write>,
    /// Commit indexes, each with the number of writes that came before it.
    committed: Vec<(usize, Index)>,
    compact: Option<EntryId>,
}

impl Backlog {
    /// Adds a write after all others.
    pub fn push(&mut self, write: Write) {
        self.writes.push(write);
    }

    /// Adds the index up to which entries are committed.
    pub fn commit(&mut self, upto: Index) {
        let count = self.writes.len();
        // Of several in a row, only the last matters.
        self.committed.pop_if(|(before, _)| *before == count);
        self.committed.push((count, upto));
    }

    /// Allows the log to delete entries up to this one.
    pub fn compact(&mut self, upto: EntryId) {
        self.compact = Some(upto);
    }

    /// True if there is nothing to append.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.committed.is_empty()
    }

    /// True if there are writes.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Appends as many writes as there is room for, oldest first, and returns them. The next sync makes them
    /// durable.
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn append(&mut self, storage: &mut Storage) -> Result<Vec<Write>, StorageError> {
        let mut appended = self.append_batch(storage)?;
        let mut has_room = !appended.is_empty();
        while has_room && self.has_writes() {
            let batch = self.append_batch(storage)?;
            has_room = !batch.is_empty();
            appended.extend(batch);
        }
        Ok(appended)
    }

    /// Appends about [`BATCH_BYTES`] at most, because the log copies a batch twice.
    fn append_batch(&mut self, storage: &mut Storage) -> Result<Vec<Write>, StorageError> {
        let mut bytes = 0;
        let fitting = self.writes.iter().take_while(|write| {
            let has_room = bytes < BATCH_BYTES;
            bytes += weight_of(&write.entries);
            has_room
        });
        let mut count = fitting.count();
        // Halved each time, because each attempt may try to create files on a full disk.
        while !storage.reserve(&self.writes[..count])? {
            // There is not even room for a commit index.
            if count == 0 {
                return Ok(Vec::new());
            }
            count /= 2;
        }
        let rest = self.writes.split_off(count);
        let writes = std::mem::replace(&mut self.writes, rest);
        let known = self.committed.partition_point(|(before, _)| *before <= count);
        if count > 0 || known > 0 {
            storage.append_with(&writes, &self.committed[..known])?;
        }
        self.committed.drain(..known);
        self.committed.iter_mut().for_each(|(before, _)| *before -= count);
        Ok(writes)
    }

    /// Deletes the part of the log that is not needed any more, once everything before it is appended. Returns
    /// true if this may have made room for waiting writes.
    ///
    /// # Errors
    /// If the log cannot be written. It then takes no further work.
    pub fn try_compact(&mut self, storage: &mut Storage) -> Result<bool, StorageError> {
        let Some(upto) = self.compact.filter(|upto| self.is_before_writes(*upto)) else {
            return Ok(false);
        };
        // Compaction may use up the log's last room, because it makes new room.
        if !storage.can_compact() && !storage.reserve(&[])? {
            return Ok(false);
        }
        self.compact = None;
        let files = storage.reader().finished_files();
        let frees_a_file = files.first().is_some_and(|file| file.last <= upto.index.0);
        storage.compact(upto)?;
        if frees_a_file || self.has_writes() {
            // Files are deleted by a sync. On an idle log or a full disk, no write will cause one.
            storage.sync()?;
        }
        Ok(self.has_writes())
    }

    /// True if no entry up to `upto` is still to be written.
    fn is_before_writes(&self, upto: EntryId) -> bool {
        let is_behind = |write: &Write| {
            let first = write.entries.first();
            write.reset.is_none() && first.is_none_or(|first| first.id.index > upto.index)
        };
        self.writes.iter().all(is_behind)
    }
}

const BATCH_BYTES: u64 = 4 << 20;
