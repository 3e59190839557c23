//! The threads of a continuous backup. Two run the [`Shipper`] and the [`Upkeep`] while the node leads: a base can take
//! minutes, and the log must not wait for it. The third saves the timeline, which must not wait for the bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_archive::{
    ArchiveError, Member, Point, Shipment, Shipper, Snapshot, Source, Task, Tracker, Upkeep, Work, Writer,
};
use quorate_node::health::TICK;
use quorate_raft::{Index, MemberKind, RoleKind, Status};
use tokio::sync::watch;

use super::Archiving;
use crate::queue::{Queue, Taken};
use crate::storage::archived::Archived;
use crate::storage::{Identity, KnownPeers, StorageError};

impl Archiving {
    /// Ships the log until `stop` is closed.
    pub(crate) fn ship(&self, identity: Identity, status: &watch::Receiver<Arc<Status>>, stop: &Queue<()>) {
        let (mut shipper, origin) = (Shipper::new(self.archive.clone(), self.policy), Instant::now());
        let (mut pace, mut pause, mut led) = (Pace::new(), Duration::ZERO, None);
        while goes_on(stop, pause) {
            let (status, begun) = (Arc::clone(&status.borrow()), Instant::now());
            pause = TICK;
            let is_witness = status.configuration.kind(status.id) == MemberKind::Witness;
            let mut tracker = self.tracker.lock();
            tracker.lead((status.role == RoleKind::Leader && !is_witness).then_some(status.term));
            let (Some(term), Some(present)) = (tracker.term(), self.present()) else {
                continue;
            };
            if led.replace(term) != Some(term) {
                shipper.lead();
                pace = Pace::new();
            }
            let (before, now) = (tracker.head(), origin.elapsed());
            if before.is_none() {
                shipper.forget();
            }
            if shipper.is_idle(present.index, now)
                || !(pace.is_due() || self.is_urgent.load(Ordering::Relaxed))
            {
                continue;
            }
            let points = tracker
                .timeline
                .points(before.map(|head| head.reached().index), present);
            let (predecessor, had_backup) = (tracker.predecessor, tracker.timeline.had_backup());
            drop(tracker);
            let outcome = shipper.step(&Source {
                writer: &self.writer(identity, &status),
                predecessor,
                log: &self.log,
                // Entries that only the others have stored may still be different in this log.
                stored: status.commit_index.min(status.durable_index),
                points: &points,
                had_backup,
                now,
            });
            match (&outcome, shipper.head()) {
                (Err(_), _) => pace.fail(),
                (Ok(Shipment::All), _) => pace.succeed(begun + SHIP_EVERY),
                (Ok(Shipment::Partial), Some(_)) => pause = Duration::ZERO,
                (Ok(Shipment::Partial | Shipment::Nothing), _) => {}
            }
            if let Some(head) = shipper.head().filter(|_| before.is_none()) {
                tracing::info!(url = %self.url, lineage = head.lineage(), "this member writes the backup");
            }
            self.tracker
                .lock()
                .record(term, Task::Ship(shipper.head()), outcome.err(), self.now());
        }
    }

    /// This member as a writer. It names former members too, because one of them may have written the last object.
    fn writer(&self, identity: Identity, status: &Status) -> Writer {
        let known = KnownPeers::open(Arc::clone(&self.disk), "").ok();
        let mut nodes = known.as_ref().map(KnownPeers::nodes).unwrap_or_default();
        nodes.sort_by_key(|node| !status.configuration.is_member(*node));
        let others = nodes
            .into_iter()
            .filter_map(|node| known.as_ref()?.incarnation_of(node));
        Writer {
            cluster: identity.cluster,
            directories: std::iter::once(identity.incarnation)
                .chain(others)
                .take(MOST_DIRECTORIES)
                .collect(),
        }
    }

