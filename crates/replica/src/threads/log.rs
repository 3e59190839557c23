//! The thread that owns the log: one append and one sync for all waiting writes.
//!
//! - Writes for which there may not be enough room are held back, in order, until there is. Meanwhile the node
//!   does not acknowledge them, and a leader transfers leadership, as it does when its disk stalls.
//! - Old entries can be deleted even then, which frees files.
//! - A disk error ends the node. Writes that were held back were never tried, so they are no such error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_node::driver::DriverInput;
use tokio::sync::oneshot;

use super::ports::{ApplyWork, LogWork, SnapshotWork};
use super::queues::Queues;
use crate::config::Observer;
use crate::machine::Machine;
use crate::queue::Taken;
use crate::storage::{Backlog, Storage, StorageError};

/// Owns the log.
pub(super) struct LogLoop<M: Machine> {
    pub(super) storage: Storage,
    pub(super) queues: Arc<Queues<M>>,
    pub(super) observer: Option<Arc<dyn Observer>>,
    /// True if the log has its reserve: space for half a file more, in case the disk fills. Shared with the handles.
    pub(super) has_reserve: Arc<AtomicBool>,
    pub(super) backlog: Backlog,
    pub(super) schedule: Schedule,
    /// The time of the last write of the progress file, which shows at startup whether the log has lost its end.
    pub(super) noted: Instant,
}

/// The times at which to check again whether the disk has room.
pub(super) struct Schedule {
    /// The next check for the backlog, while there is no room for it.
    next_try: Option<Instant>,
    /// The next check for the log's reserve, while there is no room for it.
    next_reserve: Option<Instant>,
    /// The room in the log, in bytes, when a snapshot was last requested to free some.
    asked_at: Option<u64>,
}

impl<M: Machine> LogLoop<M> {
    pub(super) fn run(&mut self) {
        let mut batch = Vec::new();
        while self.queues.log.take(&mut batch, self.schedule.deadline()) == Taken::Open {
            if let Err(error) = self.carry_out(&mut batch) {
                // Nothing in this batch is acknowledged, and nothing after it is written.
                self.queues.stop_signal.fail_on_disk(&error);
                self.queues.log.abandon();
                return;
            }
        }
        if let Err(error) = self.storage.end() {
            // Harmless: the next start merely cannot check the end of the log.
            tracing::warn!(%error, "failed to record clean shutdown in the data directory");
        }
    }

    fn carry_out(&mut self, batch: &mut Vec<LogWork>) -> Result<(), StorageError> {
        for work in batch.drain(..) {
            match work {
                LogWork::Write(write) => self.backlog.push(write),
                LogWork::Committed(index) => self.backlog.commit(index),
                LogWork::Compact(upto) => self.backlog.compact(upto),
                LogWork::ReleaseSpares => drop(self.storage.release_spares()?),
            }
        }
        // On a full disk, new work alone is no reason to look for room again.
        let is_early = self
            .schedule
            .next_try
            .is_some_and(|next_try| Instant::now() < next_try);
        if !self.backlog.is_empty() && !is_early {
            self.write()?;
        }
        // Last, because nobody waits for it.
        if self.backlog.try_compact(&mut self.storage)? {
            // There may be room for the writes that were held back.
            self.schedule.next_try = Some(Instant::now());
        }
        self.keep_reserve()
    }

    fn write(&mut self) -> Result<(), StorageError> {
        // A commit index alone is not worth a sync: losing it breaks no guarantee.
        if !self.backlog.append(&mut self.storage)?.is_empty() {
            let started = Instant::now();
            let seq = self.storage.sync()?;
            if let Some(observer) = &self.observer {
                observer.synced(started.elapsed());
            }
            self.queues.inbox.complete(DriverInput::Persisted(seq));
            if self.noted.elapsed() >= NOTE_EVERY {
                self.noted = Instant::now();
                let progress = SnapshotWork::Progress(Box::new(self.storage.progress()));
                // The queue is closed only when the node ends.
                let _ = self.queues.snapshots.push(progress);
            }
        }
        let (was_held, is_held) = (self.schedule.next_try.is_some(), self.backlog.has_writes());
        if is_held && !was_held {
            tracing::error!(
                "disk is full and the space reserved for the WAL is exhausted; this node cannot store log \
                 entries until disk space is freed"
            );
        } else if was_held && !is_held {
            tracing::info!("disk space is available again; resumed WAL writes");
        }
        self.schedule.next_try = is_held.then(|| Instant::now() + TRY_EVERY);
        Ok(())
    }

    /// Checks the log's reserve. If there is no room for it, requests a snapshot, after which old entries can be
    /// deleted. Requests another one each time half of the remaining room is used up.
    fn keep_reserve(&mut self) -> Result<(), StorageError> {
        let now = Instant::now();
        if self.schedule.next_reserve.is_none_or(|next| next <= now) {
            let has_reserve = self.storage.reserve_ahead()?;
            self.has_reserve.store(has_reserve, Ordering::Relaxed);
            self.schedule.next_reserve = (!has_reserve).then(|| now + RESERVE_EVERY);
        }
        let left = self.storage.reserved();
        if self.schedule.next_reserve.is_none() {
            self.schedule.asked_at = None;
        } else if self.schedule.asked_at.is_none_or(|asked_at| left < asked_at / 2) {
            self.schedule.asked_at = Some(left);
            let (nobody, _) = oneshot::channel();
            // The queue is closed only when the node ends.
            let _ = self.queues.apply.push(ApplyWork::BeginSnapshot(nobody));
        }
        Ok(())
    }
}

impl Schedule {
    /// Begins with a check of the reserve.
    pub(super) fn new() -> Self {
        Self {
            next_try: None,
            next_reserve: Some(Instant::now()),
            asked_at: None,
        }
    }

    /// The time at which to continue even if no new work has come.
    fn deadline(&self) -> Option<Instant> {
        self.next_try.into_iter().chain(self.next_reserve).min()
    }
}

/// The interval between checks for room.
const TRY_EVERY: Duration = Duration::from_millis(200);
const RESERVE_EVERY: Duration = Duration::from_millis(500);
/// The interval at which the progress is written.
const NOTE_EVERY: Duration = Duration::from_secs(10);
