//! Handles a volume with another cluster's data that is mounted over the directory of a running node.
//!
//! Members that start before their volumes are mounted look empty, so they restore the backup or bootstrap a cluster.
//! Its data is then *hidden* beneath the mount point, where only this process can still reach it.
//!
//! | The hidden data | Result |
//! |---|---|
//! | Existed before this process | It stays where it is, and the process waits for an operator. |
//! | Was restored from a backup with all of the volume's entries | It continues on the volume, whose data moves to `set-aside`. |
//! | Is anything else | It is copied to `set-aside`, and the process waits for an operator. |
//!
//! # Invariants
//!
//! - No data is deleted, and only an operator takes acknowledged writes out of service.
//! - A note on the volume blocks its data before the copy begins, so a crash or a full disk causes no silent switch.

use std::sync::Arc;

use super::Lifecycle;
use crate::managed::{Directory, inspect};
use crate::storage::StorageError;
use crate::storage::ancestry::Ancestry;

/// The directory of the last node, to which the data path no longer refers.
#[derive(Clone)]
pub(super) struct Hidden {
    pub(super) directory: Arc<Directory>,
    /// True if this process has created all data in it.
    pub(super) was_found_empty: bool,
}

impl Lifecycle {
    /// Copies the data of the last node to the mounted volume, if that has another cluster's data.
    pub(super) fn rescue_hidden_data(&mut self) -> Result<(), StorageError> {
        let Some(Hidden {
            directory: hidden,
            was_found_empty,
        }) = self.hidden.clone()
        else {
            return Ok(());
        };
        // Within one cluster, the peers detect which of the two directories is outdated.
        let owners = hidden.owner().zip(self.directory.owner());
        let Some((_, mounted)) = owners.filter(|(served, mounted)| served.cluster != mounted.cluster) else {
            self.hidden = None;
            return Ok(());
        };

        let volume = &self.directory;
        volume.mark_undecided(mounted.cluster)?;
        // An unmount looks like a mount. The hidden directory is then the real volume, and must work when it returns.
        if !was_found_empty {
            self.hidden = None;
            return Ok(());
        }

        let ancestry = Ancestry::read(hidden.disk().as_ref())?;
        let on_volume = inspect::copy(volume.disk())?;
        volume.copy_to_scratch(&hidden)?;
        if on_volume.is_some_and(|data| data.is_accounted_for_by(&ancestry)) {
            volume.install(Directory::NEW_DATA)?;
            volume.mark_decided(mounted.cluster)?;
        } else {
            volume.set_scratch_aside()?;
        }

        // If the volume is late again, the process must neither run this outdated copy nor look empty.
        self.hidden = None;
        hidden.set_aside()
    }
}
