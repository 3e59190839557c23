//! A disk whose calls first pass a function of the test, which can fail them or hold them up.
//!
//! The tests of the storage engine and of the replica use it too.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_wal::{Disk, DiskFile, DiskOp, OpenMode};

/// Is given the kind of a call, its path, and the bytes that it reads or writes.
type Hook = Arc<dyn Fn(DiskOp, &Path, Range<u64>) -> io::Result<()> + Send + Sync>;

/// A disk with a function that sees every read, write, sync, renaming and removal.
#[derive(Clone)]
pub(crate) struct Hooked {
    disk: Arc<dyn Disk>,
    hook: Hook,
}

impl Hooked {
    pub(crate) fn new(
        disk: impl Disk,
        hook: impl Fn(DiskOp, &Path, Range<u64>) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let disk = Arc::new(disk);
        let hook = Arc::new(hook);
        Self { disk, hook }
    }
}

impl Disk for Hooked {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(HookedFile {
            file: self.disk.open(path, mode)?,
            path: path.to_owned(),
            hook: Arc::clone(&self.hook),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        (self.hook)(DiskOp::Rename, from, 0..0)?;
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        (self.hook)(DiskOp::Remove, path, 0..0)?;
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        (self.hook)(DiskOp::SyncDir, dir, 0..0)?;
        self.disk.sync_dir(dir)
    }
}

struct HookedFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    hook: Hook,
}

impl DiskFile for HookedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        (self.hook)(DiskOp::Read, &self.path, offset..offset + buf.len() as u64)?;
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        (self.hook)(DiskOp::Write, &self.path, offset..offset + buf.len() as u64)?;
        self.file.write_at(offset, buf)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        (self.hook)(DiskOp::Sync, &self.path, 0..0)?;
        self.file.sync_data()
    }
}
