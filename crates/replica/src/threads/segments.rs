//! The threads behind a machine with segments. One writes, reclaims and scrubs; the other waits for repairs.
//!
//! - Appended records are written first, at full speed. The thread has the usual priority, because it shares a lock
//!   with the apply thread.
//! - Under load, rewriting takes a small share of the time: see [`rest_after`].
//! - A failed step ends the node. On a full disk the step is tried again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::queue::{Queue, Taken};
use crate::segments::{Load, Owner, Usage, Wanted};
use crate::storage::{RecordStore, Snapshots, StorageError};

/// Asks the other members for copies of records, and waits for a bounded time.
pub(crate) type Fetcher = Box<dyn Fn(&mut Wanted) + Send + Sync>;

/// The engine's way to the threads and the peers.
pub(super) struct Hooks {
    work: Arc<Queue<()>>,
    fetcher: Fetcher,
    /// True while the disk has no room for appended records.
    is_full: AtomicBool,
}

impl Owner for Hooks {
    fn wake(&self) {
        // The queue is closed only when the node ends.
        let _ = self.work.push(());
    }

    fn hold_back(&self) -> bool {
        let helps = !self.is_full.load(Ordering::Relaxed) && self.work.push(()).is_ok();
        if helps {
            std::thread::sleep(HOLD_BACK);
        }
        helps
    }

    fn fetch(&self, wanted: &mut Wanted) {
        (self.fetcher)(wanted);
    }
}

/// The loop that does the background work of the segments.
pub(super) struct SegmentLoop {
    records: Arc<RecordStore>,
    snapshots: Snapshots,
    hooks: Arc<Hooks>,
    /// The node counts as busy until then.
    busy_until: Instant,
    /// The number of appended records at the last check.
    pushed: u64,
    /// True if the last step of reclaiming found work.
    is_reclaiming: bool,
    next_reclaim: Instant,
    next_check: Instant,
}

impl SegmentLoop {
    pub(super) fn new(
        records: Arc<RecordStore>,
        snapshots: Snapshots,
        work: Arc<Queue<()>>,
        fetcher: Fetcher,
    ) -> Self {
        let hooks = Arc::new(Hooks {
            work,
            fetcher,
            is_full: AtomicBool::new(false),
        });
        records.store().set_owner(hooks.clone());
        let now = Instant::now();
        Self {
            records,
            snapshots,
            hooks,
            busy_until: now + BUSY_FOR,
            pushed: 0,
            is_reclaiming: false,
            next_reclaim: now,
            next_check: now,
        }
    }

    /// Runs until its queue is closed, or the disk fails.
    pub(super) fn run(&mut self, request_snapshot: &dyn Fn()) -> Result<(), StorageError> {
        let mut next = Instant::now();
        while self.hooks.work.take(&mut Vec::new(), Some(next)) == Taken::Open {
            let wrote = self.write()?;
            let now = Instant::now();
            // Small records may all be written by snapshots, and none here.
            let pushed = self.records.segments().pushed();
            if wrote || pushed >= self.pushed + BUSY_RECORDS {
                self.busy_until = now + BUSY_FOR;
            }
            let load = if now < self.busy_until {
                Load::Busy
            } else {
                Load::Idle
            };
            if now >= self.next_reclaim {
                self.reclaim(load)?;
            }
            if now >= self.next_check {
                self.next_check = now + CHECK_EVERY;
                self.pushed = pushed;
                self.records.scrub(SCRUB_BYTES)?;
                // One snapshot at the end of the rewriting frees as much as many on the way.
                let load = if self.is_reclaiming { Load::Busy } else { load };
                if unless_full(self.snapshots.release_garbage(load))? {
                    request_snapshot();
                }
            }
            next = if wrote {
                now
            } else {
                self.next_reclaim.min(self.next_check)
            };
        }
        Ok(())
    }

    fn write(&self) -> Result<bool, StorageError> {
        let written = self.records.write(WRITE_BYTES);
        let is_full = written.as_ref().is_err_and(StorageError::is_full);
        match (self.hooks.is_full.swap(is_full, Ordering::Relaxed), &written) {
            (false, Err(error)) if is_full => {
                tracing::warn!(%error, "new records stay in memory until there is room")
            }
            (true, Ok(_)) => tracing::info!("there is room for segments again"),
            _ => {}
        }
        unless_full(written)
    }

