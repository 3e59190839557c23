//! Copies a node's files from another data directory, and records what an operator still has to decide about them.
//!
//! The copy is made in the scratch directory, whose contents never count as data, so a crash leaves no partial copy.

use std::io;
use std::path::Path;

use quorate_wal::{Disk, OpenMode};

use super::{Directory, ROOT};
use crate::codec::frame::ClusterId;
use crate::startup::undecided_note;
use crate::storage::file_copy::{Draft, parent_of};
use crate::storage::{StorageError, layout};

impl Directory {
    /// Creates the [note](undecided_note) that keeps the data of `cluster` from starting.
    pub(crate) fn mark_undecided(&self, cluster: ClusterId) -> Result<(), StorageError> {
        self.change_and_complete(|| self.create_durably(&undecided_note(cluster)))
    }

    /// The removal of the note is not synced. If a crash undoes it, the process is merely more cautious than necessary.
    pub(crate) fn mark_decided(&self, cluster: ClusterId) -> Result<(), StorageError> {
        self.discard(&undecided_note(cluster))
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
