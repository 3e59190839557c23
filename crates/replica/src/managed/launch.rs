//! Takes a managed process from startup to a running node, by executing the decisions of its `Lifecycle`. The library
//! and the server differ only in their [`Launcher`]. See docs/internals/design/membership.md.
//!
//! - An automatic restore builds a new single-member cluster from the continuous backup. It writes to a scratch
//!   directory. Its result is installed only if it is complete, the lifecycle still allows it after the other members
//!   have been asked again, and it has taken over the backup location.
//! - A startup error is retried only if it reports corruption that the lifecycle can handle.

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use quorate_node::managed::Next;
use quorate_node::recovery::Duty;
use quorate_node::startup::StartPlan;

use super::Managed;
use crate::PeerDialer;
use crate::archive::ArchiveConfig;
use crate::config::{Config, Host, Start};
use crate::error::StartError;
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

        match next {
            Next::Retry | Next::Diagnose => Ok(None),
            Next::Open(plan) => self.open(data_dir, launcher, plan).await,
            Next::Bootstrap(assignment) => launcher
                .launch(assignment.into_plan(Start::Bootstrap))
                .await
                .map(Some),
            Next::Join(assignment) => {
                let id = format!("{:016x}", assignment.node.0);
                tracing::info!(
                    %id,
                    "joining the cluster with a new member ID; this member will vote after catching up \
                     unless it is a standby, and any previous data has been moved to the `set-aside` \
                     subdirectory of the data directory"
                );
                launcher.launch(assignment.into_plan(Start::Join)).await.map(Some)
            }
            Next::Restore => {
                let archive = archive.expect("only a backup in the settings is restorable");
                self.restore(data_dir, launcher, archive, &questioner).await?;
                Ok(None)
            }
        }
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
}
