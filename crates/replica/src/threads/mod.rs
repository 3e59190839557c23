//! The threads of a running node, and the queues between them.
//!
//! | thread | owns | takes | gives |
//! |---|---|---|---|
//! | loop | the driver with the core, and all sockets | inbox: requests, messages, completions | work to all others |
//! | log | [`Storage`] | writes | `Persisted` |
//! | log reader | a reader of the log | requests of the core | `LogRead` |
//! | apply | [`Applier`] with the machine | tasks, local reads | answers, `Applied`, `Restored` |
//! | snapshots | the file being written | chunks | `SnapshotSaved` |
//! | segments | the background work, if the machine has segments | appended records | requests for snapshots |
//! | repair | nothing | damaged records | requests for their copies |
//!
//! - The loop never blocks on the log, a socket or the machine: while it does, so do its heartbeats.
//! - The first failure sets the node's [`StopSignal`]. The loop then ends, fails all waiting requests, and ends the
//!   other threads.
//! - A panic in a thread ends the node the same way.

mod batching;
mod commit_delay;
mod inbox;
mod log;
mod loops;
mod mailbox;
mod open;
mod ports;
mod reactor;
mod requests;
mod segments;
mod settings;
mod snapshot_retry;
mod stop_signal;
mod workers;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_raft::{
    Configuration, EntryId, Envelope, Leases, MemberKind, Node, NodeId, Session, SnapshotMeta, SnapshotSent,
    Status, Stored,
};
use quorate_wal::{DirLock, Disk, MemDisk, OsDisk};
use tokio::sync::watch;

pub(crate) use inbox::Inbox;
pub(crate) use ports::ApplyWork;
pub(crate) use requests::{Asker, Operator};
pub(crate) use segments::Fetcher;
pub(crate) use stop_signal::StopSignal;

use crate::apply::Applier;
use crate::codec::Incarnation;
use crate::config::{Config, FIRST_GROUP};
use crate::driver::{Driver, DriverInput};
use crate::error::{StartError, Stopped};
use crate::local::{LocalCourier, LocalNetwork, LocalStopper};
use crate::machine::Machine;
use crate::queue::Queue;
use crate::storage::{
    self, DiskRoom, Identity, KnownPeers, Options, PeerStarts, ProgressFile, Snapshots, StorageError,
};
use crate::transport::{self, Deliver, Memory, PeerListener, Transport};
use loops::MainLoop;
use mailbox::Amount;
use ports::PeerOutbox;
use reactor::Reactor;
use workers::Workers;

/// The part of a running node that its handles share. Dropping it ends the node.
pub(crate) struct Running<M: Machine> {
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) apply: Arc<Queue<ApplyWork<M>>>,
    pub(crate) status: watch::Receiver<Arc<Status>>,
    pub(crate) stop_signal: Arc<StopSignal<M>>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) peer_address: Option<SocketAddr>,
    pub(crate) request_timeout: Duration,
    pub(crate) election_timeout: Duration,
    disk: DiskWatch,
    ended: watch::Receiver<bool>,
}

/// Measures the room on the disk.
struct DiskWatch {
    snapshots: Snapshots,
    /// True if the log has its reserve.
    has_log_reserve: Arc<AtomicBool>,
}

impl<M: Machine> Running<M> {
    pub(crate) fn stop(&self) {
        self.stop_signal.seal(Stopped::Shutdown);
    }

    /// The room on the disk.
    pub(crate) fn disk_room(&self) -> Result<DiskRoom, StorageError> {
        let mut room = self.disk.snapshots.disk_room()?;
        room.has_log_reserve = self.disk.has_log_reserve.load(Ordering::Relaxed);
        Ok(room)
    }

    /// Waits until all threads have ended and the directory is unlocked.
    pub(crate) async fn closed(&self) -> Stopped {
        let mut ended = self.ended.clone();
        // An error means that the loop's thread is gone, which is what this waits for.
        let _ = ended.wait_for(|ended| *ended).await;
        self.stop_signal.reason().unwrap_or(Stopped::Shutdown)
    }
}

impl<M: Machine> Drop for Running<M> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The storage and the network that a node is to use.
pub(crate) enum Backend {
    /// Its data directory, and TCP.
    Directory,
    /// The given disk, and TCP.
    Disk(Arc<dyn Disk>),
    /// Memory, and the given network.
    Memory(LocalNetwork),
}

