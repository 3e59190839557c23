//! Verifies that a member which rejoined with a new member ID has an intact copy of the data, and repairs that copy.
//!
//! The *old data* is what the member moved to `set-aside` when it rejoined. The caller deletes it once the new copy is
//! verified, so a wrong verdict can destroy the last intact copy of a record. Records are stored in *segment* files,
//! at a [`Position`] that is the same on all members. The *live* segments are those that the state machine uses now. A
//! snapshot lists the segments that it would use after a restart.
//!
//! `damages()` lists only the corrupt records that have been detected so far, which is why a scan is needed. If the
//! disk cannot hold both copies, or the member is a witness, the caller may delete the old data without this
//! verification, once two other voters report intact copies.
//!
//! # Invariants
//!
//! - The examination deletes nothing. If a read stalls, or a needed record is unreadable, the copy is not verified.
//! - Verification reads a snapshot, not the live segments. A repair is not durable until a snapshot includes it, so a
//!   crash could bring the corruption back after the old data is gone.
//! - The scan never advances past a corrupt record that is still needed.
//! - A scan counts only if no record was repaired since it began, because it may have passed that record earlier.
//! - Progress is only in memory. After a crash, the scan starts over.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::Status;
use quorate_segments::{Position, Segments};

use super::is_witness;
use crate::codec::frame::ClusterId;
use crate::managed::{Directory, is_standby};
use crate::storage::{Snapshots, StorageError};

/// An incremental check of whether a member still needs the data of its earlier member IDs.
#[derive(derive_more::Debug)]
#[debug("Examination({directories:?})")]
pub struct Examination {
    directory: Arc<Directory>,
    cluster: ClusterId,
    /// The free disk space, in bytes, that the node needs to operate.
    least_free: u64,
    /// The directories that contain old data of this cluster.
    directories: Vec<PathBuf>,
    /// True once `directories` is final.
    has_found_all: bool,
    /// The estimated size of a complete new copy plus `least_free`, in bytes.
    required_space: u64,
    /// The segments of the old data, which are opened for the first repair.
    old_segments: Option<Vec<Segments>>,
    /// The segments of the snapshot that is being scanned.
    snapshot_segments: Option<Segments>,
    /// The position at which the scan continues.
    resume_at: Position,
    /// The number of records that the node had repaired when the scan began.
    repairs_before_scan: u64,
    /// The live segments as of the last step.
    live_segments: Option<Segments>,
    /// The result of [`Self::lacks_space`] in the last step.
    lacked_space: bool,
    /// True if the last step found that the new copy makes the old data redundant.
    is_verified: bool,
}

impl Examination {
    pub(super) fn new(directory: Arc<Directory>, cluster: ClusterId, least_free: u64) -> Self {
        Self {
            directory,
            cluster,
            least_free,
            directories: Vec::new(),
            has_found_all: false,
            required_space: 0,
            old_segments: None,
            snapshot_segments: None,
            resume_at: Position::START,
            repairs_before_scan: 0,
            live_segments: None,
            lacked_space: false,
            is_verified: false,
        }
    }

    /// Repairs known corruption, or verifies the next batch of records. May block on the disk.
    pub fn step(&mut self, status: &Status, snapshots: &Snapshots) {
        // No data is set aside while the node runs, so searching again would only repeat the disk reads.
        if !self.has_found_all {
            self.find_old_data(status);
        }
        // Without old data, the verdict only triggers the cleanup of temporary files, so no scan is needed.
        if self.directories.is_empty() {
            self.is_verified = has_caught_up(status);
            self.lacked_space = false;
            return;
        }

        self.lacked_space = self.lacks_space();
        let live = snapshots.records().map(|records| records.segments());
        self.live_segments.clone_from(&live);
        self.is_verified = self.repair_and_verify(status, snapshots, live.as_ref());
    }

    /// True if the last step verified the new copy, and the node has detected no corruption since. Call this once per
    /// step, immediately before deleting the old data.
    pub(super) fn confirm_verified_copy(&mut self) -> bool {
        // There are no live segments if the state machine uses none, or if there is no old data to protect.
        let is_still_intact = self
            .live_segments
            .take()
            .is_none_or(|live| live.damages().is_empty() && !self.has_new_repairs(&live));
        self.is_verified && is_still_intact
    }

