//! Deletes expired backup objects, in an order that is safe to interrupt. `retention` decides which have expired.
//!
//! A *lineage* is one cluster history without gaps, stored as *bases* (full backups) and numbered *log chunks*. The
//! *head* is the last chunk that this leader knows. The *cutoff* is the newest complete base that is older than the
//! retention period. Every restore within that period can start from the cutoff or from a later base. A lineage is
//! *open* until a successor *closes* it. A *clone* is a cluster that runs on copies of this one's data directories.
//!
//! | Step | State after a crash during the step |
//! |---|---|
//! | 1. Read all of the cutoff base. | Unchanged. |
//! | 2. Delete the older bases, oldest first. | One base may be left unfinished, which restores ignore. The others still have their log. |
//! | 3. Delete the chunks that no remaining base needs. | Some unneeded chunks remain. |
//!
//! No progress is stored: the next leader derives the remaining work from a listing.
//!
//! The caller is a leader. It takes a step only while the newest base and its log are verified. It cancels expiry when
//! no usable base remains, or when the members stop agreeing on their backup settings.
//!
//! Invariants:
//!
//! - The cutoff is old both by its timestamp and by the [retention clock](crate::retention_clock), so no system clock
//!   can make history expire early.
//! - Older bases expire only after the cutoff was read successfully. They are the fallback if it is corrupt.
//! - Chunks are deleted only after the bases that need them.
//! - Each step that deletes first confirms that the head is still in the bucket. Otherwise it could delete from
//!   another cluster's backup that has replaced this one.
//!
//! See `docs/internals/design/backup.md`.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use crate::archive::{Archive, Base};
use crate::bucket::{BucketError, Object};
use crate::error::{ArchiveError, or_damage};
use crate::head::Head;
use crate::names::Lineage;
use crate::read_back::{ReadBack, ReadStep};
use crate::retention::{ExpirableLineage, cutoff_position, expirable_lineages, expired_chunks};

/// The outcome of [`Archive::expire`].
pub(crate) enum Expired {
    /// Nothing is left to delete.
    Nothing,
    /// Bases have expired. The caller runs this job to delete them, and then calls again.
    Bases(BaseExpiry),
    /// Expired chunks were deleted, and more may remain.
    Chunks,
}

/// Steps 1 and 2. Dropping the job cancels it.
pub(crate) struct BaseExpiry {
    cutoff: ReadBack,
}

/// The outcome of [`BaseExpiry::step`].
pub(crate) enum ExpiryStep {
    More,
    /// The older bases were deleted, or the job no longer applies.
    Done,
    /// The cutoff was corrupt and was deleted instead. The caller must check whether a usable base remains.
    DeletedCorruptCutoff,
}

/// The lineages from which this leader may delete, and all their bases. Both are sorted oldest first.
struct Expirable {
    lineages: Vec<ExpirableLineage>,
    bases: Vec<Base>,
}

impl BaseExpiry {
    /// Reads one object of the cutoff. After the last one, deletes the older bases.
    pub(crate) fn step(&mut self, archive: &Archive, head: &Head) -> Result<ExpiryStep, ArchiveError> {
        // A failed request or a wrong encryption key is returned as an error, because the base may be intact.
        match or_damage(self.cutoff.step(archive))? {
            Ok(ReadStep::More) => Ok(ExpiryStep::More),
            Ok(ReadStep::AllIntact) => {
                archive.delete_before(self.cutoff.base(), head)?;
                Ok(ExpiryStep::Done)
            }
            Err(_corrupt_or_missing) => {
                // Objects also appear to be missing while the backup volume is unmounted or replaced. `has_head` is
                // then false too: the head's chunk is missing, corrupt or different.
                if !archive.has_head(head)? {
                    return Ok(ExpiryStep::Done);
                }
                // This base cannot be restored. If it stayed, every run would select it as the cutoff again.
                archive.delete_base(self.cutoff.base())?;
                Ok(ExpiryStep::DeletedCorruptCutoff)
            }
        }
    }
}

impl Archive {
    /// Finds the cutoff. Returns a job for steps 1 and 2 if older bases exist, and otherwise does a part of step 3.
    pub(crate) fn expire(
        &self,
        head: &Head,
        now: SystemTime,
        retention: Duration,
    ) -> Result<Expired, ArchiveError> {
        let Expirable { lineages, mut bases } = self.expirable(head)?;
        // Without a cutoff, even the oldest base may be needed to restore a time within the retention period.
        let Some(position) = self.confirmed_cutoff(&bases, head, now, retention)? else {
            return Ok(Expired::Nothing);
        };
        let age = now.duration_since(bases[position].name.point.time);
        assert!(
            age.is_ok_and(|age| age >= retention),
            "the cutoff {:?} must predate the retention period of {retention:?}",
            bases[position].name
        );

        if position == 0 {
            // No base precedes the cutoff, so earlier chunks are useless whether or not the cutoff is intact.
            return self.delete_logs(&lineages, &bases);
        }
        let cutoff = ReadBack::new(bases.swap_remove(position));
        Ok(Expired::Bases(BaseExpiry { cutoff }))
    }

