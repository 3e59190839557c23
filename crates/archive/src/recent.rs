//! Reads entries, and the checksums of the most recent ones, from a local log that may be compacted at any time.

use quorate_node::health::EntryChecksums;
use quorate_node::storage::{LogReader, StorageError};
use quorate_raft::{Entry, Index};
use quorate_wal::ReadError;

use crate::error::ArchiveError;
use crate::objects::{COMPARED_ENTRIES, Recent};

/// Returns the checksums of the entries that end at `last`, as far back as the log and its `prefix` have them.
pub(crate) fn read_recent(
    log: &LogReader,
    last: Index,
    prefix: Option<EntryChecksums>,
) -> Result<Recent, ArchiveError> {
    let mut sums = Vec::new();
    for entry in read_newest_first(log, last) {
        sums.push(Recent::checksum(&entry?));
    }
    let before_log = Index(last.0 - sums.len() as u64);
    // If the log has been compacted beyond the prefix, a match would let a leader choose a lineage for which it lacks
    // the next entry.
    if let Some(prefix) = prefix.filter(|prefix| prefix.last.index == before_log)
        && read(log, before_log.next(), before_log.next(), 0)?.is_some()
    {
        sums.extend(prefix.newest_first());
    }
    Ok(Recent::of(sums))
}

/// Reads as many of the compared entries that end at `last` as the log has, one at a time because they can be large.
pub(crate) fn read_newest_first(
    log: &LogReader,
    last: Index,
) -> impl Iterator<Item = Result<Entry, ArchiveError>> {
    let indexes = (1..=last.0).rev().take(COMPARED_ENTRIES).map(Index);
    indexes.map_while(|index| match read(log, index, index, 0) {
        Ok(entries) => entries?.pop().map(Ok),
        Err(error) => Some(Err(error)),
    })
}

/// Reads at least one entry, starting at `from`. Returns `None` if the log does not have that entry.
pub(crate) fn read(
    log: &LogReader,
    from: Index,
    to: Index,
    bytes: u64,
) -> Result<Option<Vec<Entry>>, ArchiveError> {
    match log.entries(from, to, bytes) {
        Ok(entries) => Ok(Some(entries)),
        // Retrying cannot bring back a compacted entry, so an error here would stop the backup permanently.
        Err(StorageError::Read(ReadError::Compacted { .. } | ReadError::NotFound { .. })) => Ok(None),
        // A disk fault must not be mistaken for compaction, which abandons the lineage.
        Err(error) => Err(ArchiveError::local(error)),
    }
}
