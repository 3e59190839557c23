//! Finds out which spans of history an archive can restore, from its listings or by reading every object.

mod inventory;
mod spans;

use std::fmt;
use std::time::SystemTime;

use self::inventory::Inventory;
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
    /// The numbers of the lineages that have not been superseded. If there is more than one, restoring the latest
    /// state requires selecting a lineage.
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

    pub(crate) fn list_of(&self, lineages: &[Lineage]) -> Result<Survey, ArchiveError> {
        let (inventory, survey) = self.inventory(lineages)?;
        self.survey(inventory, survey)
    }

    /// Like [`Self::list`], but downloads and verifies every object.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::list`], and an error if `watch` cancels the operation. Corruption is
    /// reported in [`Survey::damage`], not as an error.
    pub fn verify(&self, watch: &mut Watch<'_>) -> Result<Survey, ArchiveError> {
        let (mut all, survey) = self.inventory(&self.lineages()?)?;
        if all.iter().all(|inventory| inventory.tip.is_none()) {
            // Report a wrong key file before downloading the whole backup.
            self.list()?;
        }
        let mut meter = ProgressMeter::new(survey.bytes, watch);
        for inventory in &mut all {
            self.read_all(inventory, &mut meter)?;
            self.forget_expired(inventory)?;
        }
        self.survey(all, survey)
    }

    fn survey(&self, all: Vec<Inventory>, mut survey: Survey) -> Result<Survey, ArchiveError> {
        for mut inventory in all {
            self.add_spans(&mut inventory, &mut survey)?;
            // One missing key can affect thousands of objects.
            let (locked, damaged): (Vec<_>, Vec<_>) =
                inventory.damage.into_iter().partition(Damage::is_key_mismatch);
            survey.damage.extend(damaged);
            survey.damage.extend(locked.into_iter().take(1));
        }
        if survey.spans.is_empty()
            && let Some(error) = survey.damage.iter().find_map(Damage::key_error)
        {
            return Err(error);
        }
        for (earlier, later) in survey.spans.iter().zip(survey.spans.iter().skip(1)) {
            let is_apart = match earlier.cluster == later.cluster {
                true => later.first.revision > earlier.last.revision.saturating_add(1),
                false => later.first.time > earlier.until,
            };
            if is_apart && earlier.lineage < later.lineage && !survey.open.contains(&earlier.lineage) {
                let (lineage, after, before) = (later.lineage, Some(earlier.last), Some(later.first));
                survey.gaps.push(Loss {
                    lineage,
                    after,
                    before,
                });
            }
        }
        survey.damage.sort_by(|a, b| a.object.cmp(&b.object));
        survey.damage.dedup();
        Ok(survey)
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
