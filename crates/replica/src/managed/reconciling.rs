//! The thread that reconciles the cluster membership with the members file while a node runs.
//!
//! In each *round*, it asks other processes for their status, passes the answers to `Lifecycle`, and executes the
//! resulting actions. *Old data* is what a member moved to `set-aside` when it rejoined with a new ID. The lifecycle
//! deletes it during a round, once it is no longer needed. See docs/internals/design/membership.md.
//!
//! - The thread starts only if the node runs in the directory that the lifecycle examined.
//! - No call to the lifecycle begins after the node has stopped. The lifecycle outlives the node, and would otherwise
//!   apply this node's status to its successor.
//! - The node's shutdown does not wait for the thread, which holds neither the directory lock nor a listener.
//! - A membership change applies only to the configuration from which it was computed.
//!
//! A round reads files, so it must not run on a worker of the caller's runtime. A task would have to hand each of its
//! calls to a blocking thread, and those wakeups would be a noticeable part of an idle member's CPU time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_connections::LogThrottle;
use quorate_node::codec::MemberContext;
use quorate_node::managed::{Actions, Answers, Examination, Lifecycle, ProcessStatus, ROUND, is_intact};
use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::{MemberInfo, NodeId, Status, Target};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::{BoundLifecycle, Managed, Shared};
use crate::PeerCredentials;
use crate::error::Stopped;
use crate::health::Board;
use crate::host::Host;
use crate::local::Answering;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage::Snapshots;
use crate::threads::{Inbox, StopSignal};
use crate::transport::{Listed, Questioner, Requests};

/// The parts of a node that its rounds need. They do not keep the node running.
struct Rounds<M: Machine> {
    shared: Arc<Shared>,
    host: Host,
    status: watch::Receiver<Arc<Status>>,
    snapshots: Snapshots,
    inbox: Arc<Inbox<M>>,
    stop_signal: Arc<StopSignal<M>>,
    health: Arc<Board>,
    requests: Option<Arc<Requests>>,
    /// True if no corrupt record is known. Cached each round, because the loop's thread must not wait for the segments.
    /// A member that has rejoined asks for it, to decide whether its old data is still needed.
    is_intact: Arc<AtomicBool>,
    log_throttle: LogThrottle<String>,
}

impl Managed {
    /// Reconciles the membership with the list for as long as this node runs, using the node's own certificates.
    #[doc(hidden)]
    pub fn start_reconciler<M: Machine>(&self, replica: &Replica<M>, _tls: impl Into<PeerCredentials>) {
        let node = &replica.shared;
        let mut slot = self.shared.lifecycle.lock();
        node.list.get_or_init(|| Arc::clone(&self.shared.list));
        let Some(BoundLifecycle {
            lifecycle,
            directory_id,
        }) = slot.as_mut()
        else {
            return;
        };

        // The node opened the directory by its path. If that is another directory, the lifecycle would delete old data
        // in one directory based on the state of the other.
        if node.directory.as_ref().map(|directory| directory.id()) != *directory_id {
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

        let rounds = Rounds {
            shared: Arc::clone(&self.shared),
            host: node.host,
            status: node.status.clone(),
            snapshots: node.snapshots(),
            inbox: Arc::clone(&node.inbox),
            stop_signal: Arc::clone(&node.stop_signal),
            health: Arc::clone(&node.health),
            requests: node.requests.clone(),
            // False until the first check, so that no peer deletes old data on an unverified claim.
            is_intact: Arc::default(),
            log_throttle: LogThrottle::once_in(LOG_PERIOD),
        };
        let answering = self.publish_status(replica, Arc::clone(&rounds.is_intact));
        let questioner = Questioner::new(replica.peer_dialer(), self.shared.local.get().cloned());
        let runtime = Handle::current();
        let work = move || {
            Arc::new(rounds).run(&questioner, &runtime);
            drop(answering);
        };
        let thread = std::thread::Builder::new().name(format!("reconcile-{}", node.node));
        if let Err(error) = thread.spawn(work) {
            let why = format!("cannot start the reconciler thread: {error}");
            node.stop_signal.fail(&why);
        }
    }

    /// Lets other processes query this member's status. An in-memory process answers until the result is dropped.
    fn publish_status<M: Machine>(&self, replica: &Replica<M>, is_intact: Arc<AtomicBool>) -> Arc<Answering> {
        let node = &replica.shared;
        let cluster = node.cluster;
        let shared = Arc::clone(&self.shared);
        let status = node.status.clone();
        let process_status = move || {
            let wanted = shared.list.get();
            let is_intact = is_intact.load(Ordering::Relaxed);
            ProcessStatus::of_member(&shared.name, cluster, &status.borrow(), &wanted, is_intact)
        };

        if let Some(requests) = &node.requests {
            let shared = Arc::clone(&self.shared);
            let process_status = process_status.clone();
            requests.set_listed(Listed {
                process_status: Box::new(move |ancestry| process_status().with_ancestry(ancestry).encode()),
                addresses: Box::new(move || {
                    let wanted = shared.list.get();
                    wanted
                        .members()
                        .iter()
                        .map(|member| member.address.clone())
                        .collect()
                }),
            });
        }

        let answering: Arc<Answering> = Arc::new(move || Some(process_status()));
        if let Some(process) = self.shared.local.get() {
            process.answer(Some(node.node), &answering);
        }
        answering
    }
}

impl<M: Machine> Rounds<M> {
    /// Runs until the node stops, or until a question finds that `runtime` has shut down.
    fn run(self: Arc<Self>, questioner: &Questioner, runtime: &Handle) {
        let origin = Instant::now();
        let mut moved = BTreeMap::new();
        while let Some(found) = self.round(questioner, runtime, origin) {
            // Recording a new address requires a leader. If a quorum has moved, none can be elected unless the
            // transport dials the new addresses first.
            if found != moved {
                moved = found;
                if let Some(requests) = &self.requests {
                    requests.set_moved(&moved);
                }
            }
            std::thread::sleep(ROUND);
        }
    }

