//! The three loops of an [`Archiver`], each of which has a thread in production. Each step returns the pause after it.
//!
//! Two run the [`Shipper`] and the [`BaseManager`] while the member leads: a base can take minutes, and the log must not wait
//! for it. The third saves the timeline, which must not wait for the bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_node::health::TICK;
use quorate_node::storage::archived::Archived;
use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{KnownPeers, StorageError};
use quorate_raft::{EntryId, MemberKind, RoleKind, Status, Term};

use crate::archiver::Archiver;
use crate::base_manager::{BaseManager, Snapshot, Work};
use crate::error::ArchiveError;
use crate::objects::{Point, Writer};
use crate::shipper::{Shipment, Shipper, Source};
use crate::tracker::{Task, Tracker};

/// The loop that ships the log.
pub struct ShipLoop {
    shipper: Shipper,
    pace: Pace,
}

/// The loop that checks the bucket, and writes and expires bases.
pub struct BaseLoop {
    bases: BaseManager,
    checking: Pace,
    /// The number for the name of the next base.
    next_id: u64,
    /// True if the member has damaged records, of which no base can be made. It only serves to retry soon after their
    /// repair.
    is_damaged: bool,
}

/// The loop that saves the timeline and the predecessor, with what it has saved.
#[derive(Default)]
pub struct SaveLoop {
    timeline: Option<Archived>,
    predecessor: Option<Predecessor>,
}

impl ShipLoop {
    /// The loop of a member that has not led yet.
    pub fn new(member: &Archiver) -> Self {
        let shipper = Shipper::new(member.setup.archive.clone(), member.setup.policy);
        let pace = Pace::of(None);
        Self { shipper, pace }
    }

    /// The number of the lineage that it writes.
    #[must_use]
    pub fn lineage(&self) -> Option<u64> {
        self.shipper.head().map(|head| head.lineage.0)
    }

    /// Finds the end of the lineage, or writes one object, if that is due.
    pub fn step(&mut self, member: &Archiver, status: &Status) -> Duration {
        let is_witness = status.configuration.kind(status.id) == MemberKind::Witness;
        let (now, mut tracker) = (member.uptime(), member.tracker.lock());
        tracker.lead((status.role == RoleKind::Leader && !is_witness).then_some(status.term));
        if self.pace.term != tracker.term() {
            self.shipper.lead();
            (self.pace, tracker.unseen) = (Pace::of(tracker.term()), None);
        }
        let (Some(term), Some(present)) = (tracker.term(), member.present()) else {
            if self.pace.term.is_none()
                && !is_witness
                && tracker.timeline.had_backup()
                && now >= self.pace.due
            {
                drop(tracker);
                self.look(member);
            }
            return TICK;
        };
        if tracker.head().is_none() {
            self.shipper.forget();
        }
        let is_due = now >= self.pace.due || member.is_urgent.load(Ordering::Relaxed);
        let is_current = tracker.inherited(status).is_some_and(|it| present.index >= it);
        if !is_due || !is_current || self.shipper.is_idle(present.index, now) {
            return TICK;
        }
        let dated = tracker.head().map(|head| head.reached.index);
        let points = tracker.timeline.points(dated, present);
        let (predecessor, had_backup) = (tracker.predecessor, tracker.timeline.had_backup());
        drop(tracker);
        let outcome = self.shipper.step(&Source {
            writer: &member.writer(status),
            predecessor,
            log: &member.log,
            // Beyond the durable index, this member's disk may still hold entries other than the committed ones.
            stored: status.commit_index.min(status.durable_index),
            points: &points,
            had_backup,
            now,
        });
        let (head, mut pause) = (self.shipper.head(), TICK);
        match outcome {
            Err(_) => self.pace.fail(member.uptime()),
            Ok(Shipment::All) => self.pace.succeed(now + SHIP_EVERY),
            Ok(Shipment::Partial) if head.is_some() => pause = Duration::ZERO,
            Ok(Shipment::Partial | Shipment::Nothing) => {}
        }
        member.record(term, Task::Ship(head), outcome.err());
        pause
    }

    /// Looks for the backup as a follower. Unlike a bucket's URL, a path can lead to another folder on each machine.
    fn look(&mut self, member: &Archiver) {
        let archive = &member.setup.archive;
        let error = match archive.bucket.is_file_system().then(|| archive.lineages()) {
            Some(Ok(lineages)) => lineages
                .is_empty()
                .then(|| ArchiveError::Setting(UNSEEN.to_owned())),
            Some(Err(error)) => error.is_lasting().then_some(error),
            None => None,
        };
        match error {
            Some(_) => self.pace.fail(member.uptime()),
            None => self.pace.succeed(member.uptime() + LOOK_EVERY),
        }
        member.tracker.lock().unseen = error;
    }
}

impl BaseLoop {
    /// The loop of a member that has not led yet.
    pub fn new(member: &Archiver) -> Self {
        Self {
            bases: BaseManager::new(member.setup.archive.clone(), member.setup.policy),
            checking: Pace::of(None),
            next_id: member.setup.random,
            is_damaged: false,
        }
    }