    /// Checks the bucket, and writes and expires bases, until `stop` is closed. `save` asks the machine for a snapshot.
    pub(crate) fn keep_up(&self, identity: Identity, kind: Option<&str>, save: &dyn Fn(), stop: &Queue<()>) {
        let mut upkeep = Upkeep::new(self.archive.clone(), self.policy);
        let mut member = Leader {
            archiving: self,
            identity,
            kind,
            save,
        };
        let (mut checking, mut pause, mut led) = (Pace::new(), TICK, None);
        while goes_on(stop, std::mem::replace(&mut pause, TICK)) {
            let (term, head) = {
                let tracker = self.tracker.lock();
                (tracker.term(), tracker.head())
            };
            if std::mem::replace(&mut led, term) != term {
                upkeep.forget();
                checking = Pace::new();
            }
            let (Some(term), Some(head), Some(_)) = (term, head, self.time.now()) else {
                upkeep.spare_disk(self.now(), &member);
                continue;
            };
            let record = |task, error| self.tracker.lock().record(term, task, error, self.now());
            if checking.is_due() {
                let error = upkeep.check(&head, self.now()).err();
                match error {
                    Some(_) => checking.fail(),
                    None => checking = Pace::new(),
                }
                record(Task::Check(upkeep.last_check()), error);
            }
            if upkeep.work(&head, self.now(), &mut member) == Work::More {
                pause = Duration::ZERO;
            }
            record(Task::Work(upkeep.last_check()), upkeep.error());
        }
    }

    /// Saves the timeline when it has changed, until `stop` is closed, and once more then.
    pub(crate) fn remember(&self, stop: &Queue<()>) {
        let (place, mut saved, mut pause) = (Tracker::place(&self.url), None::<Archived>, TICK);
        loop {
            let is_last = !goes_on(stop, std::mem::replace(&mut pause, TICK));
            let present = self.tracker.lock().timeline.save(place);
            // The time alone is saved only at the end, so that an idle member writes nothing.
            saved
                .iter_mut()
                .filter(|_| !is_last)
                .for_each(|saved| saved.current = present.current);
            if saved.as_ref() != Some(&present) {
                // Health reports a disk that fails. What is not saved is vague after a restart.
                (saved, pause) = (
                    present.write(self.disk.as_ref()).ok().map(|()| present),
                    SHIP_EVERY,
                );
            }
            if is_last {
                return;
            }
        }
    }
}

/// Pauses, and returns false if the thread is to end.
fn goes_on(stop: &Queue<()>, pause: Duration) -> bool {
    stop.take(&mut Vec::new(), Some(Instant::now() + pause)) == Taken::Open
}

/// The node, as the upkeep sees it.
struct Leader<'a> {
    archiving: &'a Archiving,
    identity: Identity,
    kind: Option<&'a str>,
    save: &'a dyn Fn(),
}

impl Member for Leader<'_> {
    fn snapshot(&mut self, index: Index) -> Result<Option<Snapshot>, ArchiveError> {
        let local = |error: &dyn std::fmt::Display| ArchiveError::Local(error.to_string());
        let (snapshots, begun) = (&self.archiving.snapshots, self.archiving.begun.lock().clone());
        for (id, revision, at) in begun.into_iter().filter(|(id, ..)| id.index >= index) {
            // The age is read first, so that no state is dated too early.
            let age = at.elapsed();
            let now = self.archiving.time.now().ok_or(ArchiveError::Stopped)?;
            let files = match snapshots.send(id) {
                Err(StorageError::NoSnapshot { .. }) => continue,
                opened => opened.map_err(|error| local(&error))?,
            };
            return Ok(Some(Snapshot {
                cluster: self.identity.cluster,
                kind: self.kind.map(str::to_owned),
                meta: snapshots.meta(id).map_err(|error| local(&error))?,
                point: Point::new(id.index, revision, now.saturating_sub(age)),
                files,
                id: getrandom::u64().map_err(|error| local(&error))?,
            }));
        }
        // This has no effect while a snapshot is being saved.
        (self.save)();
        Ok(None)
    }

    fn is_short_of_space(&self) -> bool {
        let records = self.archiving.snapshots.records();
        records.is_some_and(|records| records.is_scarce())
    }
}

/// The time of the next attempt. The pause doubles with each failure.
struct Pace {
    due: Instant,
    pause: Duration,
}

impl Pace {
    fn new() -> Self {
        let (due, pause) = (Instant::now(), TICK);
        Self { due, pause }
    }

    fn is_due(&self) -> bool {
        Instant::now() >= self.due
    }

    fn succeed(&mut self, next: Instant) {
        (self.due, self.pause) = (next, TICK);
    }

    fn fail(&mut self) {
        (self.due, self.pause) = (Instant::now() + self.pause, (self.pause * 2).min(LONGEST_PAUSE));
    }
}

/// With a tick, an election and an upload this stays below 5 seconds. Each request costs money.
const SHIP_EVERY: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// A bound on the names of data directories in each object.
const MOST_DIRECTORIES: usize = 128;
