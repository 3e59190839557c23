//! One member's part in the backup: what its threads share. The simulator runs it too.
//!
//! - The applier reports its progress here. Each health tick records it as a point: index, revision and time.
//! - The [`Tracker`] decides what is safe. It is fed by the `loops`, and by the members' reports of health.
//! - Dates and expiry go by the cluster's time. Nothing is dated or shipped until that is known.
//! - No lock is held during a call to the bucket or the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use quorate_node::clock::ClockReading;
use quorate_node::health::{BackupReport, Finding, Verdict};
use quorate_node::storage::archived::Archived;
use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{Identity, LogHold, LogReader, Snapshots, Storage};
use quorate_raft::{EntryId, Index, Status};
use quorate_wal::Disk;
use quorate_wal::locks::Mutex;

use crate::agreement::BackupSettings;
use crate::archive::Archive;
use crate::objects::Point;
use crate::policy::Policy;
use crate::timeline::Timeline;
use crate::tracker::{BackupProblem, Tracker};

/// The continuous backup of one member.
pub struct Archiver {
    pub(crate) setup: Setup,
    pub(crate) log: LogReader,
    pub(crate) snapshots: Snapshots,
    hold: LogHold,
    /// The index and the revision of the machine.
    applied: Mutex<(Index, u64)>,
    pub(crate) tracker: Mutex<Tracker>,
    findings: Mutex<Vec<Finding>>,
    /// The last snapshots that this member has begun, each with its revision and its monotonic time. Only these can
    /// become bases (full copies in the backup), because the name of a base includes both.
    pub(crate) begun: Mutex<VecDeque<(EntryId, u64, Duration)>>,
    /// True while a `Hurry` exists: entries are uploaded without waiting for the usual interval.
    pub(crate) is_urgent: AtomicBool,
    /// The cluster's time at the origin of the monotonic clock, once that is known.
    origin: Mutex<Option<Duration>>,
}

/// What an [`Archiver`] needs besides its member's storage.
pub struct Setup {
    /// The backup.
    pub archive: Archive,
    /// Its URL.
    pub url: String,
    /// Its sizes and times.
    pub policy: Policy,
    /// True if a cluster without data restores it automatically. The members compare this setting.
    pub auto_restore: bool,
    /// The member.
    pub identity: Identity,
    /// The kind of its machine.
    pub kind: Option<String>,
    /// Its data directory.
    pub disk: Arc<dyn Disk>,
    /// Reads its clocks.
    pub clock: Box<dyn Fn() -> ClockReading + Send + Sync>,
    /// The random start of the counter that gives this member's bases their ids.
    pub random: u64,
}

impl Archiver {
    /// Reads what the member's directory remembers. It makes no request to the bucket.
    #[must_use]
    pub fn new(setup: Setup, storage: &Storage) -> Self {
        let (disk, place) = (setup.disk.as_ref(), Tracker::url_checksum(&setup.url));
        let saved = Archived::read(disk).filter(|saved| saved.place == place);
        // Without this file the shipper only recognizes less as its own.
        let predecessor = Predecessor::read(disk).ok().flatten();
        let timeline = saved.map(Timeline::from).unwrap_or_default();
        let settings = BackupSettings {
            retention_seconds: setup.policy.retention.as_secs(),
            key: setup.archive.keys.ids().next(),
            auto_restore: setup.auto_restore,
        };
        Self {
            tracker: Mutex::new(Tracker::new(setup.url.clone(), settings, timeline, predecessor)),
            setup,
            log: storage.reader(),
            snapshots: storage.snapshots(),
            hold: LogHold::default(),
            applied: Mutex::default(),
            findings: Mutex::default(),
            begun: Mutex::default(),
            is_urgent: AtomicBool::new(false),
            origin: Mutex::default(),
        }
    }

    /// The part of the log that the backup still needs.
    pub fn hold(&self) -> LogHold {
        self.hold.clone()
    }

