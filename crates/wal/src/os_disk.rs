//! The implementation of [`Disk`] with files of the operating system, and the lock that keeps a second process
//! out.
//!
//! - All calls go to the directory that was opened, even if a mount or a rename gives its path to another one.
//! - Only the owner can read the files. Those that root creates belong to the owner of the directory.
//! - `allocate` reserves the blocks at once, so that a full disk is noticed when a segment is created, not in the
//!   middle of writing one. File systems that copy on write (btrfs, ZFS) may need new blocks even for overwriting.
//!   There, only free space is a reserve.
//! - The space of a large file is freed in the background, unless the disk is nearly full.
//! - The files take at most an eighth of the descriptors that the process may have, and never fail for lack of one.
//! - A call that was interrupted by a signal is repeated. The standard library does that for reads, writes, syncs
//!   and opening files; the rest is done here.

use std::fs::{self, File, TryLockError};
use std::io::{self, IoSlice};
#[cfg(target_os = "linux")]
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[cfg(target_os = "linux")]
use rustix::fs::Advice;
use rustix::fs::{Dir, FallocateFlags, OFlags};
use rustix::io::{Errno, retry_on_intr};

use crate::disk::{Disk, DiskFile, FreeingPace, OpenMode};
pub use crate::error::LockError;
use crate::layout::size;
use crate::os_descriptors::{Access, Descriptors, Handle, process_limit};
use crate::os_owner::create_private;
use crate::os_reclaim::Reclaimer;
use crate::os_root::Root;

/// A directory of the file system. Every path given to it must stay inside the directory.
#[derive(Debug)]
pub struct OsDisk {
    path: PathBuf,
    id: DirId,
    root: Arc<Root>,
    descriptors: Arc<Descriptors>,
    reclaimer: Reclaimer,
}

impl OsDisk {
    /// Opens `root`. If it does not exist, it is created with its parents, durably.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<OsDisk> {
        let path = root.into();
        let limit = process_limit();
        // Before the directories are created, because it looks for those that are missing.
        let parents = parents_to_sync(&path);
        create_private(&path)?;
        for parent in &parents {
            sync_names(parent, &path)?;
        }

        let root = Arc::new(Root(File::open(&path)?));
        Ok(OsDisk {
            path,
            id: DirId::of(&root.0.metadata()?),
            descriptors: Descriptors::new(Arc::clone(&root), (limit / 8).max(LEAST_OPEN_FILES)),
            reclaimer: Reclaimer::new(limit / 32),
            root,
        })
    }

    /// Sets the pace at which the space of removed files is freed. Call it before any file is removed.
    #[must_use]
    pub fn with_freeing_pace(mut self, pace: FreeingPace) -> OsDisk {
        self.reclaimer.pace = pace;
        self
    }

    /// The path under which the directory was opened.
    pub fn root(&self) -> &Path {
        &self.path
    }

    /// The id of the directory that all paths are relative to.
    pub fn id(&self) -> DirId {
        self.id
    }

    /// Locks this directory, wherever its path leads.
    pub fn lock(&self) -> Result<DirLock, LockError> {
        DirLock::take(Ok(Arc::clone(&self.root)), &self.path)
    }

    /// Opens a file for reading and writing. It is created if it does not exist.
    pub fn open_or_create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        match Disk::open(self, path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Disk::open(self, path, OpenMode::CreateNew)
            }
            opened => opened,
        }
    }

    fn open_dir(&self, dir: &Path) -> io::Result<File> {
        self.descriptors
            .with_one_more(|| self.root.open(dir, OFlags::RDONLY | OFlags::DIRECTORY))
    }
}

/// The device and the inode of a directory, which tell it from another one at the same path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirId(u64, u64);

impl DirId {
    /// The id of the directory to which `path` leads at this moment, if there is one.
    pub fn at(path: &Path) -> Option<DirId> {
        fs::metadata(path).ok().as_ref().map(DirId::of)
    }

    fn of(found: &fs::Metadata) -> DirId {
        DirId(found.dev(), found.ino())
    }
}