/// Storage and network that are open and belong to a node.
struct OpenBackend {
    disk: Arc<dyn Disk>,
    /// Keeps other processes out of the directory.
    lock: Option<DirLock>,
    network: PeerNetwork,
}

/// The connection to the peers.
enum PeerNetwork {
    Sockets(PeerListener),
    Local(LocalNetwork),
}

impl Backend {
    /// Opens the network first and the storage after it: if the port is in use, nothing on the disk has been
    /// touched.
    fn open(self, config: &Config) -> Result<OpenBackend, StartError> {
        let (disk, lock, network) = match self {
            Self::Directory => {
                let door = transport::listen(config)?;
                let (disk, lock) = open_directory(config)?;
                (disk, Some(lock), PeerNetwork::Sockets(door))
            }
            Self::Disk(disk) => (disk, None, PeerNetwork::Sockets(transport::listen(config)?)),
            Self::Memory(network) => {
                let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
                (disk, None, PeerNetwork::Local(network))
            }
        };
        Ok(OpenBackend { disk, lock, network })
    }
}

/// Opens and locks the data directory.
fn open_directory(config: &Config) -> Result<(Arc<dyn Disk>, DirLock), StartError> {
    // Before the lock's file is created: a directory that is not a node's must not be changed.
    storage::examine(&config.data_dir)?;
    let disk = OsDisk::open(&config.data_dir).map_err(|source| StorageError::Io {
        path: config.data_dir.display().to_string(),
        source,
    })?;
    let lock = DirLock::acquire(&config.data_dir).map_err(StorageError::from)?;
    Ok((Arc::new(disk), lock))
}

/// Finds wrong settings before anything is opened.
fn check_settings(config: &Config, members: &Configuration) -> Result<(), StartError> {
    Node::new(core_config(config, config.kind())?, Stored::new(members.clone()))?;
    Ok(())
}

/// Starts a node. Its directory is opened once its address is known to be free, and stays locked until the node
/// has ended.
pub(crate) fn start<M: Machine>(
    config: Config,
    machine: M,
    backend: Backend,
) -> Result<Running<M>, StartError> {
    let configuration = first_members(&config)?;
    check_settings(&config, &configuration)?;
    let OpenBackend { disk, lock, network } = backend.open(&config)?;
    let (storage, opened) = open::open_storage(&config, &configuration, &disk, &network, &machine)?;
    let (identity, stored) = (opened.identity, opened.stored);
    let kind = kind_of(&config, &stored);
    let applier = restore(&config, kind, machine, storage.snapshots(), &stored.snapshot)?;
    let node = Node::restarted(core_config(&config, kind)?, stored, opened.committed)?;
    let node = node.with_unique_commands(M::is_unique);
    let members = node.status().configuration;

    let inbox = Arc::new(Inbox::new(Amount {
        items: config.max_waiting,
        bytes: config.max_waiting_bytes,
    }));
    let stop_signal = Arc::new(StopSignal::new(Arc::clone(&inbox), &config.data_dir));
    let mut workers = Workers::new(lock);
    let delivery = InboxDelivery {
        inbox: Arc::clone(&inbox),
        apply: Arc::clone(&workers.queues.apply),
        stop_signal: Arc::clone(&stop_signal),
    };
    let parts = TransportParts {
        identity,
        members,
        snapshots: storage.snapshots(),
        progress: storage.progress_file(),
        disk,
    };
    let connection = match network {
        PeerNetwork::Sockets(listener) => Connection::by_sockets(&config, parts, listener, delivery)?,
        PeerNetwork::Local(network) => Connection::local(&network, config.node, parts.snapshots, delivery),
    };
    let ports = workers
        .queues
        .ports(connection.post, config.observer.clone(), &stop_signal);
    let driver = Driver::new(node, ports);
    let (status_sender, status) = watch::channel(Arc::new(driver.status()));
    let (ended_sender, ended) = watch::channel(false);

    let running = Running {
        inbox: Arc::clone(&inbox),
        apply: Arc::clone(&workers.queues.apply),
        status,
        stop_signal: Arc::clone(&stop_signal),
        node: config.node,
        incarnation: identity.incarnation,
        peer_address: connection.address,
        request_timeout: config.request_timeout,
        election_timeout: config.tick * config.election_ticks,
        disk: workers.watch_disk(&storage),
        ended,
    };
    let transport = workers.start(
        &config,
        storage,
        applier,
        connection.carrier,
        &inbox,
        &stop_signal,
    )?;
    let main = MainLoop::new(&config, driver, inbox, &workers.queues.apply, status_sender);
    let thread = NodeThread {
        transport,
        main,
        workers,
        stop_signal,
        ended: ended_sender,
    };
    spawn(&config, "loop", move || thread.run())?;
    Ok(running)
}

