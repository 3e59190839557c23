//! Records when a member applied the entries that are not yet *safe* (restorable from the backup).
//!
//! Each record is a [`Point`]: a log index, its revision, and a time by which it had been applied. The leader uploads
//! points with the log for point-in-time recovery, and the age of the oldest one is the backup's *lag*. A point is
//! *vague* if its entries may be much older than its time. A restore refuses a time that depends on such entries,
//! instead of silently omitting acknowledged writes.
//!
//! Every member keeps a timeline, so that a new leader has the times of entries that the previous one did not upload.
//!
//! A vague point's `vague_since` is the earliest possible time of its entries. Only the leader checks the backup.
//! Callers pass on its findings, and never a follower's, which could mark lost writes as safe.
//!
//! Invariants:
//!
//! - Points are added in increasing index order.
//! - A point is precise only if the member was *current* (had applied all committed entries) shortly before it.
//! - The oldest point is kept until it is safe, so a long outage does not reset the lag. Neither does a restart, once
//!   that point has been saved.
//! - Memory is bounded. Discarding a point that is not safe makes the next one vague.
//!
//! The timeline is saved periodically. A crash loses the points since the last save, which is safe for restores: the
//! first point after a restart is vague back to the saved `current_at`.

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
    /// Whether the member was current at the last call of [`Self::note`].
    was_current: bool,
    /// The last time at which the member was current, in milliseconds since 1970.
    current_at: u64,
    /// The highest index that is known to be safe. On a leader, it decreases if the backup loses objects.
    safe: Index,
    /// The highest index that was ever safe. The points up to it are forgotten.
    highest_safe: Index,
    /// The time at which this member first learned of a safe write.
    began: Option<SystemTime>,
    /// If the backup has lost writes that were safe, the time from which writes are missing.
    lost_since: Option<SystemTime>,
}

impl Timeline {
    /// Records the member's applied state. `committed` is the cluster's commit index, if the member knows it.
    pub(crate) fn note(&mut self, mut point: Point, committed: Option<Index>) {
        // This must use the previous observation: a member that has only just caught up has applied old entries.
        point.vague_since = self.vague_since(point);
        // A member that does not know the commit index may be partitioned from a quorum that still accepts writes.
        self.was_current = committed.is_some_and(|committed| point.index >= committed);
        // Advancing this while lagging would date the missed writes too late, and a restore could silently omit them.
        if self.was_current {
            self.current_at = point.millis();
        }

        // Only the first observation of an index counts. Recording a safe index again would make an idle cluster's
        // backup appear to lag.
        let last_recorded = self.points.back().map_or(self.highest_safe, |last| last.index);
        if point.index <= last_recorded {
            return;
        }

        if self.points.len() >= MAX_POINTS {
            self.thin_out();
        }
        self.points.push_back(point);
    }

    /// Discards every second point. The first one stays, because it determines the lag.
    fn thin_out(&mut self) {
        // The last point must stay too, because the point that is added next does not account for its entries.
        const { assert!(MAX_POINTS % 2 == 1, "thinning must keep the last point") };

        let old = self.points.split_off(0);
        self.points.push_back(old[0]);
        for position in (2..old.len()).step_by(2) {
            let previous = old[position - 2];
            let discarded = old[position - 1];
            // The kept point also covers the discarded point's entries, so it takes their earliest possible time.
            let earliest = discarded.vague_since.unwrap_or(previous.millis());
            self.points.push_back(Point {
                vague_since: Some(earliest),
                ..old[position]
            });
        }
    }

    /// Records that the state at `index` can be restored from the backup.
    pub(crate) fn note_safe(&mut self, index: Index, now: SystemTime) {
        // A lower report is no evidence of a loss. Only `note_limit` lowers the index.
        self.safe = self.safe.max(index);

        // A leader reports zero while nothing is safe, which must not count as having had a backup.
        let has_backup = index > Index::ZERO;
        // A stale report or a partial repair must not clear the lag of writes that the backup has lost.
        let covers_earlier_writes = index >= self.highest_safe;
        if has_backup && covers_earlier_writes {
            self.highest_safe = index;
            self.lost_since = None;
            self.note_had_backup(now);
            self.points.retain(|point| point.index > index);
        }

        assert!(
            self.safe <= self.highest_safe,
            "safe index {} exceeds the highest safe index {}",
            self.safe,
            self.highest_safe
        );
    }

