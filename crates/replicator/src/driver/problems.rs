//! The current error of each of the replicator's jobs. Heartbeats publish them, and each is logged once.

use crate::{Error, Result};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// Work that fails and recovers independently. Problems are listed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Drive,
    Replay,
    Proxies,
    History,
    Keys,
    Users,
    Lag,
}

#[derive(Default)]
pub(crate) struct Problems {
    by_job: RefCell<BTreeMap<Job, String>>,
}

impl Problems {
    /// Repeats a job until it fails in a way that needs an operator.
    pub(crate) async fn repeat(
        &self,
        job: Job,
        pause: Duration,
        mut work: impl AsyncFnMut() -> Result<()>,
    ) -> Error {
        loop {
            if let Err(error) = self.record(job, work().await) {
                return error;
            }
            sleep(pause).await;
        }
    }

    /// Records the outcome of a job. An error that needs an operator is returned instead.
    fn record(&self, job: Job, outcome: Result<()>) -> Result<()> {
        match outcome {
            Ok(()) => self.clear(job),
            // Every request of an operator causes this.
            Err(Error::Stale) => {}
            Err(error) if error.needs_operator() => return Err(error),
            Err(error) => self.set(job, error.to_string()),
        }
        Ok(())
    }

    pub(super) fn set(&self, job: Job, problem: String) {
        let mut by_job = self.by_job.borrow_mut();
        if !by_job.values().any(|known| *known == problem) {
            tracing::warn!("{problem}");
        }
        by_job.insert(job, problem);
    }

    pub(crate) fn clear(&self, job: Job) {
        let mut by_job = self.by_job.borrow_mut();
        if by_job.remove(&job).is_some() && by_job.is_empty() {
            tracing::info!("all replication errors are resolved");
        }
    }

    pub(super) fn clear_all(&self) {
        self.by_job.take();
    }

    pub(super) fn has(&self, job: Job) -> bool {
        self.by_job.borrow().contains_key(&job)
    }

    pub(super) fn list(&self) -> Vec<String> {
        let mut problems: Vec<String> = self.by_job.borrow().values().cloned().collect();
        problems.dedup();
        problems
    }
}
