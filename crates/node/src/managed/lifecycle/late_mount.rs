//! Handles a volume with another cluster's data that is mounted over the directory of a running node.
//!
//! Members that start before their volumes are mounted look empty, so they restore the backup or bootstrap a cluster.
//! Its data is then *hidden* beneath the mount point, where only this process can still reach it.
//!
//! | The hidden cluster | Result |
//! |---|---|
//! | Was restored from the volume's cluster | It continues on the volume, whose data moves to `set-aside`. |
//! | Has any other origin | It is copied to `set-aside`, and the process waits for an operator. |
//!
//! # Invariants
//!
//! - No data is deleted.
//! - A note on the volume blocks its data before the copy begins, so a crash or a full disk causes no silent switch.

use quorate_raft::NodeId;

use super::Lifecycle;
use crate::health::{Cause, Effect, Finding};
use crate::managed::directory::Note;
use crate::managed::{Directory, inspect};
use crate::source::Data;
use crate::storage::StorageError;
use crate::storage::ancestry::Ancestry;

impl Lifecycle {
    /// Copies the data of the last node to the mounted volume, if that has another cluster's data.
    pub(super) fn rescue_hidden_data(&mut self) -> Result<(), StorageError> {
        let Some(hidden) = self.hidden.clone() else {
            return Ok(());
        };
        // Within one cluster, the peers detect which of the two directories is outdated.
        let owners = hidden.owner().zip(self.directory.owner());
        let Some((_, mounted)) = owners.filter(|(served, mounted)| served.cluster != mounted.cluster) else {
            self.hidden = None;
            return Ok(());
        };

        let volume = &self.directory;
        volume.add_note(Note::Undecided, mounted.cluster)?;
        let ancestry = Ancestry::read(hidden.disk().as_ref())?;
        volume.copy_to_scratch(&hidden)?;
        if ancestry.ancestors.contains_key(&mounted.cluster) {
            let last = inspect::copy(volume.disk())?.as_ref().and_then(Data::last);
            if !last.is_some_and(|last| ancestry.accounts_for(mounted.cluster, last)) {
                volume.add_note(Note::Unmerged, mounted.cluster)?;
            }
            volume.install(Directory::NEW_DATA)?;
            volume.remove_note(Note::Undecided, mounted.cluster)?;
        } else {
            volume.set_scratch_aside()?;
        }

        // If the volume is late again, the process must neither run this outdated copy nor look empty.
        self.hidden = None;
        hidden.set_aside()
    }
}

/// Returns a warning while the volume's earlier data is in `set-aside`, and has entries that the cluster lacks.
pub(super) fn unmerged_data(directory: &Directory, node: NodeId) -> Option<Finding> {
    let path = directory.noted_directory(Note::Unmerged)?;
    let detail = format!(
        "was restored from the backup before its volume was mounted; the volume's data is now in `{}`, and \
         may have writes that the backup lacked",
        path.display()
    );
    Some(Finding::new(node, Cause::UnmergedData, Effect::Warning, detail))
}
