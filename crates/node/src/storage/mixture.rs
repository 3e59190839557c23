//! Refuses a data directory whose files come from two different states.
//!
//! Each file of such a directory is valid, and a snapshot ahead of the log also occurs after a crash. So the evidence
//! is the [`Watermark`]:
//!
//! | found | decision |
//! |---|---|
//! | watermarks of two incarnations | refused: another member's directory was copied over this one |
//! | a watermark ahead of `PROGRESS`, and data that ends exactly where `PROGRESS` records a clean stop | used: the older copy has replaced all later data |
//! | any other watermark ahead of `PROGRESS` | refused |
//! | no `PROGRESS`, and a log that ends before the watermark | refused: the copy is incomplete |

use std::path::Path;
use std::sync::Arc;

use quorate_raft::{EntryId, GroupId, Index};
use quorate_wal::{Disk, RecoveredGroup};

use super::progress::Recorded;
use super::recovery::{entry_id, last_after};
use super::watermark::Watermark;
use super::{Contradiction, Snapshots, StorageError, WAL_DIR, identity};

/// Refuses a directory over which another copy was written. Changes nothing.
///
/// # Errors
/// [`StorageError::Recovery`] for such a directory, or an error of the disk.
pub fn refuse_mixture(disk: &Arc<dyn Disk>, directory: &str, group: GroupId) -> Result<(), StorageError> {
    match find_contradiction(disk, group)? {
        Some(source) => Err(StorageError::Recovery {
            directory: directory.to_owned(),
            source,
        }),
        None => Ok(()),
    }
}

fn find_contradiction(disk: &Arc<dyn Disk>, group: GroupId) -> Result<Option<Contradiction>, StorageError> {
    let mut watermarks = Watermark::all(disk.as_ref())?;
    watermarks.retain(|watermark| !watermark.is_of_setup());
    let Some(highest) = watermarks.iter().max_by_key(|watermark| watermark.committed) else {
        return Ok(None);
    };
    if let Some(other) = watermarks
        .iter()
        .find(|other| other.incarnation != highest.incarnation)
    {
        return Ok(Some(Contradiction::TwoDirectories {
            files: [highest.name(), other.name()],
        }));
    }
    let Some(recorded) = Recorded::read(disk.as_ref(), highest.incarnation)? else {
        let is_short = highest.committed > Index::ZERO
            && read_log(disk, group).is_some_and(|log| log.last.index < highest.committed.0);
        return Ok(is_short.then_some(Contradiction::Incomplete));
    };
    let Some(ahead) = watermarks
        .iter()
        .find(|found| found.is_ahead_of(recorded.watermark))
    else {
        return Ok(None);
    };
    let newest = Snapshots::of(Arc::clone(disk)).ids()?.pop().unwrap_or_default();
    let is_exact = recorded
        .ended
        .zip(read_log(disk, group))
        .is_some_and(|(ended, log)| ends_at(&log, newest, ended));
    if is_exact {
        return Ok(None);
    }
    let file = ahead.name();
    let owner = identity::owner(disk.as_ref());
    if owner.is_some_and(|owner| owner.incarnation != ahead.incarnation) {
        return Ok(Some(Contradiction::ForeignWatermark { file }));
    }
    let copy = recorded.watermark.committed;
    Ok(Some(Contradiction::Mixture { copy, file }))
}

/// True if the log ends at `ended`, and the snapshot neither goes beyond the log nor contradicts it.
fn ends_at(log: &RecoveredGroup, snapshot: EntryId, ended: EntryId) -> bool {
    entry_id(log.last) == ended && last_after(Some(log), snapshot) == Ok(ended)
}

/// Returns `None` if the log is missing or corrupt, which opening it reports.
fn read_log(disk: &Arc<dyn Disk>, group: GroupId) -> Option<RecoveredGroup> {
    let mut log = quorate_wal::read_log(Arc::clone(disk), Path::new(WAL_DIR)).ok()?;
    if log.damage.is_some() {
        return None;
    }
    log.recovered.groups.remove(&group.0)
}
