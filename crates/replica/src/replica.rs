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
use quorate_raft::{EntryId, NodeId, Rejection, RoleKind, Status, Transferee};
use quorate_wal::Disk;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::{self, Instant, timeout_at};

use crate::apply::Reading;
use crate::blocking::in_runtime;
use crate::codec::Incarnation;
use crate::config::Config;
use crate::driver::{DriverInput, Failure};
use crate::error::{ProposeError, ReadError, StartError, Stopped, TransferError};
use crate::health::{Cause, Effect, Finding, Verdict};
use crate::local::LocalNetwork;
use crate::machine::Machine;
use crate::segments;
use crate::storage::{Beginning, DiskRoom, StateChunks, StorageError};
use crate::threads::{self, ApplyWork, Asker, Backend, NoAnswer, NoResponse, Running};

/// Prepares the data directory of a node whose cluster begins with a given state. All
/// first members must be prepared with the same state and the same peers, and are then started as usual.
///
/// [`Setup::bootstrap`](crate::Setup::bootstrap) and [`Config::restore`] do this for a state in memory and for a backup.
///
/// `state` yields the chunks of a snapshot, as [`Machine::snapshot_chunk`] makes them, of up to 256 KiB each.
/// `files` are written into the directory beside it, by name. If the preparation is cut short, no node starts in
/// the directory.
///
/// # Errors
/// If the settings contradict each other, the directory is not empty, the state cannot be read, or something
/// cannot be written.
pub fn bootstrap(
    config: &Config,
    files: &[(&str, &[u8])],
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StartError> {
    threads::bootstrap(config, files, Beginning::restored(None), |_| Ok(Box::new(state)))
}

/// As [`bootstrap`], for a machine with segments. `fill` appends all records, and returns the machine's chunks. The
/// records are written as they come, so memory stays bounded. `fill` is not called for a witness.
///
/// # Errors
/// As [`bootstrap`].
pub fn bootstrap_with_segments<'a>(
    config: &Config,
    files: &[(&str, &[u8])],
    options: segments::Options,
    fill: impl FnOnce(segments::Segments) -> io::Result<StateChunks<'a>>,
) -> Result<(), StartError> {
    threads::bootstrap(config, files, Beginning::restored(Some(options)), fill)
}

/// Waits for SIGTERM or SIGINT. From this call on, these signals no longer end the process.
pub async fn termination() {
    let received = async |kind| in_runtime(|| signal(kind)).ok()?.recv().await;
    tokio::select! {
        Some(()) = received(SignalKind::terminate()) => {}
        Some(()) = received(SignalKind::interrupt()) => {}
        // Without a handler, the signals end the process as usual.
        else => std::future::pending().await,
    }
}

/// The freshness that a query asks for, from the most to the least expensive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The answer reflects every command that was acknowledged before the query. The leader asks a majority
    /// whether it still leads.
    #[default]
    Linearizable,
    /// The same guarantee, as long as clocks keep within the bound of [`Config::leases`]. A leader that holds a
    /// lease answers without asking anybody. Other nodes, and clusters without leases, treat it as
    /// [`Self::Linearizable`].
    Lease,
    /// The answer reflects this node's state, however old that is. Works without a leader.
    Local,
}

/// A running node that replicates a machine.
///
/// Handles are cheap to clone. The node ends when the last one is dropped; use [`Replica::shutdown`] to hand
/// leadership over first and to wait for the end.
///
/// [`Replica::propose`] changes the state and [`Replica::read`] queries it. [`Replica::add_voter`],
/// [`Replica::remove`] and [`Replica::replace`] change the members. All of these work on every member.
/// [`Replica::watch_status`] shows who leads.
#[derive(derive_more::Debug)]
#[debug("Replica {{ node: {:?}, .. }}", self.shared.node)]
pub struct Replica<M: Machine> {
    pub(crate) shared: Arc<Running<M>>,
}

impl<M: Machine> Replica<M> {
    /// Starts a node, with `machine` in its initial state.
    ///
    /// Blocks while the data directory is read and the newest snapshot is restored.
    ///
    /// # Errors
    /// If a setting is wrong, the directory cannot be used, or the address is taken.
    pub fn start(config: Config, machine: M) -> Result<Self, StartError> {
        config.check()?;
        Self::start_at(config, machine, Backend::Directory)
    }

    /// Starts a node on a disk that the caller implements, for example one that fails on purpose.
    ///
    /// # Errors
    /// As [`Self::start`], except that nothing checks whether another process uses the disk.
    pub fn start_on_disk(config: Config, machine: M, disk: Arc<dyn Disk>) -> Result<Self, StartError> {
        config.check()?;
        Self::start_at(config, machine, Backend::Disk(disk))
    }

    /// Starts a node that keeps everything in memory and reaches its peers through `network`. It needs neither a
    /// directory nor addresses. The network keeps its data, so a later start with the same id is a restart.
    ///
    /// # Errors
    /// If a setting is wrong, or a node of this id still runs on the network.
    pub fn start_local(config: Config, machine: M, network: &LocalNetwork) -> Result<Self, StartError> {
        config.check_local()?;
        Self::start_at(config, machine, Backend::Memory(network.clone()))
    }

