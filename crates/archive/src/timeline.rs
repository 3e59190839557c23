//! Records when a member applied the entries that are not yet *safe* (restorable from the backup). Each record is a
//! *point*: an index with its revision and time. Points give the entries their timestamps, and measure the backup's
//! lag.
//!
//! Every member keeps one, so that a new leader knows the times of the entries that the last one has not shipped. It
//! is saved in the data directory, so that neither the times nor the lag end with the process.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use quorate_node::storage::archived::Archived;
use quorate_raft::Index;

use crate::objects::{Point, distance, millis_of, time_at};
use crate::replay::PRECISION;

/// The points after the last safe entry.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    points: VecDeque<Point>,
    /// True if the member had all committed entries at the last call of [`Self::note`].
    was_current: bool,
    /// The last time at which it had them, in milliseconds since 1970.
    current_at: u64,
    safe: Index,
    /// The highest index that was ever safe. The points up to it are forgotten.
    highest_safe: Index,
    /// The time at which the first write became safe.
    began: Option<SystemTime>,
    /// If the backup has lost writes that were safe, the time from which writes are missing.
    lost_since: Option<SystemTime>,
}

impl Timeline {
    /// Notes the present state. `committed` is what the cluster has committed, if the member knows that.
    pub(crate) fn note(&mut self, mut point: Point, committed: Option<Index>) {
        let is_current = committed.is_some_and(|committed| point.index >= committed);
        point.vague_since = self.vague_since(point);
        self.was_current = is_current;
        if is_current {
            self.current_at = point.millis();
        }
        if point.index <= self.points.back().map_or(self.highest_safe, |last| last.index) {
            return;
        }
        if self.points.len() >= MAX_POINTS {
            // The first one stays, because it gives the lag. So does the last one, because their number is odd.
            let old = self.points.split_off(0);
            let thinned = (2..old.len()).step_by(2).map(|at| Point {
                vague_since: old[at - 1].vague_since.or(Some(old[at - 2].millis())),
                ..old[at]
            });
            self.points.extend([old[0]].into_iter().chain(thinned));
        }
        self.points.push_back(point);
    }

    /// Notes that the state after `index` can be restored from the backup.
    pub(crate) fn note_safe(&mut self, index: Index, now: SystemTime) {
        self.safe = self.safe.max(index);
        if index > Index::ZERO && index >= self.highest_safe {
            (self.highest_safe, self.lost_since) = (index, None);
            self.began.get_or_insert(now);
            self.points.retain(|point| point.index > index);
        }
    }

    /// Notes that nothing later than this state can be restored, or nothing at all.
    pub(crate) fn note_limit(&mut self, last: Option<Point>) {
        self.safe = self.safe.min(last.map_or(Index::ZERO, |last| last.index));
        if self.safe < self.highest_safe {
            self.lost_since = last.map(|last| last.time).or(self.began);
        }
    }

    /// The highest index that is known to be safe.
    pub(crate) fn safe(&self) -> Index {
        self.safe
    }

    /// True if any write has ever been safe.
    pub(crate) fn had_backup(&self) -> bool {
        self.began.is_some()
    }

    /// The time of the oldest write that is not safe.
    pub(crate) fn oldest(&self) -> Option<SystemTime> {
        let first = self.points.front().map(|point| point.time);
        self.lost_since.into_iter().chain(first).min()
    }

    /// The age of that write, or zero.
    pub(crate) fn lag(&self, now: SystemTime) -> Duration {
        self.oldest().map_or(Duration::ZERO, |it| distance(now, it))
    }

    /// The points for a shipper whose lineage is dated up to `dated`: those that are not safe, and the present one.
    pub(crate) fn points(&self, dated: Option<Index>, present: Point) -> Vec<Point> {
        let vague_since = self.vague_since(present);
        let mut points = Vec::from_iter(self.points.iter().copied().chain([Point {
            vague_since,
            ..present
        }]));
        if dated.is_some_and(|dated| dated < self.highest_safe) {
            points[0].vague_since = Some(0);
        }
        points
    }

    /// The value for `point.vague_since`. It is set if the member was lagging, or was paused and so recorded no points.
    fn vague_since(&self, point: Point) -> Option<u64> {
        let has_paused = point.time > time_at(self.current_at) + PRECISION;
        (!self.was_current || has_paused).then_some(self.current_at)
    }

    /// What the data directory keeps of it, for the backup whose URL has the checksum `place`.
    pub(crate) fn save(&self, place: u32) -> Archived {
        let point = |it: &Point| {
            [
                it.index.0,
                it.revision,
                it.millis(),
                it.vague_since.unwrap_or(it.millis()),
            ]
        };
        Archived {
            place,
            safe: self.highest_safe.0,
            began: self.began.map_or(0, millis_of),
            current: self.current_at,
            points: self.points.iter().map(point).collect(),
        }
    }
}

impl From<Archived> for Timeline {
    fn from(saved: Archived) -> Self {
        let point = |[index, revision, millis, since]: [u64; 4]| Point {
            vague_since: (since != millis).then_some(since),
            ..Point::at(Index(index), revision, millis)
        };
        Self {
            points: saved.points.into_iter().map(point).collect(),
            safe: Index(saved.safe),
            highest_safe: Index(saved.safe),
            current_at: saved.current,
            began: (saved.began > 0).then(|| time_at(saved.began)),
            ..Self::default()
        }
    }
}

/// Enough for an hour at four points a second. After that the older ones are thinned out.
const MAX_POINTS: usize = 16_385;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_stays_correct_after_thinning_restart_and_backup_loss() {
        let (mut timeline, secs) = (Timeline::default(), Duration::from_secs);
        let at = |n| Point::new(Index(n), n, secs(n));
        (1..100_000).for_each(|n| timeline.note(at(n), Some(Index(n))));
        assert!(timeline.points.len() <= MAX_POINTS);
        assert_eq!(timeline.points[2].vague_since, Some(timeline.points[1].millis()));
        assert_eq!(timeline.lag(at(100_000).time), secs(99_999));
        timeline.note_safe(Index(99_990), at(99_992).time);
        let mut timeline = Timeline::from(timeline.save(0));
        assert_eq!(timeline.lag(at(100_000).time), secs(9));
        timeline.note_limit(Some(at(70)));
        assert_eq!(
            (timeline.safe(), timeline.lag(at(100_000).time)),
            (Index(70), secs(99_930))
        );
        timeline.note_safe(Index(99_999), at(100_000).time);
        timeline.note(at(99_999), None);
        assert_eq!(timeline.lag(at(200_000).time), Duration::ZERO);
    }
}
