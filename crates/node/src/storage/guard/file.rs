//! One guarded file. All of its users share it, so that they all continue on the copy after a rewrite.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLockWriteGuard};

use quorate_wal::locks::RwLock;
use quorate_wal::{Disk, DiskFile, OpenMode};

use crate::storage::SEGMENTS_DIR;
use crate::storage::file_copy::{Draft, parent_of};

/// An open file, and the name that it should have.
pub(super) struct GuardedFile {
    /// Writes and syncs hold this lock shared, and a rewrite holds it exclusively. So the copy misses no write.
    state: RwLock<State>,
    /// Reads take only this lock, so they continue during a rewrite.
    open: RwLock<Arc<dyn DiskFile>>,
}

struct State {
    /// `None` once the node has removed the file.
    path: Option<PathBuf>,
    /// Its [`Disk::file_id`], if that could be read.
    id: Option<u64>,
    is_writable: bool,
}

/// A file that no other thread can write, rename or remove.
pub(super) struct Locked<'a> {
    file: &'a GuardedFile,
    state: RwLockWriteGuard<'a, State>,
}

impl GuardedFile {
    pub(super) fn open(disk: &dyn Disk, path: &Path, mode: OpenMode) -> io::Result<Arc<Self>> {
        let file = disk.open(path, mode)?;
        prioritize(file.as_ref(), path);
        let state = State {
            path: Some(path.to_owned()),
            id: disk.file_id(path).ok(),
            is_writable: mode != OpenMode::Read,
        };
        Ok(Arc::new(Self {
            state: RwLock::new(state),
            open: RwLock::new(file),
        }))
    }

    pub(super) fn is_missing(&self, disk: &dyn Disk) -> bool {
        self.state.read().is_missing(disk)
    }

    pub(super) fn lock(&self) -> Locked<'_> {
        Locked {
            file: self,
            state: self.state.write(),
        }
    }

    fn change(&self, change: impl FnOnce(&dyn DiskFile) -> io::Result<()>) -> io::Result<()> {
        let _no_rewrite = self.state.read();
        change(self.open.read().as_ref())
    }
}

impl State {
    fn is_missing(&self, disk: &dyn Disk) -> bool {
        let Some(path) = &self.path else { return false };
        match disk.file_id(path) {
            Ok(found) => self.id.is_some_and(|id| id != found),
            // Any other error proves nothing.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

impl Locked<'_> {
    pub(super) fn rewrite_if_missing(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if !self.state.is_missing(disk) {
            return Ok(());
        }
        let path = self.path()?;
        disk.create_dir(parent_of(&path))?;
        disk.sync_dir(Path::new(""))?;
        // Chosen first, so that no copy is written in vain.
        let displaced = unused_name(disk, &path)?;
        let draft = Draft::write(disk, self.file, &path)?;
        // A file that has taken the name may lack acknowledged writes. It is kept, because this node did not create it.
        if disk.file_id(&path).is_ok() {
            disk.rename(&path, &displaced)?;
        }
        disk.rename(&draft.path, &path)?;
        if let Err(error) = disk.sync_dir(parent_of(&path)) {
            // Writes continue on the old file, so the copy would become stale. If it stays, its id reveals it.
            let _ = disk.remove(&path);
            return Err(error);
        }
        self.continue_on(disk, &path, draft.file);
        Ok(())
    }

    pub(super) fn make_writable(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.state.is_writable {
            return Ok(());
        }
        self.rewrite_if_missing(disk)?;
        let path = self.path()?;
        self.continue_on(disk, &path, disk.open(&path, OpenMode::ReadWrite)?);
        Ok(())
    }

    pub(super) fn rename(&mut self, disk: &dyn Disk, to: &Path) -> io::Result<()> {
        let from = self.path()?;
        match self.rewrite_if_missing(disk) {
            Ok(()) => {
                disk.rename(&from, to)?;
                // An overlay file system can change the id here.
                self.state.id = disk.file_id(to).ok();
            }
            // A failed rename in the log would stop the node, and lose the open file. It stays missing under its new
            // name instead, as if it had been deleted a moment later.
            Err(error) if quorate_wal::is_full(&error) && disk.file_id(to).is_err() => {}
            Err(error) => return Err(error),
        }
        self.state.path = Some(to.to_owned());
        Ok(())
    }

    pub(super) fn forget_name(&mut self) {
        self.state.path = None;
    }

    fn path(&self) -> io::Result<PathBuf> {
        self.state
            .path
            .clone()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn continue_on(&mut self, disk: &dyn Disk, path: &Path, writable: Arc<dyn DiskFile>) {
        prioritize(writable.as_ref(), path);
        self.state.id = disk.file_id(path).ok();
        self.state.is_writable = true;
        let old = std::mem::replace(&mut *self.file.open.write(), writable);
        // Closing a deleted file frees its space, for which readers must not wait.
        drop(old);
    }
}

impl DiskFile for GuardedFile {
    fn len(&self) -> io::Result<u64> {
        self.open.read().len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.open.read().read_at(offset, buf)
    }

    fn read_cached(&self, offset: u64, buf: &mut [u8]) -> bool {
        self.open.read().read_cached(offset, buf)
    }

    fn will_need(&self, offset: u64, len: u64) {
        self.open.read().will_need(offset, len);
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.change(|file| file.write_at(offset, buf))
    }

    fn write_before_unused(&self, offset: u64, buf: &[u8], unused: u64) -> io::Result<()> {
        self.change(|file| file.write_before_unused(offset, buf, unused))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.allocate(len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(|file| file.sync_data())
    }

    fn check_device(&self) -> io::Result<()> {
        self.change(|file| file.check_device())
    }
}

/// If descriptors are scarce, segments give theirs up first: other members can send their records.
fn prioritize(file: &dyn DiskFile, path: &Path) {
    if !path.starts_with(SEGMENTS_DIR) {
        file.prefer_open();
    }
}

/// A name for a foreign file that has replaced the one at `path`.
fn unused_name(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let mut names =
        (1..=MAX_DISPLACED).map(|number| path.with_added_extension(format!("displaced-{number}")));
    let unused = names.find(|name| disk.file_id(name).is_err());
    unused.ok_or_else(|| {
        io::Error::other(
            "another process keeps replacing the file; stop that process, and move the files that it wrote \
             (renamed to *.displaced-*) out of the data directory",
        )
    })
}

/// Bounds the space that is used if another program replaces a file again and again.
const MAX_DISPLACED: u32 = 9;
