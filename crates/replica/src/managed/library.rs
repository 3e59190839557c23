//! The launcher of an application that embeds the library.

use std::path::Path;

use quorate_node::managed::Assignment;
use quorate_raft::{MemberKind, NodeId};

use super::{Job, Launcher, Managed, Origin, blocking};
use crate::PeerCredentials;
use crate::backup::{Succession, read_stopped};
use crate::codec::MemberContext;
use crate::config::{Config, Start};
use crate::error::{MEMBERS_SETTING, RECOVERY_SETTING, StartError};
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage;
use crate::threads::{Backend, random};

/// The launcher of a program with its own machine.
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
        if config.listen.is_none() && config.listener.is_none() && config.listeners.is_empty() {
            let setting = MEMBERS_SETTING;
            let problem = format!(
                "member {name:?} is not listed as a cluster member; add it to the list or set \
                    `Config::listen`"
            );
            return Err(StartError::Config { setting, problem });
        }
        (config.peers, config.names, config.witnesses) = Default::default();
        config.is_managed = true;
        config.cluster_alias = Some(config.cluster);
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

    async fn launch(
        &mut self,
        assignment: Option<(Assignment, Start)>,
    ) -> Result<Option<Replica<M>>, StartError> {
        let mut config = self.config()?;
        let machine = self.machine.clone();
        let local = self.managed.shared.local.get().cloned();
        if let Some((assignment, start)) = assignment {
            apply_assignment(&mut config, &assignment, start);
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
            config.cluster = owner.cluster;
            config.node = owner.node;
            config.start = Start::Join;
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
        let node = NodeId(random()?.max(1));
        let machine = self.machine.clone();
        let peers = self.address().map(|address| (node.0, address));
        let mut alone = self.config()?.peers(peers).data_dir(into).cluster(random()?);
        alone.node = node;
        alone.start = Start::Bootstrap;
        alone.names.insert(node, self.managed.shared.name.clone());
        Ok(Box::new(move || match origin {
            Origin::Backup(archive, progress) => Ok(archive.restore_latest(&alone, machine, &progress)?),
            Origin::OldData { from, predecessor } => {
                let mut machine = alone.for_replay(machine());
                let _copy = crate::store::open_copy(&mut machine, &from, &alone.data_dir)?;
                let old = read_stopped(&from, machine)?;
                let staging = alone.stage()?;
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
fn apply_assignment(config: &mut Config, assignment: &Assignment, start: Start) {
    config.cluster = assignment.cluster;
    config.node = assignment.node;
    config.start = start;
    for node in assignment.members.members() {
        let info = assignment.members.info(node);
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
