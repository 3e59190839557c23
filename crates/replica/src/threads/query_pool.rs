//! The threads that run the background work of queries.
//!
//! - Threads start on demand, up to `Config::max_query_threads`, and take queries in order until the queue is empty.
//! - While queries are queued, one more thread is on *standby*. It joins in if a CPU is free, or if the queue has
//!   stopped moving. A batch of quick queries therefore wakes few threads, and slow queries do not hold it up.
//! - The threads are never joined, because the application's work may ignore its cancellation.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_node::apply::{BackgroundWork, QueryFailure, ReleasedQueries, Respond};

use super::requests::{Asker, NoAnswer};
use crate::config::Config;
use crate::machine::Machine;

pub(super) struct QueryPool<M: Machine> {
    state: Mutex<State<M>>,
    /// Makes an idle thread the standby. This relies on `parking_lot`, which has no spurious wakeups.
    standby_wanted: Condvar,
    drained: Condvar,
    thread_name: String,
    max_threads: usize,
    max_queued: usize,
}

struct State<M: Machine> {
    queued: VecDeque<(BackgroundWork<M::Answer>, Asker<M>)>,
    running: Vec<Caller<M>>,
    threads: usize,
    has_standby: bool,
    /// The time at which a query last left the queue.
    last_start: Instant,
    is_closed: bool,
}

/// The caller of a running query. Taking it out cancels the query.
type Caller<M> = Arc<Mutex<Option<Asker<M>>>>;

impl<M: Machine> QueryPool<M> {
    pub(super) fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                queued: VecDeque::new(),
                running: Vec::new(),
                threads: 0,
                has_standby: false,
                last_start: Instant::now(),
                is_closed: false,
            }),
            standby_wanted: Condvar::new(),
            drained: Condvar::new(),
            thread_name: format!("query-{}", config.node),
            max_threads: config.max_query_threads,
            max_queued: config.max_waiting,
        })
    }

    /// Queues a batch of queries, and rejects those that do not fit.
    pub(super) fn submit(self: &Arc<Self>, queries: ReleasedQueries<M::Answer, Asker<M>>) {
        if queries.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        state.queued.extend(queries);
        if state.queued.len() > self.max_queued {
            state.queued.retain(|(_, asker)| !asker.has_left());
        }
        self.ensure_standby(&mut state);
        // If the operating system has refused the first thread, nothing would ever take a query.
        let capacity = if state.threads == 0 { 0 } else { self.max_queued };
        let accepted = state.queued.len().min(capacity);
        for (_, asker) in state.queued.drain(accepted..) {
            asker.fail(NoAnswer::Overloaded);
        }
    }

    /// Waits until all queries have finished, for [`GRACE_PERIOD`] at most. Returns false if some have not.
    pub(super) fn drain(&self) -> bool {
        let is_busy = |state: &mut State<M>| !state.running.is_empty() || !state.queued.is_empty();
        let mut state = self.state.lock();
        !self
            .drained
            .wait_while_for(&mut state, is_busy, GRACE_PERIOD)
            .timed_out()
    }

    /// Cancels all queries, whose callers learn that the node has stopped, and lets the threads exit.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_closed, true) {
            return;
        }
        state.queued.clear();
        for caller in &state.running {
            caller.lock().take();
        }
        drop(state);
        self.standby_wanted.notify_all();
        if !self.drain() {
            tracing::warn!(
                "stopping without waiting for a background query that is still running; long queries should \
                 check `Cancellation::is_cancelled` regularly"
            );
        }
    }

    fn ensure_standby(self: &Arc<Self>, state: &mut State<M>) {
        if !state.queued.is_empty() && !state.has_standby {
            state.has_standby = self.standby_wanted.notify_one() || self.try_spawn(state);
        }
    }

    fn try_spawn(self: &Arc<Self>, state: &mut State<M>) -> bool {
        if state.threads == self.max_threads {
            return false;
        }
        let pool = Arc::clone(self);
        let builder = thread::Builder::new().name(self.thread_name.clone());
        let is_spawned = builder.spawn(move || pool.serve()).is_ok();
        state.threads += usize::from(is_spawned);
        is_spawned
    }

    fn serve(self: &Arc<Self>) {
        let cpus = thread::available_parallelism().map_or(1, NonZero::get);
        let mut state = self.state.lock();
        loop {
            while let Some(delay) = state.standby_delay(cpus) {
                MutexGuard::unlocked(&mut state, || thread::sleep(delay));
            }
            state.has_standby = false;
            while let Some((work, asker)) = state.queued.pop_front() {
                let caller = Arc::new(Mutex::new(Some(asker)));
                state.running.push(Arc::clone(&caller));
                state.last_start = Instant::now();
                // This query may be slow, so another thread must watch the rest of the queue.
                self.ensure_standby(&mut state);
                MutexGuard::unlocked(&mut state, || run(work, &caller));
                state.running.retain(|other| !Arc::ptr_eq(other, &caller));
            }
            self.drained.notify_all();
            if state.is_closed {
                return;
            }
            self.standby_wanted.wait(&mut state);
        }
    }
}

impl<M: Machine> State<M> {
    /// The time for which the standby still leaves the queue to the running threads.
    fn standby_delay(&self, cpus: usize) -> Option<Duration> {
        if self.queued.is_empty() || self.running.len() < cpus {
            return None;
        }
        STALL.checked_sub(self.last_start.elapsed())
    }
}

fn run<M: Machine>(work: BackgroundWork<M::Answer>, caller: &Caller<M>) {
    let watched = Arc::clone(caller);
    let outcome = work.run(move || watched.lock().as_ref().is_none_or(Asker::has_left));
    let Some(asker) = caller.lock().take() else {
        return;
    };
    match outcome {
        Ok(answer) => asker.respond(answer),
        Err(QueryFailure::Panicked) => asker.fail(NoAnswer::Panicked),
        Err(QueryFailure::Interrupted) => asker.fail(NoAnswer::Interrupted),
        Err(QueryFailure::Abandoned) => {}
    }
}

/// The time without progress after which the queue gets more threads than there are CPUs.
const STALL: Duration = Duration::from_millis(1);
/// The longest time by which queries delay a shutdown or the installation of a snapshot.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
