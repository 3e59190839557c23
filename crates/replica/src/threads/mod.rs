//! The threads of a running node, and the queues between them.
//!
//! | thread | owns | takes | gives |
//! |---|---|---|---|
//! | loop | the driver with the core, and all sockets | inbox: requests, messages, completions | work to all others |
//! | log | [`Storage`] | writes | `Persisted` |
//! | log reader | a reader of the log | requests of the core | `LogRead` |
//! | apply | [`Applier`] with the machine | tasks, local reads | answers, `Applied`, `Restored` |
//! | query (on demand) | nothing | the background work of queries | answers |
//! | snapshots | the [`Saver`](quorate_node::saver::Saver) | its steps | `SnapshotSaved` |
//! | segments | the [`Maintenance`](quorate_node::maintenance::Maintenance), if the machine has segments | appended records | requests for snapshots |
//! | repair | nothing | damaged records | requests for their copies |
//! | health | the monitor | measurements, reports of peers | the verdict, its own report, transfers of leadership |
//! | status | nothing | the status, the verdict | gauges, the end of a removed node |
//! | ship, bases | the calls to the bucket, if there is a continuous backup | the log, snapshots | requests for snapshots |
//! | probe | a file without a name | nothing | a sync each second while the log is idle, the end of a node whose path leads to other data |
//!
//! - The loop never blocks on the log, a socket or the machine: while it does, so do its heartbeats.
//! - The first failure sets the node's [`StopSignal`]. The loop then ends, fails all waiting requests, and ends the
//!   other threads.
//! - A panic in one of these threads ends the node the same way.
//!
//! A managed member also has a reconciler thread, which `managed/reconciling.rs` describes.

mod batching;
mod commit_delay;
mod connection;
mod health;
mod inbox;
mod log;
mod loops;
mod mailbox;
mod main_loop;
mod open;
mod ports;
mod query_pool;
mod queues;
mod reactor;
mod requests;
mod segments;
mod settings;
mod status_poller;
mod stop_signal;
mod supervising;
mod workers;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_node::application::supervisor::Notices;
use quorate_node::member::{Member, Settings, StartFailure};
use quorate_node::tuning::FREEING;
use quorate_raft::{Configuration, Leases, MemberKind, Node, NodeId, Session, Status, Stored, Transferee};
use quorate_wal::{DirLock, Disk, OsDisk};
use tokio::sync::watch;

pub(crate) use inbox::Inbox;
pub(crate) use ports::ApplyWork;
pub(crate) use requests::{Answered, Asker, NoAnswer, NoResponse, Operator, Read, StartClaim};
pub(crate) use segments::Fetcher;
pub(crate) use stop_signal::StopSignal;

use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::driver::Driver;

use crate::archive::Archiving;
use crate::config::{Config, FIRST_GROUP};
use crate::error::{StartError, Stopped};
use crate::health::{AdmissionFinding, Board, Certificates, DiskActivity, Peers, Sources, WatchedDisk};
use crate::host::Host;
use crate::local::{LocalNetwork, LocalProcess};
use crate::machine::Machine;
use crate::machine::segments::{Load, Segments};
use crate::metrics::Metrics;
use crate::queue::Queue;
use crate::storage::{
    self, Allowance, Beginning, DiskRoom, Identity, LogHold, Opened, Options, ProgressFile, Snapshots,
    StateChunks, Storage, StorageError,
};
use crate::supervision::Supervision;
use crate::transport::{self, PeerListener, Requests, Transport, TransportParts};
use connection::{Connection, PeerWork};
use health::HealthThreads;
use main_loop::MainLoop;
use ports::ThreadPorts;
use queues::Queues;
use reactor::Reactor;
use supervising::Supervising;
use workers::Workers;

