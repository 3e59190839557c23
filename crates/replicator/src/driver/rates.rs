//! Measures the rates, in revisions per second, from which a rollback is planned.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The rate at which clients have recently written to the source.
#[derive(Default)]
pub(super) struct WriteRate {
    samples: VecDeque<(Instant, i64)>,
}

impl WriteRate {
    /// Adds a sample. Returns the rate once the samples span enough time.
    pub(super) fn observe(&mut self, now: Instant, revision: i64) -> Option<u64> {
        self.samples.retain(|(at, _)| now - *at <= MAX_WINDOW);
        self.samples.push_back((now, revision));
        let (start, first_revision) = *self.samples.front()?;
        let written = u64::try_from(revision - first_revision).unwrap_or(0);
        per_second(written, now - start).filter(|_| now - start >= MIN_WINDOW)
    }
}

/// The rate at which the replica accepts revisions while there are any to write.
#[derive(Default)]
pub(super) struct Capacity {
    applied: u64,
    busy: Duration,
}

impl Capacity {
    /// Takes the running totals. Returns a rate whenever there has been enough work since the previous one.
    pub(super) fn observe(&mut self, applied: u64, busy: Duration) -> Option<u64> {
        let revisions = applied.saturating_sub(self.applied);
        let elapsed = busy.saturating_sub(self.busy);
        let is_first_estimate = self.applied == 0 && revisions >= MIN_REVISIONS;
        if elapsed < MIN_WINDOW && !is_first_estimate {
            return None;
        }
        *self = Capacity { applied, busy };
        per_second(revisions, elapsed).map(|rate| rate.max(1))
    }
}

fn per_second(count: u64, elapsed: Duration) -> Option<u64> {
    let rate = (u128::from(count) * 1_000_000).checked_div(elapsed.as_micros())?;
    rate.try_into().ok()
}

const MIN_WINDOW: Duration = Duration::from_secs(1);
const MAX_WINDOW: Duration = Duration::from_secs(5);
const MIN_REVISIONS: u64 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_write_rate_forgets_an_earlier_burst() {
        let start = Instant::now();
        let mut rate = WriteRate::default();
        let mut observe = |seconds, revision| rate.observe(start + Duration::from_secs(seconds), revision);
        assert_eq!(observe(0, 100), None);
        assert_eq!(observe(2, 2100), Some(1000));
        assert_eq!(observe(7, 2150), Some(10));
        assert_eq!(observe(8, 1), Some(0));
    }

    #[test]
    fn the_capacity_counts_only_recent_work() {
        let mut capacity = Capacity::default();
        let mut observe = |applied, millis| capacity.observe(applied, Duration::from_millis(millis));
        assert_eq!(observe(0, 0), None);
        assert_eq!(observe(50, 100), Some(500));
        assert_eq!(observe(100, 200), None);
        assert_eq!(observe(450, 2100), Some(200));
    }
}
