//! Defines which files in a data directory hold a node's data.
//!
//! Operators keep other files there, such as backups, certificates and logs, also inside `wal`, `snapshots` and
//! `segments`. So a file is recognized by its exact name and never by its directory alone. All code that moves,
//! deletes, counts or guards a node's files asks this module.
//!
//! The one exception is the directory of a machine's own store. Only that store knows its files, so the directory is
//! treated as a whole. `LOCK` and `RESERVE` hold no data, and stay where they are.

use std::io;
use std::path::{Path, PathBuf};

use quorate_wal::Disk;

use super::watermark::Watermark;
use super::{
    SEGMENTS_DIR, SNAPSHOTS_DIR, WAL_DIR, ancestry, archived, file_copy, identity, kind, origin, peers,
    predecessor, progress, snapshots, starts,
};

/// The subdirectories that can hold both a node's files and foreign ones.
pub const DIRECTORIES: [&str; 3] = [SEGMENTS_DIR, SNAPSHOTS_DIR, WAL_DIR];

/// True if a node creates the file at `path`, which is relative to the data directory.
#[must_use]
pub fn is_data_file(path: &Path) -> bool {
    let Some(path) = path.to_str() else { return false };
    let path = path.strip_suffix(file_copy::UNFINISHED).unwrap_or(path);
    match path.split_once('/') {
        Some((WAL_DIR, name)) => quorate_wal::is_log_file(name),
        Some((SNAPSHOTS_DIR, name)) => snapshots::is_snapshot_file(name),
        Some((SEGMENTS_DIR, name)) => quorate_segments::is_engine_file(name),
        Some(_) => false,
        None => {
            let finished = path.strip_suffix(".tmp").unwrap_or(path);
            SMALL_FILES.contains(&finished) || Watermark::parse(path).is_some()
        }
    }
}

/// The entries of a data directory, as sorted paths relative to it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Contents {
    /// The node's files, and the directory of its machine's store.
    pub data: Vec<PathBuf>,
    /// All other files and directories. They are not searched further.
    pub other: Vec<PathBuf>,
}

impl Contents {
    /// Lists the data directory at `root`. A missing one is empty.
    ///
    /// # Errors
    /// If it, or one of its [`DIRECTORIES`], cannot be listed.
    pub fn of(disk: &dyn Disk, root: &Path) -> io::Result<Self> {
        let mut paths = Vec::new();
        for name in names_in(disk, root)? {
            if DIRECTORIES.contains(&name.as_str()) {
                let inside = names_in(disk, &root.join(&name))?;
                paths.extend(inside.iter().map(|file| Path::new(&name).join(file)));
            } else {
                paths.push(PathBuf::from(name));
            }
        }
        let is_data = |path: &PathBuf| is_data_file(path) || path == Path::new(crate::embedded_store::FOLDER);
        let (data, other) = paths.into_iter().partition(is_data);
        Ok(Self { data, other })
    }
}

/// Durably moves a node's files from one data directory to another, and leaves all other files where they are. After
/// an interruption, a second call completes the move.
///
/// # Errors
/// If the disk fails.
pub fn move_data(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let names = names_in(disk, from)?;
    let mut directories = DIRECTORIES.to_vec();
    directories.retain(|directory| names.iter().any(|name| name == directory));
    for directory in &directories {
        disk.create_dir(&to.join(directory))?;
    }
    // A crash must not keep the move of a file, and lose the directory that it was moved to.
    disk.sync_dir(to)?;
    for path in Contents::of(disk, from)?.data {
        file_copy::move_file(disk, &from.join(&path), &to.join(&path))?;
    }
    for directory in &directories {
        disk.sync_dir(&to.join(directory))?;
        disk.sync_dir(&from.join(directory))?;
        // This fails for a mount point, a link, or a directory with foreign files, all of which must stay.
        let _ = disk.remove_dir(&from.join(directory));
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}

/// The names in a directory. There are none if it is missing or is a file.
pub(crate) fn names_in(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<String>> {
    match disk.list(directory) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(Vec::new())
        }
        names => names,
    }
}

const SMALL_FILES: [&str; 10] = [
    ancestry::FILE,
    archived::FILE,
    identity::FILE,
    kind::FILE,
    origin::FILE,
    peers::FILE,
    predecessor::FILE,
    progress::DISPUTE_MARKER,
    progress::FILE,
    starts::FILE,
];

/// Returns the size of a file or a directory tree. Whatever cannot be read counts as empty.
pub(crate) fn tree_bytes(disk: &dyn Disk, path: &Path) -> u64 {
    // Listing fails for a regular file.
    if let Ok(names) = disk.list(path) {
        return names.iter().map(|name| tree_bytes(disk, &path.join(name))).sum();
    }
    let file = disk.open(path, quorate_wal::OpenMode::Read);
    file.and_then(|file| file.len()).unwrap_or(0)
}
