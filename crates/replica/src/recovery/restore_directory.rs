//! The directory in the local member's `set-aside` into which a backup or another copy is restored for a recovery.
//!
//! This happens before any member is stopped, so an unusable source or a full disk causes no downtime. The member
//! installs the result when the recovery instructs it to.
//!
//! # Invariants
//!
//! - The directory is deleted on drop, unless it has been handed over to the member.
//! - A process holds a shared lock on `set-aside` while it owns such a directory. That distinguishes its files from
//!   those of a process that was killed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::{Attempt, Build, Fence};
use crate::storage::{SET_ASIDE, create_private};

/// A directory that becomes the data directory of a new cluster.
#[doc(hidden)]
#[derive(Debug)]
pub struct RestoreDirectory {
    path: PathBuf,
    is_handed_over: bool,
    /// `set-aside`, if this process has created it. It would make an empty data directory look used.
    created_parent: Option<PathBuf>,
    _lock: File,
}

impl RestoreDirectory {
    /// Creates the empty directory of the recovery with this nonce.
    ///
    /// # Errors
    /// Fails if the data directory is not writable.
    pub fn create(data_dir: &Path, nonce: u64) -> io::Result<Self> {
        let parent = data_dir.join(SET_ASIDE);
        let created_parent = (!parent.try_exists()?).then(|| parent.clone());
        create_private(&parent)?;
        let lock = File::open(parent)?;
        // If the file system has no locks, `remove_abandoned` cannot take one either.
        let _ = lock.lock_shared();
        // The name depends only on the nonce. The attempt's number is chosen after the last survey.
        let path = data_dir.join(Build::directory(Attempt { number: 0, nonce }));
        // A restore fills an existing directory in place, and so writes nothing outside of it.
        create_private(&path)?;
        Ok(Self {
            path,
            is_handed_over: false,
            created_parent,
            _lock: lock,
        })
    }

    /// Deletes the directories of killed processes, because they may occupy the space that another one needs.
    ///
    /// # Errors
    /// Fails if another recovery is restoring, or a directory cannot be deleted.
    pub fn remove_abandoned(data_dir: &Path) -> io::Result<()> {
        let parent = data_dir.join(SET_ASIDE);
        // Root must not follow a link that the member's user has created.
        if !fs::symlink_metadata(&parent)?.is_dir() {
            return Ok(());
        }
        let lock = File::open(&parent)?;
        lock.try_lock()?;
        // The member builds and installs only while it is fenced. Listing first excludes a build that starts later.
        let entries = Vec::from_iter(fs::read_dir(&parent)?.flatten());
        if data_dir.join(Fence::FILE).try_exists()? {
            return Ok(());
        }
        for entry in entries {
            if entry.file_name().to_string_lossy().starts_with(Build::PREFIX) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the directory to the member. Deleting it while the member installs it could lose a part of the data.
    pub(super) fn hand_over(&mut self) {
        self.is_handed_over = true;
    }
}

impl Drop for RestoreDirectory {
    fn drop(&mut self) {
        if !self.is_handed_over {
            // The next recovery removes whatever remains.
            let _ = fs::remove_dir_all(&self.path);
            if let Some(parent) = &self.created_parent {
                // This fails unless it is empty.
                let _ = fs::remove_dir(parent);
            }
        }
    }
}
