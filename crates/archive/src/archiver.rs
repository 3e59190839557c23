//! Connects a member to its continuous backup: the state shared by the apply thread, the health checks and the backup
//! loops. It timestamps the applied state, and tells log compaction which entries the backup still needs.
//!
//! A write is *safe* once it can be restored from the backup, which the [`Tracker`] decides. A *restore point* is a log
//! index with its revision and time, and the [`Timeline`] holds the points that are not safe yet. The *cluster time* is
//! derived from the clocks of a majority of the voters. If too few have reported after a timeout, it is derived from
//! the known clocks, possibly only this member's own.
//!
//! Invariants:
//!
//! - Restore points use the cluster time, and none is recorded while it is unknown. Otherwise one wrong clock could
//!   make a restore return the wrong state, or make history expire early.
//! - A restore point is never dated before the writes that it includes.
//! - No lock is held during bucket or disk I/O, so a hanging backup cannot block the member. Only `tracker` is held
//!   while another lock is acquired, which rules out deadlock.
//!
//! See `docs/internals/design/backup.md`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use quorate_node::clock::ClockReading;
use quorate_node::health::{BackupReport, Finding, Verdict};
use quorate_node::storage::archived::Archived;
use quorate_node::storage::{Identity, LogHold, LogReader, Snapshots, Storage};
use quorate_raft::{EntryId, Index, Status, Term};
use quorate_wal::Disk;
use quorate_wal::locks::Mutex;

use crate::agreement::BackupSettings;
use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::Point;
use crate::policy::Policy;
use crate::timeline::Timeline;
use crate::tracker::{BackupProblem, Task, Tracker};

/// The continuous backup of one member.
pub struct Archiver {
    pub(crate) setup: Setup,
    pub(crate) log: LogReader,
    pub(crate) snapshots: Snapshots,
    hold: LogHold,
    applied: Mutex<Applied>,
    pub(crate) tracker: Mutex<Tracker>,
    findings: Mutex<Vec<Finding>>,
    /// Newest first. Only these snapshots can become full backups, whose names need a revision and a time.
    pub(crate) recent_snapshots: Mutex<VecDeque<StartedSnapshot>>,
    /// Set by [`Self::start_flush`]. It affects only the timing of uploads, so relaxed ordering is sufficient.
    pub(crate) is_urgent: AtomicBool,
    /// The cluster time at which the monotonic clock was zero, if known.
    origin: Mutex<Option<Duration>>,
}

/// The configuration and environment of an [`Archiver`].
pub struct Setup {
    /// The backup to write.
    pub archive: Archive,
    /// The backup's URL, for messages and for comparison between members.
    pub url: String,
    /// The retention period, size limits and intervals.
    pub policy: Policy,
    /// Whether a cluster without data restores the backup automatically. The members compare this setting.
    pub auto_restore: bool,
    /// The IDs of the member, its cluster and its data directory.
    pub identity: Identity,
    /// The type of the state machine, which is recorded in each full backup.
    pub kind: Option<String>,
    /// The member's data directory.
    pub disk: Arc<dyn Disk>,
    /// Reads the local monotonic and wall clocks.
    pub clock: Box<dyn Fn() -> ClockReading + Send + Sync>,
    /// The random initial value of the counter that gives this member's full backups unique names.
    pub random: u64,
}

/// The progress of the state machine. One lock covers both fields, so that they describe the same state.
#[derive(Clone, Copy, Default)]
struct Applied {
    index: Index,
    revision: u64,
}

/// A snapshot that this process has started to save. It may be unfinished or already deleted.
#[derive(Clone, Copy)]
pub(crate) struct StartedSnapshot {
    pub(crate) last: EntryId,
    pub(crate) revision: u64,
    /// A monotonic time, because the cluster time may not be known yet.
    pub(crate) started_at: Duration,
}

