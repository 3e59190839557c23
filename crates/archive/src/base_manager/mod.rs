//! Uploads bases (full copies of the state) and deletes expired ones, apart from the
//! [`Shipper`](crate::shipper::Shipper) because this is slow. It also runs the periodic checks in `check`.
//!
//! - A base is due if the lineage has none from which the log leads to its end, if the log since the last one is large,
//!   or if the last one is old and something has changed.
//! - A base is finished only once its writer's log has reached it in the lineage. So it is of that lineage's history,
//!   even if a copy of the cluster writes there too.
//! - The newest base that is older than the retention stays, with everything after it. So each moment of the retention
//!   can be restored, and the latest state never expires. The lineages of other clusters never expire.
//! - Nothing expires while the members' settings differ (`agreement`).
//! - A step moves one part of a base at most. If the bucket fails, only that step is repeated.

mod upload;

use std::io;
use std::iter::Peekable;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::Outgoing;
use quorate_raft::{Index, SnapshotMeta};

use crate::agreement::Expiry;
use crate::archive::{Archive, Base};
use crate::check::Check;
use crate::error::{ArchiveError, or_damage};
use crate::head::Head;
use crate::names::{BaseName, Cursor, Piece};
use crate::objects::{Answer, BaseEnd, LogObject, Part, Point, distance};
use crate::policy::Policy;
use crate::verifier::{VerifiedBackup, Verifier};

/// Returns a snapshot that reaches an index. If there is none, it begins to save one.
pub(crate) type Snapshots<'a> = dyn FnMut(Index) -> Result<Option<Snapshot>, ArchiveError> + 'a;

/// A snapshot that is to become a base.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// The id of the cluster.
    pub(crate) cluster: ClusterId,
    /// The kind of the machine.
    pub(crate) kind: Option<String>,
    /// Its header.
    pub(crate) meta: SnapshotMeta,
    /// The index, the revision and the time of its state.
    pub(crate) point: Point,
    /// Its files.
    pub(crate) files: Outgoing,
    /// A random number for the base's name, which keeps two uploads of the same state apart.
    pub(crate) id: u64,
}

/// Writes and expires the bases of one member's lineage.
pub(crate) struct BaseManager {
    archive: Archive,
    policy: Policy,
    check: Option<Check>,
    verifier: Verifier,
    expiry: Expiry,
    /// The present job, and the time at which it began.
    job: Option<(Job, SystemTime)>,
    /// The time at which it last deleted what had expired, unless it has finished a base since.
    expired_at: Option<SystemTime>,
    failure: Option<Failure>,
}

/// The last error of the work, and the pause after it.
struct Failure {
    error: ArchiveError,
    at: SystemTime,
    pause: Duration,
}

/// The outcome of a step of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The next step can follow at once.
    More,
    /// Nothing is due, or the job waits for a snapshot or for the log.
    Pause,
}

/// A job of several steps.
enum Job {
    /// It waits for a snapshot that covers this end of the uploaded log.
    Save(Head),
    /// It writes the parts of a base.
    Write {
        base: Base,
        end: BaseEnd,
        answers: Peekable<Box<dyn Iterator<Item = io::Result<Vec<Bytes>>>>>,
        /// The part whose creation has failed.
        pending: Option<Vec<u8>>,
    },
    /// It reads those parts back, and then writes the end.
    Finish { base: Base, end: BaseEnd, read: usize },
    /// It reads the parts of the first base that is kept, and then deletes the bases before that.
    Expire { kept: Base, read: usize },
}

impl BaseManager {
    /// A manager that knows nothing of the bucket yet.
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

    /// What is known of the bucket.
    pub(crate) fn last_check(&self) -> Option<Check> {
        self.check.clone()
    }

    /// Gives up the present job, and makes the next check begin anew, because others may have changed the bucket.
    pub(crate) fn forget(&mut self) {
        (self.check, self.job, self.expired_at, self.failure) = (None, None, None, None);
        self.verifier = Verifier::default();
    }

