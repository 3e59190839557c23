//! Measures a member's disk space, and classifies it as sufficient, low or full.
//!
//! - A disk counts as full while the member can still write. The log then has its reserve, and one more snapshot
//!   fits. Deletions need both before they free anything.
//! - A disk that fills gradually is reported as low before it is reported as full.
//! - Leaving a level takes more free space than entering it, so that the level does not flap.
//!
//! Left out: the effect of a full disk on the cluster (`space_alarm`), and freeing space (`SpaceManager`).

use std::fmt;
use std::time::Duration;

use quorate_raft::NodeId;

use super::TICK;
use super::finding::{Cause, Effect, Finding};
use crate::storage::{Allowance, DiskRoom, Snapshots, StorageError};
use crate::tuning::{CHECK_SPACE_EVERY, SEGMENTS_UNDER_WAY};

/// Space usage of the file system that holds a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The free space available to the member, in bytes.
    pub free_bytes: u64,
    /// The sum of used and free space, in bytes.
    pub total_bytes: u64,
    /// The size of the member's segment files and snapshots, in bytes. `None` if the state machine does not use
    /// segment files.
    pub data_bytes: Option<u64>,
    /// The size of the old data in the `set-aside` subdirectory, in bytes. It is measured only while space is low.
    pub set_aside_bytes: u64,
}

/// Tracks the disk space of one member.
#[derive(Clone, Copy, Debug)]
pub struct SpaceGauge {
    log_file_bytes: u64,
    /// `None` if the file system does not report its size.
    space: Option<DiskSpace>,
    level: Level,
    usable_bytes: u64,
}

/// The inputs of a measurement that the file system cannot provide.
#[derive(Clone, Copy, Debug)]
pub struct SpaceNeeds {
    /// True if the log has preallocated its reserve.
    pub has_log_reserve: bool,
    /// The bytes that the next snapshot will write. Without this estimate, the previous snapshot is used as one.
    pub next_snapshot_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Sufficient,
    Low,
    Full,
}

impl DiskSpace {
    /// Returns true if the member's data occupies less than a tenth of the disk, so deleting data would free little
    /// space.
    #[must_use]
    pub fn is_data_negligible(&self) -> bool {
        self.data_bytes.is_some_and(|data| data < self.total_bytes / 10)
    }
}

impl SpaceGauge {
    /// Creates the gauge of a member whose log files have this size.
    #[must_use]
    pub fn new(log_file_bytes: u64) -> Self {
        Self {
            log_file_bytes,
            space: None,
            level: Level::Sufficient,
            usable_bytes: u64::MAX,
        }
    }

    /// Measures the disk. This call blocks while the disk hangs.
    ///
    /// # Errors
    /// If the disk cannot be queried. The previous measurement then stays in effect.
    pub fn measure(&mut self, snapshots: &Snapshots, needs: SpaceNeeds) -> Result<(), StorageError> {
        let mut room = snapshots.disk_room()?;
        room.has_log_reserve = needs.has_log_reserve;
        let usage = snapshots.records().map(|records| records.segments().usage());
        let set_aside_bytes = if self.level == Level::Sufficient {
            0
        } else {
            snapshots.set_aside_bytes()
        };
        self.space = snapshots.disk_capacity()?.map(|total_bytes| DiskSpace {
            free_bytes: room.free,
            total_bytes,
            data_bytes: usage.map(|usage| usage.disk_bytes + room.snapshot + room.reclaimable),
            set_aside_bytes,
        });
        let record_bytes = usage.map_or(0, |usage| usage.live_bytes + usage.waiting_bytes as u64);
        let like_previous = room.snapshot + record_bytes.min(SEGMENTS_UNDER_WAY);
        self.classify(&room, needs.next_snapshot_bytes.unwrap_or(like_previous));
        Ok(())
    }

    /// The time until the next measurement. It is shorter while the disk is close to becoming full or recovering.
    #[must_use]
    pub fn interval(&self) -> Duration {
        let is_close = self.usable_bytes < 4 * self.log_file_bytes;
        if is_close || self.level == Level::Full {
            TICK
        } else {
            CHECK_SPACE_EVERY
        }
    }

    /// The bytes that can be written before the disk counts as full.
    #[must_use]
    pub fn usable_bytes(&self) -> u64 {
        self.usable_bytes
    }

    /// The latest measurement, unless the file system does not report its size.
    #[must_use]
    pub fn space(&self) -> Option<DiskSpace> {
        self.space
    }

    /// The warning about a low or full disk.
    pub(super) fn finding(&self, member: NodeId) -> Option<Finding> {
        let (cause, problem) = match self.level {
            Level::Sufficient => return None,
            Level::Low => (Cause::DiskLow, "is running out of disk space"),
            Level::Full => (Cause::DiskFull, "has a full disk"),
        };
        let detail = match self.space {
            Some(space) => format!("{problem}: {space}"),
            None => problem.to_owned(),
        };
        Some(Finding::new(member, cause, Effect::Warning, detail))
    }

