//! The task that reconciles the membership with the list of wanted members while a node runs.
//!
//! In each round it asks other processes for their status, and carries out the actions that `Lifecycle` returns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_connections::LogThrottle;
use quorate_node::managed::{Actions, Examination, Lifecycle, ProcessStatus, ROUND, is_whole};
use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::{MemberInfo, NodeId, Precondition, Status, Target};
use tokio::sync::{oneshot, watch};

use super::{Managed, Shared, blocking};
use crate::PeerCredentials;
use crate::codec::MemberContext;
use crate::driver::DriverInput;
use crate::error::Stopped;
use crate::health::Board;
use crate::local::Answering;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage::Snapshots;
use crate::threads::{Inbox, Operator, StopSignal};
use crate::transport::{Listed, Questioner, Requests};

/// The parts of a node that its rounds need. They do not keep the node running.
struct ReconcilerTask<M: Machine> {
    shared: Arc<Shared>,
    status: watch::Receiver<Arc<Status>>,
    snapshots: Snapshots,
    inbox: Arc<Inbox<M>>,
    stop_signal: Arc<StopSignal<M>>,
    health: Arc<Board>,
    requests: Option<Arc<Requests>>,
    /// True if no damaged record is known. Cached each round, because the loop's thread must not wait for the segments.
    /// A member that has rejoined asks for it, to decide whether its old data is still needed.
    is_whole: Arc<AtomicBool>,
    log_throttle: LogThrottle<String>,
}

impl Managed {
    /// Reconciles the membership with the list for as long as this node runs.
    #[doc(hidden)]
    pub fn start_reconciler<M: Machine>(&self, replica: &Replica<M>, tls: impl Into<PeerCredentials>) {
        let node = &replica.shared;
        let mut slot = self.shared.lifecycle.lock();
        node.list.get_or_init(|| Arc::clone(&self.shared.list));
        let Some((lifecycle, examined)) = slot.as_mut() else {
            return;
        };
        if node.directory.as_ref().map(|it| it.id()) != *examined {
            let why = "the data volume was mounted while the node was starting";
            return node.stop_signal.seal(Stopped::DirectoryReplaced(why.into()));
        }
        let cluster = node.cluster;
        let status = Arc::clone(&node.status.borrow());
        if let Some(reason) = lifecycle.on_started(
            (cluster, &status),
            node.progress(),
            node.election_timeout,
            node.least_free,
        ) {
            return node.stop_signal.seal(Stopped::Removed(reason.into()));
        }
        let task = ReconcilerTask {
            shared: Arc::clone(&self.shared),
            status: node.status.clone(),
            snapshots: node.snapshots(),
            inbox: Arc::clone(&node.inbox),
            stop_signal: Arc::clone(&node.stop_signal),
            health: Arc::clone(&node.health),
            requests: node.requests.clone(),
            is_whole: Arc::default(),
            log_throttle: LogThrottle::once_in(LOG_PERIOD),
        };
        let shared = Arc::clone(&self.shared);
        let same = Arc::clone(&self.shared);
        let status = node.status.clone();
        let is_whole = Arc::clone(&task.is_whole);
        let process_status = move || {
            let wanted = shared.list.get();
            let is_whole = is_whole.load(Ordering::Relaxed);
            ProcessStatus::of_member(&shared.name, cluster, &status.borrow(), &wanted, is_whole)
        };
        if let Some(requests) = &node.requests {
            let process_status = process_status.clone();
            requests.set_listed(Listed {
                process_status: Box::new(move || process_status().encode()),
                addresses: Box::new(move || {
                    same.list
                        .get()
                        .members()
                        .iter()
                        .map(|it| it.address.clone())
                        .collect()
                }),
            });
        }
        let answering: Arc<Answering> = Arc::new(move || Some(process_status()));
        let local = self
            .shared
            .local
            .get()
            .inspect(|it| it.answer(Some(node.node), &answering));
        let rounds = Arc::new(task).run(Questioner::new(tls.into(), local.cloned()));
        tokio::spawn(async move { (rounds.await, drop(answering)) });
    }
}

