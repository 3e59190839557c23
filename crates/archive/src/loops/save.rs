//! The loop that saves backup progress.

use super::*;

/// The loop that saves the timeline and the predecessor, with what it has saved.
#[derive(Default)]
pub struct SaveLoop {
    timeline: Option<Archived>,
    predecessor: Option<Predecessor>,
}

impl SaveLoop {
    /// Saves the timeline if it has changed. A new loop always does, which is of use when the member stops.
    pub fn step(&mut self, member: &Archiver) -> Duration {
        let place = Tracker::url_checksum(&member.setup.url);
        let disk = member.setup.disk.as_ref();
        let present = member.tracker.lock().timeline.save(place);
        // The restored member may lose its directory before the cluster has begun its lineage.
        let restored_from = member.tracker.lock().predecessor.filter(|it| it.end.is_some());
        if self.predecessor.is_none() {
            self.predecessor = restored_from.filter(|it| it.write(disk).is_ok());
        }
        // The time alone is no reason to save, so that an idle member writes nothing.
        if let Some(saved) = &mut self.timeline {
            saved.current = present.current;
        }
        if self.timeline.as_ref() == Some(&present) {
            return TICK;
        }
        // Disk errors are left to the health checks. Without saved points, entry times are imprecise after a restart.
        self.timeline = present.write(disk).ok().map(|()| present);
        SHIP_EVERY
    }
}
