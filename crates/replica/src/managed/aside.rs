//! The folder `set-aside` of a data directory, which holds the data of its earlier ids.
//!
//! It is inside the directory, because that is often a volume of its own. Only the files that a node writes are moved.
//!
//! | name in it | content |
//! |---|---|
//! | `1`, `2`, … | a whole earlier directory; the highest number is the newest |
//! | `leaving` | a directory on its way here, which the next start finishes |
//! | `abandoning` | the same, for a directory that is to be deleted |
//! | `deleting` | files that are no longer needed |
//! | `scratch` | the work of a recovery or a restore |
//! | `recovered` | its result, which waits until the old data has left |
//! | `arriving` | the same on its way up, which the next start finishes |

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_node::managed::Former;
use quorate_node::storage::{SET_ASIDE, is_data, is_proof_of_node};
use quorate_wal::{DirId, DirLock};

use crate::codec::frame::ClusterId;
use crate::storage::{self, StorageError};

/// A data directory and what is set aside in it.
#[derive(Clone, Debug)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// True if the directory has anything of a node, usable or not.
    pub(super) fn has_data(&self) -> bool {
        storage::is_used(&self.0) || storage::examine(&self.0).is_err()
    }

    /// The id of the directory at the path, if it has data.
    pub(super) fn id_with_data(&self) -> Option<DirId> {
        DirId::at(&self.0).filter(|_| self.has_data())
    }

    /// True if the path leads to data in another directory than `examined`.
    pub(super) fn has_other_data(&self, examined: Option<DirId>) -> bool {
        self.id_with_data().is_some_and(|found| Some(found) != examined)
    }

    /// True if a node has run here. A wrong path can lead to another program's files with the same names.
    pub(super) fn is_ours(&self) -> bool {
        let is_proven = |names: Vec<String>| names.iter().any(|name| is_proof_of_node(name));
        cluster_of(&self.0).is_some() || names(&self.0).is_ok_and(is_proven)
    }

    /// The newest data: that in the directory itself, or else the last that was set aside.
    fn newest(&self) -> Option<PathBuf> {
        let last = || self.kept().pop().map(|(_, path)| path);
        self.has_data().then(|| self.0.clone()).or_else(last)
    }

    pub(super) fn former(&self) -> Former {
        match self.newest().map(|path| cluster_of(&path)) {
            // A folder that cannot be read may hold the last copy.
            None if names(&self.0.join(SET_ASIDE))
                .is_err_and(|error| error.kind() != io::ErrorKind::NotFound) =>
            {
                Former::Unknown
            }
            None => Former::Nothing,
            Some(None) => Former::Unknown,
            Some(Some(cluster)) => Former::Cluster(cluster),
        }
    }

    /// Finishes the moves that a crash has interrupted.
    pub(super) fn finish(&self) -> Result<(), StorageError> {
        let is_open = [LEAVING, ABANDONING, DELETING, RECOVERED, ARRIVING]
            .iter()
            .any(|name| self.folder(name).exists());
        match is_open {
            true => self.locked(|| Ok(())),
            false => Ok(()),
        }
    }

    /// Moves the data aside, if there is any.
    pub(super) fn set_aside(&self) -> Result<(), StorageError> {
        if !self.has_data() {
            return Ok(());
        }
        self.locked(|| {
            // A member that fails again and again before it votes keeps its oldest data and its newest.
            let cluster = cluster_of(&self.0);
            let same = self
                .kept()
                .into_iter()
                .filter(|(_, path)| cluster_of(path) == cluster);
            same.skip(1).try_for_each(|(_, path)| self.delete(&path))?;
            self.make(LEAVING)
        })
    }

    /// Deletes the data of a node that has never stored an entry.
    pub(super) fn abandon(&self) -> Result<(), StorageError> {
        self.locked(|| self.make(ABANDONING))
    }

    /// Deletes the old data of this cluster, and data whose identity is damaged. That of another is for a person to delete.
    /// Nothing is deleted once the path leads to another directory than `own`.
    pub(super) fn forget(&self, cluster: ClusterId, own: Option<DirId>) -> io::Result<()> {
        let is_own = || DirId::at(&self.0) == own;
        for (_, path) in self.kept() {
            let is_spare = match storage::owner(&path) {
                Ok(owner) => owner.is_none_or(|owner| owner.cluster == cluster),
                Err(error) => error.damage().is_some(),
            };
            if is_spare && is_own() {
                self.delete(&path)?;
            }
        }
        if is_own() {
            // A recovery or a restore that was killed has left it.
            self.delete(&self.folder(SCRATCH))?;
            // This fails while something is left.
            let _ = fs::remove_dir(self.0.join(SET_ASIDE));
        }
        Ok(())
    }

    /// An empty folder for the work of a recovery.
    pub(super) fn scratch(&self) -> Result<PathBuf, StorageError> {
        self.locked(|| {
            self.delete(&self.folder(SCRATCH))?;
            self.make(SCRATCH)
        })?;
        Ok(self.folder(SCRATCH))
    }

    /// Makes a complete data directory in the [scratch](Self::scratch) folder the data of this one.
    pub(super) fn adopt(&self, recovered: &Path) -> Result<(), StorageError> {
        self.locked(|| {
            self.rename(recovered, &self.folder(RECOVERED))?;
            self.delete(&self.folder(SCRATCH))
        })
    }

    /// Makes a change while no node can open the directory, and carries out the moves that it begins.
    fn locked(&self, change: impl FnOnce() -> io::Result<()>) -> Result<(), StorageError> {
        let _lock = DirLock::acquire(&self.0)?;
        change()
            .and_then(|()| self.carry_out())
            .map_err(|source| StorageError::Io {
                path: self.0.join(SET_ASIDE).display().to_string(),
                source,
            })
    }

    fn carry_out(&self) -> io::Result<()> {
        let (leaving, arriving) = (self.folder(LEAVING), self.folder(ARRIVING));
        let recovered = self.folder(RECOVERED);
        if recovered.exists() && self.has_data() {
            self.make(LEAVING)?;
        }
        if leaving.exists() {
            move_data(&self.0, &leaving)?;
            let number = self.kept().last().map_or(1, |(number, _)| number + 1);
            self.rename(&leaving, &self.folder(&number.to_string()))?;
        }
        if recovered.exists() {
            self.rename(&recovered, &arriving)?;
        }
        let abandoning = self.folder(ABANDONING);
        if abandoning.exists() {
            move_data(&self.0, &abandoning)?;
            self.delete(&abandoning)?;
        }
        if arriving.exists() {
            move_data(&arriving, &self.0)?;
            self.delete(&arriving)?;
        }
        storage::remove_folder(&self.folder(DELETING))
    }

    /// The earlier directories with their numbers, the oldest first.
    fn kept(&self) -> Vec<(u64, PathBuf)> {
        let entries = fs::read_dir(self.0.join(SET_ASIDE))
            .into_iter()
            .flatten()
            .flatten();
        let numbered =
            entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())));
        let mut kept: Vec<_> = numbered.collect();
        kept.sort();
        kept
    }

    /// Deletes a folder if it exists. No part of it is left under its name.
    fn delete(&self, path: &Path) -> io::Result<()> {
        let deleting = self.folder(DELETING);
        if path.exists() {
            storage::remove_folder(&deleting)?;
            self.rename(path, &deleting)?;
        }
        storage::remove_folder(&deleting)
    }

    fn make(&self, name: &str) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.folder(name))?;
        sync(&self.0.join(SET_ASIDE)).and_then(|()| sync(&self.0))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to).and_then(|()| sync(&self.0.join(SET_ASIDE)))
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.0.join(SET_ASIDE).join(name)
    }
}

