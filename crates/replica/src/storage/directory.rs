//! Checks a path before a node uses it as its data directory, without changing it.

use std::fs;
use std::io;
use std::path::Path;

use quorate_wal::{DirLock, OsDisk};

use super::identity::{self, FILE, Identity};
use super::{StorageError, refuse_data_store};
use crate::backup::Staging;

/// Refuses a path that no node can use: a file, a directory with data of another program, or the directory of a
/// running node. Nothing is written to a directory that no node has used.
///
/// # Errors
/// See [`StorageError`]. A missing path is not an error, because it can be created.
pub fn inspect(path: &Path) -> Result<(), StorageError> {
    examine(path)?;
    if is_used(path) {
        // Released at once: the lock only shows whether another node runs, and the start takes it again.
        drop(DirLock::acquire(path)?);
    }
    Ok(())
}

/// The owner of a data directory, or `None` if no node has used it. Changes nothing.
///
/// # Errors
/// If the directory cannot be read, or its identity is damaged.
pub fn owner(path: &Path) -> Result<Option<Identity>, StorageError> {
    let directory = path.display().to_string();
    let text = fs::read(path.join(FILE)).or_else(|error| match quorate_wal::is_unreadable(&error) {
        true => Ok(Vec::new()),
        false => Err(error),
    });
    match text {
        Ok(text) => identity::parse_in(&directory, text).map(Some),
        // A directory that this process may not read looks unused too, but may have an owner.
        Err(error) if !is_used(path) && error.kind() != io::ErrorKind::PermissionDenied => Ok(None),
        Err(error) => Err(failed(&directory, error)),
    }
}

/// True if a node has used the directory before.
pub(crate) fn is_used(path: &Path) -> bool {
    path.join(FILE).exists()
}

/// As [`inspect`], without checking for a running node.
pub(crate) fn examine(path: &Path) -> Result<(), StorageError> {
    if !is_used(path)
        && let Some(staging) = Staging::unfinished(path)
    {
        return Err(StorageError::UnfinishedRestore {
            directory: path.display().to_string(),
            staging: staging.display().to_string(),
        });
    }
    examine_contents(path)
}

/// As [`examine`], for the restore itself.
pub(crate) fn examine_contents(path: &Path) -> Result<(), StorageError> {
    let directory = path.display().to_string();
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => return Err(StorageError::NotADirectory { directory }),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(StorageError::NotADirectory { directory });
        }
        Err(error) => return Err(failed(&directory, error)),
    }
    if is_used(path) {
        return Ok(());
    }
    let disk = OsDisk::open(path).map_err(|error| failed(&directory, error))?;
    refuse_data_store(&disk, &directory)
}

pub(crate) fn failed(directory: &str, source: io::Error) -> StorageError {
    let directory = directory.to_owned();
    StorageError::Directory { directory, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_data_directory_is_told_apart_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        assert!(inspect(&dir.path().join("new")).is_ok());
        assert!(inspect(dir.path()).is_ok());
        fs::write(dir.path().join("notes"), "mine").unwrap();
        assert!(inspect(dir.path()).is_ok());
        fs::write(dir.path().join("PG_VERSION"), "17").unwrap();
        let error = inspect(dir.path()).unwrap_err();
        assert!(matches!(error, StorageError::NotEmpty { .. }), "{error}");
        for file in ["notes", "notes/below"] {
            let error = inspect(&dir.path().join(file)).unwrap_err();
            assert!(error.to_string().contains("is not a directory"), "{error}");
        }
        fs::create_dir_all(dir.path().join("member/snap")).unwrap();
        let error = inspect(dir.path()).unwrap_err();
        assert!(error.to_string().contains("etcd"), "{error}");
        assert!(!dir.path().join("LOCK").exists());
    }

    #[test]
    fn a_directory_in_use_is_told_of() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "").unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        let error = inspect(dir.path()).unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
        drop(lock);
        assert!(inspect(dir.path()).is_ok());
    }
}
