//! The handle of a running node.
//!
//! - A handle is cheap to clone and may be used from any tokio runtime with timers, or from [none](crate::blocking).
//! - Proposals and reads work on every node: followers pass them on to the leader.
//! - A rejected proposal was not applied, and is repeated until its deadline. A proposal of unknown outcome is
//!   never repeated, because it could be applied twice. In a [session](crate::sessions) it is repeated and still
//!   applied once.
//! - The node runs until [`Replica::shutdown`], until it fails, or until its last handle is dropped.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::codec::Incarnation;
use quorate_node::driver::Failure;
use quorate_raft::{EntryId, NodeId, Rejection, RoleKind, Status, Transferee};
use quorate_wal::Disk;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::{self, Instant, timeout_at};

use crate::blocking::in_runtime;
use crate::config::Config;
use crate::error::{ProposeError, ReadError, StartError, Stopped, TransferError};
use crate::health::{Cause, Effect, Finding, Verdict};
use crate::local::LocalNetwork;
use crate::machine::{ApplyError, Machine, segments};
use crate::storage::{Beginning, DiskRoom, StateChunks, StorageError};
use crate::threads::{self, ApplyWork, Backend, NoAnswer, NoResponse, Running};

/// Initializes a node's data directory for a new cluster with a given initial state.
///
/// Call this function for every initial member with the same state and peers, then start the nodes as usual.
/// To bootstrap from an in-memory state, use [`Setup::bootstrap`](crate::Setup::bootstrap). To bootstrap from
/// a backup, use [`Config::restore`].
///
/// `state` yields snapshot chunks of up to 256 KiB each, in the format that [`Machine::snapshot_chunk`]
/// produces. `files` lists the names and contents of additional files to create in the data directory. If
/// initialization is interrupted, nodes refuse to start from the incomplete directory.
///
/// # Errors
/// Returns an error if the configuration is invalid, the data directory is not empty, `state` yields an
/// error, or a write fails.
pub fn bootstrap(
    config: &Config,
    files: &[(&str, &[u8])],
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StartError> {
    threads::bootstrap(config, files, Beginning::restored(None), |_| Ok(Box::new(state)))
}

/// Like [`bootstrap`], but for a state machine that stores records in segment files.
///
/// `fill` must append all records and return the snapshot chunks. Records are streamed to disk, so memory
/// usage is bounded. `fill` is not called on a witness.
///
/// # Errors
/// Returns the same errors as [`bootstrap`].
pub fn bootstrap_with_segments<'a>(
    config: &Config,
    files: &[(&str, &[u8])],
    options: segments::Options,
    fill: impl FnOnce(segments::Segments) -> io::Result<StateChunks<'a>>,
) -> Result<(), StartError> {
    threads::bootstrap(config, files, Beginning::restored(Some(options)), fill)
}

/// Waits for SIGTERM or SIGINT. This function installs signal handlers, so these signals no longer terminate
/// the process.
pub async fn termination() {
    let received = async |kind| in_runtime(|| signal(kind)).ok()?.recv().await;
    tokio::select! {
        Some(()) = received(SignalKind::terminate()) => {}
        Some(()) = received(SignalKind::interrupt()) => {}
        // Without a handler, the signals end the process as usual.
        else => std::future::pending().await,
    }
}

/// The consistency level of a read. The variants are ordered from most to least expensive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The result reflects every command that was acknowledged before the read started. The leader confirms
    /// its leadership with a quorum before the read is served.
    #[default]
    Linearizable,
    /// The read is linearizable as long as clock drift stays within the bound set by [`Config::leases`]. A
    /// leader with a valid lease serves the read without contacting a quorum. On other nodes, or if leases
    /// are disabled, this level behaves like [`Self::Linearizable`].
    Lease,
    /// The read is served from this node's local state, which may be arbitrarily stale. No leader is
    /// required.
    Local,
}

/// A handle to a running node that replicates a state machine.
///
/// Handles are cheap to clone. The node stops when the last handle is dropped. To stop gracefully, call
/// [`Replica::shutdown`], which transfers leadership and waits for the node to stop.
///
/// Use [`Replica::propose`] to modify the state and [`Replica::read`] to query it. Use
/// [`Replica::add_voter`], [`Replica::remove`] and [`Replica::replace`] to change the membership. You can
/// call these methods on any member. [`Replica::watch_status`] reports the current leader.
#[derive(derive_more::Debug)]
#[debug("Replica {{ node: {:?}, .. }}", self.shared.node)]
pub struct Replica<M: Machine> {
    pub(crate) shared: Arc<Running<M>>,
}

