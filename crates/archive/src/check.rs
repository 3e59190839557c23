//! Checks periodically that the latest uploaded state can still be restored, and that no other cluster is writing to
//! the backup location. A successful upload is not enough, because objects can be deleted or replaced afterward.
//!
//! A *lineage* is one cluster history without gaps, stored as *bases* (full backups) and numbered *log chunks*. It is
//! *open* until a successor closes it. The *head* is the last chunk that this leader knows. A write is *safe* if it can
//! be restored. A check lists the newest base and the chunks from there to the head, and the [`Verifier`] reads those
//! that are new or have changed.
//!
//! `head.last` is the index of the last uploaded entry, and `head.next.object` is the number of the next chunk. A
//! [`Verification`] is `Restorable`, `Incomplete` (objects remain to be read), `Missing` (an object is absent, and
//! those before it are intact) or `Invalid` (an object is unreadable or belongs to another history).
//!
//! Invariants:
//!
//! - A write is reported as safe only if a successful check included it, or started less than [`TRUSTED_FOR`] earlier.
//! - After verification has failed, the checks that build on that result accept only a new base.
//! - A check never modifies the bucket, and a failed request produces no result.
//!
//! See `docs/internals/design/backup.md`.

use std::time::{Duration, SystemTime};

use quorate_raft::Index;

use crate::archive::{Archive, Base};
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
    /// When this check started.
    at: SystemTime,
    /// When the first of this leader's consecutive checks of the lineage started.
    pub(crate) first: SystemTime,
    /// The last entry that the check included. `None` while objects remain to be verified.
    checked_through: Option<Index>,
    /// Identifies the objects found to be restorable, so that the next leader need not read them again.
    pub(crate) verified: Option<VerifiedBackup>,
    /// The bases that existed when verification last failed. They are not read again.
    rejected: Vec<BaseName>,
    /// Whether the backup is on a file system, where an idle cluster can check as often as a busy one.
    requests_are_free: bool,
    /// `None` if there is no usable base, in which case the leader uploads one.
    pub(crate) base: Option<CurrentBase>,
    /// While there is no usable base, the last state that is known to be restorable. `None` then means that no write
    /// counts as safe. The field is ignored while there is a base.
    pub(crate) limit: Option<Point>,
    rival_search: RivalSearch,
}

/// The base from which a restore of the latest state would start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CurrentBase {
    pub(crate) name: BaseName,
    pub(crate) bytes: u64,
}

/// The result of a search for a *rival*: another open lineage, which indicates a second cluster.
#[derive(Clone, Debug)]
struct RivalSearch {
    at: SystemTime,
    lineages: Vec<Lineage>,
    rival: Option<Lineage>,
}

impl Check {
    /// Whether the next check is due. `distance` is an absolute difference, so a check also ages if the clock is set
    /// back.
    pub(crate) fn is_due(&self, head: &Head, now: SystemTime, policy: &Policy) -> bool {
        // No write becomes safe until verification is complete.
        let Some(checked_through) = self.checked_through else {
            return true;
        };
        let age = distance(now, self.at);

        // New writes need a recent check to become safe. An idle cluster's backup can also lose objects, but it is
        // checked less often if requests are billed.
        let checks_often = head.last > checked_through || self.requests_are_free;
        age >= policy.check_every || (checks_often && age >= BUSY_CHECK_EVERY)
    }

    /// Whether this check justifies reporting the entries up to `head` as safe.
    pub(crate) fn covers(&self, head: &Head, now: SystemTime) -> bool {
        // Chunks can be replayed only on top of a base of the same lineage.
        let has_base = self.lineage == head.lineage && self.base.is_some();
        // An object that has not been read yet may be invalid.
        let Some(checked_through) = self.checked_through else {
            return false;
        };

        // Checking after every chunk would cost too much. Without the time limit, though, new writes would still be
        // reported as safe while checks fail or hang. Included entries need no time limit, because the check has
        // verified them.
        let is_included = head.last <= checked_through;
        let is_recent = distance(now, self.at) < TRUSTED_FOR;
        has_base && (is_included || is_recent)
    }

    /// Whether there is a base that, together with its log, has not been read completely yet.
    pub(crate) fn is_verifying(&self) -> bool {
        self.checked_through.is_none()
    }

    /// Another open lineage at the same backup location.
    pub(crate) fn rival(&self) -> Option<Lineage> {
        self.rival_search.rival
    }

    /// Records a base that this leader has just finished.
    pub(crate) fn note_base(&mut self, base: CurrentBase) {
        assert_eq!(
            base.name.lineage, self.lineage,
            "the base must belong to the checked lineage"
        );
        self.base = Some(base);
        // The chunks written during the upload have not been verified against this base.
        self.checked_through = None;
        // A check may have listed and rejected the base while the request that finished it appeared to have failed.
        self.rejected.retain(|rejected| *rejected != base.name);
    }
}

impl CurrentBase {
    pub(crate) fn of(base: &Base) -> Self {
        Self {
            name: base.name,
            bytes: base.bytes(),
        }
    }
}

impl RivalSearch {
    /// Whether the result can be reused, which saves reading the end of every lineage.
    fn is_current(&self, lineages: &[Lineage], now: SystemTime) -> bool {
        // A rival usually creates a lineage.
        let has_same_lineages = self.lineages == lineages;
        // But an old lineage also reopens if its closing chunk is replaced.
        let is_recent = distance(now, self.at) < SEARCH_EVERY;
        // A known rival is always checked again, so that the warning ends promptly.
        has_same_lineages && is_recent && self.rival.is_none()
    }
}