/// Moves all that belongs to a node.
fn move_data(from: &Path, to: &Path) -> io::Result<()> {
    for name in names(from)?.iter().filter(|name| is_data(name)) {
        fs::rename(from.join(name), to.join(name))?;
    }
    sync(to).and_then(|()| sync(from))
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(folder)?.map(|entry| entry.map(name)).collect()
}

fn cluster_of(directory: &Path) -> Option<ClusterId> {
    Some(storage::owner(directory).ok()??.cluster)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

const LEAVING: &str = "leaving";
const ABANDONING: &str = "abandoning";
const DELETING: &str = "deleting";
const SCRATCH: &str = "scratch";
const RECOVERED: &str = "recovered";
const ARRIVING: &str = "arriving";

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the files of a node, each with this text.
    fn fill(folder: &Path, text: &str) {
        fs::create_dir_all(folder.join("wal")).unwrap();
        for name in ["wal/1", "PROGRESS", "STARTS"] {
            fs::write(folder.join(name), text).unwrap();
        }
    }

    fn text_in(folder: &Path) -> [String; 3] {
        ["wal/1", "PROGRESS", "STARTS"].map(|name| fs::read_to_string(folder.join(name)).unwrap())
    }

    #[test]
    fn a_recovery_that_is_cut_off_after_any_move_loses_neither_the_old_data_nor_the_new() {
        let moved = ["wal", "PROGRESS", "STARTS"];
        for steps in 0..=7 {
            let root = tempfile::tempdir().unwrap();
            let (path, directory) = (root.path(), Directory(root.path().to_owned()));
            let [leaving, recovered, arriving, old] =
                [LEAVING, RECOVERED, ARRIVING, "1"].map(|name| directory.folder(name));
            fill(path, "old");
            fs::write(path.join("notes"), "mine").unwrap();
            fill(&recovered, "new");
            fs::create_dir(&leaving).unwrap();
            let out = moved.map(|name| (path.join(name), leaving.join(name)));
            let renames = [(leaving.clone(), old.clone()), (recovered, arriving.clone())];
            let up = moved.map(|name| (arriving.join(name), path.join(name)));
            for (from, to) in out.into_iter().chain(renames).chain(up).take(steps) {
                fs::rename(from, to).unwrap();
            }
            directory.finish().unwrap();
            assert_eq!(text_in(path), ["new"; 3], "{steps}");
            assert_eq!(text_in(&old), ["old"; 3], "{steps}");
            assert_eq!(names(&path.join(SET_ASIDE)).unwrap(), ["1"], "{steps}");
            assert!(path.join("notes").exists());
        }
    }

    #[test]
    fn data_that_was_set_aside_or_cannot_be_listed_counts_and_the_rest_of_a_restore_does_not() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory(root.path().to_owned());
        fill(&directory.scratch().unwrap().join("data"), "half");
        assert_eq!(directory.former(), Former::Nothing);
        fill(root.path(), "old");
        directory.set_aside().unwrap();
        assert_eq!(
            (directory.has_data(), directory.former()),
            (false, Former::Unknown)
        );
        directory.forget(ClusterId(1), DirId::at(Path::new("/"))).unwrap();
        assert_eq!(directory.kept().len(), 1, "the node runs in another directory");
        directory.forget(ClusterId(1), DirId::at(root.path())).unwrap();
        assert!(!root.path().join(SET_ASIDE).exists());
        fs::write(root.path().join(SET_ASIDE), "no folder").unwrap();
        assert_eq!(directory.former(), Former::Unknown);
    }
}
