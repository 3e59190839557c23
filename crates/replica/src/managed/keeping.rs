//! The task that runs the [`Keeper`] of a node, and carries out its decisions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Action, Answers, Keeper, ROUND, Recovery, State};
use quorate_raft::{MemberInfo, MemberKind, NodeId, Precondition, Status, Target};
use tokio::sync::{oneshot, watch};

use super::aside::Directory;
use super::{Fate, Shared, blocking};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::driver::DriverInput;
use crate::error::Stopped;
use crate::health::Board;
use crate::machine::Machine;
use crate::threads::{Inbox, Operator, StopSignal};
use crate::transport::{Questioner, Requests};

/// The parts of a node that its keeper needs. They do not keep the node running.
pub(super) struct Keeping<M: Machine> {
    pub(super) shared: Arc<Shared>,
    pub(super) directory: Directory,
    pub(super) cluster: ClusterId,
    pub(super) keeper: Keeper,
    pub(super) questioner: Questioner,
    pub(super) status: watch::Receiver<Arc<Status>>,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) stop_signal: Arc<StopSignal<M>>,
    pub(super) health: Arc<Board>,
    pub(super) requests: Option<Arc<Requests>>,
}

impl<M: Machine> Keeping<M> {
    /// Runs until the node stops.
    pub(super) async fn run(mut self) {
        let (origin, mut has_old_data) = (Instant::now(), true);
        let said = LogThrottle::once_in(Duration::from_secs(60));
        if !std::mem::take(&mut *self.shared.is_placed.lock()) {
            let status = self.status();
            self.act(
                Keeper::after_restart(&status),
                &status,
                &Answers::default(),
                &said,
            );
        }
        while self.stop_signal.reason().is_none() {
            let wanted = self.shared.list.refreshed().await;
            let questions = self.keeper.questions(&self.status(), &wanted, origin.elapsed());
            let answers = self.questioner.ask(questions).await;
            // The node may have stopped meanwhile, and its directory may belong to the next one.
            let Some(status) = self.stop_signal.reason().is_none().then(|| self.status()) else {
                return;
            };
            let moved = self.keeper.moved().clone();
            let action = self.keeper.decide(&status, &wanted, &answers, origin.elapsed());
            if let Some(requests) = self.requests.as_ref().filter(|_| *self.keeper.moved() != moved) {
                requests.set_moved(self.keeper.moved());
            }
            let finding = self.keeper.finding(&status, &wanted, origin.elapsed());
            self.health.set("list", Vec::from_iter(finding));
            self.act(action, &status, &answers, &said);
            if has_old_data && Keeper::is_established(&status) {
                has_old_data = false;
                self.forget().await;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    fn act(&self, action: Option<Action>, status: &Status, answers: &Answers, said: &LogThrottle<String>) {
        match action {
            Some(Action::Change(target)) => self.change(status, target, said),
            Some(Action::GiveUp(reason)) => self.stop(Fate::Outdated, reason),
            Some(Action::Abandon) => self.stop(Fate::Abandoned, ABANDONED),
            Some(Action::Recover) => self.stop(Fate::Survivor, "it is named as the survivor of its cluster"),
            Some(Action::Halted) => {
                let advice = self.advice(status, answers);
                if said.is_due(advice.clone(), Instant::now()) {
                    tracing::warn!("too few members answer, so the cluster has stopped. {advice}");
                }
            }
            None => {}
        }
    }

    fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// Asks for a change. If it does not begin, the next round asks again.
    fn change(&self, status: &Status, target: Target, said: &LogThrottle<String>) {
        let (members, wanted) = (&status.configuration, target.info());
        let named =
            |node: NodeId, info: &MemberInfo| format!("{} ({:016x})", MemberContext::of(info).name, node.0);
        let joining = wanted.iter().filter(|(node, _)| !members.is_member(**node));
        let joining = Vec::from_iter(joining.map(|(node, info)| named(*node, info))).join(", ");
        let leaving = members
            .members()
            .into_iter()
            .filter(|node| !wanted.contains_key(node));
        let leaving = Vec::from_iter(leaving.map(|node| named(node, &members.info(node)))).join(", ");
        if said.is_due(target.to_string(), Instant::now()) {
            tracing::info!(%joining, %leaving, "changes the members to follow the list");
        }
        self.inbox.submit(DriverInput::Reconfigure {
            target,
            precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
            operator: Operator(oneshot::channel().0),
        });
    }

    fn stop(&self, fate: Fate, reason: &str) {
        *self.shared.fate.lock() = Some(fate);
        self.stop_signal.seal(Stopped::Removed(reason.into()));
    }

    /// What the operator of a halted member can do.
    fn advice(&self, status: &Status, answers: &Answers) -> String {
        let is_foreign =
            |state: &State| matches!(state, State::Member(it) if it.cluster != self.cluster && it.has_leader);
        let wanted = self.shared.list.get();
        let line = Recovery::new(&self.shared.name, self.cluster, status.last);
        if answers.0.values().any(|standing| is_foreign(&standing.state)) {
            "A listed member runs another cluster, and the data of both is kept. Look at the keys of each before you choose: \
             this member may have the only copy of the real data. Then stop the members of the cluster that you do not want, \
             and move their directories away"
                .to_owned()
        } else if status.configuration.kind(status.id) == MemberKind::Witness {
            "Start the missing members. If no member has the data any more, restore a backup: this one is a witness".to_owned()
        } else if let Some(other) = wanted
            .recovery()
            .filter(|it| it.survivor == line.survivor && **it != line)
        {
            format!("The line `{other}` has no effect, because this member's line is `{line}`")
        } else {
            format!(
                "Start the missing members. Only if their data is lost for good, add one line to the list of members on all \
                 machines. Each remaining member logs its own: take the one with the highest term (after the @), and then \
                 the highest index. Writes that only the lost members had are then gone. This member's line is `{line}`"
            )
        }
    }

    async fn forget(&self) {
        let (directory, cluster) = (self.directory.clone(), self.cluster);
        let own = *self.shared.examined.lock();
        if let Err(error) = blocking(move || directory.forget(cluster, own)).await {
            let directory = self.directory.0.display();
            tracing::warn!(%error, "cannot delete the old data in {directory}/set-aside, which is no longer needed");
        }
    }
}

const ABANDONED: &str = "its log is empty, and no leader can fill it";
