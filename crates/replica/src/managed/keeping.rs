//! The task that runs the [`Keeper`] of a node, and carries out its decisions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Action, Keeper, ROUND};
use quorate_raft::{MemberInfo, NodeId, Precondition, Status, Target};
use tokio::sync::{oneshot, watch};

use super::aside::Directory;
use super::{Fate, Shared, blocking};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::driver::DriverInput;
use crate::error::Stopped;
use crate::machine::Machine;
use crate::threads::{Inbox, Operator, StopSignal};
use crate::transport::Questioner;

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
}

impl<M: Machine> Keeping<M> {
    /// Runs until the node stops.
    pub(super) async fn run(mut self) {
        let (origin, mut has_old_data) = (Instant::now(), true);
        let said = LogThrottle::once_in(Duration::from_secs(60));
        if !std::mem::take(&mut *self.shared.is_placed.lock()) {
            let status = self.status();
            self.act(Keeper::after_restart(&status), &status, &said);
        }
        while self.stop_signal.reason().is_none() {
            let wanted = self.shared.list.refreshed().await;
            let questions = self.keeper.questions(&self.status(), &wanted, origin.elapsed());
            let answers = self.questioner.ask(questions).await;
            // The node may have stopped meanwhile, and its directory may belong to the next one.
            let Some(status) = self.stop_signal.reason().is_none().then(|| self.status()) else {
                return;
            };
            let action = self.keeper.decide(&status, &wanted, &answers, origin.elapsed());
            self.act(action, &status, &said);
            if has_old_data && Keeper::is_established(&status) {
                has_old_data = false;
                self.forget().await;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    fn act(&self, action: Option<Action>, status: &Status, said: &LogThrottle<String>) {
        match action {
            Some(Action::Change(target)) => self.change(status, target, said),
            Some(Action::GiveUp(reason)) => self.stop(Fate::Outdated, reason),
            Some(Action::Abandon) => self.stop(Fate::Abandoned, ABANDONED),
            Some(Action::Halted) => self.report_halt(status, said),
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
            tracing::info!(%joining, %leaving, "changes the members to follow the list; a member without its data joins anew");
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

    fn report_halt(&self, status: &Status, said: &LogThrottle<String>) {
        let (name, cluster) = (&self.shared.name, self.cluster);
        if said.is_due(String::new(), Instant::now()) {
            tracing::error!(
                term = status.last.term.0,
                entry = status.last.index.0,
                "a majority of the members has lost its data, so the cluster has stopped. If that data cannot be put back, \
                 choose the member with the highest term and entry in this message. If it is this one, add the line \
                 `recover {name} {cluster}` to the list of members of all. Writes that only the lost members had are then gone"
            );
        }
    }

    async fn forget(&self) {
        let (directory, cluster) = (self.directory.clone(), self.cluster);
        if let Err(error) = blocking(move || directory.forget(cluster)).await {
            let directory = self.directory.0.display();
            tracing::warn!(%error, "cannot delete the old data in {directory}/set-aside, which is no longer needed");
        }
    }
}

const ABANDONED: &str = "its log is empty, and no leader can fill it";
