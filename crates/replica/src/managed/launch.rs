//! Takes a managed process from startup to a running node. The library and the server differ only in their
//! [`Launcher`].
//!
//! A survivor is the member that the operator has named to begin a new cluster from its own data.

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::managed::{Assignment, Directory, Next};
use quorate_raft::{MemberKind, NodeId};

use super::{Managed, blocking};
use crate::PeerCredentials;
use crate::archive::ArchiveConfig;
use crate::backup::{Succession, read_stopped};
use crate::codec::MemberContext;
use crate::config::{Config, Start};
use crate::error::{MEMBERS_SETTING, RECOVERY_SETTING, StartError};
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage::predecessor::Predecessor;
use crate::storage::{self, Remedy};
use crate::threads::{Backend, random};
use crate::transport::Questioner;

/// A program's part in a managed start. This is for `quorate-server`, and may change in any release.
pub trait Launcher {
    /// A running node.
    type Node;
    /// The error of a start.
    type Error: From<StartError>;

    /// The settings of a process without a node: its peer port, its certificates and its backup.
    fn prepare(&mut self) -> impl Future<Output = Result<Config, Self::Error>> + Send;

    /// Starts a node and its [reconciler](Managed::start_reconciler), with newly assigned ids and members if given, or
    /// else from the data directory. Returns `None` if the data has gone.
    fn launch(
        &mut self,
        place: Option<(Assignment, Start)>,
    ) -> impl Future<Output = Result<Option<Self::Node>, Self::Error>> + Send;

    /// The work that makes the data directory `into`, for a new cluster of this member alone with random ids.
    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, Self::Error>;

    /// The `StartError` inside `error`, if there is one. It is checked for damage that the member can get past.
    fn cause(error: &Self::Error) -> Option<&StartError>;

    /// The error of a survivor whose job has failed.
    fn recovery_failed(problem: String) -> Self::Error;
}

/// The data from which a new cluster is made.
pub enum Origin {
    /// The survivor's existing data.
    OldData {
        /// Its directory.
        from: PathBuf,
        /// Its cluster, whose continuous backup the new one may continue.
        predecessor: Option<Predecessor>,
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
            let Some(damage) = L::cause(&error).and_then(StartError::damage) else {
                return Err(error);
            };
            let (wanted, same) = (self.wanted(), damage.clone());
            let heals = self.decide(data_dir, move |it| Ok(it.on_damage(&same, &wanted)));
            match (heals.await?, damage.remedy) {
                (false, _) => return Err(error),
                (true, Remedy::DeleteFile { .. }) => {
                    tracing::warn!("{}; deleted the file automatically", damage.problem)
                }
                (true, Remedy::ReplaceMember) => {
                    tracing::warn!(
                        problem = %damage.problem,
                        "local data is unusable; rejoining the cluster with a new member ID"
                    );
                }
            }
        }
    }

    /// Makes one attempt. Returns `None` if the next one has something new to try.
    async fn try_start<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
    ) -> Result<Option<L::Node>, L::Error> {
        let wanted = self.wanted();
        let next = self.decide(data_dir, move |it| it.start(&wanted)).await?;
        if next == Some(Next::Open) {
            return launcher.launch(None).await;
        }
        let config = launcher.prepare().await?;
        let questioner = Questioner::new(PeerCredentials::of(&config), self.shared.local.get().cloned());
        let archive = config.archive.clone();
        // `wait` consumes `config`, which frees the peer port for the node.
        let next = self.wait(next, config, &questioner).await?;
        // If this future is dropped, so is this value, which cancels a restore on its blocking thread.
        let is_wanted = Arc::new(());
        let origin = match next {
            Next::Retry => return Ok(None),
            Next::Open => return launcher.launch(None).await,
            Next::Begin(place) => return launcher.launch(Some((place, Start::Bootstrap))).await,
            Next::Join(place) => {
                let id = format!("{:016x}", place.node.0);
                tracing::info!(
                    %id,
                    "joining the cluster with a new member ID; this member will vote after catching up, \
                     and any previous data has been moved to the `set-aside` subdirectory of the data \
                     directory"
                );
                return launcher.launch(Some((place, Start::Join))).await;
            }
            Next::Recover(cluster) => {
                tracing::warn!(from = %data_dir.display(), "{RECOVERS}");
                *self.shared.waiting.lock() = Some(RECOVERS.into());
                Origin::OldData {
                    from: data_dir.to_owned(),
                    predecessor: cluster.map(|cluster| Predecessor { cluster, end: None }),
                }
            }
            Next::Restore => {
                tracing::warn!("no member has any data; restoring the cluster from the continuous backup");
                let progress = self.shared.progress(&is_wanted);
                let origin = archive.map(|archive| Origin::Backup(Box::new(archive), progress));
                origin.expect("only a backup in the settings is restorable")
            }
        };
        let is_restore = matches!(origin, Origin::Backup(..));
        let job = launcher.job(origin, &data_dir.join(Directory::NEW_DATA))?;
        let made = blocking(job).await.map_err(|error| error.to_string());
        self.end_recovery(data_dir, made.is_ok(), &questioner).await?;
        match made {
            Err(problem) if is_restore => self.shared.note_failed_restore(&problem),
            made => made.map_err(L::recovery_failed)?,
        }
        Ok(None)
    }

    async fn end_recovery(
        &self,
        data_dir: &Path,
        is_made: bool,
        questioner: &Questioner,
    ) -> Result<(), StartError> {
        let wanted = self.shared.list.refreshed().await;
        let answers = questioner.ask(wanted.others(&self.shared.name)).await;
        let is_used = self
            .decide(data_dir, move |it| it.end_recovery(is_made, &wanted, &answers))
            .await;
        *self.shared.waiting.lock() = None;
        match (is_made, is_used?) {
            (true, true) => {
                tracing::info!("recovered the data for the new cluster; the other members can now join")
            }
            (true, false) => tracing::warn!(
                "discarding the recovered data because another member now has data, or because the \
                 members file or data directory changed during recovery"
            ),
            (false, _) => {}
        }
        Ok(())
    }
}

