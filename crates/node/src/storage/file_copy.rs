//! Copies a file so that a crash never leaves a partial copy under the final name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_wal::{Disk, DiskFile, OpenMode};

/// A durable copy that still has a temporary name.
pub(crate) struct Draft {
    pub(crate) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
}

impl Draft {
    /// Copies `source` to a temporary name beside `target`. After an error, nothing is left there.
    pub(crate) fn write(disk: &dyn Disk, source: &dyn DiskFile, target: &Path) -> io::Result<Self> {
        let path = PathBuf::from(format!("{}{UNFINISHED}", target.display()));
        remove_if_present(disk, &path)?;
        let length = source.len()?;
        // An attempt that cannot succeed would take the last free space from the log for a moment.
        if disk.free()? < length {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = disk.open(&path, OpenMode::CreateNew)?;
        if let Err(error) = copy_bytes(source, file.as_ref(), length) {
            // If this fails too, the next attempt or the next start removes the file.
            let _ = disk.remove(&path);
            return Err(error);
        }
        Ok(Self { path, file })
    }
}

/// Renames a file, or copies and removes it if `to` is on another file system, as a separately mounted `wal` is.
pub(super) fn move_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let source = disk.open(from, OpenMode::Read)?;
            let draft = Draft::write(disk, source.as_ref(), to)?;
            disk.rename(&draft.path, to)?;
            disk.sync_dir(parent_of(to))?;
            disk.remove(from)
        }
        renamed => renamed,
    }
}

pub(super) fn remove_if_present(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(crate) fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn copy_bytes(source: &dyn DiskFile, target: &dyn DiskFile, length: u64) -> io::Result<()> {
    // The log relies on the whole length of its files being reserved.
    target.allocate(length)?;
    let zeros = vec![0; PIECE_BYTES];
    let mut piece = zeros.clone();
    let mut offset = 0;
    while offset < length {
        let read = source.read_at(offset, &mut piece)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The unused part of a log file is zero in the copy already.
        if piece[..read] != zeros[..read] {
            target.write_at(offset, &piece[..read])?;
        }
        offset += read as u64;
        if offset.is_multiple_of(SYNC_EVERY_BYTES) {
            target.sync_data()?;
        }
    }
    target.sync_data()
}

/// The suffix of a copy that is being written.
pub(super) const UNFINISHED: &str = ".quorate-copy";
const PIECE_BYTES: usize = 64 << 10;
/// One sync of a whole large file would delay the syncs of the log.
const SYNC_EVERY_BYTES: u64 = 16 << 20;
