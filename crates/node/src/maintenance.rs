//! The background work of a machine with segments: writing new records, collecting garbage, and finding and repairing
//! damage.
//!
//! - Appended records are written first, at full speed.
//! - While the member is busy, rewriting takes a small share of the time. [`crate::tuning`] has the paces.
//! - On a full disk a step does what it can, and the rest is tried again. Any other error ends the node.
//!
//! Left out: threads and clocks. All times count from the same arbitrary start.

use std::sync::Arc;
use std::time::Duration;

use quorate_segments::Load;

use crate::storage::{RecordStore, Snapshots, StorageError};
use crate::tuning::{LONGEST_REPAIR_PAUSE, LoadMeter, Pace, REPAIR_PAUSE, rest_after_reclaiming};

/// Decides which background work the segments of a node get, and when.
#[derive(Debug)]
pub struct Maintenance {
    records: Arc<RecordStore>,
    snapshots: Snapshots,
    meter: LoadMeter,
    /// True if the last attempt to reclaim space found work.
    is_reclaiming: bool,
    next_reclaim: Duration,
    next_check: Duration,
}

/// The result of a step of [`Maintenance`].
#[derive(Debug)]
pub struct Maintained {
    /// The time of the next step, unless the engine [wakes](quorate_segments::Owner::wake) its owner earlier.
    pub next: Duration,
    /// Set if the disk has no space for new records. They stay in memory, and holding back appends is of no use.
    pub full: Option<StorageError>,
    /// True if a file was removed, or records were rewritten. Only the simulator and tests use it.
    pub has_reclaimed: bool,
    /// True if the owner is to call [`Applier::request_snapshot`](crate::apply::Applier::request_snapshot).
    pub wants_snapshot: bool,
}

impl Maintenance {
    /// The maintenance of the segments beside these snapshots; `None` if the machine has none.
    #[must_use]
    pub fn new(snapshots: &Snapshots, now: Duration, pace: &Pace) -> Option<Self> {
        Some(Self {
            records: snapshots.records()?,
            snapshots: snapshots.clone(),
            meter: LoadMeter::new(now, pace),
            is_reclaiming: false,
            next_reclaim: now,
            next_check: now,
        })
    }

    /// Does the work that is due. `clocks` reads the time, and the processor time that the caller has used so far.
    ///
    /// # Errors
    /// If the disk fails. The node must stop.
    pub fn step(
        &mut self,
        now: Duration,
        pace: &Pace,
        mut clocks: impl FnMut() -> (Duration, Duration),
    ) -> Result<Maintained, StorageError> {
        let (wrote, full) = match self.records.write(pace.write_bytes) {
            Err(error) if error.is_full() => (false, Some(error)),
            written => (written?, None),
        };
        let load = self
            .meter
            .measure(now, pace, self.records.segments().pushed(), wrote);
        self.records.set_load(load);
        let mut has_reclaimed = false;
        if now >= self.next_reclaim {
            let (_, before) = clocks();
            has_reclaimed = unless_full(self.records.reclaim(pace.reclaim_bytes, load))?;
            self.is_reclaiming = has_reclaimed;
            let (end, used) = clocks();
            let spent = used.saturating_sub(before);
            self.next_reclaim = end.max(now + spent) + self.rest(spent, load, pace);
        }
        let wants_snapshot = now >= self.next_check && self.check(now, load, pace)?;
        Ok(Maintained {
            next: if wrote {
                now
            } else {
                self.next_reclaim.min(self.next_check)
            },
            full,
            has_reclaimed,
            wants_snapshot,
        })
    }

    /// The pause after an attempt to reclaim space.
    fn rest(&self, spent: Duration, load: Load, pace: &Pace) -> Duration {
        if !self.is_reclaiming {
            return pace.check_every;
        }
        // When disk space is low, reclaim at the idle pace even if clients are busy.
        let load = if self.records.is_scarce() {
            Load::Idle
        } else {
            load
        };
        rest_after_reclaiming(spent, load, self.records.segments().usage()).min(pace.check_every)
    }

    /// Looks for damage, and for garbage that only snapshots keep. Returns true if a new snapshot is due.
    fn check(&mut self, now: Duration, load: Load, pace: &Pace) -> Result<bool, StorageError> {
        self.next_check = now + pace.check_every;
        self.records.scrub(pace.scrub_bytes)?;
        // One snapshot at the end of the rewriting frees as much as many on the way.
        let load = if self.is_reclaiming { Load::Busy } else { load };
        unless_full(self.snapshots.release_garbage(load))
    }
}

/// Fetches the records that are known to be damaged. It is apart from [`Maintenance`] because it waits for other members.
#[derive(Debug, Default)]
pub struct RecordRepair {
    pause: Duration,
}

impl RecordRepair {
    /// Asks for some damaged records, if there are any. Returns the pause before the next step, which grows while no
    /// member sends them.
    pub fn step(&mut self, records: &RecordStore, pace: &Pace) -> Duration {
        self.pause = match records.store().repair() {
            true => REPAIR_PAUSE,
            false if records.segments().usage().damaged_records == 0 => pace.check_every,
            false => (self.pause * 2).clamp(REPAIR_PAUSE, LONGEST_REPAIR_PAUSE),
        };
        self.pause
    }
}

fn unless_full(step: Result<bool, StorageError>) -> Result<bool, StorageError> {
    match step {
        Err(error) if error.is_full() => Ok(false),
        step => step,
    }
}
