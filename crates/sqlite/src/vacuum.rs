//! Returns free pages to the file system after large deletions.
//!
//! Neither method changes rows or rowids, so each member decides on its own when to use them. A plain `VACUUM` could
//! change rowids, and would make members diverge.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::connector::{Connector, pragma_count};
use crate::error::StorageError;
use crate::files::Files;

/// Shrinks an open database in short steps, with SQLite's incremental vacuum.
pub(crate) struct Vacuum {
    is_supported: bool,
    is_active: bool,
    next_step: Instant,
}

impl Vacuum {
    pub(crate) fn new(db: &Connection) -> rusqlite::Result<Self> {
        let is_supported = has_auto_vacuum(db)?;
        Ok(Self {
            is_supported,
            is_active: is_supported && Usage::of(db)?.is_wasteful(),
            next_step: Instant::now(),
        })
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Does some work in the open transaction if necessary. Returns true if this step finished the vacuum.
    pub(crate) fn step(&mut self, db: &Connection) -> rusqlite::Result<bool> {
        self.is_active = self.is_active || (self.is_supported && Usage::of(db)?.is_wasteful());
        let start = Instant::now();
        if !self.is_active || start < self.next_step {
            return Ok(false);
        }
        self.next_step = start + STEP_INTERVAL;

        // The pragma returns one row for each page that it frees.
        let mut vacuum = db.prepare("PRAGMA main.incremental_vacuum")?;
        let mut pages = vacuum.raw_query();
        while pages.next()?.is_some() {
            if start.elapsed() >= STEP_DURATION {
                return Ok(false);
            }
        }
        self.is_active = false;
        Ok(true)
    }
}

/// Rebuilds a closed database that has much free space but does not support incremental vacuum, because the `sqlite.rs`
/// example of release 0.2.1 created it. This happens at most once.
pub(crate) fn rebuild_if_wasteful(files: &Files, connector: &Connector) -> Result<(), StorageError> {
    let db = connector.read_write(&files.database())?;
    // A checkpoint of a large WAL would delay the start.
    db.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    let usage = Usage::of(&db)?;
    if has_auto_vacuum(&db)? || !usage.is_wasteful() || !files.has_space_for(usage.used_bytes)? {
        return Ok(());
    }
    tracing::info!(
        free_bytes = usage.free_bytes,
        "rebuilding the SQLite database to reclaim space"
    );
    if let Err(error) = copy_compacted(&db, &files.incoming()) {
        tracing::warn!(%error, "failed to rebuild the SQLite database; continuing with the existing file");
        return Ok(files.remove_incoming()?);
    }
    drop(db);
    Ok(files.install_incoming()?)
}

/// Copies a database to a new file that supports incremental vacuum.
///
/// `VACUUM INTO` transfers the stored records of all tables and indexes, including shadow tables and statistics,
/// without running triggers or defaults. It preserves rowids and the application's header fields.
pub(crate) fn copy_compacted(source: &Connection, target: &Path) -> rusqlite::Result<()> {
    if !has_auto_vacuum(source)? {
        // This does not modify the source. It applies to the next VACUUM.
        source.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
    }
    let target = ValueRef::Text(target.as_os_str().as_bytes());
    source.execute("VACUUM INTO ?", [target]).map(drop)
}

fn has_auto_vacuum(db: &Connection) -> rusqlite::Result<bool> {
    Ok(pragma_count(db, "auto_vacuum")? != 0)
}

struct Usage {
    used_bytes: u64,
    free_bytes: u64,
}

impl Usage {
    fn of(db: &Connection) -> rusqlite::Result<Self> {
        let page_bytes = pragma_count(db, "page_size")?;
        let free_pages = pragma_count(db, "freelist_count")?;
        let used_pages = pragma_count(db, "page_count")?.saturating_sub(free_pages);
        Ok(Self {
            used_bytes: used_pages * page_bytes,
            free_bytes: free_pages * page_bytes,
        })
    }

    /// Returns true if a quarter of the file is free. Less than that is likely to be reused by later inserts.
    fn is_wasteful(&self) -> bool {
        self.free_bytes >= MIN_FREE_BYTES.max(self.used_bytes / 3)
    }
}

const MIN_FREE_BYTES: u64 = 8 << 20;
/// The time for which one step may delay commands.
const STEP_DURATION: Duration = Duration::from_millis(10);
const STEP_INTERVAL: Duration = Duration::from_millis(80);
