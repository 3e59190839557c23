//! A managed data directory, and its folder `set-aside`, which holds the data of its earlier ids.
//!
//! That folder is inside the directory, because the directory is often a volume of its own. Only the files that a node
//! writes are moved. Each move begins with a folder whose name says what is under way, so the next start can finish it.
//!
//! | name in it | content |
//! |---|---|
//! | `1`, `2`, … | a whole earlier directory; the highest number is the newest |
//! | `leaving` | a directory on its way here |
//! | `abandoning` | the same, for a directory that is to be deleted |
//! | `deleting` | files that are no longer needed |
//! | `scratch` | the work of a recovery or a restore |
//! | `recovered` | its result, which waits until the old data has left |
//! | `arriving` | the same on its way up |

mod changes;

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_raft::Configuration;
use quorate_wal::{Disk, Folder, OpenMode};

use super::PriorData;
use crate::codec::frame::ClusterId;
use crate::storage::layout::{self, Contents};
use crate::storage::{
    Identity, KnownPeers, ProgressFile, SET_ASIDE, StorageError, identity, is_proof_of_node,
    refuse_data_store,
};

/// Keeps other processes out of a directory until its result is dropped.
pub type Lock = Box<dyn Fn() -> Result<Box<dyn Any>, StorageError> + Send + Sync>;

/// A data directory and what is set aside in it.
pub struct Directory {
    disk: Arc<dyn Disk>,
    name: String,
    lock: Lock,
}

impl Directory {
    /// The folder for the work of a recovery or a restore.
    pub const SCRATCH: &str = "set-aside/scratch";
    /// The folder in which the caller builds the new data directory of a recovery or a restore.
    pub const NEW_DATA: &str = "set-aside/scratch/data";
    /// The folder in which a person's restore writes until it is complete.
    pub const UNFINISHED_RESTORE: &str = "unfinished-restore";

    /// The directory at the root of `disk`. `name` is its path in errors.
    pub fn new(disk: Arc<dyn Disk>, name: String, lock: Lock) -> Self {
        Self { disk, name, lock }
    }

    /// True if the directory has anything of a node, usable or not, or files beside which no node starts.
    pub(super) fn has_data(&self) -> bool {
        self.exists(identity::FILE) || refuse_data_store(self.disk.as_ref(), &self.name).is_err()
    }

    pub(super) fn is_being_restored(&self) -> bool {
        self.exists(Self::UNFINISHED_RESTORE) && !self.exists(identity::FILE)
    }

    pub(super) fn owner(&self) -> Option<Identity> {
        identity::owner(self.disk.as_ref())
    }

    /// True if a node has run here. A wrong path can lead to another program's files with the same names.
    pub(super) fn belongs_to_quorate(&self) -> bool {
        let is_proven = |names: Vec<String>| names.iter().any(|name| is_proof_of_node(name));
        self.owner().is_some() || self.disk.list(Path::new("")).is_ok_and(is_proven)
    }

    /// The cluster that the newest data belongs to: the data in the directory itself, or else the last set aside.
    pub(super) fn prior_data(&self) -> PriorData {
        let newest = match (self.has_data(), self.set_aside_directories()) {
            (true, _) => Some(PathBuf::new()),
            (false, Ok(mut kept)) => kept.pop(),
            // A folder that cannot be read may hold the last copy.
            (false, Err(_)) => return PriorData::Unknown,
        };
        match newest.map(|path| identity::owner(self.subdirectory(&path).as_ref())) {
            None => PriorData::Nothing,
            Some(None) => PriorData::Unknown,
            Some(Some(owner)) => PriorData::Cluster(owner.cluster),
        }
    }

    /// The earlier directories, oldest first, whose history is a part of that of the cluster with these members. Only
    /// these are used for repairs, and deleted later.
    pub(super) fn deletable_directories(&self, cluster: ClusterId, members: &Configuration) -> Vec<PathBuf> {
        let is_spare = |path: &PathBuf| {
            let folder = self.subdirectory(path);
            let has_met_member = |peers: KnownPeers| peers.nodes().iter().any(|it| members.is_member(*it));
            let is_of_cluster = match identity::owner(folder.as_ref()) {
                Some(owner) => owner.cluster == cluster,
                None => KnownPeers::open(Arc::clone(&folder), "").is_ok_and(has_met_member),
            };
            is_of_cluster && !ProgressFile::is_disputed_in(folder.as_ref())
        };
        Vec::from_iter(
            self.set_aside_directories()
                .unwrap_or_default()
                .into_iter()
                .filter(is_spare),
        )
    }

    pub(super) fn subdirectory(&self, path: &Path) -> Arc<dyn Disk> {
        Folder::of(&self.disk, path)
    }

    pub(super) fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    /// The size of the data in the directory itself.
    pub(super) fn bytes_in_use(&self) -> u64 {
        self.data_bytes(Path::new(""))
    }

