//! Inspects the data directory of a managed member. The operations that modify it are in [`changes`].
//!
//! When a process gets a new member ID, the files of its previous ID are *set aside*: moved to `set-aside/1`,
//! `set-aside/2` and so on, where the highest number is the newest. These are inside the data directory because that
//! is often a volume of its own. A *foreign* file is one that no node wrote, such as an operator's certificate.
//!
//! The *identity file* records the cluster ID and member ID that a directory's data belongs to.
//!
//! # Invariants
//!
//! - Data that is set aside or unreadable still counts as data. Reporting it as absent could let the members
//!   bootstrap an empty cluster.
//! - A directory in `set-aside` is offered for deletion only if it is known to belong to the current cluster, and
//!   records no committed entries that a leader lacked.
//! - Sizes are estimates, which exclude foreign and unreadable files.

mod changes;
mod rescue;

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_raft::Configuration;
use quorate_wal::{Disk, Folder};

use super::PriorData;
use crate::codec::frame::ClusterId;
use crate::storage::layout::{Contents, names_in};
use crate::storage::{
    Identity, KnownPeers, ProgressFile, SET_ASIDE, StorageError, identity, is_proof_of_node,
    refuse_data_store,
};

/// A function that locks the data directory against other processes until the returned guard is dropped.
pub type Lock = Box<dyn Fn() -> Result<Box<dyn Any>, StorageError> + Send + Sync>;

/// A data directory, including the data of earlier member IDs in its `set-aside` subdirectory.
pub struct Directory {
    disk: Arc<dyn Disk>,
    name: String,
    lock: Lock,
}

impl Directory {
    /// The working directory of a recovery or an automatic restore. Its contents never count as data.
    pub const SCRATCH: &str = "set-aside/scratch";
    /// The directory in which the caller builds the result of a recovery or an automatic restore.
    pub const NEW_DATA: &str = "set-aside/scratch/data";
    /// The directory that an operator's restore writes to until it is complete.
    pub const UNFINISHED_RESTORE: &str = "unfinished-restore";

    /// Uses the root of `disk` as the data directory. `name` is the path to show in errors.
    pub fn new(disk: Arc<dyn Disk>, name: String, lock: Lock) -> Self {
        Self { disk, name, lock }
    }

    /// True unless a new node can start here. Besides a node's complete data, this covers a log that has lost its
    /// identity file, another database's files, and a directory that cannot be listed. It ignores `set-aside`.
    pub(super) fn has_data(&self) -> bool {
        // `refuse_data_store` changes nothing, and fails in the last three cases.
        self.exists(identity::FILE) || refuse_data_store(self.disk.as_ref(), &self.name).is_err()
    }

    /// True if an operator's restore is running or was interrupted. Once the identity file exists, the data is
    /// complete, and a leftover working directory must not block the node.
    pub(super) fn is_being_restored(&self) -> bool {
        self.exists(Self::UNFINISHED_RESTORE) && !self.exists(identity::FILE)
    }

    /// Returns the cluster and member ID of the current data, if the identity file is readable.
    pub(crate) fn owner(&self) -> Option<Identity> {
        identity::owner(self.disk.as_ref())
    }

    /// True if a node has run here. A wrong path can lead to another program's `wal` or `snapshots` directory, which
    /// must not be treated as corrupt data and moved.
    pub(super) fn belongs_to_quorate(&self) -> bool {
        if self.owner().is_some() {
            return true;
        }
        // The identity file may be the corrupt one, so look for other file names that only a node uses.
        let names = self.disk.list(Path::new(ROOT)).unwrap_or_default();
        names.iter().any(|name| is_proof_of_node(name))
    }