impl<M: Machine> Replica<M> {
    /// Starts a node. `machine` must be in its initial state.
    ///
    /// This function blocks while it reads the data directory and restores the latest snapshot. It also asks the
    /// peers if the directory is empty or newly restored, and reads the continuous backup unless a peer has a leader.
    /// Each of these few attempts takes up to five seconds.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, the data directory cannot be used, or the peer
    /// address is already in use. Returns [`StartError::Refused`] if a peer or the backup shows that the directory has
    /// lost data.
    pub fn start(config: Config, machine: M) -> Result<Self, StartError> {
        config.check()?;
        Self::start_at(config, machine, Backend::Directory)
    }

    /// Starts a node on a custom disk implementation, for example to inject I/O faults in tests.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::start`], but does not detect whether another process is using the
    /// disk.
    pub fn start_on_disk(config: Config, machine: M, disk: Arc<dyn Disk>) -> Result<Self, StartError> {
        config.check()?;
        Self::start_at(config, machine, Backend::Disk(disk))
    }

    /// Starts an in-memory node that communicates with its peers through `network`.
    ///
    /// No data directory or network addresses are needed. `network` retains the node's data, so starting the
    /// same node ID again simulates a restart.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, or if a node with the same ID is still running on
    /// the network.
    pub fn start_local(config: Config, machine: M, network: &LocalNetwork) -> Result<Self, StartError> {
        config.check_local()?;
        Self::start_at(config, machine, Backend::Memory(network.clone()))
    }

    pub(crate) fn start_at(config: Config, machine: M, backend: Backend) -> Result<Self, StartError> {
        let shared = Arc::new(threads::start(config, machine, backend)?);
        Ok(Self { shared })
    }

