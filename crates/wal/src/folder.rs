//! A folder of a disk, as a disk of its own.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode};

/// A disk whose root is a folder of another disk.
pub struct Folder {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl Folder {
    /// The folder `root` of `disk`. It is not created.
    pub fn of(disk: &Arc<dyn Disk>, root: impl Into<PathBuf>) -> Arc<dyn Disk> {
        let disk = Arc::clone(disk);
        let root = root.into();
        Arc::new(Folder { disk, root })
    }
}

impl Disk for Folder {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(&self.root.join(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(&self.root.join(dir))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(&self.root.join(path), mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(&self.root.join(from), &self.root.join(to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(&self.root.join(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(&self.root.join(path))
    }

    fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.disk.file_id(&self.root.join(path))
    }

    fn file_system_id(&self, dir: &Path) -> io::Result<u64> {
        self.disk.file_system_id(&self.root.join(dir))
    }

    fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    fn capacity(&self) -> io::Result<Option<u64>> {
        self.disk.capacity()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(&self.root.join(dir))
    }
}
