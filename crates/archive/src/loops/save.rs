//! Saves a member's backup progress in its data directory. Every member does this, because any may become leader.
//!
//! - The *timeline* records when the writes that are not yet backed up were applied. Without it, a restart would reset
//!   the reported backup lag and lose the timestamps that point-in-time recovery needs.
//! - A *pending takeover* is a recovery's decision to take over a backup location that it could not reach.
//!
//! Invariants:
//!
//! - The file is replaced atomically, so a crash leaves the old or the new version. It contains no log entries: an old
//!   timeline makes timestamps less precise, and peers report a pending takeover again. An old timeline may also
//!   predate the first backup. Until the member learns of that backup again, it cannot detect an unmounted volume.
//! - A failed write is retried at the next step and is not fatal. The disk's own health checks report the fault.
//! - No lock is held during a write, so a slow disk cannot block uploads or health checks.

use std::time::Duration;

use quorate_node::health::TICK;
use quorate_node::storage::archived::Archived;
use quorate_wal::Disk;

use super::SHIP_EVERY;
use crate::archiver::Archiver;

/// The loop that saves backup progress in the data directory.
#[derive(Default)]
pub struct SaveLoop {
    /// `None` before the first write, and after a failed one.
    saved_timeline: Option<Archived>,
}

impl SaveLoop {
    /// Saves what has changed, and returns the delay before the next step. The first step of a new loop always saves,
    /// which a member uses at shutdown.
    pub fn step(&mut self, member: &Archiver) -> Duration {
        // Saved with the timeline, so that a restart with another backup URL discards this progress.
        let url_checksum = quorate_node::storage::archived::url_checksum(&member.setup.url);
        let disk = member.setup.disk.as_ref();
        let tracker = member.tracker.lock();
        let mut timeline = tracker.timeline.save(url_checksum);
        timeline.has_pending_takeover = tracker.has_pending_takeover();
        timeline.diverged_lineage = tracker.diverged.map(|lineage| lineage.0);
        drop(tracker);
        self.save_timeline(timeline, disk)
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