    /// Records that a write has been safe, possibly before this member joined. This makes no write safe.
    pub(crate) fn note_had_backup(&mut self, now: SystemTime) {
        self.began.get_or_insert(now);
    }

    /// Records that nothing after `last` can be restored. `None` means that nothing can be restored at all.
    pub(crate) fn note_limit(&mut self, last: Option<Point>) {
        let limit = last.map_or(Index::ZERO, |last| last.index);
        // A limit is only an upper bound, and must not make further writes count as safe.
        self.safe = self.safe.min(limit);

        // The points of the lost writes were discarded when they became safe. Without a substitute for their time, an
        // idle cluster would report no lag after its backup was deleted.
        if self.safe < self.highest_safe {
            self.lost_since = match last {
                Some(last) => Some(last.time),
                // Everything is lost, so the missing writes are at least as old as the first backup.
                None => self.began,
            };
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

    /// The age of the oldest write that is not safe, or zero if all are safe.
    pub(crate) fn lag(&self, now: SystemTime) -> Duration {
        self.oldest().map_or(Duration::ZERO, |it| distance(now, it))
    }

    /// The points to upload: those that are not safe, followed by `present`. `last_uploaded` is the index of the last
    /// point in the backup's log, if known.
    pub(crate) fn points(&self, last_uploaded: Option<Index>, mut present: Point) -> Vec<Point> {
        present.vague_since = self.vague_since(present);
        let mut points = Vec::from_iter(self.points.iter().copied().chain([present]));

        // The backup lacks points that were already discarded here, for example because the end of its log was deleted.
        // The first remaining point then also covers entries of unknown age.
        if last_uploaded.is_some_and(|index| index < self.highest_safe) {
            points[0].vague_since = Some(0);
        }
        points
    }

    /// Returns the earliest possible time of the new entries in `point`, or `None` if the point is precise.
    fn vague_since(&self, point: Point) -> Option<u64> {
        // A lagging member applies entries long after they were acknowledged.
        let was_lagging = !self.was_current;
        // A frozen process never observes that it lags, and would give all writes the time at which it resumed.
        // `PRECISION` (one second) is the error that a restore by time tolerates.
        let was_paused = point.time > time_at(self.current_at) + PRECISION;
        (was_lagging || was_paused).then_some(self.current_at)
    }

    /// The state to save in the data directory. `location` is the checksum of the backup URL, which keeps writes from
    /// counting as safe after a restart with another URL.
    pub(crate) fn save(&self, location: u32) -> Archived {
        Archived {
            url_checksum: location,
            safe: self.highest_safe.0,
            began: self.began.map_or(0, millis_of),
            current: self.current_at,
            points: self.points.iter().map(encode_point).collect(),
            has_pending_takeover: false,
            diverged_lineage: None,
        }
    }
}

impl From<Archived> for Timeline {
    fn from(saved: Archived) -> Self {
        Self {
            points: saved.points.into_iter().map(decode_point).collect(),
            safe: Index(saved.safe),
            highest_safe: Index(saved.safe),
            current_at: saved.current,
            // Zero means that no write has ever been safe.
            began: (saved.began > 0).then(|| time_at(saved.began)),
            // The cluster may have accepted writes while this member was down.
            was_current: false,
            // A loss is not saved. The leader's next check of the backup detects it again.
            lost_since: None,
        }
    }
}

/// The saved form of a point. A precise point repeats its time in the last field.
fn encode_point(point: &Point) -> [u64; 4] {
    let millis = point.millis();
    let earliest = point.vague_since.unwrap_or(millis);
    [point.index.0, point.revision, millis, earliest]
}

fn decode_point(fields: [u64; 4]) -> Point {
    let [index, revision, millis, earliest] = fields;
    Point {
        vague_since: (earliest != millis).then_some(earliest),
        ..Point::at(Index(index), revision, millis)
    }
}

/// Enough for an hour at four points a second. After that the older ones are thinned out.
const MAX_POINTS: usize = 16_385;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_stays_correct_after_thinning_restart_and_backup_loss() {
        let mut timeline = Timeline::default();
        let secs = Duration::from_secs;
        let at = |n| Point::new(Index(n), n, secs(n));

        for n in 1..100_000 {
            timeline.note(at(n), Some(Index(n)));
        }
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