impl Disk for OsDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.root.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_dir(dir)?)? {
            // All names that we write are UTF-8, so any other file belongs to somebody else.
            if let Ok(name) = entry?.file_name().to_str()
                && !matches!(name, "." | "..")
            {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile(self.descriptors.open(path.to_owned(), mode)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.descriptors
            .change_name(from, Some(to), || self.root.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.descriptors
            .change_name(path, None, || self.reclaimer.remove(&self.root, path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        Ok(retry_on_intr(|| {
            rustix::fs::unlinkat(&self.root.0, dir, rustix::fs::AtFlags::REMOVEDIR)
        })?)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.open_dir(dir)?.sync_all()
    }

    fn file_id(&self, path: &Path) -> io::Result<u64> {
        Ok(self.root.stat(path, rustix::fs::AtFlags::empty())?.st_ino)
    }

    fn file_system_id(&self, dir: &Path) -> io::Result<u64> {
        Ok(self.open_dir(dir)?.metadata()?.dev())
    }

    fn free(&self) -> io::Result<u64> {
        let system = retry_on_intr(|| rustix::fs::fstatvfs(&self.root.0))?;
        // Some file systems report no size at all, such as ramfs and many over FUSE.
        if system.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        // `f_bavail` leaves out the blocks that only root may use.
        Ok(system.f_bavail.saturating_mul(system.f_frsize))
    }

    fn capacity(&self) -> io::Result<Option<u64>> {
        let system = retry_on_intr(|| rustix::fs::fstatvfs(&self.root.0))?;
        let used_blocks = system.f_blocks.saturating_sub(system.f_bfree);
        let blocks = used_blocks.saturating_add(system.f_bavail);
        Ok((system.f_blocks > 0).then(|| blocks.saturating_mul(system.f_frsize)))
    }
}

/// The directories that must be synced after `root` was created: its parent, and the parents of all directories
/// that do not exist yet. The parent is synced even if `root` exists, because a crash may have come between
/// creating and syncing it.
fn parents_to_sync(root: &Path) -> Vec<PathBuf> {
    let mut parents = Vec::new();
    for dir in root.ancestors() {
        let Some(parent) = dir.parent() else { break };
        let parent = match parent.as_os_str().is_empty() {
            true => Path::new("."),
            false => parent,
        };
        parents.push(parent.to_owned());
        if parent.exists() {
            break;
        }
    }
    parents
}

/// Makes the names in `dir` durable. If we may not read `dir`, or its file system cannot sync a directory, the whole
/// file system of `inside` is synced instead. Some read-only ones cannot, such as squashfs, and data is often mounted
/// below them.
fn sync_names(dir: &Path, inside: &Path) -> io::Result<()> {
    match File::open(dir).and_then(|dir| dir.sync_all()) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput
            ) =>
        {
            sync_around(inside)
        }
        synced => synced,
    }
}

#[cfg(target_os = "linux")]
fn sync_around(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    Ok(retry_on_intr(|| rustix::fs::syncfs(&dir))?)
}

#[cfg(not(target_os = "linux"))]
fn sync_around(_dir: &Path) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}

struct OsFile(Arc<Handle>);

impl DiskFile for OsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.file(Access::Read)?.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let (file, mut done) = (self.0.file(Access::Read)?, 0);
        while done < buf.len() {
            match file.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn read_cached(&self, offset: u64, buf: &mut [u8]) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};

        let Ok(file) = self.0.file(Access::Read) else {
            return false;
        };
        let length = buf.len();
        // The call also fails if the kernel or the file system does not support the flag.
        let buffers = &mut [io::IoSliceMut::new(buf)];
        preadv2(&file, buffers, offset, ReadWriteFlags::NOWAIT) == Ok(length)
    }

    #[cfg(target_os = "linux")]
    fn will_need(&self, offset: u64, len: u64) {
        // Advice that is not taken changes nothing but the time of the read.
        if let Ok(file) = self.0.file(Access::Read) {
            let _ = rustix::fs::fadvise(&file, offset, NonZeroU64::new(len), Advice::WillNeed);
        }
    }

    fn prefer_open(&self) {
        self.0.prefer_open();
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.0.file(Access::Write)?.write_all_at(buf, offset)
    }

    fn write_before_unused(&self, offset: u64, buf: &[u8], unused: u64) -> io::Result<()> {
        // To change a part of a page that is not in memory, the system reads it first. So a new page is written whole.
        let end = offset + buf.len() as u64;
        if end <= offset.next_multiple_of(PAGE) {
            return self.write_at(offset, buf);
        }
        let zeros = &ZEROS[..size(unused.min(end.next_multiple_of(PAGE) - end))];
        let parts = [IoSlice::new(buf), IoSlice::new(zeros)];
        let file = self.0.file(Access::Write)?;
        let written = retry_on_intr(|| rustix::io::pwritev(&file, &parts, offset))?.min(buf.len());
        file.write_all_at(&buf[written..], offset + written as u64)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        // `fallocate` refuses a length of zero.
        if len == 0 {
            return self.set_len(0);
        }
        let file = self.0.file(Access::Write)?;
        // Apple's `F_PREALLOCATE` would add `len` to the space that the file has.
        if cfg!(target_vendor = "apple") && self.len()? > 0 {
            return write_zeros(&file, len);
        }
        match retry_on_intr(|| rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len)) {
            // `fallocate` lengthens a file if necessary, but never shortens it.
            Ok(()) => self.set_len(len),
            // The first two are the same number on Linux, and differ on macOS.
            Err(e) if [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS].contains(&e) => write_zeros(&file, len),
            Err(e) => Err(e.into()),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.file(Access::Write)?.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.file(Access::Sync)?.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn check_device(&self) -> io::Result<()> {
        const EXT4: rustix::fs::FsWord = 0xef53;
        const XFS: rustix::fs::FsWord = 0x5846_5342;

        let file = self.0.file(Access::Write)?;
        // Other file systems, such as ZFS and NFS, can answer all of the following calls from a cache.
        if !matches!(rustix::fs::fstatfs(&file)?.f_type, EXT4 | XFS) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // An empty write blocks on a frozen file system, and does not change the modification time.
        retry_on_intr(|| rustix::io::pwrite(&file, &[], 0))?;
        // Linux sends no flush to a device without a volatile write cache, so only this read reaches such a device.
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        file.read_exact_at(&mut [0], 0)?;
        drop(file);
        self.sync_data()
    }
}

