//! The data that a running member has set aside: it repairs damaged records, and is deleted once nothing is missing.
//!
//! It goes on one of two kinds of evidence:
//!
//! 1. The new id votes, has applied all that the old one can have had, and has read each record of a snapshot of its
//!    own. A repair is only in memory until a snapshot has it.
//! 2. The disk has no room for both, or the new id is a witness. Two other voters keep the data and know of no damage in it.

use std::path::PathBuf;

use quorate_raft::{MemberKind, Status};
use quorate_segments::{Position, Segments};

use super::{Answers, Directory, Membership};
use crate::codec::frame::ClusterId;
use crate::storage::{Snapshots, StorageError};

/// The earlier directories that are a part of the cluster's history.
pub(super) struct OldData {
    cluster: ClusterId,
    folders: Vec<PathBuf>,
    /// The free bytes that a copy of them needs, with the room for a node's work.
    wanted_free: u64,
    /// The last rounds in a row in which the disk lacked the room for the rest of that copy.
    pub(super) rounds_in_the_way: u32,
    /// Their records, once any was needed.
    records: Option<Vec<Segments>>,
    /// The records of the member's own snapshot, while they are being read.
    saved: Option<Segments>,
    /// The first of these that has not been read yet.
    unread: Position,
}

impl OldData {
    pub(super) fn find(directory: &Directory, cluster: ClusterId, status: &Status, least_free: u64) -> Self {
        let folders = directory.spare(cluster, &status.configuration);
        let bytes = folders.iter().map(|folder| directory.bytes_of(folder)).max();
        Self {
            cluster,
            folders,
            wanted_free: bytes.map_or(0, |bytes| bytes + least_free),
            rounds_in_the_way: 0,
            records: None,
            saved: None,
            unread: Position::START,
        }
    }

    /// True if the answers of the others can be the evidence. A witness keeps no copy, and its old data may be a full one.
    pub(super) fn relies_on_others(&self, status: &Status) -> bool {
        self.rounds_in_the_way > 0 || is_witness(status)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.folders.is_empty()
    }

    /// Does the work of one round. Returns true once the old data is deleted.
    pub(super) fn step(
        &mut self,
        directory: &Directory,
        status: &Status,
        snapshots: &Snapshots,
        answers: &Answers,
    ) -> Result<bool, StorageError> {
        let is_short = |free| free < self.wanted_free && free + directory.bytes_in_use() < self.wanted_free;
        self.rounds_in_the_way = match snapshots.free().is_ok_and(is_short) {
            true => self.rounds_in_the_way.saturating_add(1),
            false => 0,
        };
        let own = snapshots.records().filter(|_| !self.folders.is_empty());
        let own = own.map(|records| records.segments());
        let is_repaired = own.as_ref().is_none_or(|own| self.repair(directory, own));
        let is_needless = !is_witness(status)
            && has_caught_up(status)
            && is_repaired
            && own.is_none_or(|own| self.read(snapshots, &own))
            || self.is_empty() && has_caught_up(status)
            || self.relies_on_others(status) && self.whole_voters(status, answers) >= 2;
        if is_needless {
            self.records = None;
            directory.forget(&self.folders)?;
        }
        Ok(is_needless)
    }

    /// Repairs the known damage. True if there was none.
    fn repair(&mut self, directory: &Directory, own: &Segments) -> bool {
        let damages = own.damages();
        for damage in &damages {
            let open = |folder: &PathBuf| {
                let snapshots = Snapshots::of(directory.folder(folder));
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
    fn read(&mut self, snapshots: &Snapshots, own: &Segments) -> bool {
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
            // A record that was compacted since is not missed. Reading another one makes its damage known.
            let is_needed = || {
                own.place(position)
                    .map(|place| place.map(|place| drop(place.read())))
            };
            is_whole &= record.is_ok() || matches!(is_needed(), Ok(None));
            bytes += record.map_or(READ_BYTES / 64, |record| record.len());
        }
        is_whole
    }

    /// The number of other voters with data that have committed this member's new id, and so all that its old one had.
    fn whole_voters(&self, status: &Status, answers: &Answers) -> usize {
        let counts = |peer: &&Membership| {
            let is_full_voter =
                peer.members.is_voter(peer.node) && peer.members.kind(peer.node) == MemberKind::Full;
            let is_current = peer.members.is_member(status.id) && peer.durable_index >= peer.commit_index;
            peer.cluster == self.cluster
                && peer.node != status.id
                && is_full_voter
                && is_current
                && peer.is_whole
        };
        let nodes = answers.members().filter(counts).map(|peer| peer.node);
        std::collections::BTreeSet::from_iter(nodes).len()
    }
}

/// True if a node knows of no damaged record.
#[must_use]
pub fn is_whole(snapshots: &Snapshots) -> bool {
    snapshots
        .records()
        .is_none_or(|records| records.segments().usage().damaged_records == 0)
}

fn is_witness(status: &Status) -> bool {
    status.configuration.kind(status.id) == MemberKind::Witness
}

/// True if the member votes, and has stored and applied the entry that says so.
fn has_caught_up(status: &Status) -> bool {
    let reached = status.applied_index.min(status.durable_index);
    status.configuration_index <= reached
        && status.leader.is_some()
        && status.configuration.is_voter(status.id)
}

/// The bytes of records that are read in one round.
const READ_BYTES: usize = 16 << 20;