/// The part of a running node that its handles share. Dropping it ends the node.
pub(crate) struct Running<M: Machine> {
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) apply: Arc<Queue<ApplyWork<M>>>,
    pub(crate) status: watch::Receiver<Arc<Status>>,
    pub(crate) stop_signal: Arc<StopSignal<M>>,
    pub(crate) health: Arc<Board>,
    /// `None` if the machine has no supervisor.
    pub(crate) supervision: Option<Arc<Supervision>>,
    /// `None` without a continuous backup.
    pub(crate) archiving: Option<Arc<Archiving>>,
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    /// The id by which clients know a managed cluster, whose own id is random.
    pub(crate) cluster_alias: Option<ClusterId>,
    /// The list of members, if the cluster is managed.
    pub(crate) list: std::sync::OnceLock<Arc<crate::managed::List>>,
    pub(crate) incarnation: Incarnation,
    /// The kind of the machine, for the header of a backup.
    pub(crate) kind: Option<String>,
    /// `None` in the server, which has its own metrics.
    pub(crate) metrics: Option<Arc<Metrics>>,
    pub(crate) peer_address: Option<SocketAddr>,
    /// The requests between this node's program and those of its peers. `None` for a node without sockets.
    pub(crate) requests: Option<Arc<Requests>>,
    pub(crate) request_timeout: Duration,
    pub(crate) election_timeout: Duration,
    /// The free bytes that the node needs for its work. A managed member uses this to decide whether the data that it
    /// has set aside leaves enough room.
    pub(crate) least_free: u64,
    pub(crate) host: Host,
    /// `None` for a node in memory, or on a disk that the program has given.
    pub(crate) directory: Option<Arc<OsDisk>>,
    disk: DiskWatch,
    pub(crate) ended: watch::Receiver<bool>,
    /// Set if the node cannot end, because the state machine hangs.
    hang: watch::Receiver<Option<String>>,
    /// True while the core has an election hold.
    pub(crate) is_held: watch::Receiver<bool>,
}

/// What is known of the disk: its room, and the node's progress on it.
struct DiskWatch {
    snapshots: Snapshots,
    /// True if the log has its reserve.
    has_log_reserve: Arc<AtomicBool>,
    progress: ProgressFile,
}

impl<M: Machine> Running<M> {
    /// The room on the disk.
    pub(crate) fn disk_room(&self) -> Result<DiskRoom, StorageError> {
        let mut room = self.disk.snapshots.disk_room()?;
        room.has_log_reserve = self.disk.has_log_reserve.load(Ordering::Relaxed);
        Ok(room)
    }

    pub(crate) fn progress(&self) -> ProgressFile {
        self.disk.progress.clone()
    }

    pub(crate) fn snapshots(&self) -> Snapshots {
        self.disk.snapshots.clone()
    }

    pub(crate) fn load(&self) -> Option<Load> {
        Some(self.disk.snapshots.records()?.load())
    }

    /// The parts of the node that health measures.
    fn sources(
        &self,
        (peers, certificates, admission_finding): (Peers, Certificates, AdmissionFinding),
        engine_version: Option<String>,
        disk: Arc<DiskActivity>,
        main: &MainLoop<M>,
        workers: &Workers<M>,
    ) -> Sources<ApplyWork<M>> {
        let inbox = Arc::clone(&self.inbox);
        let space_inbox = Arc::clone(&self.inbox);
        Sources {
            set_without_space: Box::new(move |members| {
                space_inbox.complete(quorate_node::driver::DriverInput::MembersWithoutSpace(members))
            }),
            hand_over: Box::new(move |to| drop(inbox.transfer_leadership(Transferee::Node(to)))),
            status: self.status.clone(),
            peers,
            certificates,
            admission_finding,
            engine_version,
            disk,
            has_log_reserve: Arc::clone(&self.disk.has_log_reserve),
            snapshots: self.disk.snapshots.clone(),
            apply: Arc::clone(&self.apply),
            current_command: workers.current_command(),
            ticks: Arc::clone(&main.ticks),
            supervision: self.supervision.clone(),
            archiving: self.archiving.clone(),
        }
    }