    pub(crate) fn start_at(config: Config, machine: M, place: Backend) -> Result<Self, StartError> {
        let shared = Arc::new(threads::start(config, machine, place)?);
        Ok(Self { shared })
    }

    /// Proposes a command, waits until it is committed and applied on this node, and returns its response.
    ///
    /// The call takes up to [`Config::request_timeout`]. An attempt that was rejected only for the
    /// moment, such as without a leader, is repeated until then.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Unknown`] and [`ProposeError::Stopped`] the command may or may
    /// not be applied; after all others it never is.
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        self.propose_until(command, deadline).await
    }

    /// As [`Self::propose`], with the caller's own deadline.
    ///
    /// # Errors
    /// As [`Self::propose`].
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

    /// Answers a query from a state that has every command that was acknowledged before this call.
    ///
    /// # Errors
    /// If no majority was reached in time, or the node stopped.
    pub async fn read(&self, query: M::Query) -> Result<M::Answer, ReadError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        self.read_until(query, deadline).await
    }

    /// As [`Self::read`], with the caller's own deadline.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_until(&self, query: M::Query, deadline: Instant) -> Result<M::Answer, ReadError> {
        self.ask(query, quorate_raft::Consistency::Linearizable, deadline)
            .await
    }

    /// Answers a query from a state that is as fresh as `consistency` says.
    ///
    /// # Errors
    /// As [`Self::read`]. A local query fails only if the node stopped, or the query panicked.
    pub async fn query(&self, query: M::Query, consistency: Consistency) -> Result<M::Answer, ReadError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        self.query_until(query, consistency, deadline).await
    }

    /// As [`Self::query`], with the caller's own deadline.
    ///
    /// # Errors
    /// As [`Self::query`].
    pub async fn query_until(
        &self,
        query: M::Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<M::Answer, ReadError> {
        let consistency = match consistency {
            Consistency::Linearizable => quorate_raft::Consistency::Linearizable,
            Consistency::Lease => quorate_raft::Consistency::Lease,
            Consistency::Local => {
                return self
                    .read_local(query)
                    .await
                    .map_err(|error| match error == Stopped::QueryPanicked {
                        true => ReadError::Panicked,
                        false => error.into(),
                    });
            }
        };
        self.ask(query, consistency, deadline).await
    }

    async fn ask(
        &self,
        mut query: M::Query,
        consistency: quorate_raft::Consistency,
        deadline: Instant,
    ) -> Result<M::Answer, ReadError> {
        let mut retry = None;
        loop {
            let (responder, receiver) = Asker::new();
            let reader = threads::Read::Query(Reading { query, responder });
            self.shared
                .inbox
                .submit(DriverInput::Read { reader, consistency });
            let (returned, failure) = match in_runtime(|| timeout_at(deadline, receiver)).await {
                Err(_elapsed) => return Err(ReadError::TimedOut),
                Ok(Err(_dropped)) => return Err(self.stopped().await.into()),
                Ok(Ok(Ok(answer))) => return Ok(answer),
                Ok(Ok(Err(NoAnswer::Panicked))) => return Err(ReadError::Panicked),
                Ok(Ok(Err(NoAnswer::Refused { query, failure }))) => (query, failure),
            };
            let retry = retry.get_or_insert_with(|| Retry::new(self, deadline));
            self.wait_to_read_again(failure, retry).await?;
            query = returned;
        }
    }

    /// Waits until a read that has failed is due again. Returns its error if it is not to be repeated.
    pub(crate) async fn wait_to_read_again(
        &self,
        failure: Failure,
        retry: &mut Retry,
    ) -> Result<(), ReadError> {
        let error = match failure {
            Failure::Stopped => return Err(self.stopped().await.into()),
            Failure::Rejected(why) if !is_retryable(why) => return Err(ReadError::Rejected(why)),
            Failure::Rejected(why) => ReadError::Rejected(why),
            // A query changes nothing, so it may be repeated whatever became of it.
            Failure::Unknown => ReadError::TimedOut,
        };
        match retry.wait().await {
            true => Ok(()),
            false => Err(error),
        }
    }

    /// Answers a query from this node's state, however old that is. After a start it waits until the node has applied
    /// its log again.
    ///
    /// # Errors
    /// If the node stopped, or the query panicked.
    pub async fn read_local(&self, query: M::Query) -> Result<M::Answer, Stopped> {
        let (responder, receiver) = Asker::new();
        let reading = Reading { query, responder };
        if self.shared.apply.push(ApplyWork::Local(reading)).is_err() {
            return Err(self.stopped().await);
        }
        match receiver.await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(NoAnswer::Panicked)) => Err(Stopped::QueryPanicked),
            Ok(Err(NoAnswer::Refused { .. })) | Err(_) => Err(self.stopped().await),
        }
    }

    /// The current state of the consensus core.
    ///
    /// # Errors
    /// If the node stopped.
    pub async fn status(&self) -> Result<Status, Stopped> {
        let (sender, receiver) = oneshot::channel();
        self.shared.inbox.ask_status(sender);
        match receiver.await {
            Ok(status) => Ok(status),
            Err(_dropped) => Err(self.stopped().await),
        }
    }

    /// The state of the consensus core as a watch channel. It is updated at once when the term, role, leader or
    /// members change, and otherwise at each tick.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.shared.status.clone()
    }

    /// The health of the cluster as this node sees it, at most a quarter of a second old. The call waits for nothing,
    /// so it also answers while a disk or the state machine hangs.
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

    /// Adds troubles that only the application knows to the verdict, in place of those that were last set for
    /// `topic`. The other members are told of those whose member is this node, except for
    /// [`Effect::WritesStop`], which each member must set itself.
    pub fn set_findings(&self, topic: &'static str, findings: Vec<Finding>) {
        self.shared.health.set(topic, findings);
    }

    /// Makes another node the leader. Works on the leader only: others fail with [`Rejection::NotLeader`], which
    /// names the leader if it is known.
    ///
    /// # Errors
    /// If leadership was not transferred, or the outcome is unknown.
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

    /// Begins to write a snapshot in the background, and returns the last entry that it contains. A large state first
    /// waits until no other member pauses.
    ///
    /// Returns `None` if a snapshot is being written already, or nothing was applied since the last one. A machine
    /// with segments gets a new snapshot even then, which frees the files that only the last one needs.
    ///
    /// # Errors
    /// If the node stopped.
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

    /// If this node leads, transfers leadership to the most suitable other member. Waits no longer than an
    /// election timeout, and before that up to three seconds for a continuous backup.
    ///
    /// Requests wait meanwhile, here and on the other members, and are served by the new leader.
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
            Ok(Ok(Err(failure))) => tracing::info!(%failure, "leadership was not handed over"),
            // The node has ended, so it leads no more.
            Ok(Err(_dropped)) => {}
            Err(_elapsed) => tracing::info!("leadership was not handed over in time"),
        }
    }

    /// Stops the node and waits for its end: it transfers leadership if it leads, writes what was handed to the
    /// log, ends its threads and unlocks the directory. Returns the reason for which the node stopped.
    ///
    /// A [`StateMachine`](crate::StateMachine) is saved in a snapshot, so that the next program replays no command.
    pub async fn shutdown(&self) -> Stopped {
        self.step_down().await;
        self.flush_archive().await;
        self.shared.stop_signal.stop_in_good_order();
        self.closed().await
    }

    /// Runs until the process gets SIGTERM or SIGINT, and then calls [`Self::shutdown`]. These signals no longer
    /// end the process, so return from `main` afterwards.
    ///
    /// # Errors
    /// If the node stops by itself.
    pub async fn run_until_signal(&self) -> Result<(), Stopped> {
        let reason = tokio::select! {
            () = termination() => self.shutdown().await,
            reason = self.closed() => reason,
        };
        (reason == Stopped::Shutdown).then_some(()).ok_or(reason)
    }

    async fn flush_archive(&self) {
        if let Some(archiving) = self
            .shared
            .archiving
            .as_ref()
            .filter(|_| self.failure().is_none())
        {
            archiving.flush().await;
        }
    }

    /// Waits until the node has stopped, its threads have ended and its directory is unlocked.
    pub async fn closed(&self) -> Stopped {
        self.shared.closed().await
    }

    /// The reason why the node has stopped, or `None` while it runs.
    #[must_use]
    pub fn failure(&self) -> Option<Stopped> {
        self.shared.stop_signal.reason()
    }

    /// The data directory that this node has locked, wherever its path leads.
    #[doc(hidden)]
    #[must_use]
    pub fn directory(&self) -> Option<Arc<quorate_wal::OsDisk>> {
        self.shared.directory.clone()
    }

    /// The id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// The random id of this node's data directory. It reveals that a node has lost its directory and has a new one.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// The space that is left on the disk of the node, and the space that its snapshots take.
    ///
    /// # Errors
    /// If the disk cannot be asked.
    pub fn disk_room(&self) -> Result<DiskRoom, StorageError> {
        self.shared.disk_room()
    }

    /// The latest measurement of the disk space. This call does not wait for the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn space_gauge(&self) -> Option<crate::health::SpaceGauge> {
        *self.shared.health.space.lock()
    }

    /// Sets the bytes that the next snapshot is expected to write. The disk counts as full if they do not fit.
    #[doc(hidden)]
    pub fn set_next_snapshot_bytes(&self, bytes: u64) {
        *self.shared.health.next_snapshot_bytes.lock() = Some(bytes);
    }

    /// The load by which the background work of the segments is paced, for other work that should yield to the
    /// callers too. `None` if the machine has no segments.
    #[must_use]
    pub fn load(&self) -> Option<crate::segments::Load> {
        self.shared.load()
    }

    /// The address on which the node listens for peers, or `None` for a node of a [`LocalNetwork`].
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
