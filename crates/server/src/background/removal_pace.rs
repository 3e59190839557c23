//! The pace at which compacted history is removed while clients write.
//!
//! Each written version pays for examining a few old ones. So the removal costs every load the same small share, and
//! outruns it: a pass through the index ends before the index has grown by a quarter.

use std::time::Duration;

/// Decides on the pauses between the steps of one removal.
pub(crate) struct RemovalPace {
    /// The count of written versions at the last step.
    written: usize,
    /// The versions that are to be examined before the next pause.
    owed: usize,
    /// True if clients have written since the last pause began.
    is_busy: bool,
}

impl RemovalPace {
    pub(crate) fn new(written: usize) -> RemovalPace {
        RemovalPace {
            written,
            owed: 0,
            is_busy: false,
        }
    }

    /// The pause after a step. There is none for an idle member, nor for one that uses most of its `capacity`.
    pub(crate) fn pause(&mut self, written: usize, bytes: u64, capacity: u64) -> Option<Duration> {
        let news = written.wrapping_sub(std::mem::replace(&mut self.written, written));
        self.is_busy |= news > 0;
        self.owed = self
            .owed
            .saturating_add(news.saturating_mul(EXAMINED_PER_WRITE))
            .saturating_sub(REMOVED_AT_ONCE);
        let can_wait = self.owed < REMOVED_AT_ONCE && bytes < capacity - capacity / 4;
        (can_wait && std::mem::take(&mut self.is_busy)).then_some(PAUSE)
    }
}

/// The number of versions that are examined for removal between two batches of commands.
pub(crate) const REMOVED_AT_ONCE: usize = 500;
const EXAMINED_PER_WRITE: usize = 5;
const PAUSE: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps in 10 s, of 1 ms each, while clients write `rate` versions a millisecond.
    fn steps(rate: usize, bytes: u64) -> usize {
        let (mut pace, mut now, mut steps) = (RemovalPace::new(0), 0, 0);
        while now < 10_000 {
            (now, steps) = (now + 1, steps + 1);
            let pause = pace.pause(now * rate, bytes, 100).unwrap_or_default();
            now += usize::try_from(pause.as_millis()).unwrap();
        }
        steps
    }

    #[test]
    fn removal_yields_to_writes_and_outruns_them() {
        assert!(steps(1, 50) < 200);
        for rate in [5, 30, 100] {
            let per_write = steps(rate, 50) * REMOVED_AT_ONCE / (rate * 10_000);
            assert!((4..=5).contains(&per_write), "{per_write} at {rate}");
        }
    }

    #[test]
    fn an_idle_or_nearly_full_member_does_not_pause() {
        assert_eq!((steps(0, 50), steps(1, 80)), (10_000, 10_000));
    }
}