    /// True if the disk cannot hold the rest of the new copy next to the old data.
    pub(super) fn lacks_space(&self) -> bool {
        // A shortage allows an earlier deletion, so a failed query must not count as one.
        let Ok(free) = self.directory.free() else {
            return false;
        };
        // An optimization that avoids measuring the new copy.
        if free >= self.required_space {
            return false;
        }
        // The part of the copy that has already arrived needs no further space.
        free + self.directory.bytes_in_use() < self.required_space
    }

    /// Closes the files of the old data. Deleting them frees no space while they are open.
    pub(super) fn close_old_segments(&mut self) {
        self.old_segments = None;
    }

    pub(super) fn directories(&self) -> &[PathBuf] {
        &self.directories
    }

    pub(super) fn has_found_all(&self) -> bool {
        self.has_found_all
    }

    pub(super) fn lacked_space(&self) -> bool {
        self.lacked_space
    }

    fn find_old_data(&mut self, status: &Status) {
        // A directory with a corrupt identity file is recognized by its peers, which requires the configuration.
        // A joining node's configuration is unknown until the leader has sent one.
        self.has_found_all = !status.configuration.is_unknown();
        // This omits data that no copy makes redundant: that of other clusters, and data with committed entries that a
        // leader lacked.
        self.directories = self
            .directory
            .deletable_directories(self.cluster, &status.configuration);

        // Each directory is a full or partial copy of the same data, so the largest is the best estimate.
        let largest = self
            .directories
            .iter()
            .map(|path| self.directory.data_bytes(path))
            .max();
        self.required_space = largest.map_or(0, |bytes| bytes + self.least_free);
        self.close_old_segments();
    }

    /// Returns true if the new copy is complete and intact. `live` is `None` if the state machine uses no segments.
    fn repair_and_verify(&mut self, status: &Status, snapshots: &Snapshots, live: Option<&Segments>) -> bool {
        // Repairs come first, because a corrupt record can keep the member from catching up.
        if let Some(live) = live {
            let damages = live.damages();
            for damage in &damages {
                self.repair(live, damage.position);
            }
            // A repair may have failed. A successful one leaves `damages()` at once, although it is only in memory, so
            // this check covers only the current step. In later steps, `has_new_repairs` forces another scan.
            if !damages.is_empty() {
                return false;
            }
        }

        // A witness catches up without storing any data, and its old data may be that of a full member.
        if is_witness(status) || !has_caught_up(status) {
            return false;
        }
        // Only segment records can be repaired from the old data, so without segments, catching up is enough.
        let Some(live) = live else {
            return true;
        };
        if !self.verify_snapshot(snapshots, live) {
            return false;
        }
        // The next scan stops at a repaired record until a snapshot includes the repair. Rewinding only at the end
        // limits the cost to one more scan, however many records this one has repaired.
        if self.has_new_repairs(live) {
            self.repairs_before_scan = live.usage().repaired_records;
            self.resume_at = Position::START;
            return false;
        }
        true
    }

    /// This also counts repairs from peers, which can begin and end between two steps.
    fn has_new_repairs(&self, live: &Segments) -> bool {
        live.usage().repaired_records != self.repairs_before_scan
    }

    /// Replaces a corrupt live record with a readable copy from the old data, if there is one.
    fn repair(&mut self, live: &Segments, position: Position) {
        let old_segments = self.old_segments.get_or_insert_with(|| {
            self.directories
                .iter()
                .filter_map(|path| open_old_segments(&self.directory, path))
                .collect()
        });
        if let Some(record) = old_segments.iter().find_map(|old| read_record(old, position)) {
            // If too many repairs are pending, the record stays marked as corrupt and the next step retries.
            let _ = live.repair(position, record);
        }
    }

