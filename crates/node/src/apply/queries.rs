//! Starts queries, and decides when their background work may run.
//!
//! - A query does not start if its caller has left.
//! - Background work sees only what an embedded store has committed, so it is held until the store has committed every
//!   entry that was applied before the query started. It may see later entries too. The read is still linearizable,
//!   because the cluster committed those entries before the answer was sent.
//! - Work that overlaps the installation of a snapshot in the store has no answer, because it may have seen a part of
//!   that snapshot.
//!
//! Left out: the threads that run the work.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_raft::Index;
use sync_wrapper::SyncWrapper;

use super::{Applier, ApplyFailure, Reading, Respond};
use crate::contract::{Cancellation, Durability, Machine, QueryTask};

/// The background work of a query, which may run on any thread.
#[derive(derive_more::Debug)]
#[debug("BackgroundWork")]
pub struct BackgroundWork<T> {
    work: Work<T>,
    is_interrupted: Arc<AtomicBool>,
}

type Work<T> = Box<dyn FnOnce(&Cancellation) -> T + Send>;

/// Background work that may run, each with the receiver of its answer.
pub type ReleasedQueries<T, A> = Vec<(BackgroundWork<T>, A)>;

/// The reason why background work has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryFailure {
    /// The caller no longer waits for the answer.
    Abandoned,
    /// A snapshot has replaced the contents of the store.
    Interrupted,
    /// The work panicked.
    Panicked,
}

impl<T> BackgroundWork<T> {
    /// Runs the work, unless it is already cancelled. Once `is_abandoned` has returned true, it must keep doing so.
    ///
    /// # Errors
    /// See [`QueryFailure`].
    pub fn run(self, is_abandoned: impl Fn() -> bool + Send + Sync + 'static) -> Result<T, QueryFailure> {
        let is_interrupted = Arc::clone(&self.is_interrupted);
        let cancellation =
            Cancellation::when(move || is_interrupted.load(Ordering::SeqCst) || is_abandoned());
        if !cancellation.is_cancelled() {
            // Unwind safe: a query changes nothing that is replicated.
            let outcome = catch_unwind(AssertUnwindSafe(|| (self.work)(&cancellation)));
            // Cancelled work may have returned early with an incomplete answer.
            if !cancellation.is_cancelled() {
                return outcome.map_err(|_panic| QueryFailure::Panicked);
            }
        }
        if self.is_interrupted.load(Ordering::SeqCst) {
            Err(QueryFailure::Interrupted)
        } else {
            Err(QueryFailure::Abandoned)
        }
    }
}

/// The background work that the applier has not released yet.
#[derive(derive_more::Debug)]
#[debug("HeldQueries")]
pub(super) struct HeldQueries<T, A> {
    /// In the order in which the queries started. The wrapper keeps the public types that contain an applier `Sync`.
    queries: Vec<(SyncWrapper<Work<T>>, A)>,
    /// The number of queries at the front that need no further commit.
    ready: usize,
    /// Shared with all work that was released since the last installation of a snapshot.
    is_interrupted: Arc<AtomicBool>,
}

impl<T, A> HeldQueries<T, A> {
    pub(super) fn new() -> Self {
        Self {
            queries: Vec::new(),
            ready: 0,
            is_interrupted: Arc::default(),
        }
    }

    /// Records that the store has committed all applied entries.
    pub(super) fn note_commit(&mut self) {
        self.ready = self.queries.len();
    }

    /// Cancels all released work. Held work is not affected, because it is released after the installation.
    pub(super) fn interrupt_released(&mut self) {
        std::mem::take(&mut self.is_interrupted).store(true, Ordering::SeqCst);
    }

    fn needs_commit(&self) -> bool {
        self.ready < self.queries.len()
    }

    fn release(&mut self) -> ReleasedQueries<T, A> {
        let ready = self.queries.drain(..std::mem::take(&mut self.ready));
        Vec::from_iter(ready.map(|(work, responder)| {
            let is_interrupted = Arc::clone(&self.is_interrupted);
            let work = work.into_inner();
            (BackgroundWork { work, is_interrupted }, responder)
        }))
    }
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Lets local queries wait until `committed` is applied. A member that was restarted then shows no state that is
    /// older than the one that it has shown before.
    pub fn replay_first(&mut self, committed: Index) {
        self.least_read = committed;
    }

    /// Starts a query on the present state, however old that is.
    pub fn read_local(&mut self, reading: Reading<M::Query, A>) {
        if self.applied.index < self.least_read || self.awaits_tables() {
            self.waiting.entry(self.least_read).or_default().push(reading)
        } else {
            self.answer(reading)
        }
    }

    /// Returns the background work that may run. Call it after each batch of tasks and local reads, and after each
    /// tick. It commits the store at most once, if a query needs that and the budget for such commits allows it.
    ///
    /// # Errors
    /// If the machine's store has failed. The node must stop.
    pub fn release_queries(&mut self) -> Result<ReleasedQueries<M::Answer, A>, ApplyFailure> {
        if self.held.needs_commit() {
            self.commit_within_budget();
        }
        self.check_store()?;
        Ok(self.held.release())
    }

    /// Runs all background work on this thread, so that its answers reflect exactly the applied entries. An owner
    /// without threads calls this instead of [`Self::release_queries`].
    ///
    /// # Errors
    /// If the machine's store has failed. The node must stop.
    pub fn run_queries_inline(&mut self) -> Result<(), ApplyFailure> {
        if self.held.needs_commit() {
            self.commit_store(Durability::Unsynced);
        }
        for (work, responder) in self.release_queries()? {
            match work.run(|| false) {
                Ok(answer) => responder.respond(answer),
                Err(_panicked) => responder.lose(),
            }
        }
        Ok(())
    }

    pub(super) fn answer_queries(&mut self) {
        if self.awaits_tables() {
            return;
        }
        while let Some(first) = self.waiting.first_entry() {
            if *first.key() > self.applied.index {
                return;
            }
            for reading in first.remove() {
                self.answer(reading);
            }
        }
    }

    fn answer(&mut self, Reading { query, responder }: Reading<M::Query, A>) {
        if !responder.try_start() {
            return;
        }
        // Unwind safe: a query changes nothing that is replicated.
        match catch_unwind(AssertUnwindSafe(|| self.machine.start_query(query))) {
            Ok(QueryTask::Ready(answer)) => responder.respond(answer),
            Ok(QueryTask::Background(work)) => {
                self.held.queries.push((SyncWrapper::new(work), responder));
                if self.storing.as_ref().is_none_or(|it| it.uncommitted == 0) {
                    self.held.note_commit();
                }
            }
            Err(_panic) => responder.lose(),
        }
    }
}
