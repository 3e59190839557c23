//! Schedules a leader's slow backup work: checking the bucket, uploading full backups and deleting expired history.
//!
//! A *lineage* is one cluster history without gaps, stored as *bases* (full backups) and a log. The *head* is the end
//! of the uploaded log. A *check* determines whether a restore from the newest base would reach the head. Uploads and
//! expiry are *jobs* that advance in short steps, so that checks can run in between.
//!
//! The caller runs checks and jobs only on a leader, and passes them a `now` that is derived from the voters' clocks.
//! It calls [`BaseManager::forget`] when the term changes, and [`BaseManager::set_expiry`] before every step. Intervals
//! use [`distance`], an absolute difference, so a clock that is set back cannot suspend the work.
//!
//! Invariants:
//!
//! - At most one upload and one expiry job exist, and only while there is a check result for their lineage.
//! - Neither job has to finish before the other starts, and each has its own backoff. Expiry can therefore free the
//!   space that an upload needs, and a bucket that rejects deletions still receives new bases.
//! - Expiry takes a step only if [`BaseManager::may_expire`] holds, and is canceled when the members stop agreeing on
//!   their backup settings.
//! - A bucket error retries only the failed step. Any other error discards the job.
//! - All state is in memory. Both kinds of job can be abandoned after any step, so a crash only repeats work.
//!
//! The jobs can overlap, because expiry deletes only what precedes a finished base, and an upload starts at the head.
//! An upload also confirms that its objects still exist before it finishes.
//!
//! See `docs/internals/design/backup.md`.

mod retry;
#[cfg(test)]
mod tests;
mod upload;

use std::time::{Duration, SystemTime};

use self::retry::{MIN_BACKOFF, Retry, is_resumable};
pub(crate) use self::upload::Snapshot;
use self::upload::{Snapshots, Upload, UploadStep};
use crate::agreement::Expiry;
use crate::archive::Archive;
use crate::check::Check;
use crate::error::ArchiveError;
use crate::expiry::{BaseExpiry, Expired, ExpiryStep};
use crate::head::Head;
use crate::objects::distance;
use crate::policy::Policy;
use crate::retention::abandoned_uploads;
use crate::verifier::{VerifiedBackup, Verifier};

/// Checks, uploads and expires the bases of the lineage that this member writes.
pub(crate) struct BaseManager {
    archive: Archive,
    policy: Policy,
    check: Option<Check>,
    verifier: Verifier,
    /// `Paused` while another member's backup settings differ from this member's, or are not sufficiently known.
    expiry: Expiry,
    expiry_job: Option<BaseExpiry>,
    expiry_retry: Retry,
    /// When expiry last found nothing left to delete. Cleared when a base is finished.
    expired_at: Option<SystemTime>,
    upload_job: Option<Upload>,
    upload_retry: Retry,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The next step can follow immediately.
    More,
    /// Nothing is due, or the job is waiting for a snapshot, the log or a retry.
    Pause,
}

impl BaseManager {
    pub(crate) fn new(archive: Archive, policy: Policy) -> Self {
        Self {
            archive,
            policy,
            check: None,
            verifier: Verifier::default(),
            expiry: Expiry::Paused,
            expiry_job: None,
            expiry_retry: Retry::default(),
            expired_at: None,
            upload_job: None,
            upload_retry: Retry::default(),
        }
    }

    pub(crate) fn last_check(&self) -> Option<Check> {
        self.check.clone()
    }

    /// Why the upload is failing, or else why expiry is failing.
    pub(crate) fn error(&self) -> Option<ArchiveError> {
        self.upload_retry.error().or(self.expiry_retry.error()).cloned()
    }

    /// Cancels the jobs and discards everything known about the bucket, which other writers may have changed.
    pub(crate) fn forget(&mut self) {
        self.check = None;
        self.expiry_job = None;
        self.expiry_retry = Retry::default();
        self.expired_at = None;
        self.upload_job = None;
        self.upload_retry = Retry::default();
        self.verifier = Verifier::default();
    }