    /// Reads the next batch of the snapshot's records. Returns true once all needed records have been read.
    fn verify_snapshot(&mut self, snapshots: &Snapshots, live: &Segments) -> bool {
        let snapshot = match self.take_or_open_snapshot(snapshots) {
            Ok(Some(snapshot)) => snapshot,
            // No snapshot refers to segments, so a restart does not depend on any segment file.
            Ok(None) => return true,
            Err(_) => return false,
        };
        // Positions are the same in every snapshot, so the scan of a newer one also continues at `resume_at`.
        // `from` fails only if the segment store has stopped, which leaves the records unverified.
        let Ok(records) = snapshot.from(self.resume_at) else {
            return false;
        };

        let mut bytes_read = 0;
        let mut is_intact = true;
        for (position, record) in records {
            // After a corrupt record, the batch continues only to find more records to repair.
            if is_intact {
                self.resume_at = position;
            }
            if bytes_read >= BYTES_PER_STEP {
                // A corrupt snapshot stays corrupt. Drop it, so that a later step opens one that has the repair.
                self.snapshot_segments = is_intact.then_some(snapshot);
                return false;
            }

            match record {
                Ok(record) => bytes_read += record.len(),
                Err(_) => {
                    bytes_read += FAILED_READ_COST;
                    // A record that is no longer needed is never repaired, and would block the scan.
                    if report_if_needed(live, position) {
                        is_intact = false;
                    }
                }
            }
        }
        is_intact
    }

    /// Returns the segments of the snapshot that the last step was scanning, or else those of the newest snapshot.
    fn take_or_open_snapshot(&mut self, snapshots: &Snapshots) -> Result<Option<Segments>, StorageError> {
        // An optimization that avoids opening all segment files again in each step.
        if let Some(snapshot) = self.snapshot_segments.take() {
            return Ok(Some(snapshot));
        }
        // The IDs are in ascending order. `salvage_segments` tolerates corrupt and missing segment files, and returns
        // `None` if the snapshot has no list of segments.
        match snapshots.ids()?.pop() {
            Some(newest) => snapshots.salvage_segments(newest),
            None => Ok(None),
        }
    }
}

/// True if the member durably has everything that was committed under its old ID.
fn has_caught_up(status: &Status) -> bool {
    // The entry that made the new ID a voter or standby follows all of those entries in the log. It must be applied,
    // which implies that it is committed, and durable, so that a crash cannot lose the entries before it.
    // `configuration_index` is the index of that entry or a later one.
    let has_joined = status.configuration.is_voter(status.id) || is_standby(&status.configuration, status.id);
    let has_stored_promotion = status.configuration_index <= status.applied_index.min(status.durable_index);
    // Without a leader, the cluster may have lost its quorum, and the operator may need every copy.
    has_joined && has_stored_promotion && status.leader.is_some()
}

/// Handles a record that is unreadable in the snapshot. Returns true if the record may still be needed.
fn report_if_needed(live: &Segments, position: Position) -> bool {
    // `place` looks up the record's location in memory, without reading it.
    match live.place(position) {
        // The record has been compacted since the snapshot.
        Ok(None) => false,
        Ok(Some(location)) => {
            // A failed read through the live segments marks the record as corrupt, so the next step repairs it.
            drop(location.read());
            true
        }
        // The segment store has stopped after a failure, so nothing shows that the record was compacted.
        Err(_) => true,
    }
}

/// Opens the segments of the newest usable snapshot in the old data at `path`, tolerating corrupt files.
fn open_old_segments(directory: &Directory, path: &Path) -> Option<Segments> {
    let snapshots = Snapshots::of(directory.subdirectory(path));
    let mut newest_first = snapshots.ids().ok()?.into_iter().rev();
    newest_first.find_map(|id| snapshots.salvage_segments(id).ok().flatten())
}

/// Reads verify a checksum, so a record that is corrupt in the old data too is never used for a repair.
fn read_record(segments: &Segments, position: Position) -> Option<Bytes> {
    let location = segments.place(position).ok().flatten()?;
    location.read().ok()
}

/// With at most four steps per second, this limits the scan to about 64 MiB/s and leaves disk bandwidth for the node.
const BYTES_PER_STEP: usize = 16 << 20;
/// An unreadable record has no known size. This cost ends a step after 64 failed reads.
const FAILED_READ_COST: usize = BYTES_PER_STEP / 64;
