//! Decides when the replica catches up from a snapshot instead of a watch.

use std::time::Duration;
use tokio::time::Instant;

/// What the replica lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backlog {
    /// About this many changes, which a watch can deliver.
    Changes(i64),
    /// Data that only a snapshot has.
    Unwatchable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUp {
    Watch,
    Snapshot,
    /// Only a snapshot helps, but the last one was too recent.
    Wait,
}

/// Exponential backoff between snapshots. The source keeps writing during a load, so loads could otherwise never end.
#[derive(Default)]
pub(super) struct Schedule {
    pause: Duration,
    not_before: Option<Instant>,
    /// The backlog at the start of the last load, if that load succeeded.
    loaded: Option<Backlog>,
}

impl Schedule {
    pub(super) fn decide(&mut self, backlog: Backlog, now: Instant) -> CatchUp {
        let is_due = self.not_before.is_none_or(|due| now >= due);
        match backlog {
            Backlog::Changes(..=MAX_BACKLOG) => {
                if is_due {
                    *self = Schedule::default();
                }
                CatchUp::Watch
            }
            Backlog::Changes(_) | Backlog::Unwatchable if is_due => CatchUp::Snapshot,
            Backlog::Changes(count) if self.is_converging(count) => CatchUp::Snapshot,
            Backlog::Changes(_) => CatchUp::Watch,
            Backlog::Unwatchable => CatchUp::Wait,
        }
    }

    /// Records the start of a download, which counts as failed until its outcome is recorded.
    pub(super) fn begin(&mut self, now: Instant) {
        self.pause *= 2;
        self.record(None, now, now);
    }

    /// Records the outcome of an attempt. `loaded` is the backlog at its start, or `None` if it failed.
    pub(super) fn record(&mut self, loaded: Option<Backlog>, started: Instant, now: Instant) {
        self.pause = self.pause.max(now - started).clamp(MIN_PAUSE, MAX_PAUSE);
        self.not_before = Some(now + self.pause);
        self.loaded = loaded;
    }

    /// A backlog can be halved only a few times, so such loads need no pause.
    fn is_converging(&self, count: i64) -> bool {
        match self.loaded {
            Some(Backlog::Changes(before)) => count < before / 2,
            Some(Backlog::Unwatchable) => true,
            None => false,
        }
    }
}

/// Returns the pause before a watch is reopened. A replica that keeps rejecting a write would otherwise make etcd scan
/// a growing backlog at every retry. The first failures are usually failovers, and cause no pause.
pub(super) fn watch_pause(failures: u32) -> Duration {
    Duration::from_secs(failures.saturating_sub(2).into()).min(MAX_WATCH_PAUSE)
}

/// For every 1,000 revisions that it sends, etcd rescans a watcher's whole backlog while it blocks writes.
pub(super) const MAX_BACKLOG: i64 = 10_000;
const MAX_WATCH_PAUSE: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_repeated_at_once_only_if_it_halved_the_backlog() {
        let now = Instant::now();
        let mut schedule = Schedule::default();
        assert_eq!(
            schedule.decide(Backlog::Changes(MAX_BACKLOG), now),
            CatchUp::Watch
        );
        assert_eq!(schedule.decide(Backlog::Changes(100_000), now), CatchUp::Snapshot);
        schedule.record(Some(Backlog::Changes(100_000)), now, now);
        assert_eq!(schedule.decide(Backlog::Changes(60_000), now), CatchUp::Watch);
        assert_eq!(schedule.decide(Backlog::Changes(40_000), now), CatchUp::Snapshot);
    }

    #[test]
    fn an_interrupted_download_is_not_repeated_at_once() {
        let now = Instant::now();
        let mut schedule = Schedule::default();
        schedule.begin(now);
        assert_eq!(schedule.decide(Backlog::Unwatchable, now), CatchUp::Wait);
    }

    #[test]
    fn only_repeated_failures_delay_the_next_watch() {
        let pauses = [0, 2, 3, 10, u32::MAX].map(|failures| watch_pause(failures).as_secs());
        assert_eq!(pauses, [0, 0, 1, 8, 30]);
    }

    #[test]
    fn failed_loads_back_off_until_the_replica_keeps_up() {
        let mut now = Instant::now();
        let mut schedule = Schedule::default();
        for factor in [1, 2, 4] {
            schedule.begin(now);
            schedule.record(None, now, now);
            now += MIN_PAUSE * factor;
            let early = now - Duration::from_millis(1);
            assert_eq!(schedule.decide(Backlog::Unwatchable, early), CatchUp::Wait);
            assert_eq!(schedule.decide(Backlog::Changes(100_000), early), CatchUp::Watch);
            assert_eq!(schedule.decide(Backlog::Unwatchable, now), CatchUp::Snapshot);
        }
        schedule.decide(Backlog::Changes(0), now);
        schedule.record(None, now, now);
        assert_eq!(
            schedule.decide(Backlog::Unwatchable, now + MIN_PAUSE),
            CatchUp::Snapshot
        );
    }
}
