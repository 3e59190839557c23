//! Limits the size of SQLite's write-ahead log (WAL) without stalling commands.
//!
//! A checkpoint copies the WAL into the database file, but not beyond the commit that the oldest reader sees. SQLite
//! reuses the WAL only after a complete checkpoint. Its automatic checkpoints therefore have two problems:
//!
//! - After a long query, one commit would copy the whole backlog. Here, a background thread copies most of it first.
//! - If queries always overlap, the WAL would grow until the disk is full. Here, new queries wait at a size limit, and
//!   queries that do not finish soon are interrupted.
//!
//! None of this affects the database's contents, so it may depend on the member's clock.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::connector::pragma_count;
use crate::error::StorageError;
use crate::readers::{Admission, Readers};

pub(crate) struct Checkpointer {
    readers: Arc<Readers>,
    page_bytes: u64,
    max_wal_bytes: u64,
    /// Has one additional reference for each [`Scan`].
    scans: Arc<()>,
    /// True from the time at which a checkpoint becomes due until one has completed.
    is_due: bool,
    /// The earliest time for another attempt, after readers have blocked one.
    retry_at: Instant,
    background: Option<JoinHandle<rusqlite::Result<WalStatus>>>,
    /// The largest backlog, in bytes, for which another background checkpoint is worthwhile.
    max_background_bytes: u64,
    /// The time since which new queries have been waiting.
    draining_since: Option<Instant>,
    /// The size at which a drain last failed. The limit applies again to the growth after that.
    undrained_bytes: u64,
    /// The size of the WAL after the last commit.
    wal_bytes: u64,
}

/// A read transaction of this crate, for a comparison or a snapshot. Unlike a query, it is never interrupted.
pub(crate) struct Scan {
    pub(crate) db: Connection,
    _registration: Arc<()>,
}

#[derive(Clone, Copy)]
pub(crate) struct WalStatus {
    pub(crate) frames: u64,
    copied_frames: u64,
    is_complete: bool,
}

impl Checkpointer {
    pub(crate) fn new(db: &Connection, readers: Arc<Readers>, max_wal_bytes: u64) -> rusqlite::Result<Self> {
        Ok(Self {
            readers,
            page_bytes: pragma_count(db, "page_size")?,
            max_wal_bytes,
            scans: Arc::new(()),
            is_due: false,
            retry_at: Instant::now(),
            background: None,
            max_background_bytes: u64::MAX,
            draining_since: None,
            undrained_bytes: 0,
            wal_bytes: 0,
        })
    }

    pub(crate) fn register_scan(&self, db: Connection) -> Scan {
        Scan {
            db,
            _registration: Arc::clone(&self.scans),
        }
    }

    /// Requests a checkpoint regardless of the WAL's size.
    pub(crate) fn request(&mut self) {
        self.is_due = true;
    }

    /// Returns true if [`Self::after_commit`] must be called again, even if no command arrives.
    pub(crate) fn has_work(&self) -> bool {
        self.draining_since.is_some() || (self.is_due && !self.has_scans())
    }

    /// Returns true if readers have made the WAL grow to its limit.
    pub(crate) fn is_at_limit(&self) -> bool {
        self.is_due && self.wal_bytes >= self.max_wal_bytes
    }

