//! What the threads of a node share about its continuous backup.
//!
//! - The apply thread notes its progress here, and the health thread makes points of it, four times a second.
//! - The [`Tracker`] decides what is safe. It is fed by the threads of `loops`, and by the members' reports of health.
//! - Dates and expiry go by the cluster's time. Nothing is dated or shipped until that is known.
//! - No lock is held during a call to the bucket or the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use quorate_archive::{Archive, Point, Policy, Timeline, Tracker};
use quorate_bucket::Store;
use quorate_node::health::{BackupReport, Finding, Verdict};
use quorate_node::storage::archived::Archived;
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{EntryId, Index, Status};
use quorate_wal::Disk;

use crate::clock::ClusterTime;
use crate::config::Config;
use crate::error::StartError;
use crate::storage::{LogHold, LogReader, Snapshots, Storage};

/// The continuous backup of one node.
pub(crate) struct Archiving {
    store: Arc<Store>,
    pub(super) archive: Archive,
    pub(super) policy: Policy,
    pub(super) url: String,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: LogReader,
    pub(super) snapshots: Snapshots,
    hold: LogHold,
    /// The index and the revision of the machine.
    applied: Mutex<(Index, u64)>,
    pub(super) tracker: Mutex<Tracker>,
    findings: Mutex<Vec<Finding>>,
    /// The last snapshots that this node has begun, each with its revision and its moment.
    pub(super) begun: Mutex<VecDeque<(EntryId, u64, Instant)>>,
    /// True while the node is about to stop or to step down, so that entries do not wait for their turn.
    pub(super) is_urgent: AtomicBool,
    pub(super) time: ClusterTime,
}

impl Archiving {
    /// Returns `None` if the settings have no backup. No request is made.
    pub(crate) fn open(
        config: &Config,
        disk: &Arc<dyn Disk>,
        storage: &Storage,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(settings) = &config.archive else {
            return Ok(None);
        };
        let (keys, url) = (
            settings.keys_for_writing().map_err(StartError::of_archive)?,
            settings.url(),
        );
        if let Some(fingerprint) = keys.fingerprint() {
            tracing::info!(%url, %fingerprint, "the backup is encrypted");
        }
        let store = Arc::new(Store::open(settings.location.clone()).map_err(StartError::of_archive)?);
        let saved = Archived::read(disk.as_ref()).filter(|saved| saved.place == Tracker::place(&url));
        // Without this file the shipper only recognizes less as its own.
        let predecessor = Predecessor::read(disk.as_ref()).ok().flatten();
        let timeline = saved.map(Timeline::from).unwrap_or_default();
        Ok(Some(Arc::new(Self {
            archive: Archive::new(Arc::clone(&store) as _, keys),
            store,
            policy: Policy::keeping(settings.retention),
            tracker: Mutex::new(Tracker::new(url.clone(), timeline, predecessor)),
            url,
            disk: Arc::clone(disk),
            log: storage.reader(),
            snapshots: storage.snapshots(),
            hold: LogHold::default(),
            applied: Mutex::default(),
            findings: Mutex::default(),
            begun: Mutex::default(),
            is_urgent: AtomicBool::new(false),
            time: ClusterTime::default(),
        })))
    }

    pub(crate) fn hold(&self) -> LogHold {
        self.hold.clone()
    }

    /// Ends all calls to the bucket.
    pub(crate) fn close(&self) {
        self.store.close();
    }

    pub(crate) fn note_applied(&self, index: Index, revision: u64) {
        *self.applied.lock() = (index, revision);
    }

    /// Notes the beginning of a snapshot of the state that was applied last.
    pub(crate) fn note_snapshot(&self, id: EntryId, revision: u64) {
        let snapshots = &mut self.begun.lock();
        snapshots.truncate(KNOWN_SNAPSHOTS - 1);
        snapshots.push_front((id, revision, Instant::now()));
    }

    /// The present state.
    pub(super) fn present(&self) -> Option<Point> {
        // The clock is read last, so that no write is dated too early.
        let (index, revision) = *self.applied.lock();
        Some(Point::new(index, revision, self.time.now()?))
    }

    /// The cluster's time, or this machine's until that is known.
    pub(super) fn now(&self) -> SystemTime {
        self.time
            .now()
            .map_or_else(SystemTime::now, |time| SystemTime::UNIX_EPOCH + time)
    }

    /// The highest index that is known to be in the backup, and what else the other members are told.
    pub(crate) fn report(&self) -> (Index, BackupReport) {
        let tracker = self.tracker.lock();
        (tracker.timeline.safe(), tracker.report(self.now()))
    }

    /// Notes the cluster's time at a moment, a point and what the members report, and adds the lag to their verdict.
    pub(crate) fn tick(&self, verdict: &mut Verdict, status: &Status, time: Option<(Duration, Instant)>) {
        self.time.set(time);
        let (present, mut tracker) = (self.present(), self.tracker.lock());
        let leader = status.leader.and_then(|leader| verdict.members.get(&leader));
        let committed = leader.map(|leader| leader.applied_index.max(status.commit_index));
        present.inspect(|present| tracker.timeline.note(*present, committed));
        *self.findings.lock() = tracker.tick(verdict, status.leader, self.now());
        self.hold.keep_after(tracker.needs_after());
    }

    /// This node's troubles with the backup.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.findings.lock().clone()
    }

    /// Waits a little until what was applied is in the backup, if this node ships it and the bucket works.
    pub(crate) async fn flush(&self) {
        let (goal, deadline) = (self.applied.lock().0, Instant::now() + FLUSH_PATIENCE);
        let is_pending = || {
            let tracker = self.tracker.lock();
            tracker.is_shipping(self.now()) && tracker.timeline.safe() < goal
        };
        self.is_urgent.store(true, Ordering::Relaxed);
        while is_pending() && Instant::now() < deadline {
            tokio::time::sleep(FLUSH_PATIENCE / 100).await;
        }
        self.is_urgent.store(false, Ordering::Relaxed);
    }
}

const FLUSH_PATIENCE: Duration = Duration::from_secs(3);
/// The two that a node keeps, and the one that it is saving.
const KNOWN_SNAPSHOTS: usize = 3;
