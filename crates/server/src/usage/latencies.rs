//! Histograms that are emptied every second. Those of `/metrics` begin at 5 ms, above most calls.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Counts of durations in microseconds, in eight buckets for each power of two.
pub(crate) struct Latencies([AtomicU32; BUCKETS]);

/// The number of durations, their median, and their 99th percentile in microseconds, within 7 %.
pub(super) type Summary = [u32; 3];

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies([const { AtomicU32::new(0) }; BUCKETS])
    }
}

impl Latencies {
    /// Counts one duration.
    pub(crate) fn observe(&self, duration: Duration) {
        let micros = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX).max(8);
        let shift = micros.ilog2() - 3;
        self.0[(shift * 8 + (micros >> shift) - 8) as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Summarizes the durations since the last call, and moves them to the histogram of a longer time.
    pub(super) fn take_into(&self, longer: Option<&Latencies>) -> Summary {
        let mut total = 0_u32;
        let mut sums = Vec::new();
        for (bucket, count) in (0_u32..).zip(&self.0) {
            if count.load(Ordering::Relaxed) > 0 {
                let count = count.swap(0, Ordering::Relaxed);
                if let Some(longer) = longer {
                    longer.0[bucket as usize].fetch_add(count, Ordering::Relaxed);
                }
                total = total.saturating_add(count);
                let width = 1 << (bucket / 8);
                sums.push((total, (8 + bucket % 8) * width + width / 2));
            }
        }
        let at = |rank| {
            sums.iter()
                .find(|(sum, _)| *sum >= rank)
                .map_or(0, |(_, middle)| *middle)
        };
        [total, at(total - total / 2), at(total - total / 100)]
    }
}

const BUCKETS: usize = 29 * 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_close_and_taken_once() {
        let latencies = Latencies::default();
        (1..=998).for_each(|millis| latencies.observe(Duration::from_millis(millis)));
        latencies.observe(Duration::ZERO);
        latencies.observe(Duration::MAX);
        let longer = Latencies::default();
        let [count, median, high] = latencies.take_into(Some(&longer));
        assert_eq!(count, 1000);
        assert!(
            median.abs_diff(500_000) < 35_000 && high.abs_diff(990_000) < 70_000,
            "{median} {high}"
        );
        assert_eq!(latencies.take_into(None), [0; 3]);
        assert_eq!(longer.take_into(None), [count, median, high]);
    }
}