    /// Allows or pauses the deletion of expired history.
    pub(crate) fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
        // A running job is based on a retention period that is no longer confirmed.
        if expiry == Expiry::Paused {
            self.expiry_job = None;
        }
    }

    /// Called while disk space is low. An upload pins its snapshot's files, so a slow bucket could fill the disk.
    pub(crate) fn abort_slow_upload(&mut self, now: SystemTime) {
        // Only an upload that is over two minutes old and still reading its snapshot is aborted. Aborting all of them
        // would leave a member that stays low on space without any new base.
        if let Some(upload) = &self.upload_job
            && upload.pins_snapshot_too_long(now)
        {
            self.upload_job = None;
            self.upload_retry.fail(ArchiveError::local(LOW_DISK_SPACE), now);
        }
    }

    /// Retries the upload soon, because the cause of its failure may be gone.
    pub(crate) fn reset_upload_backoff(&mut self) {
        self.upload_retry.limit_backoff(MIN_BACKOFF);
    }

    /// Checks the bucket if a check is due. `inherited` identifies the objects that an earlier leader verified.
    pub(crate) fn check(
        &mut self,
        head: &Head,
        now: SystemTime,
        inherited: Option<VerifiedBackup>,
    ) -> Result<(), ArchiveError> {
        // A base of the previous lineage cannot restore the new one.
        let is_other_lineage = self
            .check
            .as_ref()
            .is_some_and(|check| check.lineage != head.lineage);
        if is_other_lineage {
            self.forget();
        }

        // This is called at every step, and each check costs several listings. A failed check keeps the last result.
        let previous = self.check.as_ref();
        if previous.is_none_or(|check| check.is_due(head, now, &self.policy)) {
            self.check = self
                .archive
                .check(head, now, previous, &mut self.verifier, inherited)?;
        }

        match &self.check {
            // No result means that the bucket contradicts `head`, on which the jobs were based.
            None => self.forget(),
            // Objects have been lost or replaced, possibly including those that expiry has already read.
            Some(check) if check.base.is_none() => self.expiry_job = None,
            Some(_) => {}
        }
        Ok(())
    }

    /// Performs one step of an upload, if one is running or due.
    pub(crate) fn upload(&mut self, head: &Head, now: SystemTime, snapshots: &mut Snapshots<'_>) -> Work {
        // `check.base` is the base from which a restore would start, or `None` if no usable base exists.
        let has_base = self.check_of(head).is_some_and(|check| check.base.is_some());
        // New writes cannot be restored without a base, so retry soon, unless each retry repeats the whole upload.
        if !has_base && self.upload_retry.error().is_some_and(is_resumable) {
            self.upload_retry.limit_backoff(MAX_BACKOFF_WITHOUT_BASE);
        }
        if self.upload_retry.is_backing_off(now) {
            return Work::Pause;
        }

        let outcome = match self.check_of(head) {
            Some(_) if self.upload_job.is_some() => self.advance_upload(head, now, snapshots),
            Some(check) if self.needs_base(check, head, now) => self.begin_base(head, now, snapshots),
            _ => Ok(Work::Pause),
        };
        self.upload_retry.record(&mut self.upload_job, outcome, now)
    }

    /// Performs one step of expiry, if it is due and allowed.
    pub(crate) fn expire(&mut self, head: &Head, now: SystemTime) -> Work {
        let Some(check) = self.check_of(head) else {
            return Work::Pause;
        };
        // Verification only postpones expiry. Recording the step as a success would clear an error that still applies.
        if check.is_verifying() || self.expiry_retry.is_backing_off(now) {
            return Work::Pause;
        }

        let outcome = if !self.may_expire(check, head, now) {
            Ok(Work::Pause)
        } else if self.expiry_job.is_some() {
            self.advance_expiry(head)
        } else {
            self.begin_expiry(head, now)
        };
        self.expiry_retry.record(&mut self.expiry_job, outcome, now)
    }

    /// The last check of the head's lineage. Without one, it is unknown whether the lineage has a usable base.
    fn check_of(&self, head: &Head) -> Option<&Check> {
        self.check.as_ref().filter(|check| check.lineage == head.lineage)
    }

    fn needs_base(&self, check: &Check, head: &Head, now: SystemTime) -> bool {
        // No new write can be restored until there is a usable base.
        let Some(base) = check.base else {
            return true;
        };
        // A base is outdated if it is old and has writes after it, or if the log after it is long. It is still usable.
        self.policy
            .is_base_outdated(base.name, base.bytes, head, self.expiry, now)
    }

    /// Decides whether expired history may be deleted now.
    fn may_expire(&self, check: &Check, head: &Head, now: SystemTime) -> bool {
        // This cluster may be a clone (running on copied data directories) that has taken over the original's lineage.
        // A running original writes again within `inherited_lease`, notices the clone and starts a second lineage,
        // which blocks expiry for both. `check.first` is when this leader began checking the lineage.
        // `inherited_lease` is the lease in the log object from which this leader continued, or zero if it has none.
        let original_had_time = distance(now, check.first) >= head.inherited_lease * 2;
        // A mistyped retention period on one member must not delete history when that member becomes leader.
        let members_agree = self.expiry == Expiry::Allowed;
        // Older history is the fallback if the newest base or its log turns out to be unusable. `is_verifying` means
        // that some of those objects have not been read yet.
        let is_restorable = check.base.is_some() && !check.is_verifying();
        // Each run lists every lineage, and requests are billed.
        let is_scheduled = self
            .expired_at
            .is_none_or(|at| distance(now, at) >= self.policy.check_every);

        original_had_time && members_agree && is_restorable && is_scheduled
    }

    fn begin_base(
        &mut self,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<Work, ArchiveError> {
        // Neither delete from nor add to another cluster's backup that has replaced this one. `has_head` reads the last
        // known log object, and is false if it is missing, corrupt or different.
        if !self.archive.has_head(head)? {
            return Ok(Work::Pause);
        }

        // `abandoned_uploads` omits the two newest unfinished bases, which leaders of other terms may still finish.
        // Restores ignore unfinished bases, so a crash during this cleanup only leaves some of it for the next upload.
        let bases = self.archive.bases(head.lineage)?;
        for base in abandoned_uploads(&bases) {
            assert!(!base.is_finished(), "only expiry may delete a finished base");
            self.archive.delete_base(base)?;
        }

        self.upload_job = Some(Upload::new(*head, self.policy.object_bytes, now));
        // Request the snapshot now, because its timeout has started and a slow expiry step may come next.
        self.advance_upload(head, now, snapshots)
    }

    fn advance_upload(
        &mut self,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<Work, ArchiveError> {
        let upload = self.upload_job.as_mut().expect("an upload is running");
        match upload.step(&self.archive, head, now, snapshots)? {
            UploadStep::More => Ok(Work::More),
            UploadStep::Waiting => Ok(Work::Pause),
            UploadStep::Done { base, verifier } => {
                self.verifier = *verifier;
                let check = self.check.as_mut().expect("jobs run only after a check");
                // Makes a check due, and blocks expiry until the log after the new base has been verified.
                check.note_base(base);
                self.expired_at = None;
                self.upload_job = None;
                Ok(Work::More)
            }
        }
    }

    fn begin_expiry(&mut self, head: &Head, now: SystemTime) -> Result<Work, ArchiveError> {
        assert_eq!(
            self.expiry,
            Expiry::Allowed,
            "expiry must not start while it is paused"
        );
        match self.archive.expire(head, now, self.policy.retention)? {
            Expired::Bases(job) => {
                self.expiry_job = Some(job);
                Ok(Work::More)
            }
            // Some log objects were deleted. `expired_at` is unchanged, so the next step looks for more.
            Expired::Chunks => Ok(Work::More),
            Expired::Nothing => {
                self.expired_at = Some(now);
                Ok(Work::Pause)
            }
        }
    }

    fn advance_expiry(&mut self, head: &Head) -> Result<Work, ArchiveError> {
        assert_eq!(self.expiry, Expiry::Allowed, "pausing expiry must cancel its job");
        let job = self.expiry_job.as_mut().expect("expiry is running");
        match job.step(&self.archive, head)? {
            ExpiryStep::More => {}
            // `expired_at` is unchanged, so expiry stays due and deletes the log of those bases next.
            ExpiryStep::Done => self.expiry_job = None,
            // The oldest base that was to be kept proved corrupt and was deleted. The last check may rely on it.
            // A running upload starts again after the next check.
            ExpiryStep::DeletedCorruptCutoff => self.forget(),
        }
        Ok(Work::More)
    }
}

/// Short, so that writes become restorable soon after a bucket outage ends.
const MAX_BACKOFF_WITHOUT_BASE: Duration = Duration::from_secs(4);
const LOW_DISK_SPACE: &str =
    "aborted a slow full backup because the member is low on disk space: free up space on its data disk";
