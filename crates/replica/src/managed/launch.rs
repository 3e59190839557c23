//! Takes a managed process from startup to a running node, by executing the decisions of its `Lifecycle`. The library
//! and the server differ only in their [`Launcher`]. See docs/internals/design/membership.md.
//!
//! - An automatic restore builds a new single-member cluster from the continuous backup. It writes to a scratch
//!   directory. Its result is installed only if it is complete, and the lifecycle still allows it after the other
//!   members have been asked again.
//! - A startup error is retried only if it reports corruption that the lifecycle can handle.

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_node::managed::{Directory, Next, ROUND};
use quorate_node::recovery::Duty;
use quorate_node::startup::StartPlan;
use tokio::task::JoinSet;

use super::{Managed, blocking};
use crate::PeerDialer;
use crate::archive::ArchiveConfig;
use crate::config::{Config, Host, Start};
use crate::error::StartError;
use crate::storage::predecessor::Predecessor;
use crate::storage::{self, Damage, Remedy};
use crate::transport::Questioner;

/// An application's part in a managed start. This is for `quorate-server`, and may change in any release.
pub trait Launcher {
    /// A running node.
    type Node;
    /// The error of a start.
    type Error: From<StartError>;
    /// The kind of program, which determines the wording of errors.
    const HOST: Host;

    /// The settings of a process without a node: its peer port, its certificates and its backup.
    fn prepare(&mut self) -> impl Future<Output = Result<Config, Self::Error>> + Send;

    /// The settings of the continuous backup, if there is one.
    fn archive(&self) -> Option<ArchiveConfig>;

    /// Starts a node as the member in `plan`, and its [reconciler](Managed::start_reconciler) if it is managed.
    fn launch(&mut self, plan: StartPlan) -> impl Future<Output = Result<Self::Node, Self::Error>> + Send;

    /// The work that makes the data directory `into`, for a new cluster of this member alone with random ids.
    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, Self::Error>;

    /// The `StartError` inside `error`, if there is one. It is checked for corruption that the member can handle.
    fn cause(error: &Self::Error) -> Option<&StartError>;
}

/// A [`Launcher`] that can also start a member without a members file.
pub trait UnmanagedLauncher: Launcher {
    /// Starts a node as [`Unmanaged`](crate::unmanaged::Unmanaged) decides. Returns `None` if the member has accepted
    /// an invitation to a recovered cluster instead.
    fn decide_and_launch(&mut self) -> impl Future<Output = Result<Option<Self::Node>, Self::Error>> + Send;
}

/// The data from which a new cluster is made.
pub enum Origin {
    /// This member's existing data.
    OldData {
        /// Its directory.
        from: PathBuf,
        /// Its cluster, whose continuous backup the new one may continue.
        predecessor: Option<Predecessor>,
        /// The highest revision that clients may have seen elsewhere, or 0. The new cluster starts far above it.
        revision_floor: u64,
        /// Bytes from the operator's tool, which are empty outside of a recovery.
        context: bytes::Bytes,
    },
    /// The latest state in the continuous backup.
    Backup(Box<ArchiveConfig>, Progress),
}

/// Work for a thread that may block.
pub type Job = Box<dyn FnOnce() -> Result<(), Box<dyn Error + Send + Sync>> + Send>;
/// A callback that gets the bytes that a restore has read so far, and the total. `Break` cancels the restore.
pub type Progress = Box<dyn Fn(u64, u64) -> ControlFlow<()> + Send>;

/// Whether a [`Job`] has written a whole data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobOutcome {
    Complete,
    Failed,
}

impl Managed {
    /// Carries out the decisions of the process until a node runs.
    #[doc(hidden)]
    pub async fn run<L: Launcher>(&self, data_dir: &Path, launcher: &mut L) -> Result<L::Node, L::Error> {
        loop {
            let error = match self.try_start(data_dir, launcher).await {
                Ok(Some(node)) => return Ok(node),
                Ok(None) => continue,
                Err(error) => error,
            };

            // Other errors, such as a port that is in use, are no reason to give up the data or the member ID.
            let Some(damage) = L::cause(&error).and_then(StartError::damage) else {
                return Err(error);
            };
            if !self.handle_corruption(data_dir, damage).await? {
                return Err(error);
            }
        }
    }

