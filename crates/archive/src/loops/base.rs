//! Runs the [`BaseManager`] on a leader, and chooses the snapshots that become *bases* (full backups).
//!
//! The manager checks that the backup is restorable, uploads bases and deletes expired history. The *head* is the end
//! of the uploaded log. The *tracker* is the state shared with the other backup loops and the health checks.
//!
//! The *cluster time* is derived from the voters' clocks. The loop that uploads the log publishes the term and the head
//! in the tracker, which discards the head whenever the term changes or this member stops leading.
//!
//! Invariants:
//!
//! - The permission to delete expired history is refreshed before every step, so a member that reports a different
//!   retention period also stops an expiry job that has already started.
//! - The bucket is accessed only if this member leads, has a head and knows the cluster time when the step starts.
//! - Checks and expiry never fall back to the local clock if the cluster time becomes unknown during a step.
//! - No job or check result is carried over into another term, because other leaders may have changed the bucket. Only
//!   `tracker.verified` is inherited, so that objects that an earlier leader verified are not downloaded again.
//! - The tracker is unlocked during I/O, so a hanging bucket cannot block the health checks.

use std::time::Duration;

use quorate_node::health::TICK;
use quorate_node::storage::StorageError;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{EntryId, Term};

use super::Schedule;
use crate::archiver::Archiver;
use crate::base_manager::{BaseManager, Snapshot, Work};
use crate::error::ArchiveError;
use crate::head::Head;
use crate::objects::Point;
use crate::tracker::Task;

/// The loop that checks the bucket, and uploads and expires full backups.
pub struct BaseLoop {
    manager: BaseManager,
    /// The term in which this member was leading at the previous step.
    term: Option<Term>,
    /// Delays checks after a failure. Otherwise the manager decides when a check is due.
    check_retry: Schedule,
    /// A counter with a random start, which gives each upload its own object names.
    base_id: u64,
    /// Whether the member's storage had corrupt records at the previous step.
    had_corrupt_records: bool,
}

impl BaseLoop {
    /// Creates the loop without accessing the bucket.
    pub fn new(member: &Archiver) -> Self {
        Self {
            manager: BaseManager::new(member.setup.archive.clone(), member.setup.policy),
            term: None,
            check_retry: Schedule::IMMEDIATE,
            base_id: member.setup.random,
            had_corrupt_records: false,
        }
    }

    /// Runs a check, one step of expiry and one step of an upload, if due. Returns the delay before the next step.
    ///
    /// `save` requests a snapshot. It is called repeatedly, and must have no effect while one is being saved.
    pub fn step(&mut self, member: &Archiver, save: &dyn Fn()) -> Duration {
        let tracker = member.tracker.lock();
        let term = tracker.term();
        let head = tracker.head();
        let inherited = tracker.verified;
        self.manager.set_expiry(tracker.agreement.expiry(member.uptime()));
        drop(tracker);

        if self.term != term {
            self.term = term;
            self.manager.forget();
            self.check_retry = Schedule::IMMEDIATE;
        }
        // This comes before the early returns: an upload still pins its snapshot while the head is unknown.
        self.observe_storage(member);

        // Without the cluster time, one fast local clock could expire history within the retention period.
        let Some(now) = member.cluster_time() else {
            return TICK;
        };
        // Without a head, this member has not established that the backup belongs to its cluster.
        let Some(head) = head else {
            return TICK;
        };
        let term = term.expect("only a leader has a head");

        // Without the backoff, a failing check would query the bucket again at every step.
        if self.check_retry.is_due(member.uptime()) {
            let outcome = self.manager.check(&head, now, inherited);
            match outcome {
                Ok(()) => self.check_retry = Schedule::IMMEDIATE,
                Err(_) => self.check_retry.back_off(member.uptime()),
            }
            member.record(term, Task::Check(self.manager.last_check()), outcome.err());
        }

        // The check may have taken minutes, during which the cluster time can become unknown.
        let Some(now) = member.cluster_time() else {
            return TICK;
        };
        let expiry = self.manager.expire(&head, now);
        let upload = self.upload(member, term, &head, save);
        member.record(term, Task::Work(self.manager.last_check()), self.manager.error());
        match (expiry, upload) {
            // Nothing is due, or the jobs are waiting. Without a delay, the loop would spin.
            (Work::Pause, Work::Pause) => TICK,
            _ => Duration::ZERO,
        }
    }

