//! Moves and deletions.

use super::*;

impl Directory {
    /// Finishes the moves that a crash has interrupted.
    pub(crate) fn finish_interrupted_moves(&self) -> Result<(), StorageError> {
        let under_way = [LEAVING, ABANDONING, DELETING, RECOVERED, ARRIVING];
        match under_way.iter().any(|path| self.exists(path)) {
            true => self.locked(|| Ok(())),
            false => Ok(()),
        }
    }

    /// Moves the data aside, if there is any.
    pub(crate) fn set_aside(&self) -> Result<(), StorageError> {
        match self.has_data() {
            true => self.begin_move(|| self.create_durably(LEAVING)),
            false => Ok(()),
        }
    }

    /// Deletes the data of a node that has never stored an entry.
    pub(crate) fn abandon(&self) -> Result<(), StorageError> {
        self.begin_move(|| self.create_durably(ABANDONING))
    }

    /// Deletes one of the small files.
    pub(crate) fn delete_file(&self, name: &str) -> Result<(), StorageError> {
        self.locked(|| self.disk.remove(Path::new(name)))
    }

    /// Deletes earlier directories, and the work of a recovery that was killed. The caller keeps other processes out.
    pub(crate) fn delete_set_aside(&self, spare: &[PathBuf]) -> Result<(), StorageError> {
        let deleted = spare
            .iter()
            .try_for_each(|path| self.delete_data(path))
            .and_then(|()| self.delete(Self::SCRATCH));
        // This fails while something is left.
        let _ = self.disk.remove_dir(Path::new(SET_ASIDE));
        deleted.map_err(|error| self.storage_error(error))
    }

    /// Deletes the work of a recovery or a restore whose result is not used.
    pub(crate) fn discard_scratch(&self) -> Result<(), StorageError> {
        let _lock = (self.lock)()?;
        self.delete_set_aside(&[])
    }

    /// Makes [`Self::SCRATCH`] an empty folder.
    pub(crate) fn clear_scratch(&self) -> Result<(), StorageError> {
        self.locked(|| {
            self.delete(Self::SCRATCH)
                .and_then(|()| self.create_durably(Self::SCRATCH))
        })
    }

    /// Sets the data aside, and puts the complete directory [`Self::NEW_DATA`] in its place.
    pub(crate) fn install_new_data(&self) -> Result<(), StorageError> {
        self.begin_move(|| {
            self.rename(Self::NEW_DATA, RECOVERED)
                .and_then(|()| self.delete(Self::SCRATCH))
        })
    }

    /// As [`Self::locked`], for a change that moves the data out of the directory.
    pub(super) fn begin_move(&self, change: impl FnOnce() -> io::Result<()>) -> Result<(), StorageError> {
        self.check_move_fits()?;
        self.locked(change)
    }

    /// Makes a change while no node can open the directory, and carries out the moves that it begins.
    pub(super) fn locked(&self, change: impl FnOnce() -> io::Result<()>) -> Result<(), StorageError> {
        let _lock = (self.lock)()?;
        (change().and_then(|()| self.complete_moves())).map_err(|error| self.storage_error(error))
    }

    pub(super) fn complete_moves(&self) -> io::Result<()> {
        // A killed process may have created or renamed a move's folder without syncing it.
        if self.exists(SET_ASIDE) {
            self.sync(SET_ASIDE).and_then(|()| self.sync(""))?;
        }
        if self.exists(RECOVERED) && self.has_data() {
            self.create_durably(LEAVING)?;
        }
        if self.exists(LEAVING) {
            self.move_data("", LEAVING)?;
            let last = self
                .numbered_directories()?
                .last()
                .and_then(|path| number_of(path));
            self.rename(LEAVING, format!("{SET_ASIDE}/{}", last.unwrap_or(0) + 1))?;
        }
        if self.exists(RECOVERED) {
            self.rename(RECOVERED, ARRIVING)?;
        }
        for (from, to, emptied) in [("", ABANDONING, ABANDONING), (ARRIVING, "", ARRIVING)] {
            if self.exists(emptied) {
                self.move_data(from, to).and_then(|()| self.delete(emptied))?;
            }
        }
        // A file that cannot be deleted must not keep a node from starting. A running one tries again, and reports it.
        let _ = self.remove_all(Path::new(DELETING));
        Ok(())
    }

    /// Moves all that belongs to a node.
    pub(super) fn move_data(&self, from: &str, to: &str) -> io::Result<()> {
        layout::move_data(self.disk.as_ref(), Path::new(from), Path::new(to))
    }

    /// Deletes a node's files in an earlier directory. Foreign files stay: release 0.2.1 moved whole subdirectories.
    pub(super) fn delete_data(&self, root: &Path) -> io::Result<()> {
        let mut contents = self.contents(root)?;
        if contents.other.is_empty() {
            return self.delete(root);
        }
        // The identity goes last, so that an interrupted deletion is recognized and repeated.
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

    /// Deletes a folder if it exists. No part of it is left under its name.
    pub(super) fn delete(&self, path: impl AsRef<Path>) -> io::Result<()> {
        if self.exists(&path) {
            self.remove_all(Path::new(DELETING))?;
            self.rename(path, DELETING)?;
        }
        self.remove_all(Path::new(DELETING))
    }

    /// Removes a file or a folder, and follows no link.
    pub(super) fn remove_all(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // Systems differ in the error that they give for a folder.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::IsADirectory | io::ErrorKind::PermissionDenied
                ) =>
            {
                let names = self.disk.list(path).map_err(|_| error)?;
                names
                    .iter()
                    .try_for_each(|name| self.remove_all(&path.join(name)))?;
                self.disk.remove_dir(path)
            }
            removed => removed,
        }
    }

    pub(super) fn create_durably(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(Path::new(path))?;
        self.sync(SET_ASIDE).and_then(|()| self.sync(""))
    }

    pub(super) fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        (self.disk.rename(from.as_ref(), to.as_ref())).and_then(|()| self.sync(SET_ASIDE))
    }

    pub(super) fn sync(&self, folder: impl AsRef<Path>) -> io::Result<()> {
        self.disk.sync_dir(folder.as_ref())
    }

    pub(super) fn storage_error(&self, source: io::Error) -> StorageError {
        let path = format!("{}/{SET_ASIDE}", self.name);
        StorageError::Io { path, source }
    }
}

const LEAVING: &str = "set-aside/leaving";

const ABANDONING: &str = "set-aside/abandoning";

const DELETING: &str = "set-aside/deleting";

const RECOVERED: &str = "set-aside/recovered";

const ARRIVING: &str = "set-aside/arriving";
