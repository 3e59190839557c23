//! Reports what a backup can restore, for `quorate backup list` and `quorate backup verify`.
//!
//! A backup has *lineages*, each an uninterrupted history of one cluster, made of full backups and a log. A lineage is
//! *open* until a successor closes it. The report distinguishes three kinds of ranges:
//!
//! - A *span* can be restored.
//! - A *loss* lies within a lineage, and cannot be restored because objects are missing or unreadable.
//! - A *gap* lies between two lineages, and was never backed up.
//!
//! `inventory` collects each lineage's usable objects, and `spans` derives its spans and losses. This file combines the
//! lineages and finds the gaps.
//!
//! Invariants:
//!
//! - A survey only reads, so it can be interrupted, and can run while a cluster writes to the backup.
//! - An unusable object is part of the report, so that it does not hide what remains restorable. A failed request is
//!   an error, because it says nothing about the object.

mod catalog;
mod inventory;
mod sources;
mod spans;

use std::fmt;
use std::time::SystemTime;

use self::inventory::{BackupInventory, Inventory};
use self::spans::add_spans;
use crate::archive::{Archive, ProgressMeter, Watch};
use crate::error::{ArchiveError, Damage};
use crate::names::Lineage;
use crate::objects::Point;

/// A report of the restorable and unrecoverable revision ranges in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The restorable revision ranges, oldest first.
    pub spans: Vec<Span>,
    /// The corrupt or missing objects. Only the first of several consecutive missing objects is listed. Objects
    /// that the supplied keys cannot decrypt are reported once per lineage.
    pub damage: Vec<Damage>,
    /// The revision ranges that cannot be restored, because of the objects in `damage` or because a lineage has log
    /// entries but no full backup.
    pub losses: Vec<Loss>,
    /// The gaps between consecutive lineages. Any writes made during a gap were never backed up.
    pub gaps: Vec<Loss>,
    /// The numbers of the lineages that have not been superseded, excluding those with no readable chunk near the end
    /// of their log. If there is more than one, restoring the latest state requires selecting a lineage.
    pub open: Vec<u64>,
    /// The number of objects in the backup.
    pub objects: u64,
    /// The total size of all objects, in bytes.
    pub bytes: u64,
}

/// A contiguous range of revisions that can all be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The number of the backup lineage (timeline) that the range belongs to.
    pub lineage: u64,
    /// The ID of the cluster that wrote the backup.
    pub cluster: u64,
    /// The earliest restore point in the range.
    pub first: Point,
    /// The latest restore point in the range.
    pub last: Point,
    /// The latest time at which `last` is known to have been the cluster's current state.
    pub until: SystemTime,
    /// The number of full backups in the range.
    pub bases: u64,
}

/// A range of revisions that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The number of the backup lineage (timeline) that the range belongs to.
    pub lineage: u64,
    /// The last usable restore point before the range, if any.
    pub after: Option<Point>,
    /// The first usable restore point after the range, if any.
    pub before: Option<Point>,
}

impl Archive {
    /// Lists the restorable revision ranges. This method relies on object names and reads only a few objects, so it
    /// detects missing objects but can miss corruption.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read, or if the supplied keys cannot decrypt any
    /// restorable data.
    pub fn list(&self) -> Result<Survey, ArchiveError> {
        self.list_of(&self.lineages()?)
    }

    /// Like [`Self::list`], but only for `lineages`, which must be in ascending order.
    pub(crate) fn list_of(&self, lineages: &[Lineage]) -> Result<Survey, ArchiveError> {
        let backup = BackupInventory::list(self, lineages)?;
        build_survey(self, backup)
    }

    /// Like [`Self::list`], but downloads and verifies every object.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::list`], and an error if `watch` cancels the operation. Corruption is
    /// reported in [`Survey::damage`], not as an error.
    pub fn verify(&self, watch: &mut Watch<'_>) -> Result<Survey, ArchiveError> {
        let mut backup = BackupInventory::list(self, &self.lineages()?)?;
        // If the end of no log is readable, the key file may be wrong. This only saves time: `list` reports that error
        // without downloading everything.
        if !backup.lineages.iter().any(Inventory::has_readable_tip) {
            self.list()?;
        }

        let mut meter = ProgressMeter::new(backup.bytes, watch);
        for inventory in &mut backup.lineages {
            inventory.verify(self, &mut meter)?;
        }
        build_survey(self, backup)
    }
}

fn build_survey(archive: &Archive, backup: BackupInventory) -> Result<Survey, ArchiveError> {
    let mut survey = Survey {
        open: backup.open,
        objects: backup.objects,
        bytes: backup.bytes,
        ..Survey::default()
    };
    for mut inventory in backup.lineages {
        add_spans(archive, &mut inventory, &mut survey)?;

        // A key mismatch is an intact object that needs another key file. Only such damage has a `key_error`.
        let (key_mismatches, corrupt_or_missing): (Vec<_>, Vec<_>) =
            inventory.damage.into_iter().partition(Damage::is_key_mismatch);
        survey.damage.extend(corrupt_or_missing);
        // One missing key can affect thousands of objects, which would bury any real corruption.
        survey.damage.extend(key_mismatches.into_iter().take(1));
    }

    // A wrong key file must not look like the loss of the whole backup. If there are spans, only some keys are missing,
    // and the operator needs to see what the others can restore.
    if survey.spans.is_empty()
        && let Some(error) = survey.damage.iter().find_map(Damage::key_error)
    {
        return Err(error);
    }

    assert!(
        survey.spans.is_sorted_by_key(|span| span.lineage),
        "spans must be ordered by lineage"
    );
    for (earlier, later) in survey.spans.iter().zip(survey.spans.iter().skip(1)) {
        if is_gap_between(earlier, later, &survey.open) {
            survey.gaps.push(Loss {
                lineage: later.lineage,
                after: Some(earlier.last),
                before: Some(later.first),
            });
        }
    }

    // The log is followed from several full backups, which can run into the same object.
    survey.damage.sort_by(|a, b| a.object.cmp(&b.object));
    survey.damage.dedup();
    Ok(survey)
}

/// Returns `true` if writes may have been made between two consecutive spans without being backed up.
fn is_gap_between(earlier: &Span, later: &Span, open_lineages: &[u64]) -> bool {
    // A break within one lineage is a loss, and would otherwise be reported twice.
    if earlier.lineage == later.lineage {
        return false;
    }
    // An open lineage has no successor. The later span is a competing history, not its continuation.
    if open_lineages.contains(&earlier.lineage) {
        return false;
    }

    if earlier.cluster == later.cluster {
        // Elapsed time alone is no gap: the cluster may have been idle.
        later.first.revision > earlier.last.revision.saturating_add(1)
    } else {
        // A restore bumps the revision, so only times are comparable between clusters.
        later.first.time > earlier.until
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "backup lineage {} cannot be restored", self.lineage)?;
        match (self.after, self.before) {
            (Some(after), Some(before)) => write!(f, " to any point between {after} and {before}"),
            (Some(after), None) => write!(f, " to any point after {after}"),
            (None, Some(before)) => write!(f, " to any point before {before}"),
            (None, None) => write!(f, " to any point"),
        }
    }
}