/// Creates the apply side with the state of the newest snapshot.
fn restore<M: Machine>(
    config: &Config,
    kind: MemberKind,
    machine: M,
    snapshots: Snapshots,
    newest: &SnapshotMeta,
) -> Result<Applier<M, Asker<M>>, StartError> {
    let keep = match kind {
        MemberKind::Full => Applier::new,
        MemberKind::Witness => Applier::new_witness,
    };
    keep(machine, snapshots, newest, config.snapshots).map_err(|source| StartError::State {
        directory: config.data_dir.clone(),
        source,
    })
}

/// The ends of a node's connection to its peers.
struct Connection {
    post: PeerOutbox,
    carrier: PeerWork,
    /// The address on which the node listens, if it does.
    address: Option<SocketAddr>,
}

/// The work for the peers: all messages over TCP, or only snapshots within a process.
enum PeerWork {
    Sockets(Box<Transport>),
    Local(LocalCourier, LocalStopper),
}

/// The parts of a node that its transport needs.
struct TransportParts {
    identity: Identity,
    members: Arc<Configuration>,
    snapshots: Snapshots,
    progress: ProgressFile,
    disk: Arc<dyn Disk>,
}

impl Connection {
    fn by_sockets<M: Machine>(
        config: &Config,
        own: TransportParts,
        door: PeerListener,
        mailroom: InboxDelivery<M>,
    ) -> Result<Self, StartError> {
        let directory = config.data_dir.display().to_string();
        let within = |error: StorageError| error.within(&directory);
        let memory = Memory {
            known: KnownPeers::open(Arc::clone(&own.disk), &directory).map_err(within)?,
            starts: PeerStarts::open(own.disk, &directory).map_err(within)?,
            progress: own.progress,
        };
        let storage = (own.snapshots, memory);
        let (transport, outbox) = Transport::new(
            config,
            own.identity,
            random()?,
            door,
            storage,
            own.members,
            Arc::new(mailroom),
        )?;
        Ok(Self {
            post: PeerOutbox::Sockets(outbox),
            address: Some(transport.address()),
            carrier: PeerWork::Sockets(Box::new(transport)),
        })
    }

    fn local<M: Machine>(
        network: &LocalNetwork,
        node: NodeId,
        snapshots: Snapshots,
        mailroom: InboxDelivery<M>,
    ) -> Self {
        let (outbox, courier, stopper) = network.join(node, Arc::new(mailroom), snapshots);
        Self {
            post: PeerOutbox::Local(outbox),
            carrier: PeerWork::Local(courier, stopper),
            address: None,
        }
    }
}

/// A node from its first input to the end of its last thread.
struct NodeThread<M: Machine> {
    /// Dropped before the workers, which may wait for a record from a peer.
    transport: Option<Transport>,
    main: MainLoop<M>,
    workers: Workers<M>,
    stop_signal: Arc<StopSignal<M>>,
    ended: watch::Sender<bool>,
}

impl<M: Machine> NodeThread<M> {
    fn run(mut self) {
        let mut reactor = Reactor::start(self.transport.take());
        match &mut reactor {
            Ok(reactor) => self.run_loop(reactor),
            Err(error) => self.stop_signal.fail(error),
        }
        // First, so that no caller waits while the threads finish their work.
        self.main.inbox.abandon();
        if let Ok(reactor) = reactor {
            reactor.end();
        }
        self.workers.end();
        // Last, because whoever waits for it may start the next node in the same directory.
        self.ended.send_replace(true);
    }

    fn run_loop(&mut self, reactor: &mut Reactor) {
        // After a panic the loop's data is only dropped, never used.
        let body = std::panic::AssertUnwindSafe(|| self.main.run(reactor));
        if std::panic::catch_unwind(body).is_err() {
            self.stop_signal
                .fail(&"its loop panicked, which is a bug; the log says where");
        }
    }
}

