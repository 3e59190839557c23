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
//! - At most one job exists, and only while there is a check result for its lineage.
//! - Expiry starts only if [`BaseManager::may_expire`] holds, and is canceled when the members stop agreeing on their
//!   backup settings.
//! - A bucket error retries only the failed step. Any other error discards the job.
//! - All state is in memory. Both kinds of job can be abandoned after any step, so a crash only repeats work.
//!
//! See `docs/internals/design/backup.md`.

mod upload;

use std::time::{Duration, SystemTime};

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
    job: Option<Job>,
    /// When expiry last found nothing left to delete. Cleared when a base is finished.
    expired_at: Option<SystemTime>,
    failure: Option<Failure>,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The next step can follow immediately.
    More,
    /// Nothing is due, or the job is waiting for a snapshot, the log or a retry.
    Pause,
}

enum Job {
    Upload(Box<Upload>),
    Expire(BaseExpiry),
}

enum JobStatus {
    Running(Work),
    Done,
}

/// The work that has priority.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Due {
    Upload,
    Expiry,
    Nothing,
}

/// The most recent error, and the delay before the next attempt.
struct Failure {
    error: ArchiveError,
    at: SystemTime,
    backoff: Duration,
}

impl BaseManager {
    pub(crate) fn new(archive: Archive, policy: Policy) -> Self {
        Self {
            archive,
            policy,
            check: None,
            verifier: Verifier::default(),
            expiry: Expiry::Paused,
            job: None,
            expired_at: None,
            failure: None,
        }
    }

    pub(crate) fn last_check(&self) -> Option<Check> {
        self.check.clone()
    }

    /// The most recent error, while uploads or expiry are failing.
    pub(crate) fn error(&self) -> Option<ArchiveError> {
        self.failure.as_ref().map(|failure| failure.error.clone())
    }

    /// Cancels the job and discards everything known about the bucket, which other writers may have changed.
    pub(crate) fn forget(&mut self) {
        self.check = None;
        self.job = None;
        self.expired_at = None;
        self.failure = None;
        self.verifier = Verifier::default();
    }

