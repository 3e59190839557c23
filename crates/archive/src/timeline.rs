//! The points that a member has applied and that are not in the backup yet. They date the entries, and give the lag.
//!
//! Every member keeps one, so that a new leader knows the times of the entries that the last one has not shipped.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::Index;

use crate::objects::Point;

/// The points after the last safe entry. Times are durations since any one moment.
#[derive(Debug, Default)]
pub struct Timeline {
    /// Each point with the time at which it was noted.
    points: VecDeque<(Duration, Point)>,
    /// The index of the last point that was noted.
    noted: Index,
    safe: Index,
}

impl Timeline {
    /// Notes the present state, unless nothing was applied since the last call.
    pub fn note(&mut self, point: Point, now: Duration) {
        if point.index <= self.noted.max(self.safe) {
            return;
        }
        if self.points.len() >= MOST_POINTS {
            // The first one stays, because it gives the lag.
            self.points = self.points.iter().copied().step_by(2).collect();
        }
        self.noted = point.index;
        self.points.push_back((now, point));
    }

    /// Notes that the state after `index` can be restored from the backup.
    pub fn note_safe(&mut self, index: Index) {
        self.safe = self.safe.max(index);
        while self
            .points
            .pop_front_if(|(_, point)| point.index <= index)
            .is_some()
        {}
    }

    /// The highest index that is known to be safe.
    #[must_use]
    pub fn safe(&self) -> Index {
        self.safe
    }

    /// The age of the oldest point that is not safe, or zero.
    #[must_use]
    pub fn lag(&self, now: Duration) -> Duration {
        let oldest = self.points.front();
        oldest.map_or(Duration::ZERO, |(noted, _)| now.saturating_sub(*noted))
    }

    /// The points that are not safe, in order.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        self.points.iter().map(|(_, point)| *point)
    }
}

/// Enough for an hour at four points a second. After that the older ones are thinned out.
const MOST_POINTS: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_write_that_is_not_safe_however_long_it_waits() {
        let (mut timeline, secs) = (Timeline::default(), Duration::from_secs);
        for n in 1..100_000 {
            timeline.note(Point::new(Index(n), n, secs(n)), secs(n));
        }
        assert!(timeline.points().count() <= MOST_POINTS);
        assert_eq!(timeline.lag(secs(100_000)), secs(99_999));
        timeline.note_safe(Index(99_990));
        assert_eq!(timeline.lag(secs(100_000)), secs(9));
        timeline.note_safe(Index(99_999));
        timeline.note(Point::new(Index(99_999), 0, secs(0)), secs(100_001));
        assert_eq!(timeline.lag(secs(200_000)), Duration::ZERO);
    }
}
