//! The longest time without an acknowledged write.

use std::time::{Duration, Instant};

/// The longest time without an acknowledged write since this value was made.
pub(crate) struct Gap {
    last: Instant,
    longest: Duration,
}

impl Gap {
    pub(crate) fn new() -> Self {
        Self {
            last: Instant::now(),
            longest: Duration::ZERO,
        }
    }

    pub(crate) fn acknowledged(&mut self) {
        self.longest = self.longest_so_far();
        self.last = Instant::now();
    }

    pub(crate) fn longest_so_far(&self) -> Duration {
        self.longest.max(self.last.elapsed())
    }
}