    /// Returns the position of the newest base that is older than `retention` by both clocks.
    fn confirmed_cutoff(
        &self,
        mut bases: &[Base],
        head: &Head,
        now: SystemTime,
        retention: Duration,
    ) -> Result<Option<usize>, ArchiveError> {
        while let Some(position) = cutoff_position(bases, now, retention) {
            // A base records no reading, so the first chunk after it stands in for it. That can only make it younger.
            let name = bases[position].name;
            let age = self
                .chunk(name.lineage, name.log.object)?
                .and_then(|chunk| head.retention_time.duration_since(chunk.retention_time()).ok());
            if age.is_some_and(|age| age >= retention) {
                return Ok(Some(position));
            }
            bases = &bases[..position];
        }
        Ok(None)
    }

    /// Lists what this leader may delete from. The result is empty if its ownership of the backup is in doubt.
    fn expirable(&self, head: &Head) -> Result<Expirable, ArchiveError> {
        let tips = self.tips(&self.lineages()?)?;
        let mut lineages = Vec::new();
        // The candidates are the head's lineage and those before it. `None` means that another writer has closed the
        // head's lineage, or that a clone of this cluster has an open one and may need the same history.
        if let Some(candidates) = expirable_lineages(head.lineage, &tips)
            && self.has_head(head)?
        {
            lineages = candidates;
        }

        let mut bases = Vec::new();
        for expirable in &lineages {
            bases.extend(self.bases(expirable.lineage)?);
        }
        Ok(Expirable { lineages, bases })
    }

    /// Step 2.
    fn delete_before(&self, cutoff: &Base, head: &Head) -> Result<(), ArchiveError> {
        // Step 1 can take minutes. In that time the cutoff may have lost an object, or this leader its ownership.
        let bases = self.expirable(head)?.bases;
        // `end` succeeds only if all of a base's objects are listed.
        let is_complete_cutoff = |base: &Base| base.name == cutoff.name && base.end().is_ok();
        let Some(position) = bases.iter().position(is_complete_cutoff) else {
            return Ok(());
        };

        for base in &bases[..position] {
            self.delete_base(base)?;
        }
        Ok(())
    }

    /// Step 3, for one directory of chunks. `kept` contains all remaining bases, starting with the cutoff.
    fn delete_logs(&self, lineages: &[ExpirableLineage], kept: &[Base]) -> Result<Expired, ArchiveError> {
        let cutoff = kept.first().expect("the cutoff is always kept");
        assert!(
            cutoff.end().is_ok(),
            "log chunks expire only before a complete base"
        );
        let cutoff_lineage = cutoff.name.lineage;

        // Earlier lineages have no base left, so none of their chunks can be replayed. The cutoff's lineage and later
        // ones hold the retained history, and must not be deleted whole.
        for earlier in lineages.iter().filter(|it| it.lineage < cutoff_lineage) {
            if let Expired::Chunks = self.delete_log(earlier.lineage, 0..earlier.kept_from)? {
                return Ok(Expired::Chunks);
            }
        }
        self.delete_log(cutoff_lineage, expired_chunks(cutoff_lineage, kept))
    }

    /// Deletes the chunks in `numbers` from the oldest directory that has any. The limit keeps each step short.
    fn delete_log(&self, lineage: Lineage, numbers: Range<u64>) -> Result<Expired, ArchiveError> {
        let directory_starts = self.log_directories(lineage)?;
        // `start` is the lowest chunk number that a directory can hold. The filter only saves listings.
        for start in directory_starts.into_iter().filter(|start| *start < numbers.end) {
            let chunks = self.log_directory(lineage, start)?;
            let mut expired = chunks.range(numbers.clone()).map(|(_, chunk)| chunk);
            // A directory can outlast its expired chunks: chunk 0 of the cutoff's lineage is kept. Stopping here would
            // keep the later directories from ever expiring.
            // Creating chunk 0 claims a lineage, so deleting it would let a delayed writer claim the lineage again.
            let Some(newest) = expired.next_back() else {
                continue;
            };

            // The newest chunk may be the one that marks the lineage as closed. If a crash left only older chunks,
            // the lineage would appear to be in use, which blocks expiry and makes restores ambiguous.
            self.delete_in_any_order(expired)?;
            self.delete_and_confirm(newest)?;
            return Ok(Expired::Chunks);
        }
        Ok(Expired::Nothing)
    }

    /// Deletes a base. The object that marks it as finished sorts last and is deleted first, so a crash leaves an
    /// unfinished base rather than a finished one with missing parts.
    pub(crate) fn delete_base(&self, base: &Base) -> Result<(), ArchiveError> {
        let mut objects = base.pieces.values().rev();
        if let Some(last) = objects.next() {
            self.delete_and_confirm(last)?;
        }
        self.delete_in_any_order(objects)
    }

    fn delete_in_any_order<'a>(&self, objects: impl Iterator<Item = &'a Object>) -> Result<(), ArchiveError> {
        let names = Vec::from_iter(objects.map(|object| object.name.clone()));
        Ok(self.bucket.delete(&names)?)
    }

    /// Deletes an object and confirms that it is gone. With a bucket that ignores deletions, expiry would otherwise
    /// repeat forever without reporting an error.
    fn delete_and_confirm(&self, object: &Object) -> Result<(), ArchiveError> {
        self.bucket.delete(std::slice::from_ref(&object.name))?;

        // `read` returns `None` for an object that does not exist.
        let is_gone = self.bucket.read(std::slice::from_ref(object))? == [None];
        if !is_gone {
            return Err(ArchiveError::Bucket(BucketError {
                problem: NOT_DELETED.to_owned(),
                is_lasting: false,
            }));
        }
        Ok(())
    }
}

const NOT_DELETED: &str = "expired backup objects are still listed after they were deleted: check the \
    bucket policy and any cache in front of the bucket";
