//! The decision about a log and a newest snapshot that a start finds.
//!
//! With the snapshot at K, and a log whose entries follow its base B and end at L:
//!
//! | snapshot and log | what is done |
//! |---|---|
//! | no snapshot, B = 0 | the log is used |
//! | no snapshot, B > 0 | refused: what was compacted is in no snapshot |
//! | a snapshot and no log at all | refused: the node's vote is gone with its log |
//! | K < B | refused: entries between the two are nowhere |
//! | K = B, terms equal | the log is used |
//! | K = B, terms differ | refused: both are committed, and they contradict each other |
//! | B < K <= L, the log's entry at K is of the snapshot's term | the log is used |
//! | B < K <= L, it is of another term | the log is reset: it was never committed (paper, figure 13, rule 7) |
//! | L < K | the log is reset to K: the snapshot became durable before the entries or the reset |
//!
//! A snapshot that has another entry where the log has a committed one is not looked at: see [`lacks_committed`].

use quorate_raft::{EntryId, Index, Term};
use quorate_wal::{LogId, RecoveredGroup};

/// The decision about a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogAction {
    /// The entries of the log are used.
    Keep,
    /// The log begins anew after the snapshot.
    Reset,
}

/// The reason why the files of a data directory cannot belong together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Contradiction {
    /// Entries were compacted, but no snapshot contains them.
    #[error("the Raft log was compacted up to entry {base}, but no snapshot exists")]
    NoSnapshot {
        /// The entry before the log's first.
        base: EntryId,
    },
    /// There is a snapshot, but no log.
    #[error("snapshot {snapshot} exists but the WAL is missing, so the node's Raft vote has been lost")]
    NoLog {
        /// The snapshot.
        snapshot: EntryId,
    },
    /// Entries are missing between the snapshot and the log.
    #[error(
        "log entries are missing: the latest snapshot ends at entry {snapshot}, but the Raft log starts \
         after entry {base}"
    )]
    Gap {
        /// The snapshot.
        snapshot: EntryId,
        /// The entry before the log's first.
        base: EntryId,
    },
    /// The log and the snapshot have different committed entries at the same index.
    #[error(
        "term mismatch: the snapshot ends at entry {snapshot}, but the Raft log starts after entry \
         {base}, so one of them belongs to a different Raft group"
    )]
    Terms {
        /// The snapshot.
        snapshot: EntryId,
        /// The entry before the log's first.
        base: EntryId,
    },
    /// An older copy of the directory was written over it, and newer files remain.
    #[error(
        "the data directory contains a mix of old and new files: an older copy (at log index {copy}) was \
         restored over it, but newer files such as {file} remain. To use the older copy, move this \
         directory elsewhere and restore the copy into an empty directory"
    )]
    Mixture {
        /// The commit index of the older copy.
        copy: Index,
        /// The file that proves a newer state.
        file: String,
    },
    /// Another data directory was copied over this one.
    #[error(
        "files from two different data directories are mixed together (for example, {} and {}). To \
         restore a copy, move this directory elsewhere and restore the copy into an empty directory",
        files[0],
        files[1]
    )]
    TwoDirectories {
        /// One file of each directory.
        files: [String; 2],
    },
    /// The only watermark belongs to other data. The files do not show which of two causes applies.
    #[error(
        "files from two different data directories may be mixed together: {file} does not match this \
         member's data. If you copied another data directory over this one, move this directory elsewhere \
         and restore the copy into an empty directory. If instead the file was left behind when release \
         0.2.1 replaced this member's data after a rollback, delete that file"
    )]
    ForeignWatermark {
        /// The name of the watermark.
        file: String,
    },
    /// The directory was in use, and its log is wholly or partly missing.
    #[error(
        "the data directory is incomplete: WAL files are missing from the wal subdirectory because they \
         were deleted or a copy operation was interrupted"
    )]
    Incomplete,
}

