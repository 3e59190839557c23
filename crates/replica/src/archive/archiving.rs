//! Runs a node's continuous backup with a real backup location, clocks and threads. [`Archiver`] and its loops decide
//! what to upload and delete. See docs/internals/design/backup.md.
//!
//! A *lineage* is one uninterrupted cluster history in the backup. The *timeline* is a local record of when the entries
//! that are not backed up yet were applied.
//!
//! - Each of the three loops has its own thread, so uploading a full backup does not hold up the log.
//! - An unreachable backup location does not prevent startup, and a shutdown flushes for at most [`FLUSH_TIMEOUT`].
//! - The store does not use its long retries. The loops must see failures promptly, to report them to health checks.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_archive::{Archive, Archiver, BaseLoop, Policy, SaveLoop, Setup, ShipLoop};
use quorate_bucket::Store;
use quorate_raft::Status;
use quorate_wal::Disk;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::blocking::in_runtime;
use crate::clock::read_clocks;
use crate::config::Config;
use crate::error::StartError;
use crate::queue::{Queue, Taken};
use crate::storage::{Identity, Storage};

/// The continuous backup of one node.
pub(crate) struct Archiving {
    archiver: Archiver,
    store: Arc<Store>,
    url: String,
}

impl Archiving {
    /// Returns `None` if the settings have no backup. No request is made.
    pub(crate) fn open(
        config: &Config,
        identity: Identity,
        kind: Option<String>,
        disk: &Arc<dyn Disk>,
        storage: &Storage,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(settings) = &config.archive else {
            return Ok(None);
        };

        let url = settings.url();
        let origin = Instant::now();
        let keys = settings.keys_for_writing().map_err(StartError::of_archive)?;
        if let Some(fingerprint) = keys.fingerprint() {
            tracing::info!(%url, %fingerprint, "continuous backup encryption is enabled");
        }

        let store = Arc::new(Store::open(settings.location.clone()).map_err(StartError::of_archive)?);
        let setup = Setup {
            archive: Archive::new(Arc::clone(&store) as _, keys),
            url: url.clone(),
            policy: Policy::with_retention(settings.retention),
            auto_restore: settings.auto_restore,
            identity,
            kind,
            disk: Arc::clone(disk),
            clock: Box::new(move || read_clocks(origin)),
            random: crate::threads::random()?,
        };
        let archiver = Archiver::new(setup, storage);
        Ok(Some(Arc::new(Self { archiver, store, url })))
    }

    /// Copies new log entries to the backup until `stop` is closed. Calls `leave` if a recovery has replaced the
    /// cluster.
    pub(crate) fn ship(&self, status: &watch::Receiver<Arc<Status>>, leave: &dyn Fn(), stop: &Queue<()>) {
        let mut shipping = ShipLoop::new(self);
        let mut announced = None;
        repeat(stop, || {
            let status = Arc::clone(&status.borrow());
            let pause = shipping.step(self, &status);
            if shipping.is_replaced() {
                leave();
            }
            // The lineage is found again after every failed upload, which must not look like progress.
            if let Some(lineage) = shipping.lineage()
                && announced != Some((status.term, lineage))
            {
                announced = Some((status.term, lineage));
                tracing::info!(
                    url = %self.url,
                    lineage,
                    "started writing the continuous backup from this member"
                );
            }
            pause
        });
    }

    /// Verifies the backup, and writes and expires full backups, until `stop` is closed. `save` requests a snapshot.
    pub(crate) fn maintain_full_backups(&self, save: &dyn Fn(), stop: &Queue<()>) {
        let mut bases = BaseLoop::new(self);
        repeat(stop, || bases.step(self, save));
    }

    /// Saves the timeline whenever it has changed, until `stop` is closed.
    pub(crate) fn save_timeline(&self, stop: &Queue<()>) {
        let mut saving = SaveLoop::default();
        repeat(stop, || saving.step(self));
        // Otherwise a restart would lose the times of the entries applied since the last step.
        SaveLoop::default().step(self);
    }

    /// Waits until all applied entries are backed up, if this node uploads them and the backup location works.
    pub(crate) async fn flush(&self) {
        let hurry = self.start_flush();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while hurry.is_pending() && Instant::now() < deadline {
            in_runtime(|| sleep(FLUSH_TIMEOUT / 100)).await;
        }
    }

    /// Fails all pending and future requests, so that the threads can exit even if the backup location hangs.
    pub(crate) fn close(&self) {
        self.store.close();
    }
}

impl Deref for Archiving {
    type Target = Archiver;

    fn deref(&self) -> &Archiver {
        &self.archiver
    }
}

/// Calls `step` until `stop` is closed. Each call returns the time to wait before the next.
fn repeat(stop: &Queue<()>, mut step: impl FnMut() -> Duration) {
    let mut pause = Duration::ZERO;
    while stop.take(&mut Vec::new(), Some(Instant::now() + pause)) == Taken::Open {
        pause = step();
    }
}

/// Enough for a final upload to a healthy location. Entries that miss it remain in the Raft log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
