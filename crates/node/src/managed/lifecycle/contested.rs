//! Runs the [`Startup`] of a managed process with intact data, and waits while it reports a conflict.
//!
//! Such data is *contested*. The process polls the addresses in its members file in *rounds*, and reports no status of
//! its own, so no leader replaces it. A disaster recovery resolves the conflict, and then resets the lifecycle.
//!
//! Nothing here moves or deletes data.

use super::{Inputs, Lifecycle, Next, State};
use crate::codec::frame::ClusterId;
use crate::managed::Answers;
use crate::startup::{Conflict, Decision, Ids, PeerAnswer, Round, StartPlan, Startup, is_undecided};
use crate::storage::StorageError;

/// The state of a process whose data may be contested.
pub(super) struct Contested {
    cluster: ClusterId,
    pub(super) startup: Startup,
}

impl Lifecycle {
    /// Decides about the usable data of `cluster`. Returns `None` if rounds must follow.
    pub(super) fn begin_startup(&mut self, cluster: ClusterId) -> Result<Option<Next>, StorageError> {
        let Some(mut startup) = Startup::inspect(Ids::Stored, Some(self.directory.disk()))? else {
            return Ok(Some(Next::Diagnose));
        };
        if let Some(read_backup) = &self.backup_reader
            && let Some(question) = startup.begin_backup_check()
        {
            startup.on_backup(question.ask(read_backup));
        }
        if let Ok(Some(Decision::Start(plan))) = startup.decide(&Round::default()) {
            return Ok(Some(Next::Open(plan)));
        }
        self.state = State::Contested(Box::new(Contested { cluster, startup }));
        Ok(None)
    }

    /// Returns the cluster of the local data, if the process waits because a recovery has replaced that cluster. The
    /// caller tells the cluster's other members when they connect.
    #[must_use]
    pub fn replaced_cluster(&self) -> Option<ClusterId> {
        let State::Contested(contested) = &self.state else {
            return None;
        };
        let is_replaced = matches!(contested.startup.conflict(), Some(Conflict::Replaced(_)));
        is_replaced.then_some(contested.cluster)
    }

    /// True if the directory still belongs to the member in `plan`. The caller checks this just before it executes
    /// [`Next::Open`], because reading the backup or waiting for peers takes time. In an empty directory, the node
    /// would start under an ID whose votes it has forgotten.
    #[must_use]
    pub fn has_data_for(&self, plan: &StartPlan) -> bool {
        let owner = self.directory.owner();
        owner.is_some_and(|owner| (owner.cluster, owner.node) == (plan.cluster, plan.node))
    }

    pub(super) fn decide_contested(
        &mut self,
        inputs: &Inputs,
        answers: &Answers,
    ) -> Result<Option<Next>, StorageError> {
        let wanted = &inputs.wanted;
        let State::Contested(contested) = &mut self.state else {
            unreachable!("the caller has matched the state");
        };
        let cluster = contested.cluster;
        let disk = self.directory.disk();
        // An operator has put other data into the directory, or has emptied it so that the member rejoins.
        let is_replaced = self
            .directory
            .owner()
            .is_none_or(|owner| owner.cluster != cluster);
        let is_decided = contested.startup.conflict() == Some(&Conflict::Mounted(cluster))
            && !is_undecided(disk.as_ref(), cluster);
        if is_replaced || is_decided {
            return Ok(Some(Next::Retry));
        }

        let others = wanted.members().iter().filter(|listed| listed.name != self.name);
        let peers = others.map(|listed| PeerAnswer {
            name: &listed.name,
            data: answers.data_at(&listed.address),
            introduction: None,
        });
        let round = Round {
            peers: peers.collect(),
            is_complete: true,
        };
        if let Ok(Some(Decision::Start(plan))) = contested.startup.decide(&round) {
            self.directory.mark_decided(cluster)?;
            return Ok(Some(Next::Open(plan)));
        }

        Ok(None)
    }
}
