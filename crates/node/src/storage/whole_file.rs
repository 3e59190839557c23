//! Small files of the data directory. They are replaced as a whole, so that a crash leaves either the old or the
//! new contents.

use std::io;
use std::path::Path;

use quorate_wal::{Disk, OpenMode, is_unreadable};

use super::StorageError;

/// Reads the first `most` bytes of a file. `None` if it does not exist. One that the disk cannot read is empty, and
/// so counts as damaged.
pub(crate) fn read(disk: &dyn Disk, name: &str, most: usize) -> Result<Option<Vec<u8>>, StorageError> {
    let text = disk.open(Path::new(name), OpenMode::Read).and_then(|file| {
        // A longer file loses its last line, the checksum, and is then refused.
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut text = vec![0; length.min(most)];
        let length = file.read_at(0, &mut text)?;
        text.truncate(length);
        Ok(text)
    });
    match text {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if is_unreadable(&error) => Ok(Some(Vec::new())),
        Err(error) => Err(StorageError::io(name, error)),
    }
}

/// Replaces a file durably.
pub(crate) fn replace(disk: &dyn Disk, name: &str, text: &str) -> Result<(), StorageError> {
    let at = |error| StorageError::io(name, error);
    let unfinished = format!("{name}.tmp");
    let unfinished = Path::new(&unfinished);
    // A crash may have left this file behind.
    match disk.remove(unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(error)),
        Ok(()) | Err(_) => {}
    }
    let file = disk.open(unfinished, OpenMode::CreateNew).map_err(at)?;
    file.write_at(0, text.as_bytes()).map_err(at)?;
    // Synced before the rename: after a crash the name must not lead to an empty file.
    file.sync_data().map_err(at)?;
    disk.rename(unfinished, Path::new(name)).map_err(at)?;
    disk.sync_dir(Path::new("")).map_err(at)
}

/// Checks that [`replace`] can write its temporary file. The file `name` is not changed.
pub(crate) fn check_writable(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    let unfinished = format!("{name}.tmp");
    remove(disk, &unfinished)?;
    let written = disk
        .open(Path::new(&unfinished), OpenMode::CreateNew)
        .and_then(|file| {
            file.write_at(0, b"\n")?;
            file.sync_data()
        });
    remove(disk, &unfinished)?;
    written.map_err(|error| StorageError::io(name, error))
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    let at = |error| StorageError::io(name, error);
    match disk.remove(Path::new(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(error)),
        Ok(()) | Err(_) => disk.sync_dir(Path::new("")).map_err(at),
    }
}