    fn reclaim(&mut self, load: Load) -> Result<(), StorageError> {
        let before = processor_time();
        self.is_reclaiming = unless_full(self.records.reclaim(RECLAIM_BYTES, load))?;
        let rest = match self.is_reclaiming {
            true => rest_after(
                processor_time().saturating_sub(before),
                load,
                self.records.segments().usage(),
            ),
            false => CHECK_EVERY,
        };
        self.next_reclaim = Instant::now() + rest.min(CHECK_EVERY);
        Ok(())
    }
}

impl Drop for SegmentLoop {
    /// Nobody may wait for a thread that has ended.
    fn drop(&mut self) {
        self.hooks.work.abandon();
    }
}

/// Fetches damaged records and reports them, until `stop` is closed.
pub(super) fn repair(records: &RecordStore, stop: &Queue<()>) {
    let report = || {
        records
            .store()
            .notices()
            .iter()
            .for_each(|notice| tracing::warn!("{notice}"))
    };
    let (mut next_look, mut next_try, mut pause) = (Instant::now(), Instant::now(), CHECK_EVERY);
    while stop.take(&mut Vec::new(), Some(next_look)) == Taken::Open {
        report();
        if Instant::now() >= next_try {
            pause = match records.store().repair() {
                true => REPAIR_PAUSE,
                false if records.segments().usage().damaged_records == 0 => CHECK_EVERY,
                false => (pause * 2).min(LONGEST_REPAIR_PAUSE),
            };
            next_try = Instant::now() + pause;
        }
        next_look = next_try.min(Instant::now() + CHECK_EVERY);
    }
    report();
}

/// The pause after a step of reclaiming that kept a core busy for `spent`.
///
/// A busy node gives it about 0.25 % of a core, and an idle one a third. The share grows to that third while the
/// files grow from two to three times the living bytes. It is a third too if small files pile up.
fn rest_after(spent: Duration, load: Load, usage: Usage) -> Duration {
    let has_many_files = usage.segments as u64 > usage.disk_bytes / SMALL_SEGMENT + SLACK_SEGMENTS;
    let excess = usage
        .disk_bytes
        .saturating_sub(2 * usage.live_bytes + SLACK_BYTES);
    let urgency = match load {
        Load::Busy if !has_many_files => (excess as f64 / usage.live_bytes.max(1) as f64).min(1.0),
        Load::Busy | Load::Idle => 1.0,
    };
    spent.mul_f64(2.0 * BUSY_SLOWDOWN.powf(1.0 - urgency))
}

fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

fn unless_full(step: Result<bool, StorageError>) -> Result<bool, StorageError> {
    match step {
        Err(error) if error.is_full() => Ok(false),
        step => step,
    }
}

/// The bytes of one step. A step takes about a millisecond, which is as long as a held-back append waits.
const WRITE_BYTES: usize = 256 << 10;
const RECLAIM_BYTES: usize = 512 << 10;
/// The bytes that are checked in each [`CHECK_EVERY`]: 4 GB in about two hours.
const SCRUB_BYTES: usize = 256 << 10;
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The appended records between two checks that make a node busy.
const BUSY_RECORDS: u64 = 100;
const BUSY_FOR: Duration = Duration::from_secs(2);
const HOLD_BACK: Duration = Duration::from_micros(500);
/// With answers of 4 MiB, repairs take at most 80 MiB a second.
const REPAIR_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_REPAIR_PAUSE: Duration = Duration::from_secs(30);
/// A busy node rests up to this many times as long as an idle one.
const BUSY_SLOWDOWN: f64 = 200.0;
const SLACK_BYTES: u64 = 256 << 20;
const SLACK_SEGMENTS: u64 = 128;
const SMALL_SEGMENT: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewriting_gets_more_time_as_garbage_or_files_pile_up() {
        let rest = |load, disk_gib: u64, segments| {
            let usage = Usage {
                live_bytes: 10 << 30,
                disk_bytes: disk_gib << 30,
                segments,
                ..Usage::default()
            };
            rest_after(Duration::from_secs(1), load, usage).as_secs()
        };
        assert_eq!(
            [10, 20, 25, 31, 90].map(|gib| rest(Load::Busy, gib, 500)),
            [400, 400, 32, 2, 2]
        );
        assert_eq!((rest(Load::Idle, 10, 500), rest(Load::Busy, 10, 5000)), (2, 2));
    }
}