    fn supervising(&self, config: &Config) -> Option<Supervising> {
        Some(Supervising {
            supervision: self.supervision.clone()?,
            status: self.status.clone(),
            every: config.tick,
            last: std::time::Instant::now(),
        })
    }

    /// Like [`Self::closed`], but gives up if the state machine hangs, because its thread cannot be interrupted.
    pub(crate) async fn closed_or_hung(&self) -> Stopped {
        let mut hang = self.hang.clone();
        let hung = async { hang.wait_for(Option::is_some).await.ok()?.clone() };
        tokio::select! {
            biased;
            reason = self.closed() => reason,
            Some(message) = hung => Stopped::Failed(message.into()),
        }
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
        self.stop_signal.seal(Stopped::Shutdown);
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
    /// The disk and the network of a managed process in memory.
    Process(LocalProcess),
}

/// Storage and network that are open and belong to a node.
struct OpenBackend {
    disk: Arc<dyn Disk>,
    /// The directory behind `disk`, and the lock that keeps other processes out of it.
    lock: Option<(Arc<OsDisk>, DirLock)>,
    network: PeerNetwork,
}

/// The connection to the peers.
enum PeerNetwork {
    Sockets(PeerListener),
    Local(LocalNetwork),
}

impl Backend {
    /// Decides how the node starts, unless its caller has done so. A node in memory has no backup and no handshakes.
    fn decide_start(&self, config: &mut Config) -> Result<(), StartError> {
        if config.is_managed || config.host == Host::Server {
            return Ok(());
        }
        match self {
            Self::Directory => config.decide_start(None),
            Self::Disk(disk) => config.decide_start(Some(disk)),
            Self::Memory(_) | Self::Process(_) => Ok(()),
        }
    }

