//! Runs the [`Startup`] of a managed process with intact data, and waits while it reports a conflict.
//!
//! Such data is *contested*. The process polls the addresses in its members file in *rounds*, and reports no status of
//! its own, so no leader replaces it. A disaster recovery resolves the conflict, and then resets the lifecycle.
//!
//! Nothing here moves or deletes data.

use std::time::Duration;

use super::{Inputs, Lifecycle, Next, State};
use crate::codec::frame::ClusterId;
use crate::managed::Answers;
use crate::startup::{
    BackupQuestion, Conflict, Decision, IdOrigin, Ids, PeerAnswer, Round, StartPlan, Startup, is_undecided,
};
use crate::storage::StorageError;

/// The state of a process whose data may be contested.
pub(super) struct Contested {
    cluster: ClusterId,
    pub(super) startup: Startup,
    /// The time of the last read of the backup, or of the first round.
    checked_at: Option<Duration>,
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
            return Ok(self.open_unless_recovered(plan));
        }
        self.state = State::Contested(Box::new(Contested {
            cluster,
            startup,
            checked_at: None,
        }));
        Ok(None)
    }

    /// Returns `None` and begins to wait if a peer has replaced the cluster in a recovery. The node could otherwise
    /// give the old cluster a quorum next to the new one.
    fn open_unless_recovered(&mut self, plan: StartPlan) -> Option<Next> {
        if self.refused_by(plan.cluster).is_some() {
            self.state = State::Refused(Box::new(plan));
            return None;
        }
        Some(Next::Open(plan))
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
            return Ok(self.open_unless_recovered(plan));
        }

        // An operator may have deleted the newer lineage. A failed read does not show that. An automatic restore is
        // also recorded in this cluster's own lineage, so that wait ends only with an empty or new backup location.
        let checked_at = contested.checked_at.get_or_insert(inputs.now);
        let is_recheck_due = inputs.now >= *checked_at + BACKUP_RECHECK_INTERVAL;
        if is_recheck_due
            && let Some(Conflict::Succeeded(_)) = contested.startup.conflict()
            && let Some(read_backup) = &self.backup_reader
        {
            *checked_at = inputs.now;
            let evidence = BackupQuestion::about(disk, cluster, IdOrigin::Random).try_ask(read_backup);
            if evidence.is_ok_and(|evidence| !evidence.has_successor()) {
                return Ok(Some(Next::Retry));
            }
        }
        Ok(None)
    }
}

/// How often a backup that blocks this member is read again. This is longer than a read may take.
const BACKUP_RECHECK_INTERVAL: Duration = Duration::from_secs(20);