    fn upload(&mut self, member: &Archiver, term: Term, head: &Head, save: &dyn Fn()) -> Work {
        // The time that expiry took must not count toward a new upload's timeout.
        let Some(now) = member.cluster_time() else {
            return Work::Pause;
        };

        self.manager.upload(head, now, &mut |index| {
            self.base_id = self.base_id.wrapping_add(1);
            let snapshot = open_snapshot(member, EntryId::new(index, term), self.base_id)?;
            // An idle member might otherwise never save a recent enough snapshot, and the upload would time out.
            if snapshot.is_none() {
                save();
            }
            Ok(snapshot)
        })
    }

    fn observe_storage(&mut self, member: &Archiver) {
        // The store of the state machine's segment files. `None` if it has none, in which case neither rule applies.
        let records = member.snapshots.records();
        // An upload pins its snapshot's files, so a slow bucket could fill the disk and stop writes. With enough free
        // space, a slow upload must continue, or a large state might never get a base.
        let is_low_on_space = records.as_ref().is_some_and(|records| records.is_scarce());
        if is_low_on_space {
            self.manager.abort_slow_upload(member.now());
        }

        // Uploads fail on corrupt records. By the time those are repaired, the backoff may have grown to minutes.
        let has_corrupt_records =
            records.is_some_and(|records| records.segments().usage().damaged_records > 0);
        // Only the repair resets the backoff. Resetting it at every step would disable it for all other failures.
        if self.had_corrupt_records && !has_corrupt_records {
            self.manager.reset_upload_backoff();
        }
        self.had_corrupt_records = has_corrupt_records;
    }
}

/// Opens the newest snapshot that can become a base, if there is one.
fn open_snapshot(member: &Archiver, required: EntryId, id: u64) -> Result<Option<Snapshot>, ArchiveError> {
    let candidates = member.recent_snapshots.lock().clone();
    for candidate in candidates {
        if !can_become_base(candidate.last, required) {
            continue;
        }

        // If the cluster time has become unknown, abort the upload. The base's timestamp decides what expires.
        let time = member
            .time_at(candidate.started_at)
            .ok_or(ArchiveError::Stopped)?;
        let files = match member.snapshots.send(candidate.last) {
            Ok(files) => files,
            // The snapshot is unfinished or deleted, or was saved without a copy of the application's database.
            Err(StorageError::NoSnapshot { .. } | StorageError::NoCopy { .. }) => continue,
            // Skipping this snapshot too would hide a disk fault behind a timeout.
            Err(error) => return Err(ArchiveError::local(error)),
        };
        return Ok(Some(Snapshot {
            cluster: member.setup.identity.cluster,
            ancestry: Ancestry::read(member.setup.disk.as_ref()).map_err(ArchiveError::local)?,
            kind: member.setup.kind.clone(),
            meta: member
                .snapshots
                .meta(candidate.last)
                .map_err(ArchiveError::local)?,
            point: Point::new(candidate.last.index, candidate.revision, time),
            files,
            id,
        }));
    }
    Ok(None)
}

/// `required` combines the leader's term with the index after which a restore from the base replays the log.
fn can_become_base(snapshot: EntryId, required: EntryId) -> bool {
    // With an older snapshot, a restore would lack the entries in between.
    let reaches_log = snapshot.index >= required.index;
    // In an earlier term this member may have been lagging, so the base would give an old state a recent timestamp. A
    // snapshot that ends with an entry of this term includes everything that earlier leaders committed.
    let was_current = snapshot.term >= required.term;
    reaches_log && was_current
}