    /// Reports corruption to the lifecycle. Returns `false` if the operator must repair it, for example because this
    /// member has the only copy of the data.
    async fn handle_corruption(&self, data_dir: &Path, damage: Damage) -> Result<bool, StartError> {
        let wanted = self.wanted();
        let reported = damage.clone();
        let is_handled = self
            .decide(data_dir, move |lifecycle| {
                Ok(lifecycle.on_damage(&reported, &wanted))
            })
            .await?;
        if !is_handled {
            return Ok(false);
        }

        match damage.remedy {
            Remedy::DeleteFile { .. } => tracing::warn!("{}; deleted the file automatically", damage.problem),
            Remedy::ReplaceMember => tracing::warn!(
                problem = %damage.problem,
                "local data is unusable; rejoining the cluster with a new member ID"
            ),
        }
        Ok(true)
    }

    /// Makes one attempt. Returns `None` if the lifecycle must examine the data directory again.
    async fn try_start<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
    ) -> Result<Option<L::Node>, L::Error> {
        let duty = self.pass_gate(data_dir, launcher).await?;
        let backup_reader = launcher.archive().map(ArchiveConfig::into_reader);
        let next = self
            .decide(data_dir, move |lifecycle| {
                if let Some(reader) = backup_reader {
                    lifecycle.set_backup_reader(reader);
                }
                lifecycle.start()
            })
            .await?;
        // These come before `prepare`, which binds ports and may write certificates into the directory.
        match next {
            Some(Next::Open(plan)) => return self.open(data_dir, launcher, plan).await,
            Some(Next::Diagnose) => {
                self.diagnose(data_dir, L::HOST)?;
                return Ok(None);
            }
            _ => {}
        }

        let config = launcher.prepare().await?;
        let questioner = self.questioner(&config)?;
        let archive = config.archive.clone();
        // `wait` consumes `config`, which frees the peer port for the node.
        let next = self.wait(next, config, &questioner, &duty).await?;

        // If this future is dropped, so is this value, which cancels a restore on its blocking thread.
        let cancel_on_drop = Arc::new(());
        let origin = match next {
            Next::Retry | Next::Diagnose => return Ok(None),
            Next::Open(plan) => return self.open(data_dir, launcher, plan).await,
            Next::Bootstrap(assignment) => {
                return launcher
                    .launch(assignment.into_plan(Start::Bootstrap))
                    .await
                    .map(Some);
            }
            Next::Join(assignment) => {
                let id = format!("{:016x}", assignment.node.0);
                tracing::info!(
                    %id,
                    "joining the cluster with a new member ID; this member will vote after catching up \
                     unless it is a standby, and any previous data has been moved to the `set-aside` \
                     subdirectory of the data directory"
                );
                return launcher.launch(assignment.into_plan(Start::Join)).await.map(Some);
            }
            #[cfg_attr(
                not(feature = "archive"),
                allow(unused_variables, reason = "no backup can be configured")
            )]
            Next::Restore => {
                tracing::warn!("no member has any data; restoring the cluster from the continuous backup");
                let progress = self.shared.progress(&cancel_on_drop);
                let archive = archive.expect("only a backup in the settings is restorable");
                Origin::Backup(Box::new(archive), progress)
            }
        };

        self.restore(data_dir, launcher, origin, &questioner).await?;
        Ok(None)
    }

    /// Starts a node from existing data. Returns `None` if that data has vanished since it was examined.
    async fn open<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
        plan: StartPlan,
    ) -> Result<Option<L::Node>, L::Error> {
        let confirmed = self.decide(data_dir, move |lifecycle| {
            Ok(lifecycle.has_data_for(&plan).then_some(plan))
        });
        match confirmed.await? {
            Some(plan) => launcher.launch(plan).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the reason why a directory with data has no readable identity. Succeeds if it has changed since.
    fn diagnose(&self, data_dir: &Path, host: Host) -> Result<(), StartError> {
        // A member of a `LocalNetwork` has no files.
        if self.shared.local.get().is_none() {
            storage::inspect(data_dir).map_err(|error| host.reword(error))?;
            storage::owner(data_dir)?;
        }
        Ok(())
    }

    /// Returns the questioner of a process without a node.
    fn questioner(&self, config: &Config) -> Result<Questioner, StartError> {
        let local = self.shared.local.get().cloned();
        let dialer = match local {
            Some(_) => PeerDialer::default(),
            None => PeerDialer::of(config)?,
        };
        Ok(Questioner::new(dialer, local))
    }

    /// Waits while an operator's recovery holds the member, and then tells the lifecycle what it has decided.
    async fn pass_gate<L: Launcher>(&self, data_dir: &Path, launcher: &mut L) -> Result<Duty, L::Error> {
        let Some(gate) = self.active_gate() else {
            return Ok(Duty::Run);
        };
        let passage = gate.pass(data_dir, launcher).await?;
        let informed = self.decide(data_dir, move |lifecycle| {
            if passage.was_instructed {
                lifecycle.reset();
            }
            if let Duty::Rejoin(rejoin) = &passage.duty {
                lifecycle.rejoin(rejoin.cluster, rejoin.retired);
            }
            Ok(passage.duty)
        });
        Ok(informed.await?)
    }

    /// Builds the data of a new cluster, which the next attempt starts if the lifecycle adopts it.
    async fn restore<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
        origin: Origin,
        questioner: &Questioner,
    ) -> Result<(), L::Error> {
        // If this member looked unreachable in the meantime, an operator could build a second cluster without it.
        let mut port = match self.active_gate() {
            Some(gate) => gate.answer_on(&launcher.prepare().await?)?,
            None => JoinSet::new(),
        };
        let job = launcher.job(origin, &data_dir.join(Directory::NEW_DATA))?;
        let result = blocking(job).await.map_err(|error| error.to_string());
        let outcome = if result.is_ok() {
            JobOutcome::Complete
        } else {
            JobOutcome::Failed
        };
        self.end_restore(data_dir, outcome, questioner).await?;
        port.shutdown().await;

        // The backup location may become available again, so a restore is retried after a pause.
        if let Err(problem) = result {
            self.shared.note_failed_restore(&problem);
        }
        Ok(())
    }

    /// Lets the lifecycle adopt or discard the scratch directory of a restore.
    ///
    /// Adoption commits with one rename. After a crash before that rename, the member's data is unchanged and the
    /// scratch directory is never used. After a crash that follows it, the next start completes the move.
    async fn end_restore(
        &self,
        data_dir: &Path,
        outcome: JobOutcome,
        questioner: &Questioner,
    ) -> Result<(), StartError> {
        // The job can take minutes. If a member has returned with its data in the meantime, acting on the earlier
        // answers would create a second cluster.
        let deadline = Instant::now() + BUSY_PEER_TIMEOUT;
        let (wanted, answers, is_complete) = loop {
            let wanted = self.shared.list.refreshed().await;
            let answers = questioner.ask(wanted.others(&self.shared.name)).await;
            let is_fenced = self.gate().duty() != Duty::Run;
            let is_complete = outcome == JobOutcome::Complete && !is_fenced;
            // A peer that is still reading its log would make the lifecycle discard the result.
            let must_wait = is_complete && answers.has_busy_peer() && Instant::now() < deadline;
            if !must_wait {
                break (wanted, answers, is_complete);
            }
            tokio::time::sleep(ROUND).await;
        };

        let shared = Arc::clone(&self.shared);
        let decision = self
            .decide(data_dir, move |lifecycle| {
                let mut is_ready = is_complete;
                if is_complete && let Some((cluster, revision)) = lifecycle.restored_cluster(&answers)? {
                    is_ready = shared.record_restore(cluster, revision, &wanted);
                }
                lifecycle.end_restore(is_ready, &answers)
            })
            .await;
        *self.shared.waiting.lock() = None;
        let is_adopted = decision?;

        if is_adopted {
            assert!(is_complete, "the result of a failed recovery was adopted");
            tracing::info!("recovered the data for the new cluster; the other members can now join");
        } else if is_complete {
            tracing::warn!(
                "discarding the recovered data because another member now has data, or because the \
                 members file, data directory or backup location changed during recovery"
            );
        }
        Ok(())
    }
}

/// Long enough to read a large log. Two members that both build a cluster wait for each other this long.
const BUSY_PEER_TIMEOUT: Duration = Duration::from_secs(120);
