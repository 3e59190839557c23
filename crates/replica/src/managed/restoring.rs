//! The continuous backup, as a process without data sees it: whether there is one, and the progress of its restore.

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
    /// The function that a restore calls with its progress. It makes the restore give up once `cancel_on_drop` is dropped.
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
            match cancel_on_drop.strong_count() {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        })
    }

    /// Notes that a restore has failed. The process waits and says why, and tries again later.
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

/// Looks at the backup of the settings again and again, until the receiver is dropped.
pub(super) fn poll_backup(
    config: &Config,
    shared: &Arc<Shared>,
) -> Result<watch::Receiver<Backup>, StartError> {
    let Some(archive) = &config.archive else {
        return Ok(watch::channel(Backup::Absent).1);
    };
    let look = archive.lookup().map_err(StartError::of_archive)?;
    let shared = Arc::clone(shared);
    let (sender, receiver) = watch::channel(Backup::Unknown(
        "no response from the backup location yet".to_owned(),
    ));
    let look = move || {
        let failure = shared.failed_restore.lock().clone();
        failure
            .filter(|failure| failure.at.elapsed() < failure.pause)
            .map_or_else(&look, |failure| Backup::Unknown(failure.problem))
    };
    // A thread of its own, because a bucket that hangs must delay neither the rounds nor the end of the process.
    let looking = std::thread::Builder::new()
        .name("backup".to_owned())
        .spawn(move || {
            while sender.send(look()).is_ok() {
                std::thread::sleep(CHECK_BACKUP_EVERY);
            }
        });
    looking.map(|_detached| receiver).map_err(StartError::System)
}

const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1800);
