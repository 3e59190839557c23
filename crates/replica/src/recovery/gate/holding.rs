//! Keeps a fenced process from starting a node, and builds a new cluster if the recovery has selected this member.
//!
//! - The wait has no timeout. A new cluster may exist elsewhere, so resuming could cause split brain.
//! - The peer port answers recovery requests only. In particular, a leader is not told that the member needs a new ID.
//! - A failed build changes nothing, and is reported to the coordinator instead of ending the process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_connections::LogThrottle;
use quorate_node::managed::ROUND;
use quorate_node::recovery::Duty;
use quorate_node::timeouts::LOG_PERIOD;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Gate;
use crate::managed::{Job, Launcher, Origin, blocking};
use crate::recovery::{Build, BuildInput};
use crate::transport::{self, Waiting};
use crate::{Config, StartError};

/// A request to turn a member's data into a new cluster with random IDs, whose only member is that member.
#[derive(Clone, derive_more::Debug)]
#[non_exhaustive]
pub struct BuildJob {
    /// The data directory to replay completely. It must not be changed.
    pub from: PathBuf,
    /// The data directory to create.
    pub into: PathBuf,
    /// The highest revision in any copy of the old cluster. The new cluster must start far above it.
    pub highest_revision: u64,
    /// Bytes from the operator's tool. The server passes the users and roles of the new cluster in them.
    #[doc(hidden)]
    #[debug(skip)]
    pub context: Bytes,
}

/// The error of a build whose source is corrupt. The member then reports that, so the next plan uses other data.
#[derive(Debug, thiserror::Error)]
#[error("the data is corrupt: {0}")]
pub struct CorruptSource(pub String);

impl CorruptSource {
    /// Converts `error` to this type if an unreadable record of the source has caused it.
    fn detect(error: Box<dyn std::error::Error + Send + Sync>) -> Box<dyn std::error::Error + Send + Sync> {
        let mut causes = std::iter::successors(error.source(), |cause| cause.source());
        let is_corrupt = causes.any(|cause| {
            let inner = cause.downcast_ref().and_then(std::io::Error::get_ref);
            matches!(
                inner.and_then(|inner| inner.downcast_ref()),
                Some(quorate_segments::ReadError::Damaged(_))
            )
        });
        if is_corrupt {
            Box::new(Self(error.to_string()))
        } else {
            error
        }
    }
}

/// The permission to start a node.
pub(crate) struct Passage {
    /// [`Duty::Run`] or [`Duty::Rejoin`].
    pub(crate) duty: Duty,
    /// True if a recovery has intervened since the last passage, which invalidates earlier decisions about the data.
    pub(crate) was_instructed: bool,
}

impl Gate {
    /// Waits until the process may start a node in `data_dir`.
    pub(crate) async fn pass<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
    ) -> Result<Passage, L::Error> {
        self.set_data_dir(data_dir);
        self.detach().await.map_err(StartError::from)?;
        let mut was_instructed = false;
        loop {
            let entered = self.with_state(|state| {
                state.forget_data();
                (
                    state.participant.duty(),
                    std::mem::take(&mut state.was_instructed),
                )
            });
            let (duty, is_new) = entered.await.map_err(StartError::from)?;
            was_instructed |= is_new;
            *self.0.waiting.lock() = None;
            match duty {
                Duty::Run | Duty::Rejoin(_) => return Ok(Passage { duty, was_instructed }),
                Duty::Hold | Duty::Build(_) => self.hold(launcher).await?,
            }
        }
    }

    /// Answers recovery requests on the peer port in `config`, until the returned tasks are stopped.
    pub(crate) fn answer_on(&self, config: &Config) -> Result<JoinSet<()>, StartError> {
        let port = Arc::new(Waiting::new(self.clone()));
        transport::answer(transport::listen(config)?, &port).map_err(StartError::System)
    }

    async fn hold<L: Launcher>(&self, launcher: &mut L) -> Result<(), L::Error> {
        let config = launcher.prepare().await?;
        let mut port = self.answer_on(&config)?;
        let message: Arc<str> = Arc::from(format!(
            "member {:?} is stopped for a recovery; if that recovery was interrupted, complete it with {}",
            self.0.name,
            config.host.complete_recovery()
        ));
        let log_throttle = LogThrottle::once_in(LOG_PERIOD);
        loop {
            match self.duty() {
                Duty::Run | Duty::Rejoin(_) => break,
                Duty::Hold => {
                    if log_throttle.is_due((), Instant::now()) {
                        tracing::warn!("{message}");
                    }
                    *self.0.waiting.lock() = Some(Arc::clone(&message));
                    self.idle_round(&Duty::Hold).await?;
                }
                Duty::Build(build) => {
                    let prepare = |job: BuildJob| {
                        let origin = Origin::OldData {
                            from: job.from,
                            revision_floor: job.highest_revision,
                            context: job.context,
                        };
                        launcher.job(origin, &job.into)
                    };
                    self.build(*build, prepare).await?;
                }
            }
        }
        port.shutdown().await;
        Ok(())
    }

    /// Waits for one round, or until the duty changes.
    pub(super) async fn idle_round(&self, duty: &Duty) -> Result<(), StartError> {
        // An operator may have to correct the address of the member that runs the recovery.
        if let super::Role::Managed(list) = &self.0.role {
            list.refreshed().await;
        }
        self.note_idle(duty).await?;
        let _ = timeout(ROUND, self.duty_changed(duty)).await;
        Ok(())
    }

    /// Runs a build, and lets the participant install or discard its result.
    pub(in crate::recovery) async fn build<E: From<StartError>>(
        &self,
        build: Build,
        prepare: impl FnOnce(BuildJob) -> Result<Job, E>,
    ) -> Result<(), E> {
        tracing::info!("{BUILDING}");
        *self.0.waiting.lock() = Some(BUILDING.into());
        let path = Build::directory(build.attempt);
        let into = self.data_dir().join(&path);
        let context = self
            .with_state(|state| state.build_context.clone())
            .await
            .map_err(StartError::from)?;
        let job: Job = match build.input {
            BuildInput::Prepared => Box::new(|| Ok(())),
            BuildInput::Own(slot) => {
                let from = self.data_dir().join(slot.path());
                prepare(BuildJob {
                    from,
                    into,
                    highest_revision: build.highest_revision,
                    context,
                })?
            }
        };
        let cleared = self.with_state(move |state| {
            state.forget_data();
            state.directory.delete_other_builds(&path)
        });
        let result = match cleared.await.flatten() {
            Ok(()) => blocking(job).await.map_err(CorruptSource::detect),
            Err(error) => Err(error.into()),
        };

        let ended = self.with_state(move |state| {
            if let Err(error) = &result {
                tracing::error!(%error, "failed to build the new cluster; this member's data is unchanged");
                if let BuildInput::Own(slot) = build.input {
                    state.observe(slot, |seen| seen.is_corrupt |= error.is::<CorruptSource>());
                }
            }
            state.forget_data();
            state
                .participant
                .end_build(&build, result.map_err(|error| error.to_string()))
        });
        match ended.await.flatten() {
            Ok(true) => {
                tracing::info!("built the new cluster; any previous data is in the `set-aside` subdirectory")
            }
            Ok(false) => {}
            Err(error) => {
                // Only reopening the directory shows whether the installation was committed.
                *self.0.state.lock().await = None;
                return Err(StartError::from(error).into());
            }
        }
        Ok(())
    }
}

const BUILDING: &str = "building a new cluster for a recovery";
