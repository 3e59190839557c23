//! Measures the work of a command against its [`WorkLimit`].
//!
//! The result depends on the member's cache, disk and SQLite version. That is safe, because the node only uses it to
//! propose a decision to the other members.
//!
//! # Invariants
//!
//! - The full limit is at least [`MARGIN`] times the preliminary one, or four times for the bytes written. No member
//!   can therefore finish within the preliminary limit what another member cannot finish within the full one.
//! - The preliminary limit depends on no setting, and must not change between releases. A write within it leaves no
//!   decision in the log, so a replay with another limit could reach another result.

use quorate::store::WorkLimit;

/// The limits of a store, in steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepLimits {
    /// Only tests change this.
    pub(crate) preliminary: u64,
    /// See [`Sqlite::max_write_steps`](crate::Sqlite::max_write_steps).
    pub(crate) full: u64,
}

impl Default for StepLimits {
    fn default() -> Self {
        Self {
            preliminary: 25_000_000,
            full: 5_000_000_000,
        }
    }
}

/// The work that a command has done so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meter {
    limit: WorkLimit,
    max_steps: u64,
    steps: u64,
    written_bytes: u64,
    is_exceeded: bool,
}

impl Meter {
    /// Begins a command.
    pub(crate) fn new(limit: WorkLimit, steps: StepLimits) -> Self {
        let max_steps = match limit {
            WorkLimit::Preliminary => steps.preliminary,
            WorkLimit::None | WorkLimit::Full => steps.full.max(steps.preliminary.saturating_mul(MARGIN)),
        };
        Self {
            limit,
            max_steps,
            ..Self::default()
        }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub(crate) fn add_steps(&mut self, steps: u64) {
        self.steps = self.steps.saturating_add(steps);
        self.is_exceeded |= self.limit != WorkLimit::None && self.steps > self.max_steps;
    }

    /// Counts a write to the WAL or to a temporary file. An endless write could fill the disk within its steps.
    pub(crate) fn add_bytes(&mut self, bytes: u64, is_short_of_space: impl FnOnce() -> bool) {
        let earlier = self.written_bytes;
        self.written_bytes += bytes;
        self.add_steps(bytes / BYTES_PER_STEP);
        self.is_exceeded |= match self.limit {
            WorkLimit::None => false,
            WorkLimit::Preliminary => self.written_bytes > MAX_PRELIMINARY_BYTES,
            WorkLimit::Full => {
                let is_check_due = earlier / SPACE_CHECK_BYTES != self.written_bytes / SPACE_CHECK_BYTES;
                is_check_due && self.written_bytes > 4 * MAX_PRELIMINARY_BYTES && is_short_of_space()
            }
        };
    }
}

/// The number of steps between two calls of SQLite's progress handler.
pub(crate) const PROGRESS_STEPS: u16 = 1000;
/// The charge for each statement. The progress handler misses those that are short and not cached.
pub(crate) const STATEMENT_STEPS: u64 = 100;
/// How much may be written to a file before the free space is measured again.
pub(crate) const SPACE_CHECK_BYTES: u64 = 8 << 20;

const MARGIN: u64 = 16;
const MAX_PRELIMINARY_BYTES: u64 = 64 << 20;
/// Writing this much takes about as long as a step.
const BYTES_PER_STEP: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_until_exceeded(limit: WorkLimit, is_short_of_space: bool) -> u64 {
        let mut meter = Meter::new(limit, StepLimits::default());
        while !meter.is_exceeded() {
            meter.add_bytes(1 << 20, || is_short_of_space);
        }
        meter.written_bytes
    }

    #[test]
    fn setting_neither_moves_the_preliminary_limit_nor_removes_the_margin() {
        for full in [0, 1_000_000, u64::MAX] {
            let steps = StepLimits {
                full,
                ..StepLimits::default()
            };
            assert_eq!(Meter::new(WorkLimit::Preliminary, steps).max_steps, 25_000_000);
            assert!(Meter::new(WorkLimit::Full, steps).max_steps >= 400_000_000);
        }
    }

    #[test]
    fn full_disk_ends_a_probe_only_far_beyond_the_preliminary_limit() {
        let preliminary = bytes_until_exceeded(WorkLimit::Preliminary, true);
        let on_full_disk = bytes_until_exceeded(WorkLimit::Full, true);
        assert!((4 * preliminary..5 * preliminary).contains(&on_full_disk));
        assert!(bytes_until_exceeded(WorkLimit::Full, false) > 50 << 30);
    }
}
