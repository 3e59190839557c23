//! The file to which a snapshot is saved. Every command and library call that saves one goes through this module.
//!
//! - The file gets its name only when it is complete and durable. Until then, it is `FILE.part`.
//! - Only its owner can read it, because it contains the whole store.
//! - It replaces only an empty file, or a snapshot that it makes unnecessary.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorate_node::recovery::Data;

use super::BackupError;

/// Whether a state is known to include every acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It is the latest state of its cluster.
    Current,
    /// It may lack writes, as the data of a stopped or partitioned member may.
    MaybeStale,
}

/// A snapshot file that is being written. Dropping it removes the unfinished file.
#[derive(Debug)]
pub struct Destination {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    /// The snapshot that `target` contains.
    existing: Option<Data>,
    is_renamed: bool,
}

impl Destination {
    /// Creates the temporary file. `describe` reads an existing file, and returns `None` unless it is an intact snapshot.
    ///
    /// # Errors
    /// Fails if `target` must not be replaced, another process is saving to it, or the file cannot be created.
    pub fn create(
        target: &Path,
        freshness: Freshness,
        describe: impl FnOnce(&Path) -> Option<Data>,
    ) -> Result<Self, BackupError> {
        let has_contents = check_path(target)?;
        let temporary = target.with_added_extension("part");
        let file = create_locked(&temporary).map_err(|error| BackupError::file(&temporary, error))?;
        let mut destination = Self {
            file,
            temporary,
            target: target.to_owned(),
            existing: None,
            is_renamed: false,
        };
        if !has_contents {
            return Ok(destination);
        }

        destination.existing = describe(target);
        if destination.existing.is_none() {
            return Err(destination.refusal("it is not an intact snapshot file"));
        }
        if freshness == Freshness::MaybeStale {
            return Err(destination.refusal("the new snapshot may have older data"));
        }
        Ok(destination)
    }

    /// Fails if `target` is inside `data_dir`, also by way of `..` or a symbolic link.
    ///
    /// # Errors
    /// Also fails if the directory of `target` does not exist.
    pub fn check_outside(target: &Path, data_dir: &Path) -> Result<(), BackupError> {
        let directory = directory_of(target);
        let resolved = directory
            .canonicalize()
            .map_err(|error| BackupError::file(directory, error))?;
        if data_dir
            .canonicalize()
            .is_ok_and(|data| resolved.starts_with(data))
        {
            return Err(BackupError::Invalid {
                path: target.to_owned(),
                problem: "a snapshot inside the data directory would be lost together with the data; choose another path"
                    .to_owned(),
            });
        }
        Ok(())
    }

    /// Returns the temporary file.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the path of the temporary file.
    #[must_use]
    pub fn temporary_path(&self) -> &Path {
        &self.temporary
    }