/// Reserves blocks by writing zeros, for file systems without `fallocate`.
fn write_zeros(file: &File, len: u64) -> io::Result<()> {
    let mut at = file.metadata()?.len();
    while at < len {
        let part = ZEROS.len().min(usize::try_from(len - at).unwrap_or(usize::MAX));
        file.write_all_at(&ZEROS[..part], at)?;
        at += part as u64;
    }
    file.set_len(len)
}

/// The lock on a directory, held by this process. It is a lock on the file `LOCK` in the directory, which the
/// system releases when the process ends, however it ends. The directory itself is locked too, in case that file is
/// deleted.
#[derive(Debug)]
pub struct DirLock {
    // Never read: closing the file releases the lock.
    _file: File,
    _directory: File,
}

impl DirLock {
    /// Locks `dir`, which is created if it does not exist.
    pub fn acquire(dir: &Path) -> Result<DirLock, LockError> {
        let root = create_private(dir).and_then(|()| File::open(dir));
        DirLock::take(root.map(Root).map(Arc::new), dir)
    }

    fn take(root: io::Result<Arc<Root>>, dir: &Path) -> Result<DirLock, LockError> {
        let failed = |source| LockError::Io {
            dir: dir.to_owned(),
            source,
        };
        let root = root.map_err(failed)?;
        let directory = root.open(Path::new(""), OFlags::RDONLY).map_err(failed)?;
        // Some file systems cannot lock a directory, and other programs may lock it for their own purposes. So this
        // lock counts only if the file is missing.
        let is_directory_locked = matches!(directory.try_lock(), Err(TryLockError::WouldBlock));
        let open = |flags| root.open(Path::new("LOCK"), OFlags::RDWR | flags);
        let file = match open(OFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if is_directory_locked {
                    return Err(LockError::Held { dir: dir.to_owned() });
                }
                // Another process may create it at the same moment.
                open(OFlags::CREATE | OFlags::EXCL).or_else(|_| open(OFlags::CREATE))
            }
            opened => opened,
        };
        let file = file.map_err(failed)?;
        let lock = || loop {
            match file.try_lock() {
                Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                locked => return locked,
            }
        };
        match lock() {
            Ok(()) => Ok(DirLock {
                _file: file,
                _directory: directory,
            }),
            Err(TryLockError::WouldBlock) => Err(LockError::Held { dir: dir.to_owned() }),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }
}

/// Copies a folder with all that is in it, without syncing. A folder that is missing counts as empty.
///
/// # Errors
/// If something cannot be read or written.
pub fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    create_private(to)?;
    if !fs::exists(from)? {
        return Ok(());
    }

    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        let target = to.join(name);
        if source.is_dir() {
            copy_folder(&source, &target)?;
        } else {
            fs::copy(source, target)?;
        }
    }
    Ok(())
}

const LEAST_OPEN_FILES: usize = 16;
/// The unit in which most systems cache files, in bytes.
const PAGE: u64 = 4096;
const ZEROS: &[u8] = &[0; 1 << 16];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_write_into_a_new_page_fills_only_the_unused_rest_of_it() {
        let cases = [
            (512, 512, 9000, 0),
            (512, 3584, 8000, 0),
            (4096, 512, 7000, 3584),
            (3584, 1024, 7000, 3584),
            (3584, 1024, 512, 512),
        ];
        for (offset, length, unused, zeros) in cases {
            let directory = tempfile::tempdir().unwrap();
            let disk = OsDisk::open(directory.path()).unwrap();
            let file = disk.open(Path::new("file"), OpenMode::CreateNew).unwrap();
            let (mut expected, mut found) = (vec![1; 12_288], vec![0; 12_288]);
            file.write_at(0, &expected).unwrap();
            file.write_before_unused(offset as u64, &vec![2; length], unused)
                .unwrap();
            expected[offset..][..length].fill(2);
            expected[offset + length..][..zeros].fill(0);
            file.read_at(0, &mut found).unwrap();
            assert!(found == expected, "{length} bytes at {offset}");
        }
    }

    #[test]
    fn the_names_of_all_directories_that_are_made_are_synced() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        assert_eq!(
            parents_to_sync(&at("a/b/c")),
            [at("a/b"), at("a"), dir.path().to_owned()]
        );
        assert_eq!(parents_to_sync(&at("a")), [dir.path()]);
        assert_eq!(parents_to_sync(dir.path()), [dir.path().parent().unwrap()]);
        assert_eq!(parents_to_sync(Path::new("new")), [Path::new(".")]);
        assert!(parents_to_sync(Path::new("/")).is_empty());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_parent_on_a_file_system_that_syncs_no_directories_is_no_obstacle() {
        let dir = tempfile::tempdir().unwrap();
        let proc = Path::new("/proc");
        assert!(File::open(proc).unwrap().sync_all().is_err());
        sync_names(proc, dir.path()).unwrap();
    }
}