    /// Allows or pauses the deletion of expired history.
    pub(crate) fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
        // A running job is based on a retention period that is no longer confirmed.
        if expiry == Expiry::Paused {
            self.cancel_expiry();
        }
    }

    /// Called while disk space is low. An upload pins its snapshot's files, so a slow bucket could fill the disk.
    pub(crate) fn abort_slow_upload(&mut self, now: SystemTime) {
        // Only an upload that is over two minutes old and still reading its snapshot is aborted. Aborting all of them
        // would leave a member that stays low on space without any new base.
        if let Some(Job::Upload(upload)) = &self.job
            && upload.pins_snapshot_too_long(now)
        {
            self.job = None;
            self.fail(ArchiveError::local(LOW_DISK_SPACE), now);
        }
    }

    /// Retries soon, because the cause of the failure may be gone.
    pub(crate) fn reset_backoff(&mut self) {
        if let Some(failure) = &mut self.failure {
            failure.backoff = MIN_BACKOFF;
        }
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

        // No result means that the bucket contradicts `head`, on which the job was based.
        if self.check.is_none() {
            self.forget();
        }
        Ok(())
    }

    /// Performs one step of an upload or of expiry, with exponential backoff after errors.
    pub(crate) fn work(&mut self, head: &Head, now: SystemTime, snapshots: &mut Snapshots<'_>) -> Work {
        // `check.base` is the base from which a restore would start, or `None` if no usable base exists.
        let has_base = self.check.as_ref().is_some_and(|check| check.base.is_some());
        if let Some(failure) = &mut self.failure {
            // New writes cannot be restored without a base, so retry soon, unless each retry repeats the whole upload.
            if !has_base && is_resumable(&failure.error) {
                failure.backoff = failure.backoff.min(MAX_BACKOFF_WITHOUT_BASE);
            }
            if distance(now, failure.at) < failure.backoff {
                return Work::Pause;
            }
        }

        match self.step(head, now, snapshots) {
            Ok(work) => {
                // A restarted job may fail again at the same step. Clearing its error before the job ends would
                // reset the backoff and hide the health warning.
                let has_resumed = self
                    .failure
                    .as_ref()
                    .is_some_and(|failure| is_resumable(&failure.error));
                if has_resumed || self.job.is_none() {
                    self.failure = None;
                }
                work
            }
            Err(error) => {
                self.fail(error, now);
                Work::Pause
            }
        }
    }

    fn fail(&mut self, error: ArchiveError, at: SystemTime) {
        let backoff = match &self.failure {
            Some(previous) => (previous.backoff * 2).min(MAX_BACKOFF),
            None => MIN_BACKOFF,
        };
        self.failure = Some(Failure { error, at, backoff });
    }

    fn step(
        &mut self,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<Work, ArchiveError> {
        // Until this lineage has been checked, it is unknown whether it has a usable base.
        let Some(check) = self.check.as_ref().filter(|check| check.lineage == head.lineage) else {
            return Ok(Work::Pause);
        };
        let due = self.due_work(check, head, now);
        // Only one job runs at a time, so expiry that keeps failing would otherwise block the upload forever.
        if due == Due::Upload {
            self.cancel_expiry();
        }

        let Some(mut job) = self.job.take() else {
            return match due {
                Due::Upload => self.begin_base(head, now),
                Due::Expiry => self.begin_expiry(head, now),
                Due::Nothing => Ok(Work::Pause),
            };
        };
        let status = match &mut job {
            Job::Upload(upload) => self.advance_upload(upload, head, now, snapshots),
            Job::Expire(expiry) => self.advance_expiry(expiry, head),
        };

        match status {
            Ok(JobStatus::Done) => Ok(Work::More),
            Ok(JobStatus::Running(work)) => {
                self.job = Some(job);
                Ok(work)
            }
            Err(error) => {
                if is_resumable(&error) {
                    self.job = Some(job);
                }
                Err(error)
            }
        }
    }

    /// Chooses between uploading and expiry, so that neither starves the other.
    fn due_work(&self, check: &Check, head: &Head, now: SystemTime) -> Due {
        // No new write can be restored until there is a usable base.
        let Some(base) = check.base else {
            return Due::Upload;
        };
        // A base is outdated if it is old and has writes after it, or if the log after it is long. It is still usable.
        let is_outdated = self
            .policy
            .is_base_outdated(base.name, base.bytes, head, self.expiry, now);

        // `failure` may come from either kind of job.
        if is_outdated && self.failure.is_some() {
            // A bucket that rejects deletions must still receive new bases.
            Due::Upload
        } else if is_outdated && self.expired_at.is_some() {
            // Expiry has finished since the last upload. If a step takes longer than its interval, it is always due
            // again, and no upload would ever start.
            Due::Upload
        } else if self.may_expire(check, head, now) {
            // Under heavy load a base can always be due, so expiry would never run if it came second.
            Due::Expiry
        } else if is_outdated {
            Due::Upload
        } else {
            Due::Nothing
        }
    }

    /// Decides whether to start deleting expired history.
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
        let is_check_complete = !check.is_verifying();
        // Each run lists every lineage, and requests are billed.
        let is_scheduled = self
            .expired_at
            .is_none_or(|at| distance(now, at) >= self.policy.check_every);

        original_had_time && members_agree && is_check_complete && is_scheduled
    }

    fn begin_base(&mut self, head: &Head, now: SystemTime) -> Result<Work, ArchiveError> {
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

        let upload = Upload::new(*head, self.policy.object_bytes, now);
        self.job = Some(Job::Upload(Box::new(upload)));
        Ok(Work::More)
    }

    fn advance_upload(
        &mut self,
        upload: &mut Upload,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<JobStatus, ArchiveError> {
        match upload.step(&self.archive, head, now, snapshots)? {
            UploadStep::More => Ok(JobStatus::Running(Work::More)),
            UploadStep::Waiting => Ok(JobStatus::Running(Work::Pause)),
            UploadStep::Done { base, verifier } => {
                self.verifier = *verifier;
                let check = self.check.as_mut().expect("jobs run only after a check");
                // Makes a check due, and blocks expiry until the log after the new base has been verified.
                check.note_base(base);
                self.expired_at = None;
                Ok(JobStatus::Done)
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
                self.job = Some(Job::Expire(job));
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

    fn advance_expiry(&mut self, job: &mut BaseExpiry, head: &Head) -> Result<JobStatus, ArchiveError> {
        assert_eq!(self.expiry, Expiry::Allowed, "pausing expiry must cancel its job");
        match job.step(&self.archive, head)? {
            ExpiryStep::More => Ok(JobStatus::Running(Work::More)),
            // `expired_at` is unchanged, so expiry stays due and deletes the log of those bases next.
            ExpiryStep::Done => Ok(JobStatus::Done),
            ExpiryStep::DeletedCorruptCutoff => {
                // The oldest base that was to be kept proved corrupt and was deleted. The last check may rely on it.
                self.forget();
                Ok(JobStatus::Done)
            }
        }
    }

    fn cancel_expiry(&mut self) {
        // An upload must survive: this runs at every step while expiry is paused or an upload is due.
        if matches!(self.job, Some(Job::Expire(_))) {
            self.job = None;
        }
    }
}

/// Whether a job can retry the failed step. After other errors, such as a failed read of the snapshot, continuing
/// could omit data from the base.
fn is_resumable(error: &ArchiveError) -> bool {
    matches!(error, ArchiveError::Bucket(_))
}

/// Equal to the interval at which a paused manager is polled.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// Long, because each attempt may upload a whole base.
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Short, so that writes become restorable soon after a bucket outage ends.
const MAX_BACKOFF_WITHOUT_BASE: Duration = Duration::from_secs(4);
const LOW_DISK_SPACE: &str =
    "aborted a slow full backup because the member is low on disk space: free up space on its data disk";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::{LINEAGE, TestBackup};

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn outdated_base_is_replaced_although_expiry_is_due_at_every_step() {
        let backup = TestBackup::load();
        let head = Head::after(LINEAGE, 3, &backup.chunk(3));
        // The base becomes outdated after a day, and nothing expires during the test.
        let policy = Policy::with_retention(DAY * 7);
        let mut manager = BaseManager::new(backup.archive.clone(), policy);
        manager.set_expiry(Expiry::Allowed);

        let mut now = head.as_of;
        let mut is_uploading = false;
        while now < head.as_of + DAY * 2 && !is_uploading {
            manager.check(&head, now, None).unwrap();
            manager.work(&head, now, &mut |_| Ok(None));
            is_uploading = matches!(manager.job, Some(Job::Upload(_)));
            // The bucket is so slow that a step takes the whole expiry interval.
            now += policy.check_every;
        }

        assert!(manager.expired_at.is_some(), "expiry must have run");
        assert!(is_uploading, "expiry has starved the upload");
    }
}