impl Archiver {
    /// Loads the backup progress saved in the data directory. Does not access the bucket.
    #[must_use]
    pub fn new(setup: Setup, storage: &Storage) -> Self {
        let disk = setup.disk.as_ref();
        let url_checksum = quorate_node::storage::archived::url_checksum(&setup.url);
        // Progress saved for another URL would report writes as safe that this location has never received.
        let saved = Archived::read(disk).filter(|saved| saved.url_checksum == url_checksum);
        let has_pending_takeover = saved.as_ref().is_some_and(|saved| saved.has_pending_takeover);
        let diverged = saved.as_ref().and_then(|saved| saved.diverged_lineage);
        let timeline = saved.map(Timeline::from).unwrap_or_default();
        let settings = BackupSettings {
            retention_seconds: setup.policy.retention.as_secs(),
            // The first key encrypts. The others only decrypt, and are not compared between members.
            key: setup.archive.keys.ids().next(),
            auto_restore: setup.auto_restore,
        };
        let mut tracker = Tracker::new(setup.url.clone(), settings, timeline);
        tracker.was_takeover_pending = has_pending_takeover;
        tracker.diverged = diverged.map(Lineage);
        Self {
            tracker: Mutex::new(tracker),
            setup,
            log: storage.reader(),
            snapshots: storage.snapshots(),
            hold: LogHold::default(),
            applied: Mutex::default(),
            findings: Mutex::default(),
            recent_snapshots: Mutex::default(),
            is_urgent: AtomicBool::new(false),
            origin: Mutex::default(),
        }
    }

    /// The part of the log that the backup still needs. Compacting it can leave a gap in the backup.
    pub fn hold(&self) -> LogHold {
        self.hold.clone()
    }

    /// Records the progress of the state machine. The caller must have applied the entries already, or a restore point
    /// could be dated before its writes.
    pub fn note_applied(&self, index: Index, revision: u64) {
        *self.applied.lock() = Applied { index, revision };
    }

    /// Records that a snapshot of the most recently applied state has started.
    pub fn note_snapshot(&self, id: EntryId, revision: u64) {
        let mut snapshots = self.recent_snapshots.lock();
        snapshots.truncate(KNOWN_SNAPSHOTS - 1);
        snapshots.push_front(StartedSnapshot {
            last: id,
            revision,
            started_at: self.uptime(),
        });
    }

    /// The highest safe index and the backup status, for this member's health report.
    pub fn report(&self) -> (Index, BackupReport) {
        let tracker = self.tracker.lock();
        (tracker.timeline.safe(), tracker.report(self.now()))
    }

    /// Called at each health tick with the cluster `time`, if known. Records a restore point, reads the peers' reports
    /// from `verdict`, and adds the backup lag to it.
    pub fn tick(&self, verdict: &mut Verdict, status: &Status, time: Option<Duration>) {
        *self.origin.lock() = time.map(|time| time.saturating_sub(self.uptime()));
        let present = self.present();
        let mut tracker = self.tracker.lock();

        // The index of a local log entry of the current term, or `None` if there is none yet.
        let term_start = tracker.term_start_index(status);
        if let Some(present) = present {
            tracker
                .timeline
                .note(present, caught_up_index(verdict, status, term_start));
        }

        // The key changes without a restart when a cluster secret is retired.
        tracker.agreement.own.key = self.setup.archive.keys.ids().next();
        tracker.agreement.observe(verdict, status, self.uptime());
        *self.findings.lock() = tracker.tick(verdict, status.leader, self.now());
        // The local clock may have been set back since the points were saved, which would understate the lag. `oldest`
        // is the time of the oldest write that is not safe. Without one, the local lag is zero by any clock.
        let is_lag_unknown = time.is_none() && tracker.timeline.oldest().is_some();
        if is_lag_unknown {
            verdict.backup_lag = None;
        }

        let needs_after = tracker.needs_after();
        let reports = verdict
            .members
            .iter()
            .map(|(node, member)| (*node, member.backup));
        tracker.log_prefix.observe(reports, status, needs_after);
        self.hold.keep_after(needs_after);
        self.hold.set_uploading(tracker.uploading_after(self.now()));
    }

    /// This member's health warnings about the backup, as of the last tick.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings.lock().clone()
    }

    /// The reason why [`Self::findings`] reports that the backup is behind. `None` if it does not, or if the finding is
    /// only about settings that differ between members.
    pub fn problem(&self) -> Option<BackupProblem> {
        self.tracker.lock().problem.clone()
    }

    /// Uploads entries without the usual batching delay until the guard is dropped. A member calls this before it
    /// stops or steps down, so that its last writes reach the backup. Guards are not counted, so dropping any one of
    /// them restores the delay.
    pub fn start_flush(&self) -> FlushGuard<'_> {
        self.is_urgent.store(true, Ordering::Relaxed);
        FlushGuard {
            archiver: self,
            target: self.applied.lock().index,
        }
    }

    /// Records the outcome of a step that a backup loop started in `term`.
    pub(crate) fn record(&self, term: Term, task: Task, error: Option<ArchiveError>) {
        self.tracker.lock().record(term, task, error, self.now());
    }

    /// The restore point of the applied state, or `None` while the cluster time is unknown.
    pub(crate) fn present(&self) -> Option<Point> {
        // The clock is read last. Otherwise a restore to this time could include a write that was made after it.
        let applied = *self.applied.lock();
        let time = self.time_at(self.uptime())?;
        Some(Point::new(applied.index, applied.revision, time))
    }

    /// The monotonic time.
    pub(crate) fn uptime(&self) -> Duration {
        (self.setup.clock)().monotonic
    }

    /// Converts a monotonic time to cluster time.
    pub(crate) fn time_at(&self, uptime: Duration) -> Option<Duration> {
        self.origin.lock().map(|origin| origin + uptime)
    }

    /// The cluster time, if known.
    pub(crate) fn cluster_time(&self) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + self.time_at(self.uptime())?)
    }

    /// The cluster time, or the local wall clock while the cluster time is unknown. It is used for lag, warnings and
    /// timeouts, but never to date a restore point or to decide what has expired.
    pub(crate) fn now(&self) -> SystemTime {
        let clocks = (self.setup.clock)();
        SystemTime::UNIX_EPOCH + self.time_at(clocks.monotonic).unwrap_or(clocks.real)
    }
}

