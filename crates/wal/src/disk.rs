//! The operations that this crate needs from a disk. Tests and the simulator replace them.
//!
//! All calls block. All paths are relative to a root that the implementation owns. Nothing is durable until it is
//! synced: [`DiskFile::sync_data`] does that for the bytes and length of a file, [`Disk::sync_dir`] for the names
//! in a directory. There are two implementations here: [`crate::OsDisk`], and [`crate::MemDisk`], which can
//! simulate crashes.

use std::io;
use std::path::Path;
use std::sync::Arc;

/// A directory tree of files, with explicit syncs.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents, accessible to the owner only. An existing directory is left as it is.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a directory, sorted. Fails with `NotFound` if there is no such directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Opens a file. Fails with `NotFound` or `AlreadyExists`, depending on the mode.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file or a directory atomically. A file that already has the new name is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name. Open files can still be read.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. Only the disk of a managed member must be able to.
    fn remove_dir(&self, _dir: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes the names in a directory durable. The empty path is the root itself.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// A number that changes when another file takes the name `path`, such as an inode number. Implementations that
    /// have none return 0. Fails with `NotFound` if there is no such file.
    fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.open(path, OpenMode::Read).map(|_| 0)
    }

    /// A number that identifies the file system of a directory. Implementations with only one return 0.
    fn file_system_id(&self, _dir: &Path) -> io::Result<u64> {
        Ok(0)
    }

    /// The number of bytes that new files can take now. Implementations that do not know it return the maximum.
    fn free(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// The used bytes of the file system plus [`Self::free`]. `None` if the implementation does not know them.
    fn capacity(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// True if the error means that the disk is full, or that the user's quota on it is.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// True if the error of a read means that the bytes are lost: the medium cannot give them back, or the file system
/// has found them damaged. Such bytes count as damaged ones.
pub fn is_unreadable(error: &io::Error) -> bool {
    // EIO, and Linux's EBADMSG and EUCLEAN. The standard library has no kinds for them.
    matches!(error.raw_os_error(), Some(5 | 74 | 117))
}

/// The way in which [`Disk::open`] opens a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A new, empty file, for reading and writing. It must not exist yet.
    CreateNew,
}

/// An open file. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// The file's length.
    fn len(&self) -> io::Result<u64>;

    /// True if the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads from `offset` until `buf` is full. Returns less than `buf.len()` only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Fills `buf` from `offset` if that is possible without waiting for the disk. Otherwise returns false and leaves
    /// arbitrary bytes in `buf`. The caller then uses [`read_at`](Self::read_at), which also reports any error.
    fn read_cached(&self, _offset: u64, _buf: &mut [u8]) -> bool {
        false
    }

    /// Says that these bytes will be read soon. The disk may begin to fetch them; nothing else changes.
    fn will_need(&self, _offset: u64, _len: u64) {}

    /// Asks a disk that limits its open descriptors to close those of other files first. A file that another program
    /// deletes stays readable only while its descriptor is open.
    fn prefer_open(&self) {}

    /// Writes all of `buf` at `offset`. The file grows if necessary.
    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()>;

    /// As [`DiskFile::write_at`], where the `unused` bytes of the file after `buf` have no meaning. Some of them may
    /// become zero, if that saves reading them from the disk.
    fn write_before_unused(&self, offset: u64, buf: &[u8], _unused: u64) -> io::Result<()> {
        self.write_at(offset, buf)
    }

    /// Makes the file `len` bytes long and reserves all of them on the disk, so that later writes within this
    /// length cannot fail for lack of space. New bytes are zero.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Shortens or lengthens the file. New bytes are zero.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file's bytes and its length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Waits until the file system accepts writes and the device responds, without writing any data. The file must be
    /// writable, and its first block must have been written and synced.
    ///
    /// Fails with `Unsupported` if only a write is certain to reach the device.
    fn check_device(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Reads exactly `buf.len()` bytes. Fails with `UnexpectedEof` if the file is shorter.
pub(crate) fn read_exact_at(file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    let read = file.read_at(offset, buf)?;
    if read < buf.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

/// The pace at which an [`OsDisk`](crate::OsDisk) frees the space of removed files.
#[derive(Clone, Copy, Debug)]
pub struct FreeingPace {
    /// The bytes that one step frees. A file that is no larger is freed at once.
    pub step_bytes: u64,
    /// Without a backlog, a pause is this many times as long as its step.
    pub slowdown: f64,
    /// The backlog in bytes from which a pause is no longer than its step. From twice as many, further files are freed
    /// at once.
    pub urgent_backlog: u64,
    /// Files are freed at once unless the disk has more free bytes than this.
    pub spare_bytes: u64,
}

impl Default for FreeingPace {
    fn default() -> FreeingPace {
        FreeingPace {
            step_bytes: 1 << 20,
            slowdown: 200.0,
            urgent_backlog: 1 << 30,
            spare_bytes: 4 << 30,
        }
    }
}
