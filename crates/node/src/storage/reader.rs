//! Reads entries of the log while others are being written.

use quorate_raft::{Entry, EntryId, GroupId, Index, LogReadError, ReadLog, Term};

use super::StorageError;
use crate::codec::stored;

/// Reads entries of a group's log, on any thread.
#[derive(Clone, derive_more::Debug)]
#[debug("LogReader {{ group: {group:?}, .. }}")]
pub struct LogReader {
    reader: quorate_wal::Reader,
    group: GroupId,
}

impl LogReader {
    /// Creates a reader of one group's log.
    #[must_use]
    pub fn new(reader: quorate_wal::Reader, group: GroupId) -> Self {
        Self { reader, group }
    }

    pub(super) fn finished_files(&self) -> Vec<quorate_wal::LogFile> {
        self.reader.finished_files(self.group.0)
    }

    /// Carries out a read for the core.
    ///
    /// # Errors
    /// If the log cannot be read, or is damaged. Entries that were deleted are not an error of this kind.
    pub fn read(&self, request: &ReadLog) -> Result<Result<Vec<Entry>, LogReadError>, StorageError> {
        match self.entries(request.from, request.to, request.max_bytes) {
            Ok(entries) => Ok(Ok(entries)),
            // The log may have been compacted or replaced since the core asked.
            Err(StorageError::Read(
                quorate_wal::ReadError::Compacted { .. } | quorate_wal::ReadError::NotFound { .. },
            )) => Ok(Err(LogReadError::Gone)),
            Err(error) => Err(error),
        }
    }

    /// Some entries, beginning at `from` and not beyond `to`: at least one, and no more than `max_bytes` otherwise.
    ///
    /// # Errors
    /// If the entries cannot be read, or do not exist.
    pub fn entries(&self, from: Index, to: Index, max_bytes: u64) -> Result<Vec<Entry>, StorageError> {
        let read = self.reader.read(self.group.0, from.0, to.0, max_bytes)?;
        assert!(
            !read.is_empty(),
            "a read of the log from {from} returned neither entries nor an error"
        );
        let (mut entries, mut bytes) = (Vec::with_capacity(read.len()), 0);
        for entry in read {
            let entry = decode(entry)?;
            // The log counts encoded bytes. An entry takes more in memory, above all one without a command.
            bytes += entry.weight();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn decode(entry: quorate_wal::ReadEntry) -> Result<Entry, StorageError> {
    let id = EntryId::new(Index(entry.index), Term(entry.term));
    let payload = stored::decode_payload(entry.body)
        .map_err(|source| StorageError::record(format!("entry {id}"), source))?;
    Ok(Entry { id, payload })
}