    /// Proposes a command and returns the state machine's response after the command has been committed and
    /// applied on this node.
    ///
    /// Temporary rejections, such as during a leader election, are retried until [`Config::request_timeout`]
    /// expires.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Unknown`] or [`ProposeError::Stopped`], the command may or
    /// may not be applied. Any other error guarantees that the command will never be applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        self.propose_until(command, deadline).await
    }

    /// Like [`Self::propose`], but with an explicit deadline.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::propose`].
    pub async fn propose_until(
        &self,
        command: M::Command,
        deadline: Instant,
    ) -> Result<M::Response, ProposeError> {
        let command = M::encode(command)?;
        // The server has no such metrics, and need not read the clock.
        let measured = self
            .shared
            .metrics
            .as_ref()
            .map(|metrics| (metrics, Instant::now()));
        let outcome = self.propose_encoded(command, deadline).await;
        if let Some((metrics, begun)) = measured {
            metrics.proposed(begun, &outcome);
        }
        outcome
    }

    async fn propose_encoded(&self, command: Bytes, deadline: Instant) -> Result<M::Response, ProposeError> {
        // Most commands succeed at once, and need no receiver of the status.
        let mut retry = None;
        loop {
            let outcome = in_runtime(|| timeout_at(deadline, self.begin_proposal(command.clone()))).await;
            let (error, may_pass) = match outcome.ok() {
                Some(Ok(response)) => return Ok(response),
                // The command may be on its way, and cannot be called back.
                None | Some(Err(NoResponse::Failed(Failure::Unknown))) => return Err(ProposeError::Unknown),
                Some(Err(NoResponse::Failed(Failure::Stopped))) => return Err(self.stopped().await.into()),
                Some(Err(NoResponse::Failed(Failure::Rejected(rejection)))) => {
                    (ProposeError::Rejected(rejection), is_retryable(rejection))
                }
                Some(Err(NoResponse::TooNew(reason))) => {
                    let may_pass = reason.may_pass_soon();
                    (reason.into(), may_pass)
                }
            };
            let retry = retry.get_or_insert_with(|| Retry::new(self, deadline));
            if !may_pass || !retry.wait().await {
                return Err(error);
            }
        }
    }

    /// Stamps an encoded command and proposes it once. The future waits for its outcome, and does not keep the node
    /// running.
    pub(crate) fn begin_proposal(
        &self,
        command: Bytes,
    ) -> impl Future<Output = Result<M::Response, NoResponse>> + Send + use<M> {
        let receiver = self
            .stamp(command)
            .map(|command| self.shared.inbox.propose(command));
        let health = Arc::clone(&self.shared.health);
        async move {
            let outcome = receiver?.await;
            let outcome = outcome.unwrap_or(Err(NoResponse::Failed(Failure::Stopped)));
            match &outcome {
                Ok(_) => health.note_success(),
                Err(NoResponse::Failed(Failure::Unknown)) => health.note_lost_proposal(),
                Err(_) => {}
            }
            outcome
        }
    }

    /// Performs a linearizable read. The result reflects every command that was acknowledged before this
    /// call.
    ///
    /// If the read times out or its future is dropped, a query that has not started is discarded, and a
    /// [background query](crate::QueryTask::background) is cancelled.
    ///
    /// # Errors
    /// Returns an error if a quorum cannot be reached before the request times out, or if the node has
    /// stopped. See [`ReadError`].
    pub async fn read(&self, query: M::Query) -> Result<M::Answer, ReadError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        self.read_until(query, deadline).await
    }

    /// Like [`Self::read`], but with an explicit deadline.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::read`].
    pub async fn read_until(&self, query: M::Query, deadline: Instant) -> Result<M::Answer, ReadError> {
        self.ask(query, Consistency::Linearizable, Some(deadline), None)
            .await
    }

    /// Runs a query at the given consistency level.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::read`]. A local read needs no quorum and does not time out.
    pub async fn query(&self, query: M::Query, consistency: Consistency) -> Result<M::Answer, ReadError> {
        let has_timeout = consistency != Consistency::Local;
        let deadline = has_timeout.then(|| Instant::now() + self.shared.request_timeout);
        self.ask(query, consistency, deadline, None).await
    }

    /// Like [`Self::query`], but with an explicit deadline, which also applies to a local read.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::query`].
    pub async fn query_until(
        &self,
        query: M::Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<M::Answer, ReadError> {
        self.ask(query, consistency, Some(deadline), None).await
    }

    /// Runs a query against this node's local state, which may be arbitrarily stale. After a restart, the
    /// query waits until the node has replayed its Raft log. If the continuous backup has later writes than that log,
    /// it also waits for a leader.
    ///
    /// # Errors
    /// Returns an error if the node has stopped, the query panics, or a background query is aborted.
    pub async fn read_local(&self, query: M::Query) -> Result<M::Answer, Stopped> {
        self.wait_for_schema().await?;
        self.wait_while_held().await;
        match self.begin_query(query, Consistency::Local, None, None).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(NoAnswer::Panicked)) => Err(Stopped::QueryPanicked),
            Ok(Err(NoAnswer::Overloaded | NoAnswer::Interrupted)) => Err(Stopped::QueryAborted),
            Ok(Err(NoAnswer::Refused { .. })) | Err(_) => Err(self.stopped().await),
        }
    }

    /// Returns the node's current Raft status.
    ///
    /// # Errors
    /// Returns an error if the node has stopped.
    pub async fn status(&self) -> Result<Status, Stopped> {
        let (sender, receiver) = oneshot::channel();
        self.shared.inbox.ask_status(sender);
        match receiver.await {
            Ok(status) => Ok(status),
            Err(_dropped) => Err(self.stopped().await),
        }
    }

    /// Returns a watch channel for the node's Raft status. Changes to the term, role, leader or membership
    /// are published immediately. Other changes are published once per tick.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.shared.status.clone()
    }

    /// Returns the cluster's health status as observed by this node. The status is refreshed every 250 ms.
    ///
    /// This method does not block, even if the disk or the state machine is unresponsive.
    #[must_use]
    pub fn health(&self) -> Arc<Verdict> {
        let Some(reason) = self.failure() else {
            return self.shared.health.verdict(std::time::Instant::now());
        };
        let (node, detail) = (self.node(), format!("is down: {reason}"));
        Arc::new(Verdict::of(
            node,
            Finding::new(node, Cause::Down, Effect::NotStoring, detail),
        ))
    }

    /// Adds application-defined findings to the health status, replacing any findings previously set for
    /// `topic`.
    ///
    /// Findings about this node are propagated to the other members. Findings with [`Effect::WritesStop`] are
    /// not propagated, so the application must set them on every member.
    pub fn set_findings(&self, topic: &'static str, findings: Vec<Finding>) {
        self.shared.health.set(topic, findings);
    }

    /// Transfers leadership to the given node.
    ///
    /// Call this method on the leader. On any other node it fails with [`Rejection::NotLeader`], which
    /// contains the leader's ID if known.
    ///
    /// # Errors
    /// Returns an error if the leadership transfer fails or its outcome is unknown.
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        let receiver = self.shared.inbox.transfer_leadership(Transferee::Node(to));
        let failure = match in_runtime(|| time::timeout(self.shared.request_timeout, receiver)).await {
            Err(_elapsed) => Failure::Unknown,
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(failure))) => failure,
            Ok(Err(_dropped)) => Failure::Stopped,
        };
        Err(match failure {
            Failure::Rejected(rejection) => TransferError::Rejected(rejection),
            Failure::Unknown => TransferError::Unknown,
            Failure::Stopped => self.stopped().await.into(),
        })
    }

    /// Starts a snapshot in the background and returns the ID of the last log entry that the snapshot
    /// includes. Snapshotting a large state briefly pauses the node, so in that case the node first waits
    /// until no other member is paused.
    ///
    /// Returns `None` if a snapshot is already in progress, or if no entries have been applied since the last
    /// snapshot. A state machine that uses segment files takes a snapshot even without new entries, to
    /// release files that only the previous snapshot references.
    ///
    /// # Errors
    /// Returns an error if the node has stopped.
    pub async fn trigger_snapshot(&self) -> Result<Option<EntryId>, Stopped> {
        let (sender, receiver) = oneshot::channel();
        if self.shared.apply.push(ApplyWork::BeginSnapshot(sender)).is_err() {
            return Err(self.stopped().await);
        }
        match receiver.await {
            Ok(begun) => Ok(begun),
            Err(_dropped) => Err(self.stopped().await),
        }
    }

    /// Transfers leadership to the most suitable member. Does nothing if this node is not the leader.
    ///
    /// This method waits up to three seconds to flush the continuous backup, if one is configured, and then
    /// up to one election timeout for the transfer. Requests that arrive at any member during the transfer
    /// are delayed until the new leader can serve them.
    pub async fn step_down(&self) {
        let status = Arc::clone(&self.shared.status.borrow());
        let is_alone = status
            .configuration
            .voters()
            .iter()
            .all(|voter| *voter == status.id);
        if status.role != RoleKind::Leader || is_alone {
            return;
        }
        // The next leader may be about to stop too.
        self.flush_archive().await;
        let receiver = self.shared.inbox.transfer_leadership(Transferee::Best);
        // An election without a transfer would take no longer.
        let timeout = self.shared.election_timeout;
        match in_runtime(|| time::timeout(timeout, receiver)).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(failure))) => tracing::info!(%failure, "leadership transfer failed"),
            // The node has ended, so it leads no more.
            Ok(Err(_dropped)) => {}
            Err(_elapsed) => tracing::info!("leadership transfer timed out"),
        }
    }

    /// Shuts down the node gracefully and returns the reason it stopped.
    ///
    /// The node transfers leadership if it is the leader, finishes pending log writes, stops its threads and
    /// unlocks the data directory. A [`StateMachine`](crate::StateMachine) is also saved in a final snapshot,
    /// so that no commands need to be replayed at the next startup.
    pub async fn shutdown(&self) -> Stopped {
        self.begin_shutdown().await;
        self.closed().await
    }

    /// Like [`Self::shutdown`], for a process that exits afterward. If the state machine spends 10 seconds in one
    /// command, this returns [`Stopped::Failed`] without waiting for it, and the data directory stays locked.
    pub async fn shutdown_for_exit(&self) -> Stopped {
        self.begin_shutdown().await;
        self.shared.closed_or_hung().await
    }

    async fn begin_shutdown(&self) {
        self.step_down().await;
        self.flush_archive().await;
        self.shared.stop_signal.stop_in_good_order(Stopped::Shutdown);
    }

    /// Waits for SIGTERM or SIGINT, then calls [`Self::shutdown_for_exit`].
    ///
    /// This method installs signal handlers, so these signals no longer terminate the process. Return from
    /// `main` after the method completes.
    ///
    /// # Errors
    /// Returns an error if the node stops for a reason other than a requested shutdown.
    pub async fn run_until_signal(&self) -> Result<(), Stopped> {
        let reason = tokio::select! {
            () = termination() => self.shutdown_for_exit().await,
            reason = self.closed() => reason,
        };
        if reason == Stopped::Shutdown {
            Ok(())
        } else {
            Err(reason)
        }
    }

    pub(crate) async fn flush_archive(&self) {
        if let Some(archiving) = self
            .shared
            .archiving
            .as_ref()
            .filter(|_| self.failure().is_none())
        {
            archiving.flush().await;
        }
    }

    /// Waits until the node has stopped, its threads have exited and its data directory is unlocked.
    pub async fn closed(&self) -> Stopped {
        self.shared.closed().await
    }

    /// Returns the reason the node stopped, or `None` if the node is still running.
    #[must_use]
    pub fn failure(&self) -> Option<Stopped> {
        self.shared.stop_signal.reason()
    }

    /// Returns the [`ApplyError`] that stopped the node, or `None` if the node is still running or stopped for
    /// another reason. [`Stopped::Failed`] reports the same error as text.
    #[must_use]
    pub fn apply_error(&self) -> Option<&ApplyError> {
        self.shared.stop_signal.apply_error()
    }

    /// True while there is evidence that the node's state is outdated, and it has not had a leader.
    #[doc(hidden)]
    #[must_use]
    pub fn is_held(&self) -> bool {
        *self.shared.is_held.borrow()
    }

    /// The ID of the node's cluster. In a managed cluster, this is the random one.
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> crate::config::ClusterId {
        self.shared.cluster
    }

    /// The data directory that this node has locked, wherever its path leads.
    #[doc(hidden)]
    #[must_use]
    pub fn directory(&self) -> Option<Arc<quorate_wal::OsDisk>> {
        self.shared.directory.clone()
    }

    /// Returns the ID of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Returns the random ID assigned to this node's data directory when it was initialized. A changed ID
    /// indicates that the node lost its data and started with a new directory.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// Returns the node's free disk space and the space used by its snapshots.
    ///
    /// # Errors
    /// Returns an error if the disk usage cannot be determined.
    pub fn disk_room(&self) -> Result<DiskRoom, StorageError> {
        self.shared.disk_room()
    }

    /// The latest measurement of the disk space. This call does not wait for the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn space_gauge(&self) -> Option<crate::health::SpaceGauge> {
        *self.shared.health.space.lock()
    }

    /// Returns when each certificate in use expires, in seconds since the Unix epoch, by its description.
    #[doc(hidden)]
    #[must_use]
    pub fn certificate_expiry(&self) -> std::collections::BTreeMap<&'static str, i64> {
        self.shared.health.certificate_expiry.lock().clone()
    }

    /// Adds one of the application's own certificates to [`Self::certificate_expiry`].
    #[doc(hidden)]
    pub fn set_certificate_expiry(&self, description: &'static str, time: i64) {
        self.shared
            .health
            .certificate_expiry
            .lock()
            .insert(description, time);
    }

    /// Sets the bytes that the next snapshot is expected to write. The disk counts as full if they do not fit.
    #[doc(hidden)]
    pub fn set_next_snapshot_bytes(&self, bytes: u64) {
        *self.shared.health.next_snapshot_bytes.lock() = Some(bytes);
    }

    /// Returns the foreground load indicator that throttles background maintenance of segment files. Use it
    /// to throttle your own background work while the node is busy with requests.
    ///
    /// Returns `None` if the state machine does not use segment files.
    #[must_use]
    pub fn load(&self) -> Option<crate::machine::segments::Load> {
        self.shared.load()
    }

    /// Returns the node's peer listen address, or `None` for a node on a [`LocalNetwork`].
    #[must_use]
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.shared.peer_address
    }

    pub(crate) async fn stopped(&self) -> Stopped {
        match self.failure() {
            Some(reason) => reason,
            None => self.closed().await,
        }
    }
}

