//! A real disk whose writes and syncs first pass a function of the test, which can fail them or hold them up.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_wal::{Disk, DiskFile, DiskOp, OpenMode, OsDisk};

/// A disk, or one of its files, with the function.
pub(crate) struct Hooked<T>(T, Arc<dyn Fn(DiskOp) -> io::Result<()> + Send + Sync>);

impl Hooked<OsDisk> {
    pub(crate) fn open(
        directory: &Path,
        hook: impl Fn(DiskOp) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self(OsDisk::open(directory).unwrap(), Arc::new(hook))
    }
}

impl Disk for Hooked<OsDisk> {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Hooked(self.0.open(path, mode)?, self.1.clone())))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.1(DiskOp::SyncDir)?;
        self.0.sync_dir(dir)
    }
}

impl DiskFile for Hooked<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.1(DiskOp::Write)?;
        self.0.write_at(offset, buf)
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.1(DiskOp::Sync)?;
        self.0.sync_data()
    }
}