    /// Allows or pauses the deletion of expired history. A pause also cancels a deletion that is being prepared.
    pub(crate) fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
        self.job
            .take_if(|(job, _)| expiry == Expiry::Paused && matches!(job, Job::Expire { .. }));
    }

    /// Checks the bucket, if that is due. It forgets everything if `head` is no longer the end of its lineage.
    pub(crate) fn check(
        &mut self,
        head: &Head,
        now: SystemTime,
        inherited: Option<VerifiedBackup>,
    ) -> Result<(), ArchiveError> {
        if self
            .check
            .as_ref()
            .is_some_and(|last| last.lineage != head.lineage)
        {
            self.forget();
        }
        if self
            .check
            .as_ref()
            .is_none_or(|last| last.is_due(head, now, &self.policy))
        {
            self.check = self
                .archive
                .check(head, now, self.check.as_ref(), &mut self.verifier, inherited)?;
        }
        if self.check.is_none() {
            self.forget();
        }
        Ok(())
    }

    /// The last error, while the work is failing.
    pub(crate) fn error(&self) -> Option<ArchiveError> {
        self.failure.as_ref().map(|failure| failure.error.clone())
    }

    /// Cancels a slow upload of a base. Called when disk space is low, because the open snapshot pins its files.
    pub(crate) fn abort_slow_upload(&mut self, now: SystemTime) {
        let is_slow = |(job, begun): &mut (Job, _)| {
            matches!(job, Job::Write { .. }) && distance(now, *begun) > SNAPSHOT_TIMEOUT
        };
        if self.job.take_if(is_slow).is_some() {
            self.fail(ArchiveError::local(LOW_DISK_SPACE), now);
        }
    }

    /// Makes the pause as short as the first one, because the cause of the failure may be gone.
    pub(crate) fn reset_backoff(&mut self) {
        self.failure.iter_mut().for_each(|it| it.pause = MIN_BACKOFF);
    }

    /// Does one step of work, if any is due. After a failure it pauses, twice as long each time.
    pub(crate) fn work(&mut self, head: &Head, now: SystemTime, snapshots: &mut Snapshots<'_>) -> Work {
        let has_base = self.check.as_ref().is_some_and(|check| check.base.is_some());
        if let Some(failure) = &mut self.failure {
            // Retry soon, because nothing can be restored without a base. Only after bucket errors, though: other
            // errors restart the job, which may upload the whole base again.
            if !has_base && matches!(failure.error, ArchiveError::Bucket(_)) {
                failure.pause = failure.pause.min(MIN_BACKOFF * 16);
            }
            if distance(now, failure.at) < failure.pause {
                return Work::Pause;
            }
        }
        match self.step(head, now, snapshots) {
            Ok(work) => {
                // A step that succeeds ends an error of the bucket. Any other may come again later in the job.
                let is_done = self.job.is_none();
                self.failure
                    .take_if(|it| is_done || matches!(it.error, ArchiveError::Bucket(_)));
                work
            }
            Err(error) => {
                self.fail(error, now);
                Work::Pause
            }
        }
    }

    fn fail(&mut self, error: ArchiveError, at: SystemTime) {
        let pause = self
            .failure
            .take()
            .map_or(MIN_BACKOFF, |last| (last.pause * 2).min(MAX_BACKOFF));
        self.failure = Some(Failure { error, at, pause });
    }

    fn step(
        &mut self,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<Work, ArchiveError> {
        let Some(check) = self.check.as_ref().filter(|check| check.lineage == head.lineage) else {
            return Ok(Work::Pause);
        };
        let is_due = self.is_base_due(check, head, now);
        // A copy of the cluster must not delete history before the original has noticed it.
        let may_expire = distance(now, check.first) >= head.inherited_lease * 2
            && self.expiry == Expiry::Allowed
            && !check.is_verifying()
            && self
                .expired_at
                .is_none_or(|at| distance(now, at) >= self.policy.check_every);
        // Neither job may starve the other: expiry goes first, unless there is no base or the last step failed.
        let is_due = is_due && (!may_expire || check.base.is_none() || self.failure.is_some());
        self.job
            .take_if(|(job, _)| is_due && matches!(job, Job::Expire { .. }));
        let Some((mut job, begun)) = self.job.take() else {
            return match (is_due, may_expire) {
                (true, _) => self.begin_base(head, now),
                (false, true) => self.begin_expiry(head, now),
                (false, false) => Ok(Work::Pause),
            };
        };
        if matches!(job, Job::Save(_)) && distance(now, begun) > SNAPSHOT_TIMEOUT {
            return Err(ArchiveError::local(NO_SNAPSHOT));
        }
        let outcome = self.advance(&mut job, head, snapshots);
        if matches!(outcome, Ok(Some(_)) | Err(ArchiveError::Bucket(_))) {
            self.job = Some((job, begun));
        }
        outcome.map(|work| work.unwrap_or(Work::More))
    }

    fn is_base_due(&self, check: &Check, head: &Head, now: SystemTime) -> bool {
        check.base.is_none_or(|(base, bytes)| {
            let is_old = distance(now, base.point.time) >= self.policy.base_every(self.expiry)
                && head.last > base.point.index;
            let since = head.next.bytes.saturating_sub(base.log.bytes);
            // Each check lists these objects, and a restore reads them.
            let objects = head.next.object.saturating_sub(base.log.object);
            is_old
                || since >= self.policy.base_after_bytes.max(bytes.saturating_mul(2))
                || objects >= CHUNKS_PER_BASE.max(bytes / BASE_BYTES_PER_CHUNK)
        })
    }

    /// Does the next step of a job. Returns `None` if that was the last one.
    fn advance(
        &mut self,
        job: &mut Job,
        head: &Head,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<Option<Work>, ArchiveError> {
        match job {
            Job::Save(head) => match snapshots(head.last)? {
                Some(snapshot) => *job = self.begin_writing(head, snapshot),
                None => return Ok(Some(Work::Pause)),
            },
            Job::Write {
                base,
                end,
                answers,
                pending,
            } => {
                if pending.is_none() && answers.peek().is_none() {
                    *job = Job::Finish {
                        base: self.list_uploaded_parts(base)?,
                        end: end.clone(),
                        read: 0,
                    };
                } else {
                    let part = pending.take().map_or_else(|| self.next_part(answers), Ok)?;
                    self.add(base, Piece::Part, pending.insert(part))?;
                    *pending = None;
                }
            }
            Job::Finish { base, end, read } => match self.read_part(base, read)? {
                true => {}
                false if base.name.point.index > head.last => return Ok(Some(Work::Pause)),
                false => {
                    let (name, bytes) = self.finish_base(base.clone(), end, head)?;
                    self.verifier = Verifier::of_uploaded(base);
                    self.check
                        .iter_mut()
                        .for_each(|check| check.note_base(name, bytes));
                    self.expired_at = None;
                    return Ok(None);
                }
            },
            Job::Expire { kept, read } => match or_damage(self.read_part(kept, read))? {
                Ok(true) => {}
                Ok(false) => {
                    // The next steps delete the log.
                    self.archive.delete_before(kept, head)?;
                    return Ok(None);
                }
                Err(_) if !self.archive.has_head(head)? => return Ok(None),
                Err(_) => {
                    // An earlier base takes its place, and a check finds out whether a new one is due.
                    self.archive.delete_base(kept)?;
                    self.forget();
                    return Ok(None);
                }
            },
        }
        Ok(Some(Work::More))
    }

    /// Finds the newest base that is older than the retention, and begins to delete what is before it.
    fn begin_expiry(&mut self, head: &Head, now: SystemTime) -> Result<Work, ArchiveError> {
        let (lineages, mut bases) = self.archive.expirable(head)?;
        // Stop at the first base within the retention, so that a later one dated by a slow clock cannot expire it. Skip
        // bases dated far in the future, which would otherwise block expiry forever.
        let is_far = |base: &&Base| distance(now, base.name.point.time) >= self.policy.retention;
        let far = bases.iter().take_while(is_far).count();
        let is_old = |base: &Base| base.name.point.time < now && base.end().is_ok();
        match bases[..far].iter().rposition(is_old) {
            // No base expires, so this one need not be read.
            Some(0) if self.archive.delete_logs(&lineages, &bases)? => return Ok(Work::More),
            None | Some(0) => {}
            Some(at) => {
                let kept = bases.swap_remove(at);
                self.job = Some((Job::Expire { kept, read: 0 }, now));
                return Ok(Work::More);
            }
        }
        self.expired_at = Some(now);
        Ok(Work::Pause)
    }
}

/// The number of unfinished bases that stay until they expire. Another leader may be about to finish one of them.
const UNFINISHED_KEPT: usize = 2;
/// The log objects after which a small base is replaced: those of two busy hours, or the heartbeats of two days.
const CHUNKS_PER_BASE: u64 = 4096;
/// A larger base is replaced once the number of later log objects reaches its size divided by this.
const BASE_BYTES_PER_CHUNK: u64 = 8 << 10;
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const NO_SNAPSHOT: &str =
    "timed out waiting for the member to save a snapshot for a full backup: check the member's disk";
const LOW_DISK_SPACE: &str =
    "aborted a slow full backup because the member is low on disk space: free up space on its data disk";