impl Archive {
    /// Checks the lineage of `head`. Returns `None` if the bucket contradicts `head`, in which case the leader must
    /// find the end of the log again. `inherited` identifies the objects that an earlier leader verified. The caller
    /// guarantees that `previous` and `verifier` belong to the same lineage and term of leadership.
    pub(crate) fn check(
        &self,
        head: &Head,
        now: SystemTime,
        previous: Option<&Check>,
        verifier: &mut Verifier,
        inherited: Option<VerifiedBackup>,
    ) -> Result<Option<Check>, ArchiveError> {
        let lineage = head.lineage;
        let lineages = self.lineages()?;
        let mut bases = self.bases(lineage)?;
        // `is_beyond` holds for a finished base that refers to a later entry or chunk than `head`. A base is finished
        // only after the log has reached it, so `head` is outdated or the end of the log was deleted.
        if bases
            .iter()
            .any(|base| base.is_beyond(head.last, head.next.object))
        {
            return Ok(None);
        }

        // Like a restore, start from the newest base that has all its objects. The verifier reads only listed
        // objects, so it would accept an interrupted upload as restorable.
        bases.retain(|base| base.end().is_ok());
        let mut rejected = previous.map(|check| check.rejected.clone()).unwrap_or_default();
        let mut base = bases.iter().rfind(|base| !rejected.contains(&base.name));

        // The head is listed even if the base does not need it, to detect that the end of the log was deleted.
        let first_needed = base.map_or(head.next.object, |base| base.name.log.object);
        let log = self.log(
            lineage,
            first_needed.min(head.last_chunk_number())..head.next.object,
        )?;
        if !log.contains_key(&head.last_chunk_number()) {
            return Ok(None);
        }

        let verification = match base {
            Some(base) => {
                // After the first check, this leader's own results take precedence.
                if previous.is_none()
                    && let Some(inherited) = inherited
                {
                    verifier.inherit(self, base, &log, inherited);
                }
                verifier.verify(self, base, &log, head)?
            }
            // The base itself is the missing object: none is complete, or all were rejected.
            None => Verification::Missing,
        };

        let limit = match previous {
            // The limit was determined when the loss was detected, and cannot advance without a new base.
            Some(previous) if previous.base.is_none() => previous.limit,
            _ if listing_shows_limit(verification, base, &bases) => {
                self.last_restorable(lineage, &lineages)?
            }
            // Either the base is usable and no limit applies, or no state is known to be restorable.
            _ => None,
        };
        // Older bases depend on the same chunks and more. A new base repairs the backup whichever object is at fault.
        if matches!(verification, Verification::Missing | Verification::Invalid) {
            base = None;
            rejected = bases.iter().map(|base| base.name).collect();
        }

        let rival_search = match previous {
            Some(previous) if previous.rival_search.is_current(&lineages, now) => RivalSearch {
                lineages,
                ..previous.rival_search
            },
            _ => self.search_rival(lineage, lineages, now)?,
        };
        Ok(Some(Check {
            lineage,
            at: now,
            first: previous.map_or(now, |check| check.first),
            checked_through: (verification != Verification::Incomplete).then_some(head.last),
            // Publish only a result that covers every uploaded entry, because the next leader skips the objects in it.
            verified: (verification == Verification::Restorable).then(|| verifier.summary(self)),
            rejected,
            requests_are_free: self.bucket.is_file_system(),
            base: base.map(CurrentBase::of),
            limit,
            rival_search,
        }))
    }

    fn search_rival(
        &self,
        own: Lineage,
        lineages: Vec<Lineage>,
        at: SystemTime,
    ) -> Result<RivalSearch, ArchiveError> {
        // The usual case of a single lineage needs no requests.
        let rival = if lineages.len() == 1 {
            None
        } else {
            let tips = self.tips(&lineages)?;
            // A tip is the end of a lineage's log. Closed lineages are normal after a restore, and need no warning.
            let other_open = tips.iter().find(|tip| tip.is_open && tip.lineage != own);
            other_open.map(|tip| tip.lineage)
        };
        Ok(RivalSearch { at, lineages, rival })
    }

    /// The last state that listings show to be restorable. The preceding lineage is included, because a new lineage
    /// has no base at first.
    fn last_restorable(&self, lineage: Lineage, lineages: &[Lineage]) -> Result<Option<Point>, ArchiveError> {
        let end = lineages.partition_point(|other| *other <= lineage);
        match self.list_of(&lineages[end.saturating_sub(2)..end]) {
            // A span is a range of restorable states without gaps.
            Ok(survey) => Ok(survey.spans.last().map(|span| span.last)),
            // A failed request must be retried. Later checks would keep a `None`, and report every write as lost.
            Err(error @ ArchiveError::Bucket(_)) => Err(error),
            // Unreadable old objects must not fail the check, or the base that repairs the backup would never start.
            Err(_) => Ok(None),
        }
    }
}

/// Whether listings show how far a restore would get. They reveal missing objects but not invalid ones, so relying on
/// them in other cases could report lost writes as safe.
fn listing_shows_limit(verification: Verification, selected: Option<&Base>, complete_bases: &[Base]) -> bool {
    // `Missing` then only means that no base was selected. A listing would count the rejected ones as restorable.
    let are_all_rejected = selected.is_none() && !complete_bases.is_empty();
    verification == Verification::Missing && !are_all_rejected
}

/// The check interval while there are writes. It leaves a check 5 seconds to finish before the previous one lapses.
const BUSY_CHECK_EVERY: Duration = Duration::from_secs(15);
/// An older check makes no further writes safe. With 10 seconds of tolerated lag, a warning appears after 30 seconds.
const TRUSTED_FOR: Duration = Duration::from_secs(20);
/// A search costs several requests per lineage and only produces a warning, so most checks skip it.
const SEARCH_EVERY: Duration = Duration::from_secs(60);