    /// Notes the state that the machine has reached.
    pub fn note_applied(&self, index: Index, revision: u64) {
        *self.applied.lock() = (index, revision);
    }

    /// Notes the beginning of a snapshot of the state that was applied last.
    pub fn note_snapshot(&self, id: EntryId, revision: u64) {
        let snapshots = &mut self.begun.lock();
        snapshots.truncate(KNOWN_SNAPSHOTS - 1);
        snapshots.push_front((id, revision, self.uptime()));
    }

    /// The highest index that is known to be in the backup, and what else the other members are told.
    pub fn report(&self) -> (Index, BackupReport) {
        let tracker = self.tracker.lock();
        (tracker.timeline.safe(), tracker.report(self.now()))
    }

    /// Notes the cluster's present time, a point and what the members report, and adds the lag to their verdict.
    pub fn tick(&self, verdict: &mut Verdict, status: &Status, time: Option<Duration>) {
        *self.origin.lock() = time.map(|time| time.saturating_sub(self.uptime()));
        let (present, mut tracker) = (self.present(), self.tracker.lock());
        let leader = status.leader.and_then(|leader| verdict.members.get(&leader));
        let committed = leader.map(|leader| leader.applied_index.max(status.commit_index));
        let committed = committed
            .zip(tracker.term_start_index(status))
            .map(|(own, earlier)| own.max(earlier));
        present.inspect(|present| tracker.timeline.note(*present, committed));
        tracker.agreement.observe(verdict, status, self.uptime());
        *self.findings.lock() = tracker.tick(verdict, status.leader, self.now());
        // This machine's clock may have been set back since the points were saved.
        let is_unknown = time.is_none() && tracker.timeline.oldest().is_some();
        verdict.backup_lag.take_if(|_| is_unknown);
        self.hold.keep_after(tracker.needs_after());
    }

    /// This member's troubles with the backup.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings.lock().clone()
    }

    /// The reason why [`Self::findings`] reports that the backup is behind. `None` if it does not, or if the finding is
    /// only about settings that differ between members.
    pub fn problem(&self) -> Option<BackupProblem> {
        self.tracker.lock().problem.clone()
    }

    /// Ships entries at once, for a member that is about to stop or to step down, until the result is dropped.
    pub fn hurry(&self) -> Hurry<'_> {
        self.is_urgent.store(true, Ordering::Relaxed);
        Hurry(self, self.applied.lock().0)
    }

    /// The present state.
    pub(crate) fn present(&self) -> Option<Point> {
        // The clock is read last, so that no write is dated too early.
        let (index, revision) = *self.applied.lock();
        Some(Point::new(index, revision, self.time_at(self.uptime())?))
    }

    /// The monotonic time.
    pub(crate) fn uptime(&self) -> Duration {
        (self.setup.clock)().monotonic
    }

    /// The cluster's time at a monotonic time.
    pub(crate) fn time_at(&self, uptime: Duration) -> Option<Duration> {
        self.origin.lock().map(|origin| origin + uptime)
    }

    /// The cluster's time, or this machine's until that is known.
    pub(crate) fn now(&self) -> SystemTime {
        let clocks = (self.setup.clock)();
        SystemTime::UNIX_EPOCH + self.time_at(clocks.monotonic).unwrap_or(clocks.real)
    }
}

/// A guard that makes the member ship without delay. It holds the index that was applied when it was created.
pub struct Hurry<'a>(&'a Archiver, Index);

impl Hurry<'_> {
    /// True if the entries up to that index are not in the backup yet, but are expected there shortly.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        let tracker = self.0.tracker.lock();
        tracker.is_shipping(self.0.now()) && tracker.timeline.safe() < self.1
    }
}

impl Drop for Hurry<'_> {
    fn drop(&mut self) {
        self.0.is_urgent.store(false, Ordering::Relaxed);
    }
}

/// The two that a member keeps, and the one that it is saving.
const KNOWN_SNAPSHOTS: usize = 3;