    fn classify(&mut self, room: &DiskRoom, next_snapshot_bytes: u64) {
        let required = self.required_bytes(room, next_snapshot_bytes);
        let mut full_below = required;
        let mut low_below = self.warning_threshold(required);
        match self.level {
            Level::Sufficient => {}
            Level::Low => low_below += low_below / 16,
            Level::Full => full_below += full_below / 4,
        }
        assert!(
            full_below <= low_below,
            "a disk is full below {full_below} free bytes, but low only below {low_below}"
        );

        let available = room.free.saturating_add(room.reclaimable);
        self.level = if !room.has_log_reserve || available < full_below {
            Level::Full
        } else if room.free < low_below {
            Level::Low
        } else {
            Level::Sufficient
        };
        self.usable_bytes = room.free.saturating_sub(required);
    }

    /// The free space that the member needs to save its next snapshot.
    fn required_bytes(&self, room: &DiskRoom, next_snapshot_bytes: u64) -> u64 {
        // The limit keeps this threshold below the one at which the space manager frees expendable files.
        // Otherwise a disk could count as full while the member still keeps files that it does not need.
        let allowance = Allowance::of(self.log_file_bytes);
        let limit = allowance.wanted_free(room.snapshot) / 10 * 7;
        next_snapshot_bytes.min(limit) + allowance.reserve_bytes
    }

    fn warning_threshold(&self, required: u64) -> u64 {
        // A fifth of a large shared disk is far more than a small data set will ever need.
        let share_of_disk = self.space.map_or(0, |space| {
            let plenty = PLENTY_BYTES.max(space.data_bytes.unwrap_or(0));
            (space.total_bytes / 5).min(plenty)
        });
        // The log allocates a whole file at once, which must not take the disk from sufficient to full.
        share_of_disk.max(required + required.max(self.log_file_bytes))
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} free", Size(self.free_bytes), Size(self.total_bytes))?;
        match self.data_bytes {
            None => {}
            Some(data) if self.is_data_negligible() => write!(f, ", member data uses only {}", Size(data))?,
            Some(data) => write!(f, ", member data uses {}", Size(data))?,
        }
        match self.set_aside_bytes {
            0 => Ok(()),
            old => write!(f, ", old data in `set-aside` uses {}", Size(old)),
        }
    }
}

/// A number of bytes, displayed in a binary unit.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes if bytes < 10 << 20 => write!(f, "{} KiB", bytes >> 10),
            bytes if bytes < 10 << 30 => write!(f, "{} MiB", bytes >> 20),
            bytes => write!(f, "{} GiB", bytes >> 30),
        }
    }
}

/// Free space that needs no warning on a disk of any size, unless the member has more data than this.
const PLENTY_BYTES: u64 = 5 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    /// Sizes are in MiB.
    fn gauge(total: u64, data: u64) -> SpaceGauge {
        let mut gauge = SpaceGauge::new(64 << 20);
        gauge.space = Some(DiskSpace {
            set_aside_bytes: 0,
            free_bytes: 0,
            total_bytes: total << 20,
            data_bytes: Some(data << 20),
        });
        gauge
    }

    fn room(free: u64, reclaimable: u64) -> DiskRoom {
        DiskRoom {
            free: free << 20,
            snapshot: 0,
            reclaimable: reclaimable << 20,
            has_log_reserve: true,
        }
    }

    fn level(gauge: &mut SpaceGauge, room: DiskRoom) -> Level {
        gauge.classify(&room, 100 << 20);
        gauge.level
    }

    #[test]
    fn disk_is_full_while_a_snapshot_still_fits_and_recovers_with_a_margin() {
        let gauge = &mut gauge(1000, 100);
        assert_eq!(level(gauge, room(216, 0)), Level::Sufficient);
        assert_eq!(level(gauge, room(8, 100)), Level::Low);
        assert_eq!(level(gauge, room(8, 99)), Level::Full);
        assert_eq!(level(gauge, room(120, 0)), Level::Full);
        assert_eq!(level(gauge, room(135, 0)), Level::Low);
        assert_eq!(level(gauge, room(216, 0)), Level::Low);
        assert_eq!(level(gauge, room(230, 0)), Level::Sufficient);
    }

    #[test]
    fn disk_is_full_if_the_log_has_no_reserve() {
        let mut room = room(900, 0);
        room.has_log_reserve = false;
        assert_eq!(level(&mut gauge(1000, 1), room), Level::Full);
    }

    #[test]
    fn warning_threshold_follows_the_sizes_of_disk_and_data() {
        for (total, data, threshold) in [
            (10_000, 1, 2000),
            (1_000_000, 1, 5120),
            (1_000_000, 50_000, 50_000),
        ] {
            let gauge = &mut gauge(total, data);
            assert_eq!(level(gauge, room(threshold, 0)), Level::Sufficient);
            assert_eq!(level(gauge, room(threshold - 1, 0)), Level::Low);
        }
    }
}
