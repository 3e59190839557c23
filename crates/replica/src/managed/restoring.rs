//! The continuous backup, as a process without data sees it: whether there is one, and the progress of its restore.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_node::managed::Backup;
use tokio::sync::watch;

use super::{Managed, Shared};
use crate::config::Config;
use crate::error::StartError;

/// A restore that runs on another thread. Dropping this makes the restore give up.
#[doc(hidden)]
pub struct Restoring {
    /// The path for the new data directory.
    pub into: PathBuf,
    is_wanted: Arc<()>,
}

impl Restoring {
    pub(super) fn new(into: PathBuf) -> Self {
        tracing::warn!("no member has data, so this one restores the backup");
        let is_wanted = Arc::new(());
        Self { into, is_wanted }
    }

    /// The function that the restore calls with the bytes that it has read, and all bytes.
    pub fn progress(&self, managed: &Managed) -> impl Fn(u64, u64) -> ControlFlow<()> + Send + use<> {
        let (shared, is_wanted) = (Arc::clone(&managed.shared), Arc::downgrade(&self.is_wanted));
        move |done, total| {
            let percent = u128::from(done) * 100 / u128::from(total.max(1));
            *shared.waiting.lock() =
                Some(format!("{} restores the backup: {percent} % are read", shared.name).into());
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
        let restored = outcome.is_ok().then_some(restoring.into);
        match outcome {
            Ok(()) => tracing::info!("the backup is restored; the other members join this one"),
            Err(problem) => *self.shared.failed_restore.lock() = Some((Instant::now(), problem)),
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
        archive.looker().map_err(StartError::of_archive)?,
        Arc::clone(shared),
    );
    let (sender, receiver) = watch::channel(Backup::Unknown("it has not answered yet".to_owned()));
    let look = move || {
        let failure = shared.failed_restore.lock().clone();
        failure
            .filter(|(at, _)| at.elapsed() < RETRY)
            .map_or_else(&look, |(_, problem)| Backup::Unknown(problem))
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
/// The pause after a restore that has failed.
const RETRY: Duration = Duration::from_secs(30);