/// Waits between attempts: until the leader changes, at most for a pause that doubles each time.
pub(crate) struct Retry {
    status: watch::Receiver<Arc<Status>>,
    pause: Duration,
    deadline: Instant,
}

impl Retry {
    pub(crate) fn new<M: Machine>(replica: &Replica<M>, deadline: Instant) -> Self {
        Self {
            status: replica.watch_status(),
            pause: FIRST_PAUSE,
            deadline,
        }
    }

    /// Waits until another attempt is due. False if the deadline comes first.
    pub(crate) async fn wait(&mut self) -> bool {
        let until = Instant::now() + self.pause;
        if until >= self.deadline {
            return false;
        }
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        let leader = self.status.borrow_and_update().leader;
        let changed = self.status.wait_for(|status| status.leader != leader);
        // The result is ignored: a new leader, the timeout and a stopped node all lead to another attempt.
        let _ = Box::pin(in_runtime(|| timeout_at(until, changed))).await;
        true
    }
}

/// True if another attempt may succeed.
pub(crate) fn is_retryable(rejection: Rejection) -> bool {
    match rejection {
        Rejection::NoLeader
        | Rejection::NotLeader { .. }
        | Rejection::Overloaded
        | Rejection::Transferring
        | Rejection::ChangeInProgress => true,
        Rejection::TooLarge
        | Rejection::BadTransferee
        | Rejection::PreconditionFailed
        | Rejection::Superseded
        | Rejection::KindChange(_)
        | Rejection::Witness
        | Rejection::Removed => false,
    }
}

impl<M: Machine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

/// The bounds of the pause before a request is repeated, with or without a session.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(5);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_millis(200);
