//! The background threads of a machine that keeps its data as records in segment files. One runs the [`Maintenance`];
//! the other fetches copies of damaged records from the peers.
//!
//! The first has the usual priority, because it shares a lock with the apply thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_node::maintenance::{Maintenance, RecordRepair};
use quorate_node::tuning::{HOLD_BACK, PACE};

use crate::machine::segments::{Owner, Wanted};
use crate::queue::{Queue, Taken};
use crate::storage::{RecordStore, Snapshots, StorageError};

/// Asks the other members for copies of records, and waits for a bounded time.
pub(crate) type Fetcher = Box<dyn Fn(&mut Wanted) + Send + Sync>;

/// The callbacks by which the segment store reaches these threads and the peers.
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
    snapshots: Snapshots,
    hooks: Arc<Hooks>,
}

impl SegmentLoop {
    pub(super) fn new(
        records: &RecordStore,
        snapshots: &Snapshots,
        work: Arc<Queue<()>>,
        fetcher: Fetcher,
    ) -> Self {
        let hooks = Arc::new(Hooks {
            work,
            fetcher,
            is_full: AtomicBool::new(false),
        });
        records.store().set_owner(hooks.clone());
        let snapshots = snapshots.clone();
        Self { snapshots, hooks }
    }

    /// Runs until its queue is closed, or the disk fails.
    pub(super) fn run(&self, request_snapshot: &dyn Fn()) -> Result<(), StorageError> {
        let (epoch, mut next) = (Instant::now(), Duration::ZERO);
        let mut maintenance =
            Maintenance::new(&self.snapshots, next, &PACE).expect("the machine has segments");
        while self.hooks.work.take(&mut Vec::new(), Some(epoch + next)) == Taken::Open {
            let done = maintenance.step(epoch.elapsed(), &PACE, || (epoch.elapsed(), processor_time()))?;
            match (
                self.hooks.is_full.swap(done.full.is_some(), Ordering::Relaxed),
                done.full,
            ) {
                (false, Some(error)) => {
                    tracing::warn!(
                        %error,
                        "disk is full; buffering new records in memory until space is available"
                    )
                }
                (true, None) => tracing::info!("disk space is available again; resumed segment file writes"),
                _ => {}
            }
            if done.wants_snapshot {
                request_snapshot();
            }
            next = done.next;
        }
        Ok(())
    }
}

impl Drop for SegmentLoop {
    /// Closes the work queue, so that nobody waits for a thread that has ended.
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
    let (mut repair, mut next_step) = (RecordRepair::default(), Instant::now());
    while stop.take(
        &mut Vec::new(),
        Some(next_step.min(Instant::now() + PACE.check_every)),
    ) == Taken::Open
    {
        report();
        if Instant::now() >= next_step {
            let pause = repair.step(records, &PACE);
            next_step = Instant::now() + pause;
        }
    }
    report();
}

fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
