//! Replacing a damaged or missing snapshot before the node starts.
//!
//! Any snapshot from the base of the log on will do, because it holds only committed entries: an older one of this
//! node, or one of another member. The start then finds what a crash right after a transfer would have left.
//!
//! - Term, vote and log are not changed here. A log that has lost its end is refused first, so no snapshot hides that.
//! - An older snapshot replaces a damaged one only if the log has the damaged one's entry as committed.
//! - A damaged file is removed only when its replacement is durable.

use std::path::Path;
use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, Index, SnapshotMeta, Stored};
use quorate_wal::{CheckpointError, Disk, RecoveredGroup, Wal};

use super::recovered::recover;
use super::recovery::{LogAction, entry_id, lacks_committed, reconcile};
use super::{
    Contradiction, Identity, Options, ProgressFile, Snapshots, StorageError, WAL_DIR, identity,
    make_directories, name_of, refuse_mixture, refuse_without_log,
};
use crate::contract::Machine;

/// A data directory that needs another snapshot.
#[derive(Debug)]
pub struct SnapshotRepair {
    /// The owner of the directory.
    pub identity: Identity,
    /// The record of this start, which peers compare with their memory.
    pub progress: ProgressFile,
    /// The snapshot directory, which receives the replacement.
    pub snapshots: Snapshots,
    /// The newest members that the directory names, or else those of the settings. They are asked for a snapshot.
    pub members: Arc<Configuration>,
    /// The index that the other snapshot must reach.
    pub least: Index,
    log: RecoveredGroup,
    committed: Index,
}

impl SnapshotRepair {
    /// Opens a directory after an error that [needs this](StorageError::needs_other_snapshot).
    ///
    /// # Errors
    /// As [`super::Storage::open`], for everything but the snapshots.
    pub fn begin(disk: Arc<dyn Disk>, options: Options) -> Result<Self, StorageError> {
        let (directory, group) = (&options.directory, options.group);
        let identity = identity::establish(disk.as_ref(), directory, options.identity)?;
        refuse_mixture(&disk, directory, group)?;
        make_directories(disk.as_ref())?;
        let snapshots = Snapshots::open(Arc::clone(&disk))?;
        refuse_without_log(disk.as_ref(), &snapshots, directory)?;
        let ids = snapshots.ids()?;
        let (mut wal, mut recovered) = Wal::open(Arc::clone(&disk), Path::new(WAL_DIR), options.wal)?;
        let log = recovered
            .groups
            .remove(&group.0)
            .ok_or_else(|| StorageError::Recovery {
                directory: directory.clone(),
                source: Contradiction::NoLog {
                    snapshot: ids.last().copied().unwrap_or_default(),
                },
            })?;

        let header = ids.iter().rev().find_map(|id| snapshots.meta(*id).ok());
        let base = SnapshotMeta {
            id: entry_id(log.base),
            configuration: header.map_or_else(|| Arc::new(options.configuration), |meta| meta.configuration),
        };
        let (stored, committed) = recover(&mut wal, group, Some(&log), base, LogAction::Keep)?;
        let name = name_of(options.identity.incarnation);
        let progress = ProgressFile::begin(disk, directory, identity.incarnation, name, &stored, committed)?;
        let Stored {
            base,
            snapshot,
            mut configurations,
            ..
        } = stored;
        let beyond_log = ids
            .last()
            .filter(|newest| newest.index > committed.max(base.index));
        Ok(Self {
            identity,
            progress,
            snapshots,
            members: configurations
                .pop()
                .map_or(snapshot.configuration, |(_, members)| members),
            least: beyond_log.unwrap_or(&base).index,
            log,
            committed,
        })
    }

    /// Prepares to receive a snapshot of this machine. Segments that a readable list names are not fetched again.
    ///
    /// # Errors
    /// If the directory of segments cannot be opened.
    pub fn open_segments<M: Machine>(&self, machine: &M) -> Result<(), StorageError> {
        let Some(options) = machine.segment_options() else {
            return Ok(());
        };
        let records = self.snapshots.open_records(options)?;
        let list = self
            .snapshots
            .ids()?
            .into_iter()
            .rev()
            .find_map(|id| self.snapshots.list(id).ok()?);
        records
            .replace(list.as_ref(), quorate_segments::OnDamage::Repair)
            .map(drop)
    }

    /// Looks for a sound snapshot that fits the log. If there is one, it is returned, and the damaged ones are removed.
    ///
    /// # Errors
    /// If the disk fails, or a file is of a newer release.
    pub fn finish(&self) -> Result<Option<EntryId>, StorageError> {
        let (mut found, mut damaged) = (None, Vec::new());
        for id in self.snapshots.ids()? {
            match self.snapshots.verify(id) {
                Ok(()) if self.fits(id) => found = Some(id),
                Err(error) if error.needs_other_snapshot() => damaged.push(id),
                other => other?,
            }
        }
        if found.is_some() {
            self.snapshots.remove(damaged)?;
        }
        Ok(found)
    }

    fn fits(&self, id: EntryId) -> bool {
        id.index >= self.least
            && reconcile(Some(&self.log), id).is_ok()
            && !lacks_committed(&self.log, self.committed, id)
    }
}

impl Snapshots {
    /// Reads the whole newest snapshot, so that a start finds damage before it has changed its machine.
    ///
    /// # Errors
    /// Only an error that [needs another snapshot](StorageError::needs_other_snapshot). Startup finds the others later.
    pub fn check_newest(&self) -> Result<(), StorageError> {
        let newest = self.ids().unwrap_or_default().pop();
        let damage = newest.and_then(|id| self.verify(id).err());
        damage
            .filter(StorageError::needs_other_snapshot)
            .map_or(Ok(()), Err)
    }
}

impl StorageError {
    /// True if a snapshot is damaged or missing, so that a [`SnapshotRepair`] may help.
    #[must_use]
    pub fn needs_other_snapshot(&self) -> bool {
        matches!(
            self,
            Self::Snapshot {
                source: CheckpointError::Damaged { .. },
                ..
            } | Self::List {
                source: quorate_segments::ListError::Damaged(_),
                ..
            } | Self::Recovery {
                source: Contradiction::NoSnapshot { .. } | Contradiction::Gap { .. },
                ..
            }
        )
    }
}