    /// Runs one round. Returns the new addresses of members that have moved, or `None` if the node or `runtime` has
    /// stopped.
    fn round(
        self: &Arc<Self>,
        questioner: &Questioner,
        runtime: &Handle,
        origin: Instant,
    ) -> Option<BTreeMap<NodeId, String>> {
        let wanted = self.shared.list.refresh();
        let addresses = self.with_lifecycle(|lifecycle, status| {
            if let Some(site) = self.shared.gate.take_switchover() {
                lifecycle.switch_over(site);
            }
            lifecycle.reconciler_questions(status, &wanted, origin.elapsed())
        })?;
        let answers = ask(questioner, runtime, addresses)?;

        // This reads the Raft status again, because it may have changed while the answers were pending.
        self.with_lifecycle(|lifecycle, status| {
            self.is_intact
                .store(is_intact(&self.snapshots), Ordering::Relaxed);
            let actions = lifecycle.reconcile(status, &wanted, &answers, origin.elapsed());
            self.carry_out(actions, status);
            lifecycle
                .reconciler()
                .map(|reconciler| reconciler.moved().clone())
        })?
    }

    /// Returns the lifecycle, unless the node has stopped. Taking the locked `slot` ensures that the next node cannot
    /// start between this check and the use of the lifecycle.
    fn lifecycle_if_running<'a>(&self, slot: &'a mut Option<BoundLifecycle>) -> Option<&'a mut Lifecycle> {
        if self.stop_signal.reason().is_some() {
            return None;
        }
        slot.as_mut().map(|bound| &mut bound.lifecycle)
    }

    /// Calls the lifecycle with the current Raft status, unless the node has stopped.
    fn with_lifecycle<T>(&self, call: impl FnOnce(&mut Lifecycle, &Status) -> T) -> Option<T> {
        let mut slot = self.shared.lifecycle.lock();
        let lifecycle = self.lifecycle_if_running(&mut slot)?;
        let status = Arc::clone(&self.status.borrow());
        Some(call(lifecycle, &status))
    }

    /// Runs one step of the check whether old data can be deleted. The step has its own thread, so that it delays
    /// neither a round nor the node's shutdown.
    fn examine(self: &Arc<Self>, mut examination: Examination) {
        let this = Arc::clone(self);
        let work = move || {
            let status = Arc::clone(&this.status.borrow());
            examination.step(&status, &this.snapshots);
            let mut slot = this.shared.lifecycle.lock();
            if let Some(lifecycle) = this.lifecycle_if_running(&mut slot) {
                lifecycle.on_examined(examination);
            }
        };
        // If no thread can be spawned, the old data is kept until the next start, which health checks report.
        let _ = std::thread::Builder::new()
            .name("quorate-old".to_owned())
            .spawn(work);
    }

    fn carry_out(self: &Arc<Self>, mut actions: Actions, status: &Status) {
        if let Some(examination) = actions.examination {
            self.examine(examination);
        }
        for finding in &mut actions.findings {
            finding.detail = self.host.specialize(&finding.detail);
        }
        self.health.set("list", actions.findings);

        if let Some(advice) = actions.halted {
            let advice = self.host.specialize(&advice);
            if self.log_throttle.is_due(advice.clone(), Instant::now()) {
                tracing::warn!(
                    "the cluster is unavailable because a quorum of members is not reachable. {advice}"
                );
            }
        }
        if let Some(error) = actions.deletion_error
            && self.log_throttle.is_due(error.to_string(), Instant::now())
        {
            tracing::warn!(
                "failed to delete obsolete data in the data directory's `set-aside` subdirectory: {error}"
            );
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

    /// Proposes a membership change without waiting for the result. If it is rejected, the next round decides again.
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
            if target.learners().is_superset(members.voters()) {
                tracing::info!(
                    "switching over: the standbys become the voters, and the voters become standbys"
                );
            } else {
                tracing::info!(%joining, %leaving, "changing cluster membership to match the members file");
            }
        }

        self.inbox.propose_members(target, status);
    }
}

/// Asks other processes for their status, and blocks until they have answered. Returns `None` if `runtime` has shut
/// down, because missing answers would make the members look unreachable.
fn ask(questioner: &Questioner, runtime: &Handle, addresses: Vec<String>) -> Option<Answers> {
    if addresses.is_empty() {
        return Some(Answers::default());
    }
    let (sender, receiver) = oneshot::channel();
    let questioner = questioner.clone();
    runtime.spawn(async move { sender.send(questioner.ask(addresses).await) });
    receiver.blocking_recv().ok()
}
