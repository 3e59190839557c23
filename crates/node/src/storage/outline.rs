//! Reads how far the log of a stopped node reaches, and whether its files are complete. Changes nothing.
//!
//! The WAL and the snapshot are verified, but no entry is applied, and the records in segments are not read.

use std::path::Path;
use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, GroupId, Index, NodeId, Payload};
use quorate_wal::salvage::salvage_log;
use quorate_wal::{Disk, ReadOnlyDisk, RecoveredGroup, StoredLog};

use super::layout::names_in;
use super::recovered::{SCAN_BYTES, state_of};
use super::recovery::{LogAction, entry_id, lacks_committed, reconcile};
use super::watermark::Watermark;
use super::{LogReader, ProgressFile, Snapshots, StorageError, WAL_DIR, identity, refuse_mixture};

/// The Raft group of every member.
pub(crate) const GROUP: GroupId = GroupId(1);

/// What a data directory contains, apart from the state itself.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// The last entry. If the directory is not readable, it may once have had later ones.
    pub(crate) last: EntryId,
    /// The highest of its entries that is known to be committed.
    pub(crate) committed: Index,
    /// The first known entry of each term.
    pub(crate) term_starts: Vec<EntryId>,
    /// The last configuration.
    pub(crate) members: Option<Arc<Configuration>>,
    /// The size of the entries after the snapshot.
    pub(crate) tail_bytes: u64,
    /// True if the snapshot has no state or an entry has no command, as on a witness.
    pub(crate) is_stripped: bool,
    /// True if the snapshot and all later entries can be read.
    pub(crate) is_readable: bool,
    /// True unless the progress file keeps a node from starting.
    pub(crate) may_start: bool,
}

impl Outline {
    /// Reads the data directory at the root of `disk`. Corruption is a result, and not an error.
    pub(crate) fn read(disk: &Arc<dyn Disk>, group: GroupId) -> Result<Self, StorageError> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(Arc::clone(disk)));
        let mut outline = Self::default();
        match outline.fill(&disk, group) {
            Err(error) if error.damage().is_none() && !matches!(error, StorageError::Record { .. }) => {
                Err(error)
            }
            Ok(()) | Err(_) => Ok(outline),
        }
    }

    /// Returns the index of the last entry without reading a snapshot, or `None` if the WAL is unreadable.
    pub(crate) fn last_index(disk: &Arc<dyn Disk>, group: GroupId) -> Option<Index> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(Arc::clone(disk)));
        let stored = read_wal(&disk).ok().filter(|stored| stored.damage.is_none())?;
        let in_wal = stored
            .recovered
            .groups
            .get(&group.0)
            .map(|log| entry_id(log.last));
        let snapshots = Snapshots::of(disk).ids().ok()?;
        snapshots.into_iter().chain(in_wal).map(|id| id.index).max()
    }

    /// True if the newest snapshot or the last configuration in the log includes `node`. Errors count as false, because
    /// opening the storage reports them.
    pub(crate) fn stores_member(disk: &Arc<dyn Disk>, group: GroupId, node: NodeId) -> bool {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(Arc::clone(disk)));
        // Checked first to avoid reading the WAL.
        let snapshot = Snapshots::of(Arc::clone(&disk)).newest().ok().flatten();
        if snapshot.is_some_and(|snapshot| snapshot.configuration.is_member(node)) {
            return true;
        }

        let Ok(stored) = read_wal(&disk) else {
            return false;
        };
        let Some(log) = stored.recovered.groups.get(&group.0) else {
            return false;
        };
        let mut outline = Self {
            last: entry_id(log.last),
            ..Self::default()
        };
        let reader = LogReader::new(stored.reader.clone(), group);
        let is_readable = outline.scan(&reader, entry_id(log.base).index).is_ok();
        is_readable && outline.members.is_some_and(|members| members.is_member(node))
    }

    /// Stops at the first sign of corruption, and leaves `is_readable` false.
    fn fill(&mut self, disk: &Arc<dyn Disk>, group: GroupId) -> Result<(), StorageError> {
        let stored = read_wal(disk)?;
        let log = stored.recovered.groups.get(&group.0);
        let (hard_state, committed) = state_of(log)?;
        let snapshots = Snapshots::of(Arc::clone(disk));
        let is_refused = |id: &EntryId| log.is_some_and(|log| lacks_committed(log, committed, *id));
        let newest = snapshots.ids()?.into_iter().rfind(|id| !is_refused(id));
        let snapshot = newest.unwrap_or_default();

        let action = reconcile(log, snapshot);
        let kept = log.filter(|_| action != Ok(LogAction::Reset));
        self.last = kept.map_or(snapshot, |log| entry_id(log.last));
        self.committed = committed.max(snapshot.index).min(self.last.index);
        // The terms of a corrupt log are partly guessed, so they must not count as evidence of a divergence.
        if stored.damage.is_some() || action.is_err() {
            return Ok(());
        }
        refuse_mixture(disk, "", group)?;
        self.term_starts = kept.map(term_starts).unwrap_or_default();

        let is_being_set_up = Watermark::all(disk.as_ref())?
            .into_iter()
            .any(Watermark::is_of_setup);
        if log.is_none() && !is_being_set_up {
            return Ok(());
        }
        if let Some(id) = newest {
            self.members = Some(snapshots.meta(id)?.configuration);
            snapshots.verify(id)?;
            // A copy of a running member's files can lack a segment that its snapshot lists.
            snapshots.segments(id)?;
            self.is_stripped = id.index > Index::ZERO && snapshots.read(id)?.next().is_none();
        }
        self.scan(&LogReader::new(stored.reader.clone(), group), snapshot.index)?;
        self.may_start = ProgressFile::allows_start_in(disk.as_ref(), self.last, hard_state)?;
        self.is_readable = true;
        Ok(())
    }

    fn scan(&mut self, reader: &LogReader, after: Index) -> Result<(), StorageError> {
        let mut next = after.next();
        while next <= self.last.index {
            for entry in reader.entries(next, self.last.index, SCAN_BYTES)? {
                next = entry.id.index.next();
                self.tail_bytes += entry.weight();
                match entry.payload {
                    Payload::Configuration(members) => self.members = Some(members),
                    Payload::Stripped => self.is_stripped = true,
                    Payload::Command(_) | Payload::Noop => {}
                }
            }
        }
        Ok(())
    }
}

/// Reads past any corruption, so that a recovery can report how many entries it would lose.
fn read_wal(disk: &Arc<dyn Disk>) -> Result<StoredLog, StorageError> {
    let path = Path::new(WAL_DIR);
    let files = names_in(disk.as_ref(), path).map_err(|error| StorageError::io(WAL_DIR, error))?;
    if files.is_empty() {
        return Ok(StoredLog::default());
    }
    let wal_id = identity::owner(disk.as_ref()).map_or(0, |owner| owner.incarnation.0);
    Ok(salvage_log(Arc::clone(disk), path, wal_id)?)
}

fn term_starts(log: &RecoveredGroup) -> Vec<EntryId> {
    let mut starts = vec![entry_id(log.base)];
    starts.extend(log.terms.iter().copied().map(entry_id));
    starts.dedup_by_key(|start| start.term);
    starts
}
