//! The *retention clock*, which measures the age of backup history for expiry.
//!
//! A system clock can jump ahead, and a deletion cannot be undone when it is corrected. This clock advances only with
//! the monotonic clock of a running member. Every log chunk records its reading, so that later leaders and later runs
//! continue from there. Time for which no member can vouch, such as a stop of the whole cluster, is not counted.
//!
//! Invariant: two readings differ by no more than the time that has really passed between them.
//!
//! Readings have the form of timestamps. A backup starts with the current time, and a chunk of a release before 0.3.0
//! supplies its own time.

use std::time::{Duration, SystemTime};

/// One process's view of the retention clock.
#[derive(Debug, Default)]
pub(crate) struct RetentionClock {
    /// The latest reading, and the monotonic time at which it was taken.
    last: Option<(SystemTime, Duration)>,
}

impl RetentionClock {
    /// Returns the reading at the monotonic time `now`, given the reading in the newest known chunk.
    pub(crate) fn read(&mut self, recorded: SystemTime, now: Duration) -> SystemTime {
        let own = self.last.map(|(reading, at)| reading + now.saturating_sub(at));
        // Adding the two would count the time twice while another member was the leader.
        let reading = own.map_or(recorded, |own| own.max(recorded));
        self.last = Some((reading, now));
        reading
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_second_once_and_skips_downtime() {
        let seconds = Duration::from_secs;
        let reading = |since_start| SystemTime::UNIX_EPOCH + seconds(since_start);
        let mut first = RetentionClock::default();
        assert_eq!(first.read(reading(0), seconds(500)), reading(0));
        assert_eq!(first.read(reading(0), seconds(510)), reading(10));

        let mut restarted = RetentionClock::default();
        assert_eq!(restarted.read(reading(10), seconds(9000)), reading(10));
        assert_eq!(restarted.read(reading(10), seconds(9005)), reading(15));
        assert_eq!(first.read(reading(15), seconds(520)), reading(20));
    }
}
