//! The log of a replica on a [`LocalNetwork`](super::LocalNetwork).
//!
//! While the replica runs, the log is only a queue of entries. Before the next start it is written to the replica's
//! storage once, so that the start recovers from it as it does from a directory.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_raft::{Entry, EntryId, HardState, Index, LogReadError, ReadLog, SnapshotMeta, Write, WriteSeq};

use crate::storage::{Storage, StorageError};

/// A log in memory. Indexes follow each other without a gap. Clones are the same log.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    /// The entry before the first.
    base: EntryId,
    entries: VecDeque<Entry>,
    hard_state: Option<HardState>,
    committed: Index,
}

impl MemoryLog {
    /// Carries out a write; it is durable at once.
    pub(crate) fn write(&self, write: Write) -> WriteSeq {
        let mut log = self.0.lock();
        if let Some(snapshot) = &write.reset {
            log.entries.clear();
            log.base = snapshot.id;
        }
        log.hard_state = write.hard_state.or(log.hard_state);
        if let Some(first) = write.entries.first() {
            while log
                .entries
                .back()
                .is_some_and(|last| last.id.index >= first.id.index)
            {
                log.entries.pop_back();
            }
        }
        log.entries.extend(write.entries);
        write.seq
    }

    /// Records that the entries up to this one are committed.
    pub(crate) fn keep_committed(&self, index: Index) {
        self.0.lock().committed = index;
    }

    /// Forgets entries up to `upto`.
    pub(crate) fn compact(&self, upto: EntryId) {
        let mut log = self.0.lock();
        while log
            .entries
            .front()
            .is_some_and(|first| first.id.index <= upto.index)
        {
            log.entries.pop_front();
            log.base = upto;
        }
    }

    /// True if no replica has written to it yet.
    pub(crate) fn is_new(&self) -> bool {
        self.0.lock().hard_state.is_none()
    }

    /// Writes the log to `storage`, from the entry after its newest snapshot on. Both then hold the same entries.
    pub(crate) fn store(&self, storage: &mut Storage, newest: SnapshotMeta) -> Result<(), StorageError> {
        let mut log = self.0.lock();
        // A snapshot that was received just before the end replaces a log that does not lead up to it.
        let leads_up = log.base == newest.id || log.entries.iter().any(|entry| entry.id == newest.id);
        log.entries
            .retain(|entry| leads_up && entry.id.index > newest.id.index);
        log.base = newest.id;
        let last = log.entries.back().map_or(log.base, |last| last.id);
        let write = Write {
            seq: WriteSeq(1),
            reset: (newest.id != EntryId::ZERO).then_some(newest),
            hard_state: log.hard_state.filter(|state| state.term >= last.term),
            entries: log.entries.iter().cloned().collect(),
        };
        storage.append_with(&[write], &[(1, log.committed.min(last.index))])?;
        storage.sync().map(drop)
    }

    /// Returns the requested entries within the bound in bytes, but at least one.
    pub(crate) fn read(&self, request: &ReadLog) -> Result<Vec<Entry>, LogReadError> {
        let entries = &self.0.lock().entries;
        let first = entries.front().ok_or(LogReadError::Gone)?.id.index;
        let skip = request.from.0.checked_sub(first.0).ok_or(LogReadError::Gone)?;
        let skip = usize::try_from(skip).map_err(|_| LogReadError::Gone)?;
        let mut bytes = 0;
        let within = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += entry.weight();
            entry.id.index <= request.to && (first || bytes <= request.max_bytes)
        };
        let rest = entries.range(skip.min(entries.len())..);
        let found: Vec<Entry> = rest.take_while(within).cloned().collect();
        match found.is_empty() {
            true => Err(LogReadError::Gone),
            false => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Payload, Purpose, Term};

    use super::*;

    fn write(seq: u64, entries: &[(u64, u64)]) -> Write {
        let entry = |(index, term): &(u64, u64)| Entry {
            id: EntryId::new(Index(*index), Term(*term)),
            payload: Payload::Noop,
        };
        Write {
            seq: WriteSeq(seq),
            reset: None,
            hard_state: None,
            entries: entries.iter().map(entry).collect(),
        }
    }

    fn read(log: &MemoryLog, from: u64, max_bytes: u64) -> Result<Vec<(u64, u64)>, LogReadError> {
        let request = ReadLog {
            purpose: Purpose::Apply,
            from: Index(from),
            to: Index(9),
            max_bytes,
        };
        let ids = |entries: Vec<Entry>| {
            entries
                .iter()
                .map(|entry| (entry.id.index.0, entry.id.term.0))
                .collect()
        };
        log.read(&request).map(ids)
    }

    #[test]
    fn a_write_replaces_the_entries_from_its_first_index() {
        let log = MemoryLog::default();
        log.write(write(1, &[(1, 1), (2, 1), (3, 1)]));
        assert_eq!(log.write(write(2, &[(2, 2)])), WriteSeq(2));
        assert_eq!(read(&log, 1, 1000), Ok(vec![(1, 1), (2, 2)]));
    }

    #[test]
    fn a_read_keeps_its_bound_but_brings_one_entry() {
        let log = MemoryLog::default();
        log.write(write(1, &[(1, 1), (2, 1), (3, 1)]));
        assert_eq!(read(&log, 2, 1), Ok(vec![(2, 1)]));
        assert_eq!(read(&log, 1, 32), Ok(vec![(1, 1), (2, 1)]));
    }

    #[test]
    fn what_was_compacted_or_never_written_is_gone() {
        let log = MemoryLog::default();
        assert_eq!(read(&log, 1, 1000), Err(LogReadError::Gone));
        log.write(write(1, &[(1, 1), (2, 1)]));
        log.compact(EntryId::new(Index(1), Term(1)));
        assert_eq!(read(&log, 1, 1000), Err(LogReadError::Gone));
        assert_eq!(read(&log, 2, 1000), Ok(vec![(2, 1)]));
        assert_eq!(read(&log, 3, 1000), Err(LogReadError::Gone));
    }
}
