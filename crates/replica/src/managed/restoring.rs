//! Tells a managed process what the continuous backup contains, and tracks the progress of an automatic restore.
//!
//! An empty cluster may be bootstrapped only if the backup is [`Backup::Absent`]. Reporting that by mistake would give
//! clients an empty state although their data can be restored. A configured backup is therefore [`Backup::Unknown`],
//! which allows neither a bootstrap nor a restore, until its location has responded, and for a while after a failed
//! restore. See docs/internals/design/backup.md.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::Backup;
use quorate_node::timeouts::CHECK_BACKUP_EVERY;
use tokio::sync::watch;

use super::{Progress, Shared};
use crate::config::Config;
use crate::error::StartError;

/// A restore that has failed.
#[derive(Clone)]
pub(super) struct Failure {
    at: Instant,
    /// The time until the next attempt. It doubles, because each one may read the whole backup.
    pause: Duration,
    problem: String,
}

impl Shared {
    /// Returns the progress callback of a restore. It cancels the restore once `cancel_on_drop` is dropped.
    pub(super) fn progress(self: &Arc<Self>, cancel_on_drop: &Arc<()>) -> Progress {
        let shared = Arc::clone(self);
        let cancel_on_drop = Arc::downgrade(cancel_on_drop);
        let log_throttle = LogThrottle::once_in(Duration::from_secs(10));
        Box::new(move |done, total| {
            let percent = u128::from(done) * 100 / u128::from(total.max(1));
            let stage = match percent {
                ..99 => format!("{percent}% read"),
                _ => "writing the data directory".to_owned(),
            };
            let text = format!(
                "member {:?} is restoring from the continuous backup: {stage}",
                shared.name
            );
            if log_throttle.is_due((), Instant::now()) {
                tracing::info!("{text}");
            }
            *shared.waiting.lock() = Some(text.into());

            let is_canceled = cancel_on_drop.strong_count() == 0;
            if is_canceled {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
    }

    /// The error of the last restore, if it is too early to retry.
    fn restore_backoff(&self) -> Option<String> {
        let failure = self.failed_restore.lock().clone()?;
        if failure.at.elapsed() >= failure.pause {
            return None;
        }
        Some(failure.problem)
    }

    /// Records a failed restore, and schedules the retry with exponential backoff.
    pub(super) fn note_failed_restore(&self, problem: &str) {
        let mut failure = self.failed_restore.lock();
        let pause = failure
            .as_ref()
            .map_or(FIRST_PAUSE, |last| (last.pause * 2).min(LONGEST_PAUSE));
        let at = Instant::now();
        let seconds = pause.as_secs();
        let problem = format!("{problem} (retrying in {seconds} s, or when the member restarts)");
        *failure = Some(Failure { at, pause, problem });
    }
}

/// The last answer of the backup location and the time of its request, if a backup is configured.
pub(super) struct BackupWatch(Option<watch::Receiver<(Backup, Instant)>>);

impl BackupWatch {
    pub(super) fn current(&self) -> Backup {
        let Some(receiver) = &self.0 else {
            return Backup::Absent;
        };
        let (backup, asked_at) = receiver.borrow().clone();
        backup.after(asked_at.elapsed())
    }
}

/// Polls the configured backup location until the result is dropped.
pub(super) fn poll_backup(config: &Config, shared: &Arc<Shared>) -> Result<BackupWatch, StartError> {
    let Some(archive) = &config.archive else {
        return Ok(BackupWatch(None));
    };
    let lookup = archive.lookup().map_err(StartError::of_archive)?;
    let shared = Arc::clone(shared);
    let unanswered = Backup::Unknown("no response from the backup location yet".to_owned());
    let (sender, receiver) = watch::channel((unanswered, Instant::now()));
    let poll = move || {
        // An answer can arrive long after the location was read, so its age counts from the request.
        let asked_at = Instant::now();
        let backup = match shared.restore_backoff() {
            Some(problem) => Backup::Unknown(problem),
            None => lookup.look(),
        };
        (backup, asked_at)
    };

    // The thread is detached, because a backup location that hangs must delay neither joining nor process exit.
    std::thread::Builder::new()
        .name("backup".to_owned())
        .spawn(move || {
            while sender.send(poll()).is_ok() {
                std::thread::sleep(CHECK_BACKUP_EVERY);
            }
        })
        .map_err(StartError::System)?;
    Ok(BackupWatch(Some(receiver)))
}

/// Short, because the cluster is unavailable until a restore succeeds.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Limits a restore that keeps failing to two downloads of the backup per hour.
const LONGEST_PAUSE: Duration = Duration::from_secs(1800);