    /// Makes the file durable, and gives it its name. `saved` describes its contents.
    ///
    /// # Errors
    /// Fails if the existing snapshot has data that the new one lacks, or if the disk fails.
    pub fn finish(mut self, saved: &Data) -> Result<(), BackupError> {
        if let Some(reason) = self
            .existing
            .as_ref()
            .and_then(|existing| objection(existing, saved))
        {
            return Err(self.refusal(&reason));
        }
        let synced = self.file.sync_all();
        synced.map_err(|error| BackupError::file(&self.temporary, error))?;
        fs::rename(&self.temporary, &self.target).map_err(|error| BackupError::file(&self.target, error))?;
        self.is_renamed = true;

        let directory = directory_of(&self.target);
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| BackupError::file(directory, error))
    }

    fn refusal(&self, reason: &str) -> BackupError {
        BackupError::Invalid {
            path: self.target.clone(),
            problem: format!(
                "the file is not overwritten, because {reason}; choose another path, or delete the file"
            ),
        }
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If this fails, the next attempt removes the file.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Returns the reason why `saved` must not replace `existing`.
///
/// Even a current snapshot can be the worse one, if the cluster was wiped or the client has reached another cluster.
fn objection(existing: &Data, saved: &Data) -> Option<String> {
    if let Some((old, cluster)) = existing.log.as_ref().zip(saved.cluster())
        && old.cluster != cluster
    {
        let is_superseded = saved.ancestry.accounts_for(old.cluster, old.last);
        return (!is_superseded).then(|| format!("it has data of another cluster, {}", old.cluster));
    }
    if existing.log.is_some() != saved.log.is_some() {
        return Some("only one of the two snapshots identifies its cluster".to_owned());
    }
    let (old, new) = existing.revision.zip(saved.revision)?;
    (old > new).then(|| format!("it has revision {old}, and the new snapshot has only revision {new}"))
}

/// Fails unless `target` can name a regular file. Returns true if that file exists and is not empty.
fn check_path(target: &Path) -> Result<bool, BackupError> {
    let found = fs::metadata(target).ok();
    let has_trailing_slash = target.as_os_str().as_encoded_bytes().ends_with(b"/");
    let problem = if has_trailing_slash || found.as_ref().is_some_and(fs::Metadata::is_dir) {
        "this is a directory"
    } else if found.as_ref().is_some_and(|found| !found.is_file()) {
        // A rename would replace the device or the pipe.
        "this is not a regular file"
    } else {
        return Ok(found.is_some_and(|found| found.len() > 0));
    };
    let error = io::Error::other(format!("{problem}; specify a file path for the snapshot"));
    Err(BackupError::file(target, error))
}

/// Creates and locks a private file. A leftover is removed and not reused, because other users may have it open.
fn create_locked(path: &Path) -> io::Result<File> {
    if let Ok(leftover) = fs::symlink_metadata(path) {
        let _lock = if leftover.is_file() {
            Some(lock(File::open(path)?, path)?)
        } else {
            None
        };
        fs::remove_file(path)?;
    }
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    lock(options.open(path)?, path)
}

fn lock(file: File, path: &Path) -> io::Result<File> {
    let is_locked = match file.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(error)) => return Err(error),
    };
    // Another process may have renamed or replaced the file before this one took the lock.
    let inode = file.metadata()?.ino();
    if is_locked && fs::symlink_metadata(path).is_ok_and(|named| named.ino() == inode) {
        return Ok(file);
    }
    Err(io::Error::other(
        "another snapshot is being saved to this file; wait until it is complete, or choose another path",
    ))
}

fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterId;
    use quorate_node::recovery::LogSummary;
    use quorate_raft::{EntryId, Index, Term};

    fn data(cluster: Option<u64>, revision: u64) -> Data {
        let mut data = Data::default();
        data.revision = Some(revision);
        data.log = cluster.map(|cluster| LogSummary {
            cluster: ClusterId(cluster),
            last: EntryId::new(Index(revision), Term(1)),
            ..LogSummary::default()
        });
        data
    }

    #[test]
    fn snapshot_replaces_only_an_earlier_state_of_its_history() {
        let mut successor = data(Some(2), 1000);
        successor.ancestry = successor
            .ancestry
            .of_successor(ClusterId(1), EntryId::new(Index(10), Term(1)));
        for (existing, saved, is_replaced) in [
            (data(Some(1), 10), data(Some(1), 10), true),
            (data(Some(1), 10), data(Some(1), 9), false),
            (data(Some(1), 10), data(Some(2), 1000), false),
            (data(Some(1), 10), successor.clone(), true),
            (data(Some(1), 11), successor, false),
            (data(None, 10), data(Some(1), 11), false),
            (data(None, 10), data(None, 11), true),
            (data(Some(1), 10), data(None, 9), false),
        ] {
            let reason = objection(&existing, &saved);
            assert_eq!(reason.is_none(), is_replaced, "{existing:?} {saved:?}");
        }
    }

    #[test]
    fn second_writer_is_refused_and_leaves_the_first_alone() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("saved");
        let create = || Destination::create(&target, Freshness::Current, |_| None);
        let first = create().unwrap();
        assert!(create().unwrap_err().to_string().contains("is being saved"));
        first.finish(&Data::default()).unwrap();
        assert!(target.exists());
    }
}