    /// Opens the network first and the storage after it: if the port is in use, nothing on the disk has been
    /// touched. All calls to the disk are noted in `activity`.
    fn open(self, config: &Config, activity: Arc<DiskActivity>) -> Result<OpenBackend, StartError> {
        let (disk, lock, network): (Arc<dyn Disk>, _, _) = match self {
            Self::Directory => {
                let door = transport::listen(config)?;
                let (disk, lock) = open_directory(config)?;
                crate::recovery::Gate::check_start(config)?;
                (disk.clone(), Some((disk, lock)), PeerNetwork::Sockets(door))
            }
            Self::Disk(disk) => (disk, None, PeerNetwork::Sockets(transport::listen(config)?)),
            Self::Process(process) => {
                // This waits for the end of the last node with this id.
                process.network.disk_of(config.node)?;
                (Arc::new(process.disk), None, PeerNetwork::Local(process.network))
            }
            Self::Memory(network) => {
                let disk = network.disk_of(config.node)?;
                (disk, None, PeerNetwork::Local(network))
            }
        };
        let disk = Arc::new(WatchedDisk { disk, activity });
        Ok(OpenBackend { disk, lock, network })
    }
}

/// Opens and locks the data directory.
fn open_directory(config: &Config) -> Result<(Arc<OsDisk>, DirLock), StartError> {
    // Before the lock's file is created: a directory that is not a node's must not be changed.
    storage::examine(&config.data_dir).map_err(|error| config.host.reword(error))?;
    let disk = OsDisk::open(&config.data_dir).map_err(|source| StorageError::Io {
        path: config.data_dir.display().to_string(),
        source,
    })?;
    let lock = disk.lock().map_err(StorageError::from)?;
    Ok((Arc::new(disk.with_freeing_pace(FREEING)), lock))
}

/// Finds wrong settings before anything is opened.
fn check_settings(config: &Config, members: &Configuration) -> Result<(), StartError> {
    Node::new(core_config(config)?, Stored::new(members.clone()))?;
    Ok(())
}

/// Starts a node. Its directory is opened once its address is known to be free, and stays locked until the node
/// has ended.
pub(crate) fn start<M: Machine>(
    mut config: Config,
    mut machine: M,
    backend: Backend,
) -> Result<Running<M>, StartError> {
    let configuration = first_members(&config)?;
    check_settings(&config, &configuration)?;
    // Before listening, or nodes that start together would wait for each other's answers.
    backend.decide_start(&mut config)?;
    let (metrics, machine_kind) = (Metrics::install(&mut config), machine.kind());
    let activity = DiskActivity::new();
    let OpenBackend { disk, lock, network } = backend.open(&config, Arc::clone(&activity))?;
    let (directory, lock) = lock.unzip();
    let (storage, opened) = open::open_storage(&config, &configuration, &disk, &network, &mut machine)?;
    let identity = opened.identity;
    let engine_version = machine.embedded_store().and_then(|store| store.engine_version());
    let archiving = Archiving::open(&config, identity, machine.kind(), &disk, &storage)?;
    let hold = archiving.as_ref().map(|archiving| archiving.hold());
    let member = start_member(&config, &network, hold, &disk, (storage, opened), machine)?;
    let (storage, mut applier) = (member.storage, member.applier);

    let queues = Queues::new(&config);
    let mut workers = Workers::new(&queues, lock, archiving);
    let parts = TransportParts {
        identity,
        members: member.node.status().configuration,
        snapshots: storage.snapshots(),
        admission: member.admission,
        disk: storage.guard(),
        receiver: member.receiver,
        progress: storage.progress_file(),
    };
    let connection = Connection::open(&config, network, parts, queues.clone())?;
    let ports = ThreadPorts::new(connection.post, &queues, config.observer.clone());
    let main = MainLoop::new(&config, Driver::new(member.node, ports), Arc::clone(&queues));
    let (ended_sender, ended) = watch::channel(false);

    let running = Running {
        inbox: Arc::clone(&queues.inbox),
        apply: Arc::clone(&queues.apply),
        status: main.watch_status(),
        stop_signal: Arc::clone(&queues.stop_signal),
        health: Arc::new(Board::new(config.node)),
        supervision: applier.supervisor().and_then(Notices::of).map(Supervision::new),
        archiving: workers.archiving.clone(),
        node: config.node,
        cluster: identity.cluster,
        cluster_alias: config.cluster_alias,
        list: std::sync::OnceLock::new(),
        incarnation: identity.incarnation,
        kind: machine_kind,
        metrics,
        peer_address: connection.address,
        requests: connection.requests,
        request_timeout: config.request_timeout,
        election_timeout: config.election_timeout(),
        least_free: Allowance::of(config.segment_bytes).scarce_below,
        host: config.host,
        directory,
        disk: workers.watch_disk(&storage),
        ended,
        hang: workers.hang.subscribe(),
        is_held: main.watch_hold(),
    };
    workers.supervising = running.supervising(&config);
    let transport = workers.start(&config, storage, applier, member.saver, connection.carrier)?;
    let sources = running.sources(connection.reports, engine_version, activity, &main, &workers);
    let thread = NodeThread {
        health: HealthThreads::start(&config, sources, disk, &running)?,
        transport,
        main,
        workers,
        stop_signal: Arc::clone(&running.stop_signal),
        ended: ended_sender,
    };
    spawn(&config, "loop", move || thread.run())?;
    Ok(running)
}

fn start_member<M: Machine>(
    config: &Config,
    network: &PeerNetwork,
    hold: Option<LogHold>,
    disk: &Arc<dyn Disk>,
    opened: (Storage, Opened),
    machine: M,
) -> Result<Member<M, Asker<M>>, StartError> {
    let has_sockets = matches!(network, PeerNetwork::Sockets(_));
    // No peer can have recorded a port that the system has yet to choose.
    let own_address = config.peers.get(&config.node);
    let has_fixed_port = own_address.is_some_and(|address| !address.ends_with(":0"));
    let settings = Settings {
        directory: config.data_dir.display().to_string(),
        core: core_config(config)?,
        is_managed: config.is_managed,
        reconciles: config.reconciles,
        skipped_commands: config.skipped_commands.clone(),
        founders: config.founders,
        learns_timeout: config.learns_timeout(),
        snapshots: config.snapshots,
        // The log of a local node is in memory.
        allowance: has_sockets.then(|| Allowance::of(config.segment_bytes)),
        hold,
        startup_hold: config.startup_hold,
        // A managed member has waited for connections before it bootstrapped.
        may_have_former_peers: has_sockets && has_fixed_port && !config.is_managed,
        asks_relatives: has_sockets,
    };
    Member::start(disk, opened, machine, settings).map_err(|failure| match failure {
        StartFailure::State(source) => StartError::State {
            directory: config.data_dir.clone(),
            source,
        },
        StartFailure::Core(error) => error.into(),
        StartFailure::Storage(error) => error.into(),
    })
}

/// A node from its first input to the end of its last thread.
struct NodeThread<M: Machine> {
    /// Dropped before the workers, which may wait for a record from a peer.
    transport: Option<Transport>,
    main: MainLoop<M>,
    health: HealthThreads,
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
        self.main.queues.inbox.abandon();
        if let Ok(reactor) = reactor {
            reactor.end();
        }
        drop(self.health);
        self.workers.end();
        // Last, because whoever waits for it may start the next node in the same directory.
        self.ended.send_replace(true);
    }

