//! The two threads that run the [`Shipper`] and the [`Upkeep`] while the node leads. A base can take minutes, and the
//! log must not wait for it.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorate_archive::{
    ArchiveError, HeadState, Member, Point, Shipment, Shipper, Snapshot, Source, Upkeep, Writer,
};
use quorate_node::health::TICK;
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{Index, Status, Term};
use tokio::sync::watch;

use super::Archiving;
use crate::queue::{Queue, Taken};
use crate::storage::{Identity, KnownPeers, StorageError};

impl Archiving {
    /// Ships the log until `stop` is closed.
    pub(crate) fn ship(&self, identity: Identity, status: &watch::Receiver<Arc<Status>>, stop: &Queue<()>) {
        let mut shipper = Shipper::new(self.archive.clone(), self.policy.object_bytes);
        let (mut pace, mut pause, mut led) = (Pace::new(), Duration::ZERO, None);
        while stop.take(&mut Vec::new(), Some(Instant::now() + pause)) == Taken::Open {
            let (status, begun) = (Arc::clone(&status.borrow()), Instant::now());
            pause = TICK;
            let mut shared = self.shared.lock();
            shared.follow(&status);
            let Some(leading) = &mut shared.leading else {
                continue;
            };
            let term = leading.term;
            if led.replace(term) != Some(term) || std::mem::take(&mut leading.is_outdated) {
                shipper.forget();
                pace = Pace::new();
            }
            let Some(present) = self.present() else { continue };
            let is_idle = shipper.head().is_some_and(|head| head.last() >= present.index);
            if is_idle || !(pace.is_due() || shared.is_urgent) {
                continue;
            }
            let points = Vec::from_iter(shared.timeline.points().chain([present]));
            drop(shared);
            let before = shipper.head().map(|head| head.lineage());
            let outcome = shipper.step(&Source {
                writer: &self.writer(identity, &status),
                // Without this file the shipper only recognizes less as its own.
                predecessor: Predecessor::read(self.disk.as_ref()).ok().flatten(),
                log: &self.log,
                // Entries that only the others have stored may still be different in this log.
                stored: status.commit_index.min(status.durable_index),
                points: &points,
            });
            match (&outcome, shipper.head()) {
                (Err(_), _) => pace.fail(LONGEST_PAUSE),
                (Ok(Shipment::All), _) => pace.succeed(begun + SHIP_EVERY),
                (Ok(Shipment::Partial), Some(_)) => pause = Duration::ZERO,
                (Ok(Shipment::Partial | Shipment::Nothing), _) => {}
            }
            if let Some(head) = shipper.head().filter(|_| before.is_none()) {
                tracing::info!(url = %self.url, lineage = head.lineage(), "this member writes the backup");
            }
            self.shared.lock().record(term, |leading| {
                (leading.head, leading.log_error) = (shipper.head(), outcome.err());
            });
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

    /// Writes, checks and expires bases until `stop` is closed. `save` asks the machine for a snapshot.
    pub(crate) fn keep_up(&self, identity: Identity, kind: Option<&str>, save: &dyn Fn(), stop: &Queue<()>) {
        let mut upkeep = Upkeep::new(self.archive.clone(), self.policy);
        let (mut pace, mut led) = (Pace::new(), None);
        while stop.take(&mut Vec::new(), Some(Instant::now() + TICK)) == Taken::Open {
            let leading = self
                .shared
                .lock()
                .leading
                .as_ref()
                .map(|it| (it.term, it.head, it.is_outdated));
            let (Some((term, Some(head), false)), Some(time)) = (leading, self.time.now()) else {
                continue;
            };
            if led.replace((term, head.lineage())) != Some((term, head.lineage())) {
                upkeep.forget();
                pace = Pace::new();
            }
            if !pace.is_due() {
                continue;
            }
            let begun = Instant::now();
            let mut member = Leader {
                archiving: self,
                identity,
                kind,
                save,
                stop,
                term,
                begun,
            };
            let outcome = match upkeep.step(&head, SystemTime::UNIX_EPOCH + time, &mut member) {
                // Nobody sees the error if the reason is that the node no longer leads.
                Err(ArchiveError::Stopped) if !member.goes_on() => {
                    Err(ArchiveError::Local(SCARCE.to_owned()))
                }
                outcome => outcome,
            };
            match (&outcome, upkeep.covered()) {
                (Ok(_), _) => pace.succeed(begun),
                // Each attempt may move a whole base, and nothing is lost meanwhile.
                (Err(_), Some(_)) => pace.fail(self.policy.check_every),
                (Err(_), None) => pace.fail(LONGEST_PAUSE.max(begun.elapsed())),
            }
            self.shared.lock().record(term, |leading| {
                leading.is_outdated = outcome == Ok(HeadState::Outdated);
                (leading.covered, leading.upkeep_error) = (upkeep.covered(), outcome.err());
            });
        }
    }
}

/// The node, as one step of the upkeep sees it.
struct Leader<'a> {
    archiving: &'a Archiving,
    identity: Identity,
    kind: Option<&'a str>,
    save: &'a dyn Fn(),
    stop: &'a Queue<()>,
    term: Term,
    begun: Instant,
}

impl Member for Leader<'_> {
    fn snapshot(&mut self, index: Index) -> Result<Snapshot, ArchiveError> {
        let local = |error: &dyn std::fmt::Display| ArchiveError::Local(error.to_string());
        while self.goes_on() && self.begun.elapsed() < SNAPSHOT_PATIENCE {
            let (snapshots, begun) = (
                &self.archiving.snapshots,
                self.archiving.shared.lock().snapshots.clone(),
            );
            for (id, revision, at) in begun.into_iter().filter(|(id, ..)| id.index >= index) {
                // The age is read first, so that no state is dated too early.
                let age = at.elapsed();
                let now = self.archiving.time.now().ok_or(ArchiveError::Stopped)?;
                let files = match snapshots.send(id) {
                    Err(StorageError::NoSnapshot { .. }) => continue,
                    opened => opened.map_err(|error| local(&error))?,
                };
                return Ok(Snapshot {
                    cluster: self.identity.cluster,
                    kind: self.kind.map(str::to_owned),
                    meta: snapshots.meta(id).map_err(|error| local(&error))?,
                    point: Point::new(id.index, revision, now.saturating_sub(age)),
                    files,
                    id: getrandom::u64().map_err(|error| local(&error))?,
                });
            }
            // This has no effect while a snapshot is being saved.
            (self.save)();
            if self.stop.take(&mut Vec::new(), Some(Instant::now() + TICK)) != Taken::Open {
                return Err(ArchiveError::Stopped);
            }
        }
        Err(local(
            &"it has not saved a snapshot for a full copy: check its disk",
        ))
    }

    fn goes_on(&mut self) -> bool {
        // The snapshot keeps files that the node would delete otherwise.
        let is_scarce = self
            .archiving
            .snapshots
            .records()
            .is_some_and(|records| records.is_scarce());
        let leading = &self.archiving.shared.lock().leading;
        leading.as_ref().is_some_and(|leading| leading.term == self.term)
            && !(is_scarce && self.begun.elapsed() > SNAPSHOT_PATIENCE)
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

    fn fail(&mut self, longest: Duration) {
        (self.due, self.pause) = (Instant::now() + self.pause, (self.pause * 2).min(longest));
    }
}

/// With a tick, an election and an upload this stays below 5 seconds. Each request costs money.
const SHIP_EVERY: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(120);
/// A bound on the names of data directories in each object.
const MOST_DIRECTORIES: usize = 128;
const SCARCE: &str = "it has given up a slow full copy, because its own disk is short of space: free some";
