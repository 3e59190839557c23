//! Moves and deletes a node's files in a crash-safe way. Callers decide whether the data is still needed.
//!
//! The data directory is often a mount point, and may contain *foreign* files that no node wrote. It cannot be renamed
//! as a whole, so files are moved one by one. Each operation first creates a *marker*: a directory in `set-aside` whose
//! name says what is in progress. A crash before the marker is durable changes nothing. After a later crash, the next
//! start finds the marker and completes the operation.
//!
//! A *recovery* builds the data of a new cluster from this member's data after quorum loss, and a *restore* builds it
//! from a backup. Both work in a *scratch* directory, whose contents never count as data. `has_data` is true if the
//! data directory, apart from `set-aside`, has a node's or another database's files, or cannot be listed.
//!
//! | Marker | Contents | Remaining work |
//! |---|---|---|
//! | `leaving` | Part of the old data | Move the rest in, and rename it to the next number: `1`, `2`, … |
//! | `abandoning` | Part of a node with an empty log | Move the rest in, and delete it. |
//! | `recovered` | The complete result of a recovery or restore | Set the old data aside and rename it to `arriving`. |
//! | `arriving` | Part of that result | Move the rest to the data directory, and delete the marker. |
//! | `deleting` | Files that are no longer needed | Delete it. |
//!
//! # Invariants
//!
//! - Every step can be repeated, so a crash while completing an operation is handled in the same way.
//! - Old and new data are never mixed: the old files have all left before the first new file arrives.
//! - If the markers cannot be listed, the operation fails. Treating a marker as absent would skip its step, and could
//!   move the new files over the old ones.
//! - Files are moved only under the directory lock, so no node can have them open.
//! - Foreign files in the data directory and in the numbered directories are never moved or deleted.

use std::io;
use std::path::{Path, PathBuf};

use super::{Directory, ROOT, number_of};
use crate::storage::{SET_ASIDE, StorageError, identity, layout};

impl Directory {
    /// The prefix of the directories in `set-aside` in which recoveries build new clusters.
    pub(crate) const BUILD_PREFIX: &str = "build-";

    /// Completes any operation that a crash interrupted. Call this before inspecting or opening the data.
    pub(crate) fn finish_interrupted_moves(&self) -> Result<(), StorageError> {
        for marker in [LEAVING, ABANDONING, DELETING, RECOVERED, ARRIVING] {
            let is_interrupted = self
                .try_exists(marker)
                .map_err(|error| self.listing_error(error))?;
            // One call completes all markers. An ordinary start has none, and needs no lock or sync here.
            if is_interrupted {
                return self.change_and_complete(|| Ok(()));
            }
        }
        Ok(())
    }

