//! Copies a node's files from another data directory, and records what an operator still has to decide about them.
//!
//! The copy is made in the scratch directory, whose contents never count as data, so a crash leaves no partial copy.

use std::io;
use std::path::{Path, PathBuf};

use quorate_wal::{Disk, OpenMode};

use super::{Directory, ROOT};
use crate::codec::frame::ClusterId;
use crate::managed::PriorData;
use crate::storage::file_copy::{Draft, parent_of};
use crate::storage::{SET_ASIDE, StorageError, layout};

/// A durable remark about one cluster's data. It is stored as the name of an empty directory in `set-aside`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note {
    /// The data must not be started, because clients have seen another cluster in its place.
    Undecided,
    /// The data was set aside although it has entries that the current cluster lacks.
    Unmerged,
}

impl Note {
    pub(crate) fn path(self, cluster: ClusterId) -> String {
        match self {
            Self::Undecided => format!("{SET_ASIDE}/undecided-{cluster}"),
            Self::Unmerged => format!("{SET_ASIDE}/unmerged-{cluster}"),
        }
    }
}

impl Directory {
    pub(crate) fn add_note(&self, note: Note, cluster: ClusterId) -> Result<(), StorageError> {
        self.change_and_complete(|| self.create_durably(&note.path(cluster)))
    }

    /// The removal is not synced. If a crash undoes it, the process is merely more cautious than necessary.
    pub(crate) fn remove_note(&self, note: Note, cluster: ClusterId) -> Result<(), StorageError> {
        self.discard(&note.path(cluster))
    }

    /// A failed listing counts as a note, because it must not release blocked data.
    pub(crate) fn has_note(&self, note: Note, cluster: ClusterId) -> bool {
        self.try_exists(note.path(cluster)).unwrap_or(true)
    }

    /// Returns the newest numbered directory whose cluster has the note.
    pub(crate) fn noted_directory(&self, note: Note) -> Option<PathBuf> {
        let is_noted = |path: &PathBuf| matches!(self.cluster_of(path), PriorData::Cluster(cluster) if self.has_note(note, cluster));
        self.numbered_directories().ok()?.into_iter().rfind(is_noted)
    }

    /// Durably copies the node's files in `source` to [`Self::NEW_DATA`].
    pub(crate) fn copy_to_scratch(&self, source: &Self) -> Result<(), StorageError> {
        // The lock proves that the node has stopped writing.
        let _source_lock = (source.lock)()?;
        self.clear_scratch()?;
        let copied = self.change_and_complete(|| self.copy_data(source));
        if copied.is_err() {
            // A partial copy may have filled the disk. The first error is the one to report.
            let _ = self.discard_scratch();
        }
        copied
    }

    /// Turns [`Self::NEW_DATA`] into the newest numbered directory.
    pub(crate) fn set_scratch_aside(&self) -> Result<(), StorageError> {
        self.change_and_complete(|| self.rename(Self::NEW_DATA, self.next_numbered_directory()?))?;
        self.discard_scratch()
    }

    fn copy_data(&self, source: &Self) -> io::Result<()> {
        let target = Path::new(Self::NEW_DATA);
        for directory in layout::DIRECTORIES {
            self.disk.create_dir(&target.join(directory))?;
        }
        for path in source.contents(Path::new(ROOT))?.data {
            self.copy_tree(source.disk.as_ref(), &path, &target.join(&path))?;
        }
        self.disk.sync_dir(target)?;
        self.disk.sync_dir(Path::new(Self::SCRATCH))
    }

    fn copy_tree(&self, source: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
        // Listing fails for a regular file. If it fails for a directory, so does reading that as a file.
        if let Ok(names) = source.list(from) {
            self.disk.create_dir(to)?;
            for name in names {
                self.copy_tree(source, &from.join(&name), &to.join(&name))?;
            }
        } else {
            let file = source.open(from, OpenMode::Read)?;
            let draft = Draft::write(self.disk.as_ref(), file.as_ref(), to)?;
            self.disk.rename(&draft.path, to)?;
        }
        self.disk.sync_dir(parent_of(to))
    }
}