    fn run_loop(&mut self, reactor: &mut Reactor) {
        // After a panic the loop's data is only dropped, never used.
        let body = std::panic::AssertUnwindSafe(|| self.main.run(reactor));
        if std::panic::catch_unwind(body).is_err() {
            self.stop_signal
                .fail(&"the Raft event loop panicked; this is a bug, see the logs for the panic location");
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
                "the {thread} thread panicked; this is a bug, see the logs for the panic location"
            ));
        }
    }
}

/// Prepares the data directory of a node whose group begins with a given state.
pub(crate) fn bootstrap<'a>(
    config: &Config,
    files: &[(&str, &[u8])],
    mut beginning: Beginning,
    fill: impl FnOnce(Segments) -> io::Result<StateChunks<'a>>,
) -> Result<(), StartError> {
    config.check()?;
    let configuration = config.configuration()?;
    let (disk, _lock) = open_directory(config)?;
    let disk: Arc<dyn Disk> = disk;
    let options = storage_options(config, configuration)?;
    let directory = options.directory.clone();
    let prepared = match config.kind() {
        MemberKind::Full => storage::bootstrap_at(&disk, options, files, beginning, fill),
        MemberKind::Witness => {
            beginning.segments = None;
            storage::bootstrap_at(&disk, options, files, beginning, |_| {
                Ok(Box::new(std::iter::empty()))
            })
        }
    };
    Ok(prepared.map_err(|error| error.within(&directory))?)
}

fn storage_options(config: &Config, configuration: Configuration) -> Result<Options, StartError> {
    // A random id for this run. A directory that was used before keeps the incarnation of its first run.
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

fn core_config(config: &Config) -> Result<quorate_raft::Config, StartError> {
    Ok(quorate_raft::Config {
        id: config.node,
        group: FIRST_GROUP,
        kind: config.kind(),
        session: Session(random()?),
        seed: random()?,
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        leases: config.leases.map(|drift| Leases {
            promise: config.election_timeout(),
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

/// As [`spawn`], for a thread whose panic ends the node.
fn spawn_guarded<M: Machine>(
    config: &Config,
    thread: &'static str,
    stop_signal: &Arc<StopSignal<M>>,
    body: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let stop_signal = Arc::clone(stop_signal);
    spawn(config, thread, move || {
        let _guard = PanicGuard { thread, stop_signal };
        body();
    })
}

pub(crate) fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::System(io::Error::other(error)))
}
