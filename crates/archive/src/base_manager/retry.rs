//! The exponential backoff of one kind of job.

use std::time::{Duration, SystemTime};

use super::Work;
use crate::error::ArchiveError;
use crate::objects::distance;

/// Decides when a job may run again after an error.
#[derive(Default)]
pub(super) struct Retry {
    failure: Option<Failure>,
}

/// The most recent error, and the delay before the next attempt.
struct Failure {
    error: ArchiveError,
    at: SystemTime,
    backoff: Duration,
}

impl Retry {
    /// The most recent error, while the job is failing.
    pub(super) fn error(&self) -> Option<&ArchiveError> {
        self.failure.as_ref().map(|failure| &failure.error)
    }

    pub(super) fn is_backing_off(&self, now: SystemTime) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| distance(now, failure.at) < failure.backoff)
    }

    pub(super) fn limit_backoff(&mut self, limit: Duration) {
        if let Some(failure) = &mut self.failure {
            failure.backoff = failure.backoff.min(limit);
        }
    }

    /// Records the outcome of a step of `job`, and discards the job if it cannot continue.
    pub(super) fn record<Job>(
        &mut self,
        job: &mut Option<Job>,
        outcome: Result<Work, ArchiveError>,
        now: SystemTime,
    ) -> Work {
        match outcome {
            Ok(work) => {
                // A restarted job may fail again at the same step. Clearing its error before the job ends would
                // reset the backoff and hide the health warning.
                let has_resumed = self.error().is_some_and(is_resumable);
                if has_resumed || job.is_none() {
                    self.failure = None;
                }
                work
            }
            Err(error) => {
                if !is_resumable(&error) {
                    *job = None;
                }
                self.fail(error, now);
                Work::Pause
            }
        }
    }

    pub(super) fn fail(&mut self, error: ArchiveError, at: SystemTime) {
        let backoff = match &self.failure {
            Some(previous) => (previous.backoff * 2).min(MAX_BACKOFF),
            None => MIN_BACKOFF,
        };
        self.failure = Some(Failure { error, at, backoff });
    }
}

/// Whether a job can retry the failed step. After other errors, such as a failed read of the snapshot, continuing
/// could omit data from the base.
pub(super) fn is_resumable(error: &ArchiveError) -> bool {
    matches!(error, ArchiveError::Bucket(_))
}

/// Equal to the interval at which a paused manager is polled.
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// Long, because each attempt may upload a whole base.
const MAX_BACKOFF: Duration = Duration::from_secs(300);