    /// True if an operation has begun to move the current data, and is not complete.
    pub(crate) fn has_unfinished_move(&self) -> Result<bool, StorageError> {
        for marker in [LEAVING, ABANDONING, RECOVERED, ARRIVING] {
            if self
                .try_exists(marker)
                .map_err(|error| self.listing_error(error))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves the node's files to a new numbered directory in `set-aside`.
    pub(crate) fn set_aside(&self) -> Result<(), StorageError> {
        // An empty numbered directory would look like data of an unknown cluster, and would never be deleted.
        if !self.has_data() {
            return Ok(());
        }
        self.move_out(|| self.create_durably(LEAVING))
    }

    /// Deletes the files of a node whose log was empty when the caller decided to stop it. The log is not checked
    /// here.
    pub(crate) fn abandon(&self) -> Result<(), StorageError> {
        self.move_out(|| self.create_durably(ABANDONING))
    }

    /// Sets the current data aside and replaces it with the data at `path`, which must be complete and durable.
    pub fn install(&self, path: &str) -> Result<(), StorageError> {
        self.move_out(|| {
            // This rename is the commit point of the recovery or restore.
            self.rename(path, RECOVERED)?;
            self.delete_atomically(Self::SCRATCH)
        })
    }

    /// Deletes a corrupt metadata file. If a crash undoes this, the next start detects the corruption again.
    pub(crate) fn delete_file(&self, name: &str) -> Result<(), StorageError> {
        self.change_and_complete(|| self.disk.remove(Path::new(name)))
    }

    /// Deletes the given numbered directories, and any scratch files of an interrupted recovery. The caller must hold
    /// the directory lock, as a running node does.
    pub(crate) fn delete_set_aside(&self, directories: &[PathBuf]) -> Result<(), StorageError> {
        let result = self.delete_with_scratch(directories);
        // This only succeeds if nothing is left in the directory.
        let _ = self.disk.remove_dir(Path::new(SET_ASIDE));
        result.map_err(|error| self.storage_error(error))
    }

    /// Deletes the files of a recovery or restore whose result will not be installed.
    pub(crate) fn discard_scratch(&self) -> Result<(), StorageError> {
        let _lock = (self.lock)()?;
        self.delete_set_aside(&[])
    }

    /// Deletes a build at `path` in `set-aside` that will not be installed. A node may be running, and never uses it.
    pub(crate) fn discard(&self, path: &str) -> Result<(), StorageError> {
        self.remove_all(Path::new(path))
            .map_err(|error| self.storage_error(error))
    }

    /// Deletes the builds that interrupted recoveries have left behind, except for the one at `keep`. Each deletion is
    /// atomic, so a concurrent recovery cannot install a partly deleted build.
    ///
    /// # Errors
    /// Fails if the disk fails, or if a node is running.
    pub fn delete_other_builds(&self, keep: &str) -> Result<(), StorageError> {
        self.change_and_complete(|| {
            self.create_durably(SET_ASIDE)?;
            for name in self.disk.list(Path::new(SET_ASIDE))? {
                let path = format!("{SET_ASIDE}/{name}");
                if name.starts_with(Self::BUILD_PREFIX) && path != keep {
                    self.delete_atomically(path)?;
                }
            }
            Ok(())
        })
    }

    /// Makes [`Self::SCRATCH`] an empty directory.
    pub fn clear_scratch(&self) -> Result<(), StorageError> {
        self.change_and_complete(|| {
            self.delete_atomically(Self::SCRATCH)?;
            self.create_durably(Self::SCRATCH)
        })
    }

    /// Runs an operation that moves the current data out of the data directory.
    fn move_out(&self, create_marker: impl FnOnce() -> io::Result<()>) -> Result<(), StorageError> {
        // There is no rollback. A move that ran out of space would keep every node from starting.
        self.check_move_fits()?;
        self.change_and_complete(create_marker)
    }

    /// Takes the directory lock, runs `change`, and completes the operations of all markers.
    pub(super) fn change_and_complete(
        &self,
        change: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), StorageError> {
        let _lock = (self.lock)()?;
        change().map_err(|error| self.storage_error(error))?;
        self.complete_moves().map_err(|error| self.storage_error(error))
    }

    /// Does the remaining work of each marker. Normal operation and crash recovery both use this function.
    fn complete_moves(&self) -> io::Result<()> {
        // A killed process may have left a marker unsynced. A power failure could then lose the marker, along with
        // the files that were moved into it.
        // If `set-aside` does not exist, there is no marker, and syncing it would fail.
        if self.try_exists(SET_ASIDE)? {
            self.sync_markers()?;
        }

        // While `recovered` exists, any data in the data directory is old, and would be overwritten by the new data.
        // Without old data, `leaving` would become an empty numbered directory, which is never deleted.
        if self.try_exists(RECOVERED)? && self.has_data() {
            self.create_durably(LEAVING)?;
        }
        if self.try_exists(LEAVING)? {
            self.move_data(ROOT, LEAVING)?;
            self.rename(LEAVING, self.next_numbered_directory()?)?;
        }
        // From here on, any data in the data directory is new. Without this rename, a restart would set aside the
        // part of the new data that had already arrived.
        if self.try_exists(RECOVERED)? {
            self.rename(RECOVERED, ARRIVING)?;
        }

        // If these files were deleted in place, a crash would leave some behind, which would look like corrupt data.
        if self.try_exists(ABANDONING)? {
            self.move_data(ROOT, ABANDONING)?;
            self.delete_atomically(ABANDONING)?;
        }
        if self.try_exists(ARRIVING)? {
            self.move_data(ARRIVING, ROOT)?;
            self.delete_atomically(ARRIVING)?;
        }

        // A file that cannot be deleted must not keep a node from starting. The running node retries and reports it.
        let _ = self.remove_all(Path::new(DELETING));
        Ok(())
    }

    pub(super) fn next_numbered_directory(&self) -> io::Result<String> {
        let highest = self
            .numbered_directories()?
            .last()
            .and_then(|path| number_of(path));
        Ok(format!("{SET_ASIDE}/{}", highest.unwrap_or(0) + 1))
    }

    /// Durably moves a node's files, and no foreign ones. A second call completes an interrupted move.
    fn move_data(&self, from: &str, to: &str) -> io::Result<()> {
        layout::move_data(self.disk.as_ref(), Path::new(from), Path::new(to))
    }

    fn delete_with_scratch(&self, directories: &[PathBuf]) -> io::Result<()> {
        for directory in directories {
            self.delete_data(directory)?;
        }
        self.delete_atomically(Self::SCRATCH)
    }

    /// Deletes a node's files in the numbered directory `root`.
    fn delete_data(&self, root: &Path) -> io::Result<()> {
        let is_set_aside = root.parent() == Some(Path::new(SET_ASIDE)) && number_of(root).is_some();
        assert!(
            is_set_aside,
            "{root:?} would be deleted without having been set aside"
        );

        // `contents.data` has the node's files, and `contents.other` the foreign ones.
        let mut contents = self.contents(root)?;
        if contents.other.is_empty() {
            return self.delete_atomically(root);
        }

        // Release 0.2.1 set whole subdirectories aside, including foreign files, so delete file by file. The identity
        // file is last, so that after a crash the rest is still recognized as this cluster's data and deleted.
        contents
            .data
            .sort_by_key(|path| path == Path::new(identity::FILE));
        for path in &contents.data {
            let path = root.join(path);
            self.remove_all(&path)?;
            self.sync(path.parent().unwrap_or(root))?;
        }
        Ok(())
    }

    /// Deletes a directory in `set-aside`, if it exists. A crash leaves all or nothing under its name.
    fn delete_atomically(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        assert_eq!(
            path.parent(),
            Some(Path::new(SET_ASIDE)),
            "only a directory in `set-aside` may be deleted as a whole"
        );

        if self.try_exists(path)? {
            // The remains of an earlier deletion would make the rename fail.
            self.remove_all(Path::new(DELETING))?;
            self.rename(path, DELETING)?;
        }
        self.remove_all(Path::new(DELETING))
    }

    /// Removes a file or a directory tree, if it exists.
    fn remove_all(&self, path: &Path) -> io::Result<()> {
        // Unlink before listing, so that a symbolic link is removed instead of the files that it points to.
        let Err(error) = self.disk.remove(path) else {
            return Ok(());
        };
        if error.kind() == io::ErrorKind::NotFound {
            return Ok(());
        }
        // Operating systems differ in the error that they return for unlinking a directory.
        let may_be_directory = matches!(
            error.kind(),
            io::ErrorKind::IsADirectory | io::ErrorKind::PermissionDenied
        );
        // Any other error is a real failure. Continuing could follow a link that could not be removed.
        if !may_be_directory {
            return Err(error);
        }

        for name in self.disk.list(path).map_err(|_| error)? {
            self.remove_all(&path.join(name))?;
        }
        self.disk.remove_dir(path)
    }

    pub(super) fn create_durably(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(Path::new(path))?;
        self.sync_markers()
    }

    /// Durably renames a directory to `to`, which is in `set-aside`.
    pub(super) fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        self.disk.rename(from.as_ref(), to.as_ref())?;
        self.sync(SET_ASIDE)
    }

    fn sync_markers(&self) -> io::Result<()> {
        self.sync(SET_ASIDE)?;
        // `set-aside` itself may have just been created.
        self.sync(ROOT)
    }

    fn sync(&self, directory: impl AsRef<Path>) -> io::Result<()> {
        self.disk.sync_dir(directory.as_ref())
    }

    /// Reports a failure to list `set-aside`. If the data directory cannot be listed either, the error names that
    /// directory instead, because `set-aside` may not even exist.
    fn listing_error(&self, error: io::Error) -> StorageError {
        match self.disk.list(Path::new(ROOT)) {
            Ok(_) => self.storage_error(error),
            Err(source) => StorageError::Directory {
                directory: self.name.clone(),
                source,
            },
        }
    }

    fn storage_error(&self, source: io::Error) -> StorageError {
        let path = format!("{}/{SET_ASIDE}", self.name);
        StorageError::Io { path, source }
    }
}

// These names are part of the on-disk format: a release must complete the operations that an earlier one began.
const LEAVING: &str = "set-aside/leaving";
const ABANDONING: &str = "set-aside/abandoning";
const DELETING: &str = "set-aside/deleting";
const RECOVERED: &str = "set-aside/recovered";
const ARRIVING: &str = "set-aside/arriving";
