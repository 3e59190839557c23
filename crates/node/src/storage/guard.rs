//! Keeps a running node's files when another program deletes or replaces them (docs/internals/design/storage.md).
//!
//! A deleted file stays readable while it is open. [`FileGuard`] is a [`Disk`] that keeps all of a node's files open,
//! and writes a missing one again, byte for byte. That needs no other member and no knowledge of the file's format.
//!
//! - The node sees its files as it left them. Listing, opening, renaming and removing work on a deleted file too, so no
//!   decision is ever based on a deletion.
//! - A file that the node itself has removed is never written again.
//! - Each file has its own lock. A hung operation on one file delays no other file.
//! - If the process crashes before a file is rewritten, the next start finds that file missing.

mod file;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, DiskFile, OpenMode};

use super::file_copy::{self, parent_of, remove_if_present};
use super::layout::{self, Contents};
use super::{StorageError, WAL_DIR, archived};
use file::GuardedFile;

/// The disk of a running node. Its owner calls [`Self::rewrite_missing`] regularly, and [`Self::close`] at a stop.
#[derive(derive_more::Debug)]
#[debug("FileGuard {{ .. }}")]
pub struct FileGuard {
    disk: Arc<dyn Disk>,
    /// Never locked during I/O, or while waiting for the lock of a file.
    files: Mutex<BTreeMap<PathBuf, Arc<GuardedFile>>>,
}

/// The result of an attempt to write a missing file again.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rewrite {
    /// The path within the data directory.
    pub path: PathBuf,
    /// The reason why the file is still missing, if it is.
    pub error: Option<io::Error>,
}

impl FileGuard {
    /// Opens all files of a node, and removes unfinished copies.
    pub(super) fn begin(disk: Arc<dyn Disk>) -> Result<Arc<Self>, StorageError> {
        let failed = |error| StorageError::io(".", error);
        let mut files = BTreeMap::new();
        for path in Contents::of(disk.as_ref(), Path::new("")).map_err(failed)?.data {
            if path.to_string_lossy().ends_with(file_copy::UNFINISHED) {
                disk.remove(&path).map_err(failed)?;
            } else if is_guarded(&path) {
                // The log must be able to use a deleted spare file, also while there is no space to rewrite it.
                let mode = if path.starts_with(WAL_DIR) {
                    OpenMode::ReadWrite
                } else {
                    OpenMode::Read
                };
                // If the node needs a file that cannot be opened, the code that reads it reports that.
                if let Ok(file) = GuardedFile::open(disk.as_ref(), &path, mode) {
                    files.insert(path, file);
                }
            }
        }
        Ok(Arc::new(Self {
            disk,
            files: Mutex::new(files),
        }))
    }

    /// The files that another program has deleted or replaced, and that have not been rewritten yet.
    #[must_use]
    pub fn missing(&self) -> Vec<PathBuf> {
        let mut files = self.files.lock().clone();
        files.retain(|_, file| file.is_missing(self.disk.as_ref()));
        files.into_keys().collect()
    }

    /// Durably writes the missing files again. Writes to a file wait while it is copied, and reads do not. A failure
    /// leaves the node working on the open file, and the next call tries again.
    pub fn rewrite_missing(&self) -> Vec<Rewrite> {
        let mut rewrites = Vec::new();
        let mut lacks_newer_log = false;
        // Newest first: after a crash, a log without its beginning is always refused, but one without its end can look
        // complete.
        for path in self.missing().into_iter().rev() {
            let name_in_log = path.strip_prefix(WAL_DIR).ok().and_then(Path::to_str);
            let is_log = name_in_log.is_some_and(quorate_wal::is_log_segment);
            if is_log && lacks_newer_log {
                continue;
            }
            let Some(file) = self.find(&path) else { continue };
            let error = file.lock().rewrite_if_missing(self.disk.as_ref()).err();
            lacks_newer_log |= is_log && error.is_some();
            rewrites.push(Rewrite { path, error });
        }
        rewrites
    }

    /// Rewrites the missing files for the last time, and releases all files. Call it after the node's last write.
    pub fn close(&self) -> Vec<Rewrite> {
        let rewrites = self.rewrite_missing();
        self.release();
        rewrites
    }

    /// Releases all files without rewriting any.
    pub fn release(&self) {
        let files = std::mem::take(&mut *self.files.lock());
        // Closing a file can wait for the disk, so it happens outside the lock.
        drop(files);
    }

    fn find(&self, path: &Path) -> Option<Arc<GuardedFile>> {
        self.files.lock().get(path).cloned()
    }

    /// Runs an operation in a directory. If that is one of the node's and was deleted, it is created again.
    fn in_directory<T>(&self, directory: &Path, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match operation() {
            Err(error) if is_deleted_directory(directory, &error) => {
                self.disk.create_dir(directory)?;
                self.disk.sync_dir(Path::new(""))?;
                operation()
            }
            done => done,
        }
    }
}

impl Disk for FileGuard {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = match self.disk.list(dir) {
            Err(error) if is_deleted_directory(dir, &error) => Vec::new(),
            names => names?,
        };
        let files = self.files.lock();
        let paths = files.range(dir.to_owned()..).map(|(path, _)| path);
        for path in paths
            .take_while(|path| path.starts_with(dir))
            .filter(|path| parent_of(path) == dir)
        {
            names.extend(path.file_name().map(|name| name.to_string_lossy().into_owned()));
        }
        drop(files);
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        match (self.find(path), mode) {
            (Some(file), OpenMode::Read) => Ok(file),
            (Some(file), OpenMode::ReadWrite) => {
                file.lock().make_writable(self.disk.as_ref())?;
                Ok(file)
            }
            (Some(_), OpenMode::CreateNew) => Err(io::ErrorKind::AlreadyExists.into()),
            (None, OpenMode::CreateNew) if is_guarded(path) => {
                let create = || GuardedFile::open(self.disk.as_ref(), path, mode);
                let file = self.in_directory(parent_of(path), create)?;
                self.files.lock().insert(path.to_owned(), Arc::clone(&file));
                Ok(file)
            }
            (None, _) => self.disk.open(path, mode),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_ne!(from, to, "a file is renamed to itself");
        let source = self.find(from);
        let target = self.find(to);
        // No two threads rename in opposite directions, so this order cannot deadlock.
        let mut moved = source.as_deref().map(GuardedFile::lock);
        let mut replaced = target.as_deref().map(GuardedFile::lock);
        match &mut moved {
            Some(moved) => moved.rename(self.disk.as_ref(), to)?,
            None => self.disk.rename(from, to)?,
        }
        if let Some(replaced) = &mut replaced {
            replaced.forget_name();
        }
        let mut files = self.files.lock();
        match files.remove(from) {
            Some(file) => files.insert(to.to_owned(), file),
            None => files.remove(to),
        };
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let Some(file) = self.find(path) else {
            return self.disk.remove(path);
        };
        let mut locked = file.lock();
        remove_if_present(self.disk.as_ref(), path)?;
        locked.forget_name();
        self.files.lock().remove(path);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.in_directory(dir, || self.disk.sync_dir(dir))
    }

    fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    fn capacity(&self) -> io::Result<Option<u64>> {
        self.disk.capacity()
    }
}

/// `ARCHIVED` is left out: no start needs it, and deleting it is the way to confirm that a backup was turned off.
fn is_guarded(path: &Path) -> bool {
    layout::is_data_file(path) && !path.to_string_lossy().starts_with(archived::FILE)
}

fn is_deleted_directory(directory: &Path, error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        && layout::DIRECTORIES.iter().any(|own| directory == Path::new(own))
}