/// The index that this member must have applied to count as up to date, if known. A lagging member applies writes long
/// after they were made. Unless the timeline marks its timestamps as imprecise, a restore by time would omit them.
fn caught_up_index(verdict: &Verdict, status: &Status, term_start: Option<Index>) -> Option<Index> {
    // Without a leader, this member may be partitioned from a quorum that is still committing writes. `None` makes the
    // timeline treat this member as lagging.
    let leader = verdict.members.get(&status.leader?)?;
    // A lagging follower's own commit index lags too. The leader's applied index comes from its last health report, so
    // it can be outdated, and is zero if there is no recent report.
    let committed = leader.applied_index.max(status.commit_index);
    // Early in a term, both can be below what earlier leaders committed. An index of the current term cannot.
    Some(committed.max(term_start?))
}

/// A guard that makes the member upload entries without delay.
pub struct FlushGuard<'a> {
    archiver: &'a Archiver,
    /// The applied index when the guard was created. It is fixed, so that later writes cannot prolong the wait.
    target: Index,
}

impl FlushGuard<'_> {
    /// Whether the entries applied before this guard was created are not safe yet, but are expected to be shortly.
    /// Returns `false` if uploads are failing, so that a broken backup does not delay a shutdown.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        let tracker = self.archiver.tracker.lock();
        // `is_shipping` is also false on a follower, which uploads nothing, and if the backup is far behind.
        tracker.is_shipping(self.archiver.now()) && tracker.timeline.safe() < self.target
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.archiver.is_urgent.store(false, Ordering::Relaxed);
    }
}

/// A member keeps two snapshots, and may be saving a third.
const KNOWN_SNAPSHOTS: usize = 3;

#[cfg(test)]
mod tests {
    use quorate_node::health::TICK;
    use quorate_wal::MemDisk;

    use super::*;
    use crate::head::Head;
    use crate::loops::BaseLoop;
    use crate::tests::fixture::{IDENTITY, LINEAGE, TestBackup, empty_storage};

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn no_job_starts_if_cluster_time_is_lost_during_check() {
        let backup = TestBackup::load();
        let head = Head::after(LINEAGE, 3, &backup.chunk(3));
        let cluster_time = head.as_of.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        // By the local clock, every full backup is outdated and beyond the retention period.
        let member = Arc::new(archiver(&backup, cluster_time + DAY * 365));
        *member.origin.lock() = Some(cluster_time);
        member.tracker.lock().lead(Some(Term(2)));
        member.record(Term(2), Task::Ship(Some(head)), None);

        let weak = Arc::downgrade(&member);
        backup.after_read(move |_, _| {
            *weak.upgrade().unwrap().origin.lock() = None;
        });
        let delay = BaseLoop::new(&member).step(&member, &|| {});

        assert_eq!(member.present(), None, "the check must have read the bucket");
        assert_eq!(delay, TICK, "a job was started according to the local clock");
    }

    fn archiver(backup: &TestBackup, local_time: Duration) -> Archiver {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let storage = empty_storage(&disk);
        let setup = Setup {
            archive: backup.archive.clone(),
            url: "memory".to_owned(),
            policy: Policy::with_retention(DAY),
            auto_restore: false,
            identity: IDENTITY,
            kind: None,
            disk,
            clock: Box::new(move || ClockReading {
                monotonic: Duration::ZERO,
                boot: Duration::ZERO,
                real: local_time,
            }),
            random: 0,
        };
        Archiver::new(setup, &storage)
    }
}
