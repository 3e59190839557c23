//! Automatic compaction of the history: etcd's `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! - Every member records the growth of the revision, but only the leader compacts.
//! - Revisions younger than the retention period are never compacted. A member knows the age only of
//!   revisions that it saw arrive, so after a restart it compacts nothing for one retention period.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_kv::{Caller, Revision};

use crate::bool_channel::raised;
use crate::node::Node;

/// The part of the history that is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Revisions younger than this duration.
    Periodic(Duration),
    /// This number of latest revisions.
    Revisions(u64),
}

/// Compacts the history regularly, until the server stops.
pub(crate) async fn compact(node: Arc<Node>, policy: AutoCompaction) {
    let mut stop = node.stop();
    let mut schedule = Schedule::new(policy);
    loop {
        tokio::select! {
            () = tokio::time::sleep(schedule.pause()) => {}
            () = raised(&mut stop) => return,
        }
        let shared = node.shared();
        // Also called on followers, so that the schedule continues when one of them becomes the leader.
        let Some(revision) = schedule.due(shared.now(), shared.revision()) else {
            continue;
        };
        let is_replica = shared.migration.is_fenced() || shared.migration.is_in_first_load();
        if !node.is_leader() || is_replica {
            continue;
        }
        match node.compact(Caller::Member, revision).await {
            Ok(_) => tracing::info!(revision = revision.0, "completed automatic compaction"),
            Err(status) => {
                let error = status.message();
                tracing::info!(revision = revision.0, %error, "automatic compaction failed");
            }
        }
    }
}

/// Decides when to compact, and up to which revision. All times count from the same arbitrary start.
struct Schedule {
    policy: AutoCompaction,
    /// Samples of the revision with their times, oldest first.
    seen: VecDeque<(Duration, Revision)>,
    /// The revision of the last compaction.
    done: Revision,
    last: Option<Duration>,
}

impl Schedule {
    fn new(policy: AutoCompaction) -> Schedule {
        Schedule {
            policy,
            seen: VecDeque::new(),
            done: Revision(0),
            last: None,
        }
    }

    /// The time until the next sample.
    fn pause(&self) -> Duration {
        match self.policy {
            AutoCompaction::Periodic(kept) => (kept / SAMPLES).clamp(MIN_PAUSE, LOOK),
            AutoCompaction::Revisions(_) => LOOK,
        }
    }

    /// The revision up to which the history should be compacted now; `None` if nothing is due.
    fn due(&mut self, now: Duration, revision: Revision) -> Option<Revision> {
        let target = match self.policy {
            AutoCompaction::Revisions(kept) => {
                let kept = i64::try_from(kept).unwrap_or(i64::MAX);
                Revision(revision.0.saturating_sub(kept))
            }
            AutoCompaction::Periodic(kept) => {
                self.seen.push_back((now, revision));
                let mut old = Revision(0);
                while let Some((at, revision)) = self.seen.front().copied()
                    && now.saturating_sub(at) >= kept
                {
                    old = revision;
                    self.seen.pop_front();
                }
                let interval = kept.min(MAX_INTERVAL);
                let is_early = self.last.is_some_and(|last| now.saturating_sub(last) < interval);
                if is_early && old.0 > 0 {
                    // Old enough, but the interval since the last compaction has not passed: kept for the
                    // next call.
                    self.seen.push_front((now.saturating_sub(kept), old));
                    return None;
                }
                old
            }
        };
        if target.0 <= self.done.0.max(0) {
            return None;
        }
        (self.done, self.last) = (target, Some(now));
        Some(target)
    }
}

/// The number of samples within one retention period.
const SAMPLES: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(60);
/// As in etcd, compactions happen at least once an hour, however long the retention period is.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    fn due(schedule: &mut Schedule, seconds: u64, revision: i64) -> Option<i64> {
        let due = schedule.due(Duration::from_secs(seconds), Revision(revision));
        due.map(|revision| revision.0)
    }

    #[test]
    fn what_is_older_than_the_retention_goes_once_an_hour() {
        let mut schedule = Schedule::new(AutoCompaction::Periodic(Duration::from_secs(2 * HOUR)));
        let mut compacted = Vec::new();
        // One revision a minute, sampled every minute, for five hours.
        for minute in 0..=300 {
            if let Some(revision) = due(&mut schedule, minute * 60, 1 + i64::try_from(minute).unwrap()) {
                compacted.push((minute, revision));
            }
        }
        assert_eq!(compacted, [(120, 1), (180, 61), (240, 121), (300, 181)]);
    }

    #[test]
    fn a_short_retention_is_its_own_interval() {
        let mut schedule = Schedule::new(AutoCompaction::Periodic(Duration::from_secs(10)));
        let compacted: Vec<_> = (0..=30)
            .filter_map(|second| due(&mut schedule, second, 1 + i64::try_from(second).unwrap()))
            .collect();
        assert_eq!(compacted, [1, 11, 21]);
        assert_eq!(schedule.pause(), Duration::from_secs(1));
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        let mut schedule = Schedule::new(AutoCompaction::Revisions(100));
        assert_eq!(due(&mut schedule, 0, 50), None);
        assert_eq!(due(&mut schedule, 60, 350), Some(250));
        assert_eq!(due(&mut schedule, 120, 350), None, "nothing has come since");
        assert_eq!(due(&mut schedule, 180, 351), Some(251));
    }
}