    /// Returns the cluster that the newest data belongs to. Peers receive the result, and only `Nothing` lets them
    /// bootstrap an empty cluster or restore a backup. `Unknown` means that data may exist, but its cluster ID is
    /// unreadable.
    pub(super) fn prior_data(&self) -> PriorData {
        let has_current_data = self.has_data();
        let set_aside = self.set_aside_directories();
        // The current data is newer than any that was set aside.
        if has_current_data {
            return self.cluster_of(Path::new(ROOT));
        }

        match set_aside.as_deref() {
            Ok([]) => PriorData::Nothing,
            // A process that crashed right after setting its data aside must not look like a new one.
            Ok([.., newest]) => self.cluster_of(newest),
            // An unreadable directory may hold the last copy.
            Err(_) => PriorData::Unknown,
        }
    }

    /// Returns the current data, or else the data that was set aside last.
    pub(super) fn newest_data(&self) -> Option<Arc<dyn Disk>> {
        if self.has_data() {
            return Some(Arc::clone(&self.disk));
        }
        Some(self.subdirectory(self.set_aside_directories().ok()?.last()?))
    }

    /// Any cluster admits `Unknown` data, so the cluster ID is used even if the rest of the identity file is corrupt.
    fn cluster_of(&self, path: &Path) -> PriorData {
        match identity::salvage(self.subdirectory(path).as_ref()) {
            Ok(Some((cluster, _))) => PriorData::Cluster(cluster),
            Ok(None) | Err(_) => PriorData::Unknown,
        }
    }

    /// Returns the directories in `set-aside`, oldest first, that an intact copy of `cluster` makes redundant. Only
    /// these may be used for repairs and deleted. The caller decides when such a copy exists.
    pub(super) fn deletable_directories(&self, cluster: ClusterId, members: &Configuration) -> Vec<PathBuf> {
        // If the listing fails, nothing is offered for deletion.
        let mut directories = self.set_aside_directories().unwrap_or_default();
        directories.retain(|path| {
            let data = self.subdirectory(path);
            // Another cluster's data, such as that from before a recovery, may have writes that exist nowhere else.
            // So may disputed data, whose node saw a leader that lacked some of its committed entries.
            // The node records that in its progress file, and with a marker file that decides if the progress file is
            // corrupt or missing. If an I/O error or a newer format leaves the answer unknown, the data is kept.
            belongs_to_cluster(&data, cluster, members) && !ProgressFile::is_disputed_in(data.as_ref())
        });
        directories
    }

    /// Checks that there is space to set the data aside. Once a move has begun, no node can start until it finishes.
    pub(super) fn check_move_fits(&self) -> Result<(), StorageError> {
        let copied_bytes = self.bytes_on_other_file_systems();
        // If the disk cannot be queried, the move itself reports what is wrong.
        let free_bytes = self.free().unwrap_or(u64::MAX);
        let missing_bytes = (copied_bytes + METADATA_BYTES).saturating_sub(free_bytes);

        // Renames need no margin. Requiring one would prevent the replacement of a member with a nearly full disk.
        let only_renames = copied_bytes == 0;
        if only_renames || missing_bytes == 0 {
            return Ok(());
        }
        Err(StorageError::NoSpaceToSetAside {
            directory: self.name.clone(),
            missing_bytes,
        })
    }

    /// Returns the size of the files that a move has to copy, because their subdirectory is a mount point or a link.
    fn bytes_on_other_file_systems(&self) -> u64 {
        let root = Path::new(ROOT);
        let file_system = |directory: &Path| self.disk.file_system_id(directory).ok();
        let is_elsewhere = |path: &&PathBuf| file_system(path.parent().unwrap_or(root)) != file_system(root);
        let files = self.contents(root).unwrap_or_default().data;
        files
            .iter()
            .filter(is_elsewhere)
            .map(|path| self.bytes_of(path))
            .sum()
    }

    /// Returns the disk whose root is the data directory.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns a disk whose root is `path` in the data directory.
    #[must_use]
    pub fn subdirectory(&self, path: &Path) -> Arc<dyn Disk> {
        Folder::of(&self.disk, path)
    }

    /// Returns the free disk space in bytes.
    pub(super) fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    /// Returns the size of the current node's files.
    pub(super) fn bytes_in_use(&self) -> u64 {
        self.data_bytes(Path::new(ROOT))
    }

