//! The three loops of an [`Archiver`], each of which has a thread in production. Each step returns the pause after it.
//!
//! Two run the [`Shipper`] and the [`BaseManager`] while the member leads: a base can take minutes, and the log must not wait
//! for it. The third saves the timeline, which must not wait for the bucket.

mod base;
mod save;
mod ship;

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

pub use base::BaseLoop;
pub use save::SaveLoop;
pub use ship::ShipLoop;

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
            directories: all.take(MAX_DIRECTORIES).collect(),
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
struct Schedule {
    term: Option<Term>,
    due: Duration,
    pause: Duration,
}

impl Schedule {
    fn of(term: Option<Term>) -> Self {
        let (due, pause) = (Duration::ZERO, TICK);
        Self { term, due, pause }
    }

    fn succeed(&mut self, next: Duration) {
        (self.due, self.pause) = (next, TICK);
    }

    fn fail(&mut self, now: Duration) {
        (self.due, self.pause) = (now + self.pause, (self.pause * 2).min(MAX_BACKOFF));
    }
}

/// The upload interval. Requests cost money; adding a tick, an election and an upload still gives under 5 seconds.
const SHIP_EVERY: Duration = Duration::from_secs(2);
const EMPTY_DIRECTORY: &str = "the backup directory is empty: mount the same backup volume on all members";
const ACCESS_CHECK_EVERY: Duration = Duration::from_secs(15);
const MAX_BACKOFF: Duration = Duration::from_secs(4);
/// A bound on the names of data directories in each object.
const MAX_DIRECTORIES: usize = 128;
