//! Connects a gate to the running node: stops the node when a recovery fences the member, and ends a rejoin once the
//! node has stored its membership. Nothing here keeps the node running, or wakes up while no recovery is in progress.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::recovery::Duty;
use quorate_raft::{NodeId, Status, Target};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::Gate;
use crate::config::{ClusterId, Observer};
use crate::recovery::Site;
use crate::storage::StorageError;
use crate::threads::Running;
use crate::{Machine, Replica, Stopped};

/// The parts of a node that a gate uses.
pub(super) struct RunningNode {
    pub(super) cluster: ClusterId,
    /// The application's runtime. Requests are handled there, so that they never delay the Raft loop.
    pub(super) runtime: Handle,
    pub(super) control: Weak<dyn Control>,
    pub(super) handlers: Mutex<BTreeMap<(Access, String), Handler>>,
    /// A switchover that the reconciler has not seen yet.
    pub(super) switchover: Mutex<Option<Site>>,
    status: watch::Receiver<Arc<Status>>,
    ended: watch::Receiver<bool>,
    observer: Option<Arc<dyn Observer>>,
    revision: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
}

/// Who may call an application's handler.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    PeerPort,
    DataDirectory,
}

type Handler =
    Arc<dyn Fn(Bytes) -> Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send>> + Send + Sync>;

/// The operations on a node that do not depend on its state machine.
pub(super) trait Control: Send + Sync {
    fn is_running(&self) -> bool;
    /// Returns the backup lineage that proves a rollback, even if the node has not stored it yet.
    fn diverged_lineage(&self) -> Option<u64>;
    /// Proposes a membership that was computed from `status`, without waiting for the result.
    fn propose_members(&self, target: Target, status: &Status);
}

impl<M: Machine> Control for Running<M> {
    fn is_running(&self) -> bool {
        self.stop_signal.reason().is_none()
    }

    fn diverged_lineage(&self) -> Option<u64> {
        let (_, report) = self.archiving.as_ref()?.report();
        report.diverged_lineage
    }

    fn propose_members(&self, target: Target, status: &Status) {
        self.inbox.propose_members(target, status);
    }
}

impl RunningNode {
    pub(super) fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    pub(super) fn revision(&self) -> Option<u64> {
        self.revision.get().map(|revision| revision())
    }

    pub(super) fn name_of(&self, member: NodeId) -> Option<String> {
        self.observer.as_ref()?.name_of(member)
    }

    fn is_running(&self) -> bool {
        self.control.upgrade().is_some_and(|node| node.is_running())
    }

    async fn ended(&self) {
        // An error also means that the node's threads are gone.
        let _ = self.ended.clone().wait_for(|ended| *ended).await;
    }
}

// These methods are for `quorate-server`, and may change in any release. They have no effect without a gate.
#[doc(hidden)]
impl<M: Machine> Replica<M> {
    /// Handles read-only requests for `topic`, which anyone who can connect as a peer may send.
    pub fn on_query<F>(&self, topic: &str, handler: impl Fn(Bytes) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        self.set_handler(
            Access::PeerPort,
            topic,
            Arc::new(move |payload| Box::pin(handler(payload))),
        );
    }

    /// Handles requests for `topic` from users who can write to this member's data directory.
    pub fn on_command<F>(&self, topic: &str, handler: impl Fn(Bytes) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        self.set_handler(
            Access::DataDirectory,
            topic,
            Arc::new(move |payload| Box::pin(handler(payload))),
        );
    }

    /// Sets the function that returns the application's revision for reports.
    pub fn report_revision(&self, revision: impl Fn() -> u64 + Send + Sync + 'static) {
        if let Some(node) = self.gated_node() {
            node.revision.get_or_init(|| Box::new(revision));
        }
    }

    fn set_handler(&self, access: Access, topic: &str, handler: Handler) {
        if let Some(node) = self.gated_node() {
            node.handlers.lock().insert((access, topic.to_owned()), handler);
        }
    }

    fn gated_node(&self) -> Option<Arc<RunningNode>> {
        self.shared.requests.as_ref()?.gate.as_ref()?.running_node()
    }
}

impl Gate {
    /// Registers a node that was just started with this gate in its settings. `observer` provides member names.
    pub fn attach<M: Machine>(&self, replica: &Replica<M>, observer: Option<Arc<dyn Observer>>) {
        let running = Arc::downgrade(&replica.shared);
        let node = Arc::new(RunningNode {
            cluster: replica.shared.cluster,
            runtime: Handle::current(),
            control: running.clone(),
            handlers: Mutex::default(),
            switchover: Mutex::default(),
            status: replica.watch_status(),
            ended: replica.shared.ended.clone(),
            observer,
            revision: OnceLock::new(),
        });
        *self.0.node.lock() = Some(Arc::clone(&node));

        let gate = self.clone();
        tokio::spawn(async move {
            let obey = async { tokio::join!(gate.end_rejoin(&node), gate.stop_when_fenced(&node, running)) };
            tokio::select! {
                _ = obey => {}
                () = node.ended() => {}
            }
        });
    }

    /// Returns the site that an operator has asked to activate since the last call.
    pub(crate) fn take_switchover(&self) -> Option<Site> {
        self.running_node()?.switchover.lock().take()
    }

    pub(super) fn running_node(&self) -> Option<Arc<RunningNode>> {
        self.0.node.lock().clone().filter(|node| node.is_running())
    }

    /// Waits until a stopping node has finished writing, and releases it.
    pub(super) async fn detach(&self) -> Result<(), StorageError> {
        let Some(node) = self.0.node.lock().clone().filter(|node| !node.is_running()) else {
            return Ok(());
        };
        node.ended().await;
        *self.0.node.lock() = None;
        self.with_state(move |state| {
            let seen = state.observation(node.cluster, node.status().id);
            seen.revision = node.revision();
            seen.is_retired = false;
        })
        .await
    }

    async fn stop_when_fenced<M: Machine>(&self, node: &RunningNode, running: Weak<Running<M>>) {
        let id = node.status().id;
        let must_stop = |duty: &Duty| match duty {
            Duty::Run => false,
            Duty::Hold | Duty::Build(_) => true,
            Duty::Rejoin(rejoin) => !rejoin.allows(node.cluster, id),
        };
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.duty.subscribe().wait_for(must_stop).await;
        let Some(shared) = running.upgrade() else {
            return;
        };
        let replica = Replica { shared };
        // Before a build, all members are stopping, so none could take over.
        let does_cluster_continue = self
            .0
            .fence
            .lock()
            .as_ref()
            .is_some_and(|fence| fence.builders.is_empty());
        if does_cluster_continue {
            replica.step_down().await;
        }
        replica.flush_archive().await;
        replica.shared.stop_signal.stop_in_good_order(Stopped::Fenced);
    }

    async fn end_rejoin(&self, node: &RunningNode) {
        let is_stored = |status: &Arc<Status>| {
            status.configuration.is_member(status.id) && status.configuration_index <= status.durable_index
        };
        while matches!(self.duty(), Duty::Rejoin(_)) && node.status.clone().wait_for(is_stored).await.is_ok()
        {
            let Err(error) = self
                .with_state(|state| state.participant.on_joined())
                .await
                .flatten()
            else {
                return;
            };
            tracing::warn!(%error, "failed to record the end of the recovery; retrying");
            tokio::time::sleep(DISK_RETRY_PAUSE).await;
        }
    }
}

const DISK_RETRY_PAUSE: Duration = Duration::from_secs(5);
