//! The rounds of a running node.

use super::*;

impl Lifecycle {
    /// Registers a started node, which needs `least_free` bytes of disk. Returns a reason if it must stop at once.
    pub fn on_started(
        &mut self,
        (cluster, status): (ClusterId, &Status),
        progress: ProgressFile,
        election_timeout: Duration,
        least_free: u64,
    ) -> Option<&'static str> {
        let is_new = matches!(self.state, State::Assigned(_));
        let assigned = if let State::Assigned(assigned) = &mut self.state {
            std::mem::take(assigned)
        } else {
            Assigned::default()
        };
        self.state = State::Running(Box::new(Running {
            cluster,
            reconciler: Reconciler::new(&self.name, cluster, election_timeout).joined_at(assigned.joined_at),
            progress,
            old_data: OldData::new(Arc::clone(&self.directory), cluster, least_free)
                .with_superseded(assigned.superseded),
            is_held: false,
        }));
        // The known survivor concerned the previous data, and must not hold back the new node.
        self.recovery.survivor = None;
        // A node that was stopped before it received a configuration knows no peer that it could reply to.
        (!is_new && status.configuration.is_unknown()).then(|| match status.last.index.0 {
            0 => self.abandon(status),
            _ => self.stop(
                UnusableData::Outdated,
                "this member was previously shut down before it received the cluster membership",
            ),
        })
    }

    /// Begins a round of a running node. Returns the addresses to ask.
    pub fn reconciler_questions(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        let State::Running(running) = &mut self.state else {
            return Vec::new();
        };
        let mut asked = running.reconciler.questions(status, wanted, now);
        if running.old_data.needs_answers(status) || self.recovery.pending(running.cluster, wanted).is_some()
        {
            asked.extend(wanted.members().iter().map(|member| member.address.clone()));
            asked.sort();
            asked.dedup();
        }
        asked
    }

    /// Ends a round of a running node, with the status after it.
    pub fn reconcile(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Actions {
        let mut actions = Actions::default();
        let State::Running(running) = &mut self.state else {
            return actions;
        };
        let action = match self.recovery.stage(&self.name, running.cluster, wanted, answers) {
            RecoveryStage::NotStarted => running.reconciler.decide(status, wanted, answers, now),
            RecoveryStage::Unknown | RecoveryStage::Done => {
                running.is_held = true;
                actions.stop = Some(
                    "the member named in the `recover` line of the members file may have bootstrapped a \
                     new cluster",
                );
                return actions;
            }
        };
        actions.findings = running.reconciler.findings(status, wanted, answers, now);
        running.old_data.end_round(status, answers, &mut actions);
        match action {
            None => {}
            Some(Action::Change(target)) => actions.change = Some(target),
            Some(Action::Halted) => actions.halted = Some(running.reconciler.advice(status, wanted, answers)),
            Some(Action::GiveUp(reason)) => {
                actions.give_up = Some(reason);
                actions.stop = Some(self.stop(UnusableData::Outdated, reason.message()));
            }
            Some(Action::Abandon) => actions.stop = Some(self.abandon(status)),
            Some(Action::Recover) => {
                let line = Recovery::new(&self.name, running.cluster, status.last);
                actions.stop = Some(self.stop(
                    UnusableData::Survivor(line),
                    "the `recover` line in the members file selects this member to recover the cluster",
                ));
            }
        }
        actions
    }

    /// Takes back the [work](Actions::examination) that the running node has handed out.
    pub fn on_examined(&mut self, examination: Examination) {
        if let State::Running(running) = &mut self.state {
            running.old_data.on_examined(examination);
        }
    }

    /// The reconciler of the running node.
    #[must_use]
    pub fn reconciler(&self) -> Option<&Reconciler> {
        let State::Running(running) = &self.state else {
            return None;
        };
        Some(&running.reconciler)
    }

    /// True if a node that has stopped by itself is to be followed by another.
    pub fn comes_back(&mut self, stop: Stop, wanted: &Wanted) -> bool {
        let State::Running(running) = &self.state else {
            return false;
        };
        if let Stop::Recovered(address) = stop {
            self.recovery.survivor = Some((running.cluster, address));
            return true;
        }
        let needs_id =
            wanted.named(&self.name).is_some() && (stop == Stop::Removed || running.progress.is_retired());
        if needs_id && !running.is_held {
            self.unusable.get_or_insert(UnusableData::Outdated);
        }
        // Even a member that is no longer listed may have to vote until it is removed.
        needs_id || running.is_held
    }

    pub(super) fn abandon(&mut self, status: &Status) -> &'static str {
        let (node, last) = (status.id, status.last);
        assert!(last.index.0 == 0, "{node} would delete a log up to {last}");
        self.stop(
            UnusableData::Abandoned,
            "this member's Raft log is empty, and no leader can replicate to it",
        )
    }

    pub(super) fn stop(&mut self, unusable: UnusableData, reason: &'static str) -> &'static str {
        self.unusable = Some(unusable);
        reason
    }
}

/// The reason why a node has stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// [`Actions::stop`] has stopped it, or the cluster has removed it.
    Removed,
    /// The survivor of its cluster has answered at this address.
    Recovered(String),
    /// It has failed, or its directory was retired.
    Failed,
}

/// The result of a running member's round.
#[derive(Debug, Default)]
pub struct Actions {
    /// The membership change to propose, on the condition that the present members are still those of the status.
    pub change: Option<Target>,
    /// The reason to stop the node.
    pub stop: Option<&'static str>,
    /// Set together with `stop` if the member gives up its member ID.
    pub give_up: Option<GiveUpReason>,
    /// The advice for the log, if the cluster has lost its majority.
    pub halted: Option<String>,
    /// The findings for health.
    pub findings: Vec<Finding>,
    /// The work on the old data, for a thread that may hang. [`Lifecycle::on_examined`] takes it back.
    pub examination: Option<Examination>,
    /// True if old data was deleted in this round.
    pub has_deleted: bool,
    /// The error with which old data could not be deleted.
    pub not_deleted: Option<StorageError>,
}