    /// Returns the size of a node's files in the data directory at `root`.
    pub(super) fn data_bytes(&self, root: &Path) -> u64 {
        let contents = self.contents(root).unwrap_or_default();
        contents
            .data
            .iter()
            .map(|path| self.bytes_of(&root.join(path)))
            .sum()
    }

    /// Returns the size of a file or a directory tree.
    pub(crate) fn bytes_of(&self, path: &Path) -> u64 {
        crate::storage::layout::tree_bytes(self.disk.as_ref(), path)
    }

    /// Returns the directories of earlier member IDs, oldest first.
    fn set_aside_directories(&self) -> io::Result<Vec<PathBuf>> {
        // A deletion leaves foreign files behind. They would otherwise count as unreadable data forever.
        // `data` has the node's files, and `other` the foreign ones. A directory that is empty or cannot be listed
        // still counts, because it is evidence that a cluster has existed.
        let is_only_foreign = |contents: Contents| contents.data.is_empty() && !contents.other.is_empty();
        let mut directories = self.numbered_directories()?;
        directories.retain(|path| !self.contents(path).is_ok_and(is_only_foreign));
        Ok(directories)
    }

    /// Returns the numbers of the directories in `set-aside`, in ascending order.
    pub(crate) fn set_aside_numbers(&self) -> Result<Vec<u32>, StorageError> {
        let paths = self
            .numbered_directories()
            .map_err(|error| StorageError::io(SET_ASIDE, error))?;
        Ok(paths
            .iter()
            .filter_map(|path| number_of(path)?.try_into().ok())
            .collect())
    }

    /// Returns all numbered directories in `set-aside`, in ascending order.
    fn numbered_directories(&self) -> io::Result<Vec<PathBuf>> {
        let names = match self.disk.list(Path::new(SET_ASIDE)) {
            // A new member has no `set-aside`. An error here would count as data, and prevent every bootstrap.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let mut directories = Vec::from_iter(names.iter().map(|name| Path::new(SET_ASIDE).join(name)));
        // The other entries, such as the scratch directory and unfinished moves, are not the data of an earlier ID.
        directories.retain(|path| number_of(path).is_some());
        directories.sort_by_key(|path| number_of(path));
        Ok(directories)
    }

    fn contents(&self, root: &Path) -> io::Result<Contents> {
        Contents::of(self.disk.as_ref(), root)
    }

    /// True if the parent directory can be listed and contains `path`. Code that moves files uses [`Self::try_exists`]
    /// instead, because it must not skip a step after a failed listing.
    fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.try_exists(path).unwrap_or(false)
    }

    /// Returns whether `path` exists. Fails if its parent cannot be listed, unless the parent is missing or is a file.
    fn try_exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        let path = path.as_ref();
        let names = names_in(self.disk.as_ref(), path.parent().unwrap_or(path))?;
        Ok(names.iter().any(|name| path.ends_with(name)))
    }
}

/// True if the data directory `data` is known to belong to `cluster`, whose configuration is `members`.
fn belongs_to_cluster(data: &Arc<dyn Disk>, cluster: ClusterId, members: &Configuration) -> bool {
    if let Some(owner) = identity::owner(data.as_ref()) {
        return owner.cluster == cluster;
    }

    // Data with a corrupt identity file would otherwise be kept forever. Managed members have random IDs, so a
    // recorded peer that is a current member also identifies the cluster.
    // `KnownPeers` is the file with the IDs of the node's peers. If it is unreadable too, the data is kept.
    let Ok(peers) = KnownPeers::open(Arc::clone(data), "") else {
        return false;
    };
    peers.nodes().iter().any(|node| members.is_member(*node))
}

/// Parses the number of a directory in `set-aside`. It is limited to 32 bits, so that adding one cannot overflow.
fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse::<u32>().ok().map(u64::from)
}

/// The data directory itself. All paths are relative to it.
const ROOT: &str = "";
/// A margin for the directory entries and partly used blocks of a copy, which file sizes do not include.
const METADATA_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use quorate_wal::{MemDisk, OpenMode};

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
