//! The files in the store's directory, and the atomic replacement of the database.
//!
//! ```text
//! incoming.db  --sync, rename-->  complete.db  --delete the old WAL, rename-->  state.db
//! ```
//!
//! The first rename is the commit point. After a crash, [`Files::recover`] deletes `incoming.db` or finishes installing
//! `complete.db`. SQLite therefore never sees a partial database, or a database with the WAL of another one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone)]
pub(crate) struct Files {
    directory: PathBuf,
}

impl Files {
    pub(crate) fn new(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            directory: std::path::absolute(directory)?,
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.directory.join(DATABASE)
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.directory.join(format!("{DATABASE}-wal"))
    }

    /// The path at which a replacement database is built.
    pub(crate) fn incoming(&self) -> PathBuf {
        self.directory.join(INCOMING)
    }

    /// Makes the next start check the database, and rebuild its indexes if necessary.
    pub(crate) fn request_repair(&self) -> io::Result<()> {
        File::create(self.directory.join(NEEDS_REPAIR))?;
        self.sync_directory()
    }

    pub(crate) fn is_repair_requested(&self) -> io::Result<bool> {
        self.directory.join(NEEDS_REPAIR).try_exists()
    }

    pub(crate) fn clear_repair_request(&self) -> io::Result<()> {
        remove_if_present(&self.directory.join(NEEDS_REPAIR))
    }

    /// Replaces the database with the incoming one. Neither may be open for writing.
    pub(crate) fn install_incoming(&self) -> io::Result<()> {
        File::open(self.incoming())?.sync_all()?;
        fs::rename(self.incoming(), self.directory.join(COMPLETE))?;
        self.recover()
    }

    /// Finishes a replacement that has passed its commit point, and removes the files of one that has not.
    pub(crate) fn recover(&self) -> io::Result<()> {
        self.remove_incoming()?;
        let complete = self.directory.join(COMPLETE);
        if complete.try_exists()? {
            // Each step must be durable before the next one.
            self.sync_directory()?;
            self.remove_journals(DATABASE)?;
            self.sync_directory()?;
            fs::rename(complete, self.database())?;
            self.sync_directory()?;
        }
        Ok(())
    }

    pub(crate) fn remove_incoming(&self) -> io::Result<()> {
        self.remove_journals(INCOMING)?;
        remove_if_present(&self.incoming())
    }

    pub(crate) fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    /// Returns true if a new file of this size leaves space for the Raft log.
    pub(crate) fn has_space_for(&self, bytes: u64) -> io::Result<bool> {
        Ok(self.available_bytes()? >= bytes.saturating_add(RESERVED_BYTES))
    }

    /// The size of the largest database that would fit if the current one were deleted.
    pub(crate) fn max_replacement_bytes(&self) -> io::Result<u64> {
        let size = |path: PathBuf| path.metadata().map_or(0, |file| file.len());
        let current_bytes = size(self.database()) + size(self.wal()) + size(self.incoming());
        Ok(self.available_bytes()?.saturating_add(current_bytes))
    }

    fn available_bytes(&self) -> io::Result<u64> {
        let file_system = rustix::fs::statvfs(&self.directory)?;
        // Some file systems do not report their size.
        if file_system.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        Ok(file_system.f_bavail.saturating_mul(file_system.f_frsize))
    }

    fn remove_journals(&self, database: &str) -> io::Result<()> {
        for suffix in ["wal", "shm", "journal"] {
            remove_if_present(&self.directory.join(format!("{database}-{suffix}")))?;
        }
        Ok(())
    }
}

/// Returns true if `database` has a WAL or a rollback journal, which SQLite would apply to it.
pub(crate) fn has_journal(database: &Path) -> io::Result<bool> {
    for suffix in ["-wal", "-journal"] {
        let mut journal = database.as_os_str().to_owned();
        journal.push(suffix);
        if Path::new(&journal).try_exists()? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

const DATABASE: &str = "state.db";
const INCOMING: &str = "incoming.db";
const COMPLETE: &str = "complete.db";
/// An empty file. Losing it only postpones a repair, and a stale one only causes an unnecessary check.
const NEEDS_REPAIR: &str = "needs-repair";
const RESERVED_BYTES: u64 = 256 << 20;