/// Applies the table above, row by row.
pub(super) fn reconcile(log: Option<&RecoveredGroup>, snapshot: EntryId) -> Result<LogAction, Contradiction> {
    let Some(log) = log else {
        return match snapshot.index {
            Index::ZERO => Ok(LogAction::Keep),
            _ => Err(Contradiction::NoLog { snapshot }),
        };
    };
    let base = entry_id(log.base);
    if snapshot.index < base.index {
        return Err(match snapshot.index {
            Index::ZERO => Contradiction::NoSnapshot { base },
            _ => Contradiction::Gap { snapshot, base },
        });
    }
    if snapshot.index == base.index && snapshot.term != base.term {
        return Err(Contradiction::Terms { snapshot, base });
    }
    match term_at(log, snapshot.index) {
        Some(term) if term == snapshot.term => Ok(LogAction::Keep),
        Some(_) | None => Ok(LogAction::Reset),
    }
}

/// The last entry that `log` has after a snapshot, or the snapshot's own id if there is none.
///
/// # Errors
/// If the log is missing, or lacks entries between the two.
pub fn last_after(log: Option<&RecoveredGroup>, snapshot: EntryId) -> Result<EntryId, Contradiction> {
    let action = reconcile(log, snapshot)?;
    Ok(match (log, action) {
        (Some(log), LogAction::Keep) => entry_id(log.last),
        (None, _) | (_, LogAction::Reset) => snapshot,
    })
}

/// True if `snapshot` has another entry where the log has a committed one. Then a leader that lacks committed entries
/// has sent it, and the core has refused it. To reset the log to it could destroy the last copy of those entries.
pub(super) fn lacks_committed(log: &RecoveredGroup, committed: Index, snapshot: EntryId) -> bool {
    snapshot.index >= entry_id(log.base).index
        && snapshot.index <= committed
        && term_at(log, snapshot.index).is_some_and(|term| term != snapshot.term)
}

/// The term of the log's entry at `index`, or `None` beyond its end.
fn term_at(log: &RecoveredGroup, index: Index) -> Option<Term> {
    if index.0 > log.last.index {
        return None;
    }
    let run = log.terms.iter().rev().find(|run| run.index <= index.0);
    // Only the base comes before the first run.
    Some(Term(run.unwrap_or(&log.base).term))
}

pub(super) fn entry_id(id: LogId) -> EntryId {
    EntryId::new(Index(id.index), Term(id.term))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64, term: u64) -> LogId {
        LogId { index, term }
    }

    /// Entries 11..=20 after base 10@2: terms 2 to 15, then 4.
    fn log() -> RecoveredGroup {
        RecoveredGroup {
            state: None,
            base: id(10, 2),
            last: id(20, 4),
            terms: vec![id(11, 2), id(16, 4)],
        }
    }

    fn snapshot(index: u64, term: u64) -> EntryId {
        entry_id(id(index, term))
    }

    #[test]
    fn the_table_row_by_row() {
        let new = RecoveredGroup {
            base: id(0, 0),
            last: id(2, 1),
            terms: vec![id(1, 1)],
            state: None,
        };
        let keep = Ok(LogAction::Keep);
        let reset = Ok(LogAction::Reset);
        assert_eq!(reconcile(None, EntryId::ZERO), keep);
        assert_eq!(reconcile(Some(&new), EntryId::ZERO), keep);
        let refused = reconcile(Some(&log()), EntryId::ZERO);
        assert!(matches!(refused, Err(Contradiction::NoSnapshot { .. })));
        let refused = reconcile(None, snapshot(5, 1));
        assert!(matches!(refused, Err(Contradiction::NoLog { .. })));
        let refused = reconcile(Some(&log()), snapshot(9, 2));
        assert!(matches!(refused, Err(Contradiction::Gap { .. })));
        assert_eq!(reconcile(Some(&log()), snapshot(10, 2)), keep);
        let refused = reconcile(Some(&log()), snapshot(10, 1));
        assert!(matches!(refused, Err(Contradiction::Terms { .. })));
        assert_eq!(reconcile(Some(&log()), snapshot(15, 2)), keep);
        assert_eq!(reconcile(Some(&log()), snapshot(16, 4)), keep);
        assert_eq!(reconcile(Some(&log()), snapshot(20, 4)), keep);
        assert_eq!(reconcile(Some(&log()), snapshot(15, 3)), reset);
        assert_eq!(reconcile(Some(&log()), snapshot(20, 5)), reset);
        assert_eq!(reconcile(Some(&log()), snapshot(21, 4)), reset);
    }
}
