//! The ages of the unfinished operations of a disk, and the durations of the latest syncs of the log.

use std::time::Duration;

/// The operations that a member's threads are waiting for.
#[derive(Debug, Default)]
pub struct DiskWaits {
    /// One slot for each thread that has ever waited at the same time.
    unfinished: Vec<Option<(Operation, Duration)>>,
    /// The durations of the latest syncs of the log, newest first.
    syncs: [Duration; 5],
    /// The beginning of the latest sync of the log that has ended.
    last_sync: Option<Duration>,
}

/// The kind of a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A sync of a file of the log, or of a probe.
    LogSync,
    /// Any other change of the log's files, or the write of a probe.
    LogWrite,
    /// Everything that no acknowledgment waits for: reads, snapshots, segments.
    Other,
}

/// An operation that has begun. Give it to [`DiskWaits::end`].
#[derive(Debug)]
#[must_use]
pub struct Started(usize);

/// The state of a disk at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFigures {
    /// The age of the oldest unfinished operation of the log, or the duration of its latest sync if that is longer.
    pub log_wait: Duration,
    /// The age of the oldest unfinished operation of any other kind.
    pub other_wait: Duration,
    /// The time that a sync of the log usually takes at present.
    pub sync: Duration,
}

impl DiskWaits {
    /// Records the beginning of an operation.
    pub fn begin(&mut self, operation: Operation, now: Duration) -> Started {
        let free = self.unfinished.iter().position(Option::is_none);
        let slot = free.unwrap_or_else(|| {
            self.unfinished.push(None);
            self.unfinished.len() - 1
        });
        self.unfinished[slot] = Some((operation, now));
        Started(slot)
    }

    /// Records the end of an operation, whether or not it has succeeded.
    pub fn end(&mut self, started: Started, now: Duration) {
        let ended = self.unfinished.get_mut(started.0).and_then(Option::take);
        if let Some((Operation::LogSync, begun)) = ended {
            self.syncs.rotate_right(1);
            self.syncs[0] = now.saturating_sub(begun);
            self.last_sync = self.last_sync.max(Some(begun));
        }
    }

    /// The time of the next probe, which tests an idle disk. Each sync of the log puts it off.
    #[must_use]
    pub fn next_probe(&self) -> Duration {
        self.last_sync.map_or(Duration::ZERO, |begun| begun + PROBE_EVERY)
    }

    /// True if none of the latest syncs suggests that the disk is becoming slow.
    #[must_use]
    pub fn are_syncs_quick(&self) -> bool {
        self.syncs.iter().all(|sync| *sync < QUICK)
    }

    /// The state of the disk.
    #[must_use]
    pub fn figures(&self, now: Duration) -> DiskFigures {
        let oldest = |is_of_log: bool| {
            let unfinished = self.unfinished.iter().flatten();
            let chosen = unfinished.filter(|(operation, _)| (*operation != Operation::Other) == is_of_log);
            let ages = chosen.map(|(_, begun)| now.saturating_sub(*begun));
            ages.max().unwrap_or_default()
        };
        let mut sorted = self.syncs;
        sorted.sort_unstable();
        // Very long syncs would take too long to move the median, so two in a row are enough.
        let two_in_a_row = self.syncs[0].min(self.syncs[1].max(oldest(true)));
        DiskFigures {
            log_wait: oldest(true).max(self.syncs[0]),
            other_wait: oldest(false),
            sync: match two_in_a_row >= VERY_LONG {
                true => two_in_a_row,
                false => sorted[sorted.len() / 2],
            },
        }
    }
}

/// A disk wait shorter than this is far from causing any finding.
pub(super) const QUICK: Duration = Duration::from_millis(100);
const PROBE_EVERY: Duration = Duration::from_secs(1);
const VERY_LONG: Duration = Duration::from_secs(1);