    /// Must be called between two transactions of the writer `db`. `connect` opens another writable connection.
    pub(crate) fn after_commit(
        &mut self,
        db: &Connection,
        connect: impl FnOnce() -> Result<Connection, StorageError>,
    ) -> Result<(), StorageError> {
        let status = wal_status(db)?;
        let wal_bytes = status.frames * self.page_bytes;
        self.wal_bytes = wal_bytes;
        self.is_due |= wal_bytes >= CHECKPOINT_BYTES.min(self.max_wal_bytes);
        if let Some(thread) = self.background.take_if(|thread| thread.is_finished()) {
            let result = thread
                .join()
                .map_err(|_| io::Error::other("a checkpoint panicked"))??;
            if !result.is_complete {
                self.on_blocked(wal_bytes);
            }
        }
        if !self.is_due || self.background.is_some() || Instant::now() < self.retry_at {
            return Ok(());
        }

        let backlog = status.frames.saturating_sub(status.copied_frames) * self.page_bytes;
        if (MIN_BACKGROUND_BYTES..self.max_background_bytes).contains(&backlog) {
            // If commands write faster than the thread copies, the backlog stops shrinking, and they must wait.
            self.max_background_bytes = backlog / 4 * 3;
            let db = connect()?;
            let thread = std::thread::Builder::new().name("sqlite-wal".to_owned());
            self.background = Some(thread.spawn(move || checkpoint(&db, "PASSIVE"))?);
            return Ok(());
        }

        // Short queries that block the first attempt have usually finished by the second.
        for _ in 0..2 {
            if checkpoint(db, "PASSIVE")?.is_complete {
                self.is_due = false;
                self.max_background_bytes = u64::MAX;
                self.undrained_bytes = 0;
                self.stop_draining();
                return Ok(());
            }
        }
        self.on_blocked(wal_bytes);
        Ok(())
    }

    fn on_blocked(&mut self, wal_bytes: u64) {
        self.retry_at = Instant::now() + RETRY_INTERVAL;
        self.max_background_bytes = u64::MAX;
        if self.has_scans() {
            // Delaying queries would not help, and they are not the cause of the growth so far.
            self.undrained_bytes = wal_bytes;
            self.stop_draining();
            return;
        }

        let is_over_limit = wal_bytes.saturating_sub(self.undrained_bytes) >= self.max_wal_bytes;
        match self.draining_since.map(|since| since.elapsed()) {
            None if is_over_limit => {
                tracing::warn!(
                    wal_bytes,
                    "SQLite's WAL reached `Sqlite::max_wal_bytes`; long queries will be interrupted"
                );
                self.draining_since = Some(Instant::now());
                self.readers.set_admission(Admission::Wait);
            }
            Some(waited) if waited >= GRACE_PERIOD => {
                self.readers.interrupt();
                if waited >= 2 * GRACE_PERIOD {
                    tracing::warn!(
                        wal_bytes,
                        "SQLite's WAL is still in use; close other programs that read the database"
                    );
                    self.undrained_bytes = wal_bytes;
                    self.stop_draining();
                }
            }
            Some(_) | None => {}
        }
    }

    fn stop_draining(&mut self) {
        if self.draining_since.take().is_some() {
            self.readers.set_admission(Admission::Run);
        }
    }

    fn has_scans(&self) -> bool {
        Arc::strong_count(&self.scans) > 1
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        // Nothing may write to the files after the store has closed. If the checkpoint failed, the WAL is still intact.
        if let Some(thread) = self.background.take() {
            let _ = thread.join();
        }
    }
}

/// Returns the status of the WAL. The connection must be writable, and must not be in a transaction.
pub(crate) fn wal_status(db: &Connection) -> rusqlite::Result<WalStatus> {
    checkpoint(db, "NOOP")
}

fn checkpoint(db: &Connection, mode: &str) -> rusqlite::Result<WalStatus> {
    db.query_row(&format!("PRAGMA main.wal_checkpoint({mode})"), [], |row| {
        let is_busy: bool = row.get(0)?;
        // Both counts are -1 if another process is running a checkpoint. That cannot happen in the NOOP mode.
        let frames = u64::try_from(row.get::<_, i64>(1)?).unwrap_or(0);
        let copied_frames = u64::try_from(row.get::<_, i64>(2)?).unwrap_or(0);
        Ok(WalStatus {
            frames,
            copied_frames,
            is_complete: !is_busy && copied_frames == frames,
        })
    })
}

/// The WAL size at which SQLite would run an automatic checkpoint with its default page size.
const CHECKPOINT_BYTES: u64 = 4 << 20;
/// More than an ordinary transaction writes, and little enough to copy in tens of milliseconds.
const MIN_BACKGROUND_BYTES: u64 = 32 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long running queries may continue once the WAL has reached its limit.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
