//! Finds out whether a restore would still give the latest state of a lineage, and whether a second history has begun.
//! A *lineage* is one cluster's history without a gap: after a gap, the same cluster begins another.
//!
//! A check lists every object that such a restore needs, and the [`Verifier`] reads those that are new or have changed.

use std::time::{Duration, SystemTime};

use quorate_raft::Index;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::names::{BaseName, Lineage};
use crate::objects::{Point, distance};
use crate::policy::Policy;
use crate::verifier::{Verification, VerifiedBackup, Verifier};

/// The result of a check.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) lineage: Lineage,
    /// The times of this check, and of the first one of this leader.
    at: SystemTime,
    pub(crate) first: SystemTime,
    /// The last entry of the head. `None` while objects remain to be verified, as after a new base.
    last: Option<Index>,
    /// The objects that were found restorable, for the next leader.
    pub(crate) verified: Option<VerifiedBackup>,
    /// The bases that existed when the latest state was last found unrestorable. They are not read again.
    rejected: Vec<BaseName>,
    /// True if requests cost nothing, so that an idle cluster checks as often as a busy one.
    requests_are_free: bool,
    /// The newest base from which the log leads to the head, and its bytes. Without one, a new base is due.
    pub(crate) base: Option<(BaseName, u64)>,
    /// The last state that can be restored while there is no such base.
    pub(crate) limit: Option<Point>,
    lineages: Vec<Lineage>,
    /// Another lineage that is open. Health then warns that two clusters share the backup.
    pub(crate) rival: Option<Lineage>,
    /// The time of the last search for a rival.
    searched: SystemTime,
}

impl Check {
    /// True if it is time for the next check.
    pub(crate) fn is_due(&self, head: &Head, now: SystemTime, policy: &Policy) -> bool {
        let age = distance(now, self.at);
        age >= policy.check_every
            || self
                .last
                .is_none_or(|last| (head.last > last || self.requests_are_free) && age >= BUSY_CHECK_EVERY)
    }

    /// True if the entries up to `head` count as safe: restorable from the backup.
    pub(crate) fn covers(&self, head: &Head, now: SystemTime) -> bool {
        let is_recent = |last| head.last <= last || distance(now, self.at) < TRUSTED_FOR;
        self.lineage == head.lineage && self.base.is_some() && self.last.is_some_and(is_recent)
    }

    /// True if there is a base, but it or its log has not been read completely yet.
    pub(crate) fn is_verifying(&self) -> bool {
        self.last.is_none()
    }

    /// Records a new base. It counts after the next check, which rereads the log objects written during its upload.
    pub(crate) fn note_base(&mut self, base: BaseName, bytes: u64) {
        (self.base, self.last) = (Some((base, bytes)), None);
        // The base may have been listed while the request that finished it appeared to have failed.
        self.rejected.retain(|rejected| *rejected != base);
    }
}

impl Archive {
    /// Checks the lineage of `head`. Returns `None` if that is no longer its end. `inherited` is what an earlier leader
    /// has verified.
    pub(crate) fn check(
        &self,
        head: &Head,
        now: SystemTime,
        last: Option<&Check>,
        verifier: &mut Verifier,
        inherited: Option<VerifiedBackup>,
    ) -> Result<Option<Check>, ArchiveError> {
        let (lineage, next) = (head.lineage, head.next.object);
        let (lineages, mut bases) = (self.lineages()?, self.bases(lineage)?);
        if bases.iter().any(|base| base.is_beyond(head.last, next)) {
            return Ok(None);
        }
        bases.retain(|base| base.end().is_ok());
        let mut rejected = last.map(|last| last.rejected.clone()).unwrap_or_default();
        // A restore begins with the newest base too.
        let mut base = bases.iter().rfind(|base| !rejected.contains(&base.name));
        let from = base.map_or(next, |base| base.name.log.object);
        let log = self.log(lineage, from.min(next - 1)..next)?;
        if !log.contains_key(&(next - 1)) {
            return Ok(None);
        }
        if let (None, Some(base), Some(inherited)) = (last, base, inherited) {
            verifier.inherit(self, base, &log, inherited);
        }
        let verification = match base {
            Some(base) => verifier.verify(self, base, &log, head)?,
            None => Verification::Missing,
        };
        // Listings show how far a restore gets only if no listed object is invalid.
        let is_listing_reliable =
            verification == Verification::Missing && (base.is_some() || bases.is_empty());
        let limit = match last.filter(|last| last.base.is_none()) {
            Some(last) => last.limit,
            None if is_listing_reliable => self.last_restorable(lineage, &lineages)?,
            None => None,
        };
        if matches!(verification, Verification::Missing | Verification::Invalid) {
            base = None;
            rejected = bases.iter().map(|base| base.name).collect();
        }
        // A rival usually creates a lineage. But replacing the object that closed an old lineage also reopens that one.
        let recent_search = last.filter(|last| {
            last.lineages == lineages && last.rival.is_none() && distance(now, last.searched) < SEARCH_EVERY
        });
        let rival = match recent_search {
            Some(_) => None,
            None => self.rival_of(lineage, &lineages)?,
        };
        Ok(Some(Check {
            lineage,
            at: now,
            first: last.map_or(now, |last| last.first),
            last: (verification != Verification::Incomplete).then_some(head.last),
            verified: (verification == Verification::Restorable).then(|| verifier.summary(self)),
            rejected,
            requests_are_free: self.bucket.is_file_system(),
            base: base.map(|base| (base.name, base.bytes())),
            limit,
            lineages,
            rival,
            searched: recent_search.map_or(now, |last| last.searched),
        }))
    }

    /// An open lineage other than `own`.
    fn rival_of(&self, own: Lineage, lineages: &[Lineage]) -> Result<Option<Lineage>, ArchiveError> {
        if lineages.len() == 1 {
            return Ok(None);
        }
        let mut open = self.tips(lineages)?.into_iter().filter(|tip| tip.is_open);
        Ok(open.find(|tip| tip.lineage != own).map(|tip| tip.lineage))
    }

    /// The last state that a restore can give of a lineage, or else of the one before it.
    fn last_restorable(&self, lineage: Lineage, lineages: &[Lineage]) -> Result<Option<Point>, ArchiveError> {
        let end = lineages.partition_point(|other| *other <= lineage);
        match self.list_of(&lineages[end.saturating_sub(2)..end]) {
            Ok(survey) => Ok(survey.spans.last().map(|span| span.last)),
            Err(error @ ArchiveError::Bucket(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }
}

/// The interval of the checks while there are writes.
const BUSY_CHECK_EVERY: Duration = Duration::from_secs(15);
/// A check older than this makes no further writes safe. With the 10 seconds of tolerated lag, health warns after 30.
const TRUSTED_FOR: Duration = Duration::from_secs(20);
/// The interval at which checks also read the ends of the other lineages.
const SEARCH_EVERY: Duration = Duration::from_secs(60);