    /// The size of a node's own files in the data directory at `root`.
    pub(super) fn data_bytes(&self, root: &Path) -> u64 {
        let contents = self.contents(root).unwrap_or_default();
        contents
            .data
            .iter()
            .map(|path| self.bytes_of(&root.join(path)))
            .sum()
    }

    /// The size of a file or a folder, as far as it can be read.
    fn bytes_of(&self, path: &Path) -> u64 {
        match self.disk.list(path) {
            Ok(names) => names.iter().map(|name| self.bytes_of(&path.join(name))).sum(),
            Err(_) => (self.disk.open(path, OpenMode::Read).and_then(|file| file.len())).unwrap_or(0),
        }
    }

    /// Refuses a move that cannot fit. Once a move has begun, it must finish before any node can start.
    pub(super) fn check_move_fits(&self) -> Result<(), StorageError> {
        let copied_bytes = self.bytes_on_other_file_systems();
        // If the disk cannot be queried, the move itself reports what is wrong.
        let free_bytes = self.free().unwrap_or(u64::MAX);
        let missing_bytes = (copied_bytes + METADATA_BYTES).saturating_sub(free_bytes);
        if copied_bytes == 0 || missing_bytes == 0 {
            return Ok(());
        }
        Err(StorageError::NoSpaceToSetAside {
            directory: self.name.clone(),
            missing_bytes,
        })
    }

    /// The size of the files that a move has to copy, because their subdirectory is a mount point or a link.
    fn bytes_on_other_file_systems(&self) -> u64 {
        let root = Path::new("");
        let file_system = |directory: &Path| self.disk.file_system_id(directory).ok();
        let is_elsewhere = |path: &&PathBuf| file_system(path.parent().unwrap_or(root)) != file_system(root);
        let files = self.contents(root).unwrap_or_default().data;
        files
            .iter()
            .filter(is_elsewhere)
            .map(|path| self.bytes_of(path))
            .sum()
    }

    /// The earlier directories, the oldest first.
    fn set_aside_directories(&self) -> io::Result<Vec<PathBuf>> {
        let is_only_foreign = |contents: Contents| contents.data.is_empty() && !contents.other.is_empty();
        let mut kept = self.numbered_directories()?;
        kept.retain(|path| !self.contents(path).is_ok_and(is_only_foreign));
        Ok(kept)
    }

    /// As [`Self::set_aside_directories`], including directories in which only foreign files are left.
    fn numbered_directories(&self) -> io::Result<Vec<PathBuf>> {
        let names = match self.disk.list(Path::new(SET_ASIDE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let mut kept = Vec::from_iter(names.iter().map(|name| Path::new(SET_ASIDE).join(name)));
        kept.retain(|path| number_of(path).is_some());
        kept.sort_by_key(|path| number_of(path));
        Ok(kept)
    }

    fn contents(&self, root: &Path) -> io::Result<Contents> {
        Contents::of(self.disk.as_ref(), root)
    }

    fn exists(&self, path: impl AsRef<Path>) -> bool {
        let path = path.as_ref();
        let names = self.disk.list(path.parent().unwrap_or(path));
        names.is_ok_and(|names| names.iter().any(|name| path.ends_with(name)))
    }
}

fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse::<u32>().ok().map(u64::from)
}

/// A margin for the directories and partly used blocks of a copy.
const METADATA_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use quorate_wal::MemDisk;

    use super::*;

    fn with_files(paths: &[&str]) -> Directory {
        let disk = MemDisk::new();
        for path in paths.iter().map(Path::new) {
            disk.create_dir(path.parent().unwrap()).unwrap();
            disk.open(path, OpenMode::CreateNew).unwrap();
        }
        Directory::new(Arc::new(disk), "data".into(), Box::new(|| Ok(Box::new(()))))
    }

    #[test]
    fn foreign_files_stay_in_place_when_data_is_set_aside_or_deleted() {
        let foreign = [
            "ssl/key.pem",
            "wal/notes.wal",
            "snapshots/monday.db",
            "segments/old/1",
        ];
        let own = ["IDENTITY", "wal/00000001.wal", "segments/RECEIVED"];
        for leave in [Directory::set_aside, Directory::abandon] {
            let directory = with_files(&[&foreign[..], &own].concat());
            leave(&directory).unwrap();
            directory
                .delete_set_aside(&directory.set_aside_directories().unwrap())
                .unwrap();
            assert!(foreign.iter().all(|path| directory.exists(path)));
            assert!(!directory.has_data() && !directory.exists(SET_ASIDE));
        }
    }

    #[test]
    fn foreign_files_that_an_earlier_release_set_aside_are_not_deleted() {
        let backup = "set-aside/1/snapshots/monday.db";
        let directory = with_files(&["set-aside/1/IDENTITY", "set-aside/1/wal/00000001.wal", backup]);
        directory
            .delete_set_aside(&directory.set_aside_directories().unwrap())
            .unwrap();
        assert!(directory.exists(backup));
        assert_eq!(directory.prior_data(), PriorData::Nothing);
    }
}
