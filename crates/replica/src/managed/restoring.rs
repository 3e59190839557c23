//! The continuous backup, as a process without data sees it: whether there is one, and the progress of its restore.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::Backup;
use tokio::sync::watch;

use super::{Managed, Shared};
use crate::config::Config;
use crate::error::StartError;
use crate::transport::Questioner;

/// A restore that runs on another thread. Dropping this makes the restore give up.
#[doc(hidden)]
pub struct Restoring {
    /// The path for the new data directory.
    pub into: PathBuf,
    is_wanted: Arc<()>,
    questioner: Questioner,
}

/// A restore that has failed.
#[derive(Clone)]
pub(super) struct Failure {
    at: Instant,
    /// The time until the next attempt. It doubles, because each one may read the whole backup.
    pause: Duration,
    problem: String,
}

impl Restoring {
    pub(super) fn new(into: PathBuf, questioner: Questioner) -> Self {
        tracing::warn!("no member has data, so this one restores the backup");
        let is_wanted = Arc::new(());
        Self {
            into,
            is_wanted,
            questioner,
        }
    }

    /// The function that the restore calls with the bytes that it has read, and all bytes.
    pub fn progress(&self, managed: &Managed) -> impl Fn(u64, u64) -> ControlFlow<()> + Send + use<> {
        let (shared, is_wanted) = (Arc::clone(&managed.shared), Arc::downgrade(&self.is_wanted));
        let said = LogThrottle::once_in(Duration::from_secs(10));
        move |done, total| {
            let percent = u128::from(done) * 100 / u128::from(total.max(1));
            let stage = match percent {
                ..99 => format!("{percent} % are read"),
                _ => "it has read it, and writes its data directory".to_owned(),
            };
            let text = format!("{} restores the backup: {stage}", shared.name);
            if said.is_due((), Instant::now()) {
                tracing::info!("{text}");
            }
            *shared.waiting.lock() = Some(text.into());
            match is_wanted.strong_count() {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        }
    }
}

impl Managed {
    /// Ends a restore. After a failure the process waits and says why, and tries again later.
    #[doc(hidden)]
    pub async fn end_restore(
        &self,
        data_dir: &Path,
        restoring: Restoring,
        outcome: Result<(), String>,
    ) -> Result<(), StartError> {
        // A restore can take minutes, in which the others may have got their directories back.
        let wanted = self.wanted();
        let others = wanted
            .members()
            .iter()
            .filter(|member| member.name != self.shared.name);
        let answers = restoring
            .questioner
            .ask(others.map(|member| member.address.clone()).collect())
            .await;
        let restored = (outcome.is_ok() && !answers.show_data()).then_some(restoring.into);
        match (outcome, &restored) {
            (Ok(()), Some(_)) => tracing::info!("the backup is restored; the other members join this one"),
            (Ok(()), None) => {
                tracing::warn!("the restored backup is not used, because another member has data again")
            }
            (Err(problem), _) => {
                let mut failure = self.shared.failed_restore.lock();
                let pause = failure
                    .as_ref()
                    .map_or(FIRST_PAUSE, |last| (last.pause * 2).min(LONGEST_PAUSE));
                let problem = format!(
                    "{problem} (the next attempt comes after {} s, or after a restart)",
                    pause.as_secs()
                );
                *failure = Some(Failure {
                    at: Instant::now(),
                    pause,
                    problem,
                });
            }
        }
        self.end_recovery(data_dir, restored).await
    }
}

/// Looks at the backup of the settings again and again, until the receiver is dropped.
pub(super) fn follow_backup(
    config: &Config,
    shared: &Arc<Shared>,
) -> Result<watch::Receiver<Backup>, StartError> {
    let Some(archive) = &config.archive else {
        return Ok(watch::channel(Backup::Absent).1);
    };
    let (look, shared) = (
        archive.lookup().map_err(StartError::of_archive)?,
        Arc::clone(shared),
    );
    let (sender, receiver) = watch::channel(Backup::Unknown("it has not answered yet".to_owned()));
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
                std::thread::sleep(LOOK_EVERY);
            }
        });
    looking.map(|_detached| receiver).map_err(StartError::System)
}

const LOOK_EVERY: Duration = Duration::from_secs(3);
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1800);