impl<M: Machine> ReconcilerTask<M> {
    /// Runs until the node stops.
    async fn run(self: Arc<Self>, questioner: Questioner) -> Option<()> {
        let origin = Instant::now();
        let mut moved = Default::default();
        loop {
            let wanted = self.shared.list.refreshed().await;
            let same = Arc::clone(&wanted);
            let questions = self.with_lifecycle(move |_, it, status| {
                it.reconciler_questions(status, &same, origin.elapsed())
            });
            let answers = questioner.ask(questions.await?).await;
            let kept = self.with_lifecycle(move |own, it, status| {
                own.is_whole.store(is_whole(&own.snapshots), Ordering::Relaxed);
                own.carry_out(it.reconcile(status, &wanted, &answers, origin.elapsed()), status);
                it.reconciler().map(|reconciler| reconciler.moved().clone())
            });
            let found = kept.await??;
            // Members that have moved are dialed at their new addresses, because recording those needs a leader.
            if found != moved {
                moved = found;
                self.requests.iter().for_each(|it| it.set_moved(&moved));
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// Calls the lifecycle on a thread that may wait for a disk, unless the node has stopped.
    async fn with_lifecycle<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&Arc<Self>, &mut Lifecycle, &Status) -> T + Send + 'static,
    ) -> Option<T> {
        let own = Arc::clone(self);
        let called = blocking(move || {
            let mut slot = own.shared.lifecycle.lock();
            let (lifecycle, _) = slot.as_mut().filter(|_| own.stop_signal.reason().is_none())?;
            let status = Arc::clone(&own.status.borrow());
            Some(call(&own, lifecycle, &status))
        });
        called.await
    }

    /// Runs one step of the check whether old data can be deleted. The step has its own thread, so that it delays
    /// neither a round nor the node's shutdown.
    fn examine(self: &Arc<Self>, mut examination: Examination) {
        let own = Arc::clone(self);
        let work = move || {
            let status = Arc::clone(&own.status.borrow());
            examination.step(&status, &own.snapshots);
            let mut slot = own.shared.lifecycle.lock();
            if let Some((lifecycle, _)) = slot.as_mut().filter(|_| own.stop_signal.reason().is_none()) {
                lifecycle.on_examined(examination);
            }
        };
        // Without a thread the old data stays until the next start, and health says so.
        let _ = std::thread::Builder::new()
            .name("quorate-old".to_owned())
            .spawn(work);
    }

    fn carry_out(self: &Arc<Self>, actions: Actions, status: &Status) {
        if let Some(examination) = actions.examination {
            self.examine(examination);
        }
        self.health.set("list", actions.findings);
        let halted = actions.halted.map(|advice| {
            format!("the cluster is unavailable because a quorum of members is not reachable. {advice}")
        });
        let not_deleted = actions.not_deleted.map(|error| {
            format!(
                "failed to delete obsolete data in the data directory's `set-aside` \
                subdirectory: {error}"
            )
        });
        for warning in halted.into_iter().chain(not_deleted) {
            if self.log_throttle.is_due(warning.clone(), Instant::now()) {
                tracing::warn!("{warning}");
            }
        }
        if actions.has_deleted {
            tracing::info!(
                "deleted this member's obsolete data from the data directory's `set-aside` subdirectory; \
                 any data from other clusters was kept"
            );
        }
        if let Some(target) = actions.change {
            self.change(status, target);
        }
        if let Some(reason) = actions.stop {
            self.stop_signal.seal(Stopped::Removed(reason.into()));
        }
    }

    /// Asks for a change. If it does not begin, the next round asks again.
    fn change(&self, status: &Status, target: Target) {
        let members = &status.configuration;
        let wanted = target.info();
        let named =
            |node: NodeId, info: &MemberInfo| format!("{:?} ({:016x})", MemberContext::of(info).name, node.0);
        let joining = wanted
            .iter()
            .filter(|(node, info)| !members.is_member(**node) || members.info(**node) != **info);
        let joining = Vec::from_iter(joining.map(|(node, info)| named(*node, info))).join(", ");
        let leaving = members
            .members()
            .into_iter()
            .filter(|node| !wanted.contains_key(node));
        let leaving = Vec::from_iter(leaving.map(|node| named(node, &members.info(node)))).join(", ");
        if self.log_throttle.is_due(target.to_string(), Instant::now()) {
            tracing::info!(
                %joining,
                %leaving,
                "changing cluster membership to match the members file"
            );
        }
        self.inbox.submit(DriverInput::Reconfigure {
            target,
            precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
            operator: Operator(oneshot::channel().0),
        });
    }
}
