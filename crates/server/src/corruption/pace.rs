//! Spreads the work of a periodic comparison over time, so that clients do not notice it.

use std::time::Duration;

/// The pace of one hash that reads all values.
#[derive(Debug, Default)]
pub(super) struct Pace {
    worked: Duration,
    paused: Duration,
}

impl Pace {
    /// Returns the pause after a step that took this long.
    pub(super) fn pause_after(&mut self, step: Duration) -> Duration {
        self.worked += step;
        // A compaction frees no space until the hash is finished, so the delay is limited.
        let pause = (step * PAUSE_FACTOR).min(MAX_DELAY - self.paused);
        self.paused += pause;
        pause
    }

    /// Returns the time that should pass before the next hash. It keeps a large store from being read continuously.
    pub(super) fn rest(&self) -> Duration {
        (self.worked * PAUSE_FACTOR).saturating_sub(self.paused)
    }
}

/// Hashing takes about 1% of one core.
const PAUSE_FACTOR: u32 = 100;
/// The longest time by which pacing delays a hash.
pub(super) const MAX_DELAY: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_store_finishes_soon_and_rests_afterward() {
        let mut pace = Pace::default();
        let step = Duration::from_millis(10);
        assert_eq!(pace.pause_after(step), Duration::from_secs(1));
        assert_eq!(pace.rest(), Duration::ZERO);

        let pauses: Duration = (1..1000).map(|_| pace.pause_after(step)).sum();
        assert_eq!(pauses + Duration::from_secs(1), MAX_DELAY);
        assert_eq!(pace.rest(), Duration::from_secs(700));
    }
}
