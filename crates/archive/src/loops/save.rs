//! Saves a member's backup progress in its data directory. Every member does this, because any may become leader.
//!
//! - The *timeline* records when the writes that are not yet backed up were applied. Without it, a restart would reset
//!   the reported backup lag and lose the timestamps that point-in-time recovery needs.
//! - The *predecessor* is the cluster from whose backup this one was restored. Without it, this cluster is not allowed
//!   to take over the backup location.
//!
//! Invariants:
//!
//! - Each file is replaced atomically, so a crash leaves the old or the new version. Neither contains log entries: an
//!   old timeline makes timestamps less precise, and peers report the predecessor again. An old timeline may also
//!   predate the first backup. Until the member learns of that backup again, it cannot detect an unmounted volume.
//! - A failed write is retried at the next step and is not fatal. The disk's own health checks report the fault.
//! - No lock is held during a write, so a slow disk cannot block uploads or health checks.

use std::time::Duration;

use quorate_node::health::TICK;
use quorate_node::storage::archived::Archived;
use quorate_node::storage::predecessor::Predecessor;
use quorate_wal::Disk;

use super::SHIP_EVERY;
use crate::archiver::Archiver;
use crate::tracker::Tracker;

/// The loop that saves backup progress in the data directory.
#[derive(Default)]
pub struct SaveLoop {
    /// `None` before the first write, and after a failed one.
    saved_timeline: Option<Archived>,
    is_predecessor_saved: bool,
}

impl SaveLoop {
    /// Saves what has changed, and returns the delay before the next step. The first step of a new loop always saves,
    /// which a member uses at shutdown.
    pub fn step(&mut self, member: &Archiver) -> Duration {
        // Saved with the timeline, so that a restart with another backup URL discards this progress.
        let url_checksum = Tracker::url_checksum(&member.setup.url);
        let disk = member.setup.disk.as_ref();
        let mut timeline = member.tracker.lock().timeline.save(url_checksum);
        timeline.first_seen_end = member.tracker.lock().first_seen_end();
        timeline.diverged_lineage = member.tracker.lock().diverged.map(|lineage| lineage.0);
        let predecessor = member.tracker.lock().predecessor;

        if let Some(predecessor) = predecessor {
            self.save_predecessor(predecessor, disk);
        }
        self.save_timeline(timeline, disk)
    }

    /// Every member keeps a copy, because the member that ran the restore may lose its disk before the takeover.
    fn save_predecessor(&mut self, predecessor: Predecessor, disk: &dyn Disk) {
        // `end` is where the predecessor's backup ended at the time of the restore. A recovery from quorum loss records
        // none. Such a file marks its member as the survivor of that recovery, so other members must not save a copy.
        let is_from_restore = predecessor.end.is_some();
        // The predecessor never changes once it is known, so further writes would only cost disk syncs.
        if is_from_restore && !self.is_predecessor_saved {
            // Replacing a file that existed at startup would be reported as tampering by another process.
            let is_stored = Predecessor::read(disk).is_ok_and(|stored| stored == Some(predecessor));
            self.is_predecessor_saved = is_stored || predecessor.write(disk).is_ok();
        }
    }

    fn save_timeline(&mut self, timeline: Archived, disk: &dyn Disk) -> Duration {
        if let Some(saved) = &mut self.saved_timeline {
            // `current` is when this member was last known to have applied all committed entries. It advances at every
            // tick, so comparing it would make an idle member write continuously. An old value only costs precision.
            saved.current = timeline.current;
            if *saved == timeline {
                return TICK;
            }
        }

        self.saved_timeline = match timeline.write(disk) {
            Ok(()) => Some(timeline),
            Err(_) => None,
        };
        // Waiting for the upload interval instead of the shorter health `TICK` limits the disk syncs that compete with
        // the Raft log.
        SHIP_EVERY
    }
}
