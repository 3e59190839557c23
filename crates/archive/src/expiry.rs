//! Deletes bases and logs, in an order that leaves no damage if it is interrupted. `base_manager` decides which have expired.

use std::ops::Range;

use crate::archive::{Archive, Base, Tip};
use crate::bucket::{BucketError, Object};
use crate::error::ArchiveError;
use crate::head::Head;
use crate::names::{Lineage, NUMBER_LIMIT};

impl Archive {
    /// The lineages that may expire, the oldest first, and their bases: this one, and the cluster's closed ones before it.
    pub(crate) fn expirable(&self, head: &Head) -> Result<(Vec<Lineage>, Vec<Base>), ArchiveError> {
        let (own, tips) = (head.lineage, self.tips(&self.lineages()?)?);
        let last = tips.iter().find(|tip| tip.lineage == own).and_then(Tip::object);
        let related = tips
            .iter()
            .rev()
            .filter(|tip| last.is_some_and(|it| tip.is_of(&it.writer)));
        let (mut lineages, mut bases) = (Vec::new(), Vec::new());
        // Nothing expires while a copy of the cluster writes here too: both need the history from before the fork.
        if related.clone().all(|tip| tip.is_open == (tip.lineage == own)) && self.has_head(head)? {
            lineages.extend(related.map(|tip| tip.lineage).filter(|lineage| *lineage <= own));
        }
        for lineage in &lineages {
            bases.extend(self.bases(*lineage)?);
        }
        Ok((lineages, bases))
    }

    pub(crate) fn delete_before(&self, kept: &Base, head: &Head) -> Result<(), ArchiveError> {
        let (_, bases) = self.expirable(head)?;
        let is_kept = |base: &Base| base.name == kept.name && base.end().is_ok();
        let Some(at) = bases.iter().position(is_kept) else {
            return Ok(());
        };
        bases[..at].iter().try_for_each(|base| self.delete_base(base))
    }

    /// Deletes one folder of the logs before the first of the `kept` bases. Returns false if there is nothing left.
    pub(crate) fn delete_logs(&self, lineages: &[Lineage], kept: &[Base]) -> Result<bool, ArchiveError> {
        let first = kept[0].name.lineage;
        for lineage in lineages.iter().filter(|lineage| **lineage < first) {
            if self.delete_log(*lineage, 0..NUMBER_LIMIT)? {
                return Ok(true);
            }
        }
        // A later base can name an earlier log object, if its writer was behind. The object before the earliest one
        // stays too: it may be the end of the log. And object 0 keeps a late writer from claiming the lineage again.
        let later = kept.iter().filter(|base| base.name.lineage == first);
        let needed = later.map(|base| base.name.log.object).min().unwrap_or(0);
        self.delete_log(first, 1..needed.saturating_sub(1).max(1))
    }

    /// Deletes a base, its metadata first, so that an interruption leaves it unfinished rather than damaged.
    pub(crate) fn delete_base(&self, base: &Base) -> Result<(), ArchiveError> {
        let mut objects = base.pieces.values().rev();
        objects
            .next()
            .map_or(Ok(()), |end| self.delete_and_confirm(end))?;
        Ok(self
            .bucket
            .delete(&Vec::from_iter(objects.map(|it| it.name.clone())))?)
    }

    /// Deletes an object and verifies that it is gone, so that an ignored deletion is not silently retried forever.
    fn delete_and_confirm(&self, object: &Object) -> Result<(), ArchiveError> {
        self.bucket.delete(std::slice::from_ref(&object.name))?;
        let (problem, is_lasting) = (NOT_DELETED.to_owned(), false);
        let is_gone = self.bucket.read(std::slice::from_ref(object))? == [None];
        is_gone
            .then_some(())
            .ok_or(BucketError { problem, is_lasting }.into())
    }

    /// Deletes one folder's objects in `numbers`, the newest last, so that a closed lineage stays closed if
    /// interrupted.
    fn delete_log(&self, lineage: Lineage, numbers: Range<u64>) -> Result<bool, ArchiveError> {
        let folders = self.log_folders(lineage)?;
        for first in folders.into_iter().filter(|first| *first < numbers.end) {
            let objects = self.log_folder(lineage, first)?;
            let mut expired = objects.range(numbers.clone()).map(|(_, object)| object);
            if let Some(last) = expired.next_back() {
                self.bucket
                    .delete(&Vec::from_iter(expired.map(|it| it.name.clone())))?;
                self.delete_and_confirm(last)?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

const NOT_DELETED: &str = "expired backup objects are still listed after they were deleted: check the \
    bucket policy and any cache in front of the bucket";
