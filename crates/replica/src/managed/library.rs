//! The [`Launcher`] of an application that embeds the library, and the other calls that need its state machine.
//!
//! - IDs and members come from the [`StartPlan`]. Those in the application's `Config` are ignored, because they would
//!   be outdated once a member has been replaced.
//! - A node bootstraps only if its plan says so.
//! - A recovery leaves the old data in place, and draws new IDs so that the old cluster's members cannot connect.

use std::path::Path;
use std::sync::Arc;

use quorate_node::codec::MemberContext;
use quorate_node::startup::StartPlan;
use quorate_raft::MemberKind;

use super::rebuilder::{Rebuilder, recover_from_directory};
use super::{Job, Launcher, Managed, Origin, blocking, random_member_id};
use crate::archive::ArchiveConfig;
use crate::config::{Config, Host, Start};
use crate::error::{MEMBERS_SETTING, StartError};
use crate::machine::Machine;
use crate::recovery::{Application, Intent, LocalMember, PlannedRecovery, RecoveryError};
use crate::replica::Replica;
use crate::setup::Setup;
use crate::storage;
use crate::threads::{Backend, random};
use crate::transport::inquiry::cluster_of_peers;

impl Managed {
    /// Initializes this member's data directory for a new cluster, using the contents of the state machine in `setup`
    /// as the initial state. This method blocks until the state is written.
    ///
    /// Call it before the first [`Self::start`], and only on the member whose name sorts first, not counting witnesses
    /// and standbys. The other members start with empty data directories, in any order, and receive a copy.
    /// This member starts its node only after all of them have answered.
    ///
    /// Run the import as a one-time step, and not whenever the data directory is empty. A member that has lost its disk
    /// would otherwise import the outdated database again, and wait for an operator instead of rejoining.
    ///
    /// # Errors
    /// Returns the same errors as [`Setup::bootstrap`]. Also fails on any other member, on a `LocalNetwork`, and if
    /// a listed member is already running in a cluster.
    pub fn bootstrap<M: Machine>(&self, setup: Setup<M>) -> Result<(), StartError> {
        if self.shared.local.get().is_some() {
            let problem = "cannot bootstrap a member on a `LocalNetwork` with initial data";
            return Err(StartError::config("state", problem));
        }
        // Each call creates its own cluster, so calls on two members would cause split brain.
        let wanted = self.wanted();
        let first = &wanted.first_full_member().name;
        if *first != self.shared.name {
            let problem = format!(
                "only member {first:?} can import the cluster's initial data; run the import there, and \
                 start this member with an empty data directory"
            );
            return Err(StartError::config("state", problem));
        }

        let library = Library {
            managed: self,
            config: &setup.config,
            machine: (),
        };
        let config = library.single_member_config()?;
        // A directory that is in use gets the same error as in an unmanaged cluster.
        if !storage::is_used(&config.data_dir) {
            self.refuse_running_cluster(&config)?;
        }
        Setup { config, ..setup }.bootstrap()
    }

    /// Examines the members and the continuous backup, and plans a [recovery](crate::recovery). Changes nothing.
    ///
    /// Pass the same `config` and `machine` as to [`Self::start`]. Call it on the machine of a member, in any process
    /// that can write to the member's data directory. The member may be stopped.
    ///
    /// # Errors
    /// Returns [`RecoveryError::NoPlan`] if no recovery is needed, or if the operator must choose a source with
    /// [`Intent::Keep`]. See also [`LocalMember::survey_for_plan`].
    pub async fn plan_recovery<M: Machine>(
        &self,
        config: &Config,
        machine: impl Fn() -> M + Send + Sync + 'static,
        intent: &Intent,
    ) -> Result<PlannedRecovery, RecoveryError> {
        let rebuilder = self.rebuilder(config, machine)?;
        let application = Application {
            build: rebuilder.builder(),
            restore: Arc::new(move |rebuild, into| rebuilder.restore_planned(rebuild, into)),
        };
        PlannedRecovery::of_application(LocalMember::managed(self, config), application, intent).await
    }