    /// Makes a check and a step of work, if they are due. `save` asks the machine for a snapshot.
    pub fn step(&mut self, member: &Archiver, save: &dyn Fn()) -> Duration {
        let (bases, tracker) = (&mut self.bases, member.tracker.lock());
        let (term, head) = (tracker.term(), tracker.head());
        let inherited = tracker.verified;
        bases.set_expiry(tracker.agreement.expiry(member.uptime()));
        drop(tracker);
        if self.checking.term != term {
            bases.forget();
            self.checking = Pace::of(term);
        }
        let records = member.snapshots.records();
        if records.as_ref().is_some_and(|it| it.is_scarce()) {
            bases.spare_disk(member.now());
        }
        let is_damaged = records.is_some_and(|it| it.segments().usage().damaged_records > 0);
        if std::mem::replace(&mut self.is_damaged, is_damaged) && !is_damaged {
            bases.shorten_pause();
        }
        let (Some(term), Some(head), Some(_)) = (term, head, member.present()) else {
            return TICK;
        };
        if member.uptime() >= self.checking.due {
            let error = bases.check(&head, member.now(), inherited).err();
            match error {
                Some(_) => self.checking.fail(member.uptime()),
                None => self.checking.succeed(Duration::ZERO),
            }
            member.record(term, Task::Check(bases.last_check()), error);
        }
        let work = bases.work(&head, member.now(), &mut |index| {
            self.next_id = self.next_id.wrapping_add(1);
            member.snapshot(EntryId::new(index, term), self.next_id, save)
        });
        member.record(term, Task::Work(bases.last_check()), bases.error());
        match work {
            Work::More => Duration::ZERO,
            Work::Pause => TICK,
        }
    }
}

impl SaveLoop {
    /// Saves the timeline if it has changed. A new loop always does, which is of use when the member stops.
    pub fn step(&mut self, member: &Archiver) -> Duration {
        let place = Tracker::place(&member.setup.url);
        let disk = member.setup.disk.as_ref();
        let present = member.tracker.lock().timeline.save(place);
        // The restored member may lose its directory before the cluster has begun its lineage.
        let restored_from = member.tracker.lock().predecessor.filter(|it| it.end.is_some());
        if self.predecessor.is_none() {
            self.predecessor = restored_from.filter(|it| it.write(disk).is_ok());
        }
        // The time alone is no reason to save, so that an idle member writes nothing.
        if let Some(saved) = &mut self.timeline {
            saved.current = present.current;
        }
        if self.timeline.as_ref() == Some(&present) {
            return TICK;
        }
        // Disk errors are left to the health checks. Without saved points, entry times are imprecise after a restart.
        self.timeline = present.write(disk).ok().map(|()| present);
        SHIP_EVERY
    }
}

impl Archiver {
    fn record(&self, term: Term, task: Task, error: Option<ArchiveError>) {
        self.tracker.lock().record(term, task, error, self.now());
    }

    /// This member as a writer. It names former members too, because one of them may have written the last object.
    fn writer(&self, status: &Status) -> Writer {
        let known = KnownPeers::open(Arc::clone(&self.setup.disk), "").ok();
        let mut nodes = known.as_ref().map(KnownPeers::nodes).unwrap_or_default();
        nodes.sort_by_key(|node| !status.configuration.is_member(*node));
        let others = nodes.iter().filter_map(|it| known.as_ref()?.incarnation_of(*it));
        let all = std::iter::once(self.setup.identity.incarnation).chain(others);
        Writer {
            cluster: self.setup.identity.cluster,
            directories: all.take(MOST_DIRECTORIES).collect(),
        }
    }

    /// A snapshot that reaches this index and this term: one of an earlier term may have been outdated when it was begun.
    /// If there is none, it calls `save`, which has no effect while one is being saved.
    fn snapshot(&self, least: EntryId, id: u64, save: &dyn Fn()) -> Result<Option<Snapshot>, ArchiveError> {
        let begun = self.begun.lock().clone();
        for (last, revision, at) in begun
            .into_iter()
            .filter(|(last, ..)| last.index >= least.index && last.term >= least.term)
        {
            let time = self.time_at(at).ok_or(ArchiveError::Stopped)?;
            let files = match self.snapshots.send(last) {
                Err(StorageError::NoSnapshot { .. } | StorageError::NoCopy { .. }) => continue,
                opened => opened.map_err(ArchiveError::local)?,
            };
            return Ok(Some(Snapshot {
                cluster: self.setup.identity.cluster,
                kind: self.setup.kind.clone(),
                meta: self.snapshots.meta(last).map_err(ArchiveError::local)?,
                point: Point::new(last.index, revision, time),
                files,
                id,
            }));
        }
        save();
        Ok(None)
    }
}

/// The monotonic time of the next attempt in a term. The pause doubles with each failure.
struct Pace {
    term: Option<Term>,
    due: Duration,
    pause: Duration,
}

impl Pace {
    fn of(term: Option<Term>) -> Self {
        let (due, pause) = (Duration::ZERO, TICK);
        Self { term, due, pause }
    }

    fn succeed(&mut self, next: Duration) {
        (self.due, self.pause) = (next, TICK);
    }

    fn fail(&mut self, now: Duration) {
        (self.due, self.pause) = (now + self.pause, (self.pause * 2).min(LONGEST_PAUSE));
    }
}

/// The upload interval. Requests cost money; adding a tick, an election and an upload still gives under 5 seconds.
const SHIP_EVERY: Duration = Duration::from_secs(2);
const UNSEEN: &str = "the backup directory is empty: mount the same backup volume on all members";
const LOOK_EVERY: Duration = Duration::from_secs(15);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// A bound on the names of data directories in each object.
const MOST_DIRECTORIES: usize = 128;