/// The launcher of a program with its own machine.
pub(super) struct Library<'a, F> {
    pub(super) managed: &'a Managed,
    pub(super) config: &'a Config,
    pub(super) machine: F,
}

impl<F> Library<'_, F> {
    /// The settings with the listed address, and without any members.
    fn config(&self) -> Result<Config, StartError> {
        let (mut config, name) = (self.config.clone(), &self.managed.shared.name);
        config.listen = config.listen.or(self.address());
        if config.listen.is_none() && config.listener.is_none() && config.listeners.is_empty() {
            let setting = MEMBERS_SETTING;
            let problem = format!(
                "member {name:?} is not listed as a cluster member; add it to the list or set \
                    `Config::listen`"
            );
            return Err(StartError::Config { setting, problem });
        }
        (config.peers, config.names, config.witnesses) = Default::default();
        (config.is_managed, config.cluster_alias) = (true, Some(config.cluster));
        config.has_listed_peers = self.managed.has_peers();
        Ok(config)
    }

    fn address(&self) -> Option<String> {
        Some(
            self.managed
                .wanted()
                .named(&self.managed.shared.name)?
                .address
                .clone(),
        )
    }
}

impl<M: Machine, F: Fn() -> M + Clone + Send + 'static> Launcher for Library<'_, F> {
    type Node = Replica<M>;
    type Error = StartError;

    async fn prepare(&mut self) -> Result<Config, StartError> {
        self.config()
    }

    async fn launch(&mut self, place: Option<(Assignment, Start)>) -> Result<Option<Replica<M>>, StartError> {
        let (mut config, machine) = (self.config()?, self.machine.clone());
        let local = self.managed.shared.local.get().cloned();
        if let Some((place, start)) = place {
            describe(&mut config, &place, start);
        } else {
            let owner = if let Some(process) = &local {
                storage::identity::owner(&process.disk)
            } else {
                storage::examine(&config.data_dir).map_err(|error| config.host.reword(error))?;
                storage::owner(&config.data_dir)?
            };
            let Some(owner) = owner else {
                return Ok(None);
            };
            (config.cluster, config.node, config.start) = (owner.cluster, owner.node, Start::Join);
        }
        let backend = local.map_or(Backend::Directory, Backend::Process);
        let replica = blocking(move || Replica::start_at(config, machine(), backend)).await?;
        self.managed
            .start_reconciler(&replica, PeerCredentials::of(self.config));
        Ok(Some(replica))
    }

    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, StartError> {
        if self.managed.shared.local.get().is_some() {
            return Err(Self::recovery_failed(
                "recovery is not supported on a `LocalNetwork`".to_owned(),
            ));
        }
        let (node, machine) = (NodeId(random()?.max(1)), self.machine.clone());
        let peers = self.address().map(|address| (node.0, address));
        let mut alone = self.config()?.peers(peers).data_dir(into).cluster(random()?);
        (alone.node, alone.start) = (node, Start::Bootstrap);
        alone.names.insert(node, self.managed.shared.name.clone());
        Ok(Box::new(move || match origin {
            Origin::Backup(archive, progress) => Ok(archive.restore_latest(&alone, machine, &progress)?),
            Origin::OldData { from, predecessor } => {
                let mut machine = alone.for_replay(machine());
                let _copy = crate::store::open_copy(&mut machine, &from, &alone.data_dir)?;
                let (old, staging) = (read_stopped(&from, machine)?, alone.stage()?);
                let succession = Succession {
                    predecessor,
                    ..Succession::default()
                };
                alone.begin_with(&staging, old, succession)?;
                Ok(staging.finish()?)
            }
        }))
    }

    fn cause(error: &StartError) -> Option<&StartError> {
        Some(error)
    }

    fn recovery_failed(problem: String) -> StartError {
        let problem = format!("failed to bootstrap a new cluster from this member's data: {problem}");
        StartError::config(RECOVERY_SETTING, problem)
    }
}

/// Copies the ids and the members of an assignment into `config`.
fn describe(config: &mut Config, place: &Assignment, start: Start) {
    (config.cluster, config.node, config.start) = (place.cluster, place.node, start);
    for node in place.members.members() {
        let info = place.members.info(node);
        let MemberContext { name, addresses } = MemberContext::of(&info);
        config
            .peers
            .extend(addresses.into_iter().next().map(|address| (node, address)));
        config.names.insert(node, name);
        config
            .witnesses
            .extend((info.kind == MemberKind::Witness).then_some(node));
    }
}

const RECOVERS: &str = "recovering from quorum loss: bootstrapping a new cluster from this member's data";