    /// Returns the steps of a recovery that need the state machine. Pass the same arguments as to [`Self::start`].
    #[doc(hidden)]
    pub fn rebuilder<M: Machine>(
        &self,
        config: &Config,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Rebuilder<M>, StartError> {
        let library = Library {
            managed: self,
            config,
            machine: (),
        };
        Ok(Rebuilder::new(library.single_member_config()?, machine))
    }

    /// The importing member is the only voter of its new cluster, so it would accept writes next to an existing one.
    fn refuse_running_cluster(&self, config: &Config) -> Result<(), StartError> {
        let wanted = self.wanted();
        let others = wanted.members().iter().filter(|it| it.name != self.shared.name);
        // The inquiry uses only the addresses, so the IDs are placeholders.
        let peers = (1_u64..).zip(others.map(|it| it.address.clone()));
        let Some(cluster) = cluster_of_peers(&config.clone().peers(peers)) else {
            return Ok(());
        };
        let problem = format!(
            "the other members are already running cluster {cluster}, and an import would create a second \
             cluster; start this member without the import to receive a copy of their data"
        );
        Err(StartError::config("state", problem))
    }
}

/// The launcher of an application with its own state machine.
pub(super) struct Library<'a, F> {
    pub(super) managed: &'a Managed,
    pub(super) config: &'a Config,
    pub(super) machine: F,
}

impl<F> Library<'_, F> {
    /// The settings with the listed address, and without any members.
    fn config(&self) -> Result<Config, StartError> {
        let mut config = self.config.clone();
        let name = &self.managed.shared.name;
        config.listen = config.listen.or(self.address());
        let has_peer_port =
            config.listen.is_some() || config.listener.is_some() || !config.listeners.is_empty();
        if !has_peer_port {
            let problem = format!(
                "member {name:?} is not listed as a cluster member; add it to the list or set \
                    `Config::listen`"
            );
            return Err(StartError::config(MEMBERS_SETTING, problem));
        }

        config.peers.clear();
        config.names.clear();
        config.witnesses.clear();
        self.managed.configure(&mut config);
        config.gate = self.managed.active_gate().cloned();
        // The real cluster ID is random, so clients identify the cluster by the configured one.
        config.cluster_alias = Some(config.cluster);
        Ok(config)
    }

    /// The settings of a new cluster with random IDs, whose only member is this one.
    fn single_member_config(&self) -> Result<Config, StartError> {
        let node = random_member_id()?;
        let peers = self.address().map(|address| (node.0, address));
        let mut config = self.config()?.peers(peers).cluster(random()?);
        config.node = node;
        config.start = Start::Bootstrap;
        config.names.insert(node, self.managed.shared.name.clone());
        Ok(config)
    }

    fn address(&self) -> Option<String> {
        let wanted = self.managed.wanted();
        let listed = wanted.named(&self.managed.shared.name)?;
        Some(listed.address.clone())
    }
}

impl<M: Machine, F: Fn() -> M + Clone + Send + 'static> Launcher for Library<'_, F> {
    type Node = Replica<M>;
    type Error = StartError;
    const HOST: Host = Host::Library;

    async fn prepare(&mut self) -> Result<Config, StartError> {
        self.config()
    }

    fn archive(&self) -> Option<ArchiveConfig> {
        self.config.archive.clone()
    }

    async fn launch(&mut self, plan: StartPlan) -> Result<Replica<M>, StartError> {
        let mut config = self.config()?;
        apply_plan(&mut config, plan);
        let machine = self.machine.clone();
        let local = self.managed.shared.local.get().cloned();
        let backend = local.map_or(Backend::Directory, Backend::Process);
        let replica = blocking(move || Replica::start_at(config, machine(), backend)).await?;
        self.managed.start_reconciler(&replica, None);
        self.managed.gate().attach(&replica, None);
        Ok(replica)
    }

    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, StartError> {
        if self.managed.shared.local.get().is_some() {
            return Err(StartError::config(
                "recovery",
                "not supported on a `LocalNetwork`",
            ));
        }

        let machine = self.machine.clone();
        let alone = self.single_member_config()?.data_dir(into);
        Ok(Box::new(move || match origin {
            Origin::Backup(archive, progress) => Ok(archive.restore_latest(&alone, machine, &progress)?),
            Origin::OldData {
                from,
                revision_floor,
                context: _,
            } => recover_from_directory(&alone, machine(), &from, revision_floor),
        }))
    }

    fn cause(error: &StartError) -> Option<&StartError> {
        Some(error)
    }
}

/// Copies the decisions of `plan` into `config`.
fn apply_plan(config: &mut Config, plan: StartPlan) {
    config.cluster = plan.cluster;
    config.node = plan.node;
    config.start = plan.start;
    config.startup_hold = plan.hold;
    let Some(members) = plan.members else { return };
    for node in members.members() {
        let info = members.info(node);
        let MemberContext { name, addresses } = MemberContext::of(&info);
        if let Some(address) = addresses.into_iter().next() {
            config.peers.insert(node, address);
        }
        config.names.insert(node, name);
        if info.kind == MemberKind::Witness {
            config.witnesses.insert(node);
        }
    }
}
