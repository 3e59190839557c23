//! What the threads of a node share about its continuous backup.
//!
//! - The apply thread notes its progress here, and the health thread makes points of it, four times a second.
//! - Members tell each other in their reports of health how far the backup has come. So each one knows the lag, and
//!   keeps the part of its log that it would need as the next leader.
//! - Dates and expiry go by the cluster's time. Nothing is dated or shipped until that is known.
//! - No lock is held during a call to the bucket or the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_archive::{Archive, ArchiveError, Head, Point, Policy, Shipper, Timeline};
use quorate_bucket::Store;
use quorate_node::health::{Cause, Effect, Finding, Span, Verdict};
use quorate_raft::{EntryId, Index, RoleKind, Status, Term};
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
    pub(super) shared: Mutex<Shared>,
    pub(super) time: ClusterTime,
    origin: Instant,
}

#[derive(Default)]
pub(super) struct Shared {
    pub(super) timeline: Timeline,
    /// The last snapshots that this node has begun, each with its revision and its moment.
    pub(super) snapshots: VecDeque<(EntryId, u64, Instant)>,
    /// The work of this node as the leader of a term.
    pub(super) leading: Option<Leading>,
    /// True while the node is about to stop or to step down, so that entries do not wait for their turn.
    pub(super) is_urgent: bool,
    /// True if another member reports a trouble with the backup.
    is_explained: bool,
}

pub(super) struct Leading {
    pub(super) term: Term,
    pub(super) head: Option<Head>,
    /// The lineage that has a base.
    pub(super) covered: Option<u64>,
    /// True if the upkeep has found that `head` is no longer the end of the newest lineage.
    pub(super) is_outdated: bool,
    pub(super) log_error: Option<ArchiveError>,
    pub(super) upkeep_error: Option<ArchiveError>,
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
        let (archive, store) = settings.connect().map_err(StartError::of_archive)?;
        Ok(Some(Arc::new(Self {
            store,
            archive,
            policy: Policy::keeping(settings.retention),
            url: settings.url(),
            disk: Arc::clone(disk),
            log: storage.reader(),
            snapshots: storage.snapshots(),
            hold: LogHold::default(),
            applied: Mutex::default(),
            shared: Mutex::default(),
            time: ClusterTime::default(),
            origin: Instant::now(),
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
        let snapshots = &mut self.shared.lock().snapshots;
        snapshots.truncate(KNOWN_SNAPSHOTS - 1);
        snapshots.push_front((id, revision, Instant::now()));
    }

    /// The present state.
    pub(super) fn present(&self) -> Option<Point> {
        // The clock is read last, so that no write is dated too early.
        let (index, revision) = *self.applied.lock();
        Some(Point::new(index, revision, self.time.now()?))
    }

    /// The highest index that is known to be in the backup.
    pub(crate) fn safe(&self) -> Index {
        self.shared.lock().timeline.safe()
    }

    /// Notes the cluster's time at a moment, a point and what the members report, and adds the lag to their verdict.
    pub(crate) fn tick(&self, verdict: &mut Verdict, time: Option<(Duration, Instant)>) {
        self.time.set(time);
        let (present, now) = (self.present(), self.origin.elapsed());
        let mut shared = self.shared.lock();
        let reported = verdict.members.values().map(|member| member.archived_index).max();
        shared.timeline.note_safe(reported.unwrap_or_default());
        present.inspect(|present| shared.timeline.note(*present, now));
        let shipped = shared.leading.as_ref().and_then(|leading| leading.head);
        let shipped = shipped.map_or(shared.timeline.safe(), |head| head.last());
        self.hold.keep_after(Shipper::needs_after(shipped));
        let mut others = verdict
            .findings
            .iter()
            .filter(|finding| finding.member != Some(verdict.node));
        shared.is_explained = others.any(|finding| finding.cause == Cause::BackupBehind);
        verdict.backup_lag = Some(shared.timeline.lag(now));
    }

    /// This node's trouble with the backup, if it has one.
    pub(crate) fn finding(&self, status: &Status) -> Option<Finding> {
        let (shared, url) = (self.shared.lock(), &self.url);
        let lag = shared.timeline.lag(self.origin.elapsed());
        let late =
            (lag >= LATE).then(|| format!("the writes of the last {} are not in the backup", Span(lag)));
        let detail = match &shared.leading {
            Some(leading) => {
                let error = leading.log_error.as_ref().or(leading.upkeep_error.as_ref());
                match (error, late) {
                    (Some(error), Some(late)) => format!("reports that {late}: {error}"),
                    (Some(error), None) if error.is_lasting() => {
                        format!("cannot write the backup: {error}")
                    }
                    (None, Some(late)) if leading.covered.is_none() => {
                        format!("reports that {late}: it is still writing a full copy to {url}")
                    }
                    (None, Some(late)) => format!("reports that {late}: {url} is too slow"),
                    (_, None) => return None,
                }
            }
            // A follower waits longer, so that the leader's report comes first.
            None if lag < LATE + LATE / 2 || shared.is_explained || status.leader.is_none() => return None,
            None => format!(
                "reports that {}: check that the leader has the same settings for it",
                late?
            ),
        };
        Some(Finding::new(
            status.id,
            Cause::BackupBehind,
            Effect::Warning,
            detail,
        ))
    }

    /// Waits a little until what was applied is in the backup, if this node ships it and the bucket works.
    pub(crate) async fn flush(&self) {
        let (goal, deadline) = (self.applied.lock().0, Instant::now() + FLUSH_PATIENCE);
        let is_pending = || {
            let shared = self.shared.lock();
            let works = |leading: &Leading| leading.log_error.is_none() && leading.upkeep_error.is_none();
            shared.leading.as_ref().is_some_and(works) && shared.timeline.safe() < goal
        };
        self.shared.lock().is_urgent = true;
        while is_pending() && Instant::now() < deadline {
            tokio::time::sleep(FLUSH_PATIENCE / 100).await;
        }
        self.shared.lock().is_urgent = false;
    }
}

impl Shared {
    /// Begins or ends the work as a leader.
    pub(super) fn follow(&mut self, status: &Status) {
        let is_witness = status.configuration.kind(status.id) == quorate_raft::MemberKind::Witness;
        let term = (status.role == RoleKind::Leader && !is_witness).then_some(status.term);
        if self.leading.as_ref().map(|leading| leading.term) != term {
            self.leading = term.map(|term| Leading {
                term,
                head: None,
                covered: None,
                is_outdated: false,
                log_error: None,
                upkeep_error: None,
            });
        }
    }

    /// Records an outcome of the work in `term`, unless that is over.
    pub(super) fn record(&mut self, term: Term, change: impl FnOnce(&mut Leading)) {
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) {
            change(leading);
            if let Some(head) = leading
                .head
                .filter(|head| Some(head.lineage()) == leading.covered)
            {
                self.timeline.note_safe(head.last());
            }
        }
    }
}

/// The lag from which health has a finding.
const LATE: Duration = Duration::from_secs(10);
const FLUSH_PATIENCE: Duration = Duration::from_secs(3);
/// The two that a node keeps, and the one that it is saving.
const KNOWN_SNAPSHOTS: usize = 3;