/// Ends the node if the thread that holds it panics.
struct PanicGuard<M: Machine> {
    thread: &'static str,
    stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> Drop for PanicGuard<M> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let thread = self.thread;
            self.stop_signal.fail(&format!(
                "its {thread} thread panicked, which is a bug; the log says where"
            ));
        }
    }
}

/// The receiver of everything that the transport brings.
struct InboxDelivery<M: Machine> {
    inbox: Arc<Inbox<M>>,
    apply: Arc<Queue<ApplyWork<M>>>,
    stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> Deliver for InboxDelivery<M> {
    fn receive(&self, envelopes: &mut Vec<Envelope>) -> usize {
        self.inbox.receive(envelopes.drain(..))
    }

    fn snapshot_sent(&self, sent: SnapshotSent) {
        self.inbox.complete(DriverInput::SnapshotSent(sent));
    }

    fn snapshot_damaged(&self, id: EntryId) {
        // The apply thread's queue is closed only when the node ends.
        let _ = self.apply.push(ApplyWork::SnapshotDamaged(id));
    }

    fn snapshot_wanted(&self) {
        let _ = self.apply.push(ApplyWork::RequestSnapshot);
    }

    fn peer_gone(&self, peer: NodeId) {
        self.inbox.complete(DriverInput::PeerGone(peer));
    }

    fn removed(&self, why: &str) {
        self.stop_signal.seal(Stopped::Removed(why.into()));
    }

    fn fail(&self, why: &dyn std::fmt::Display) {
        self.stop_signal.fail(why);
    }
}

/// Prepares the data directory of a node whose group begins with a given state.
pub(crate) fn bootstrap(
    config: &Config,
    files: &[(&str, &[u8])],
    with_state: impl FnOnce(&Arc<dyn Disk>, Options) -> Result<(), StorageError>,
) -> Result<(), StartError> {
    config.check()?;
    let configuration = config.configuration()?;
    let (disk, _lock) = open_directory(config)?;
    let options = storage_options(config, configuration)?;
    let directory = options.directory.clone();
    let founded = match config.kind() {
        MemberKind::Full => with_state(&disk, options),
        MemberKind::Witness => storage::bootstrap(&disk, options, files, &mut std::iter::empty()),
    };
    Ok(founded.map_err(|error| error.within(&directory))?)
}

fn storage_options(config: &Config, configuration: Configuration) -> Result<Options, StartError> {
    // Drawn at each start, which it names. A directory that is in use keeps the one of its first start.
    let incarnation = Incarnation(u128::from(random()?) << 64 | u128::from(random()?));
    Ok(Options {
        directory: config.data_dir.display().to_string(),
        identity: Identity {
            cluster: config.cluster,
            node: config.node,
            incarnation,
        },
        group: FIRST_GROUP,
        configuration,
        wal: quorate_wal::Options {
            segment_bytes: config.segment_bytes,
            // A snapshot of a large state frees several files at once. Reusing one costs less than a new one.
            spare_segments: 4,
            ..quorate_wal::Options::new(incarnation.0)
        },
    })
}

/// The members that the settings name. A directory in use has its own, so the settings may then be incomplete.
fn first_members(config: &Config) -> Result<Configuration, StartError> {
    match config.configuration() {
        Err(_) if storage::is_used(&config.data_dir) => Ok(Configuration::unknown()),
        outcome => outcome,
    }
}

/// The kind of this node according to the log, or to the settings if the log does not name the node.
fn kind_of(config: &Config, stored: &Stored) -> MemberKind {
    let newest = stored.configurations.last().map(|(_, members)| members);
    let members = newest.unwrap_or(&stored.snapshot.configuration);
    match members.is_member(config.node) {
        true => members.kind(config.node),
        false => config.kind(),
    }
}

fn core_config(config: &Config, kind: MemberKind) -> Result<quorate_raft::Config, StartError> {
    Ok(quorate_raft::Config {
        id: config.node,
        group: FIRST_GROUP,
        kind,
        session: Session(random()?),
        seed: random()?,
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        leases: config.leases.map(|drift| Leases {
            promise: config.tick * config.election_ticks,
            drift,
        }),
        limits: config.limits.clone(),
    })
}

fn spawn(
    config: &Config,
    thread: &str,
    body: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let name = format!("{thread}-{}", config.node);
    std::thread::Builder::new()
        .name(name)
        .spawn(body)
        .map_err(StartError::System)
}

fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::System(io::Error::other(error)))
}
