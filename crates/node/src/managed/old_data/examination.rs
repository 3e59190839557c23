//! Verifies and repairs the new data.

use super::*;

/// The reading of the old data and the new, a part in each round. It deletes nothing.
#[derive(derive_more::Debug)]
#[debug("Examination({folders:?})")]
pub struct Examination {
    pub(super) directory: Arc<Directory>,
    pub(super) cluster: ClusterId,
    pub(super) least_free: u64,
    pub(super) folders: Vec<PathBuf>,
    /// True once the folders were looked for while the members were known.
    pub(super) has_found_all: bool,
    /// The free bytes that a copy of them needs, with the room for a node's work.
    pub(super) wanted_free: u64,
    /// Their records, once any was needed.
    pub(super) records: Option<Vec<Segments>>,
    /// The records of the member's own snapshot, while they are being read.
    pub(super) saved: Option<Segments>,
    /// The first of these that has not been read yet.
    pub(super) unread: Position,
    /// The records in use at the last step.
    pub(super) own: Option<Segments>,
    pub(super) is_in_the_way: bool,
    /// True if the last step found that the new data replaces the old (case 1 above).
    pub(super) is_replaced: bool,
}

impl Examination {
    /// Does the work of one round.
    pub fn step(&mut self, status: &Status, snapshots: &Snapshots) {
        if !self.has_found_all {
            self.has_found_all = !status.configuration.is_unknown();
            self.folders = self
                .directory
                .deletable_directories(self.cluster, &status.configuration);
            let bytes = self
                .folders
                .iter()
                .map(|folder| self.directory.data_bytes(folder))
                .max();
            self.wanted_free = bytes.map_or(0, |bytes| bytes + self.least_free);
            self.records = None;
        }
        if self.folders.is_empty() {
            (self.is_replaced, self.is_in_the_way) = (has_caught_up(status), false);
            return;
        }
        self.is_in_the_way = self.lacks_space();
        let own = snapshots.records().map(|records| records.segments());
        self.own.clone_from(&own);
        let is_repaired = own.as_ref().is_none_or(|own| self.repair(own));
        self.is_replaced = !is_witness(status)
            && has_caught_up(status)
            && is_repaired
            && own.is_none_or(|own| self.verify_snapshot(snapshots, &own));
    }

    /// True if the disk lacks the room for the rest of a copy of the old data.
    pub(super) fn lacks_space(&self) -> bool {
        let is_short =
            |free| free < self.wanted_free && free + self.directory.bytes_in_use() < self.wanted_free;
        self.directory.free().is_ok_and(is_short)
    }

    /// Repairs the known damage. True if there was none.
    pub(super) fn repair(&mut self, own: &Segments) -> bool {
        let damages = own.damages();
        for damage in &damages {
            let open = |folder: &PathBuf| {
                let snapshots = Snapshots::of(self.directory.subdirectory(folder));
                let mut ids = snapshots.ids().ok()?.into_iter().rev();
                ids.find_map(|id| snapshots.salvage_segments(id).ok()?)
            };
            let old = (self.records).get_or_insert_with(|| self.folders.iter().filter_map(open).collect());
            let copy = old
                .iter()
                .find_map(|old| old.place(damage.position).ok()??.read().ok());
            // If there is no memory for it now, the damage stays known.
            let _ = copy.map(|copy| own.repair(damage.position, copy));
        }
        damages.is_empty()
    }

    /// Reads some further records of the member's newest snapshot. True once all have been read.
    pub(super) fn verify_snapshot(&mut self, snapshots: &Snapshots, own: &Segments) -> bool {
        let newest = || match snapshots.ids()?.pop() {
            Some(id) => snapshots.salvage_segments(id),
            None => Ok(None),
        };
        let saved = match self.saved.take().map_or_else(newest, |saved| Ok(Some(saved))) {
            Ok(Some(saved)) => saved,
            // All of its records are in its log.
            Ok(None) => return true,
            Err(_) => return false,
        };
        let Ok(records) = saved.from(self.unread) else {
            return false;
        };
        let (mut bytes, mut is_whole) = (0, true);
        for (position, record) in records {
            if is_whole {
                self.unread = position;
            }
            if bytes >= READ_BYTES {
                self.saved = is_whole.then_some(saved);
                return false;
            }
            // An unreadable record does not matter if it was compacted since. Otherwise it is read through `own`, which
            // notes the damage for `repair`.
            let is_needed = || {
                own.place(position)
                    .map(|place| place.map(|place| drop(place.read())))
            };
            is_whole &= record.is_ok() || matches!(is_needed(), Ok(None));
            bytes += record.map_or(READ_BYTES / 64, |record| record.len());
        }
        is_whole
    }
}

/// True if the member votes, and has stored and applied the entry that says so.
pub(super) fn has_caught_up(status: &Status) -> bool {
    let reached = status.applied_index.min(status.durable_index);
    status.configuration_index <= reached
        && status.leader.is_some()
        && status.configuration.is_voter(status.id)
}

/// The bytes of records that are read in one round.
const READ_BYTES: usize = 16 << 20;
