//! Replicas in one process, without sockets and files.
//!
//! For tests of programs that embed a replica, and for measuring the cost of the library itself. Everything else
//! is as in production: the loop, the core, the apply thread, snapshots.
//!
//! - A message is handed over as a value. It is lost if the receiving replica does not run, if its inbox is full,
//!   or if the link is cut.
//! - The log and the snapshots are in memory. The network keeps them for the next start of their replica.
//! - A snapshot is copied from replica to replica on a thread of the sender.

mod log;
mod processes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use quorate_node::transfer::{self, Answer, Goal, Receiver, Search, Sender, Stream, TransferError};
use quorate_raft::{Delivery, Envelope, Index, MemberKind, NodeId, SendSnapshot};
use quorate_wal::{Disk, MemDisk};
use tempfile::TempDir;

pub(crate) use self::log::MemoryLog;
pub(crate) use self::processes::{Answering, LocalProcess};
use quorate_node::codec::frame::FETCH_BYTES;

use crate::config::FIRST_GROUP;
use crate::error::StartError;
use crate::storage::Snapshots;
use crate::threads::Fetcher;
use crate::transport::Deliver;

/// An in-memory network and storage backend for running a test cluster in a single process. Clones refer to
/// the same network.
///
/// [`cut`](Self::cut) and [`isolate`](Self::isolate) create network partitions that last until you call
/// [`heal`](Self::heal).
///
/// To restart a node, stop it and call [`Replica::start_local`](crate::Replica::start_local) with the same
/// node ID. The node recovers its Raft log and snapshots from memory.
/// [`Replica::shutdown`](crate::Replica::shutdown) stops a node gracefully, while dropping the last handle
/// stops the node without a leadership transfer.
#[derive(Clone, Default)]
pub struct LocalNetwork {
    links: Arc<RwLock<Links>>,
    data: Arc<Mutex<BTreeMap<NodeId, NodeData>>>,
    /// The managed processes, by address.
    processes: Arc<Mutex<BTreeMap<String, processes::Process>>>,
    /// Notified when a replica has ended.
    ended: Arc<Condvar>,
}

#[derive(Default)]
struct Links {
    stations: BTreeMap<NodeId, LocalEndpoint>,
    /// The links that are cut, in both directions, each with the last report of health that has crossed it.
    cuts: BTreeMap<(NodeId, NodeId), Option<Report>>,
    /// The nodes that are cut off from all others, including those that start later.
    isolated: Vec<NodeId>,
}

/// A report of health, and the time at which it was made.
type Report = (Bytes, Instant);

/// The data of a node, which outlives it.
#[derive(Default)]
struct NodeData {
    disk: MemDisk,
    log: MemoryLog,
    folder: Option<TempDir>,
    is_in_use: bool,
}

/// The receiving end of a replica.
#[derive(Clone)]
struct LocalEndpoint {
    deliver: Arc<dyn Deliver>,
    snapshots: Snapshots,
    receiver: Arc<Mutex<Receiver>>,
    /// Its latest report of health.
    report: Arc<Mutex<Option<Report>>>,
}

/// The sending end of a replica, for its loop.
pub(crate) struct LocalOutbox {
    node: NodeId,
    network: LocalNetwork,
    errands: mpsc::Sender<Errand>,
}

/// The sending end of a replica, for the thread that copies its snapshots.
pub(crate) struct LocalCourier {
    node: NodeId,
    own: LocalEndpoint,
    network: LocalNetwork,
    errands: mpsc::Receiver<Errand>,
}

/// Disconnects a replica from its network when it is dropped.
pub(crate) struct LocalStopper {
    node: NodeId,
    network: LocalNetwork,
    errands: mpsc::Sender<Errand>,
}

enum Errand {
    Bring(SendSnapshot),
    End,
}

impl LocalNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Blocks traffic between two nodes in both directions.
    pub fn cut(&self, one: u64, other: u64) {
        self.links.write().cut(NodeId(one), NodeId(other));
    }

    /// Partitions a node from all other nodes.
    pub fn isolate(&self, node: u64) {
        let (node, mut links) = (NodeId(node), self.links.write());
        for other in Vec::from_iter(links.stations.keys().copied()) {
            links.cut(node, other);
        }
        links.isolated.push(node);
    }

    /// Removes all network partitions.
    pub fn heal(&self) {
        let mut links = self.links.write();
        links.cuts.clear();
        links.isolated.clear();
    }

    /// The disk for a start of `node`. Waits for an earlier replica of that id that is just ending.
    pub(crate) fn disk_of(&self, node: NodeId) -> Result<Arc<dyn Disk>, StartError> {
        let mut all = self.data.lock();
        let is_in_use = |all: &mut BTreeMap<NodeId, NodeData>| all.entry(node).or_default().is_in_use;
        self.ended.wait_while_for(&mut all, is_in_use, LONGEST_END);
        let data = all.entry(node).or_default();
        if data.is_in_use {
            let problem = format!(
                "node {node} is already running on this network; call `shutdown` or drop all of its \
                 handles first"
            );
            return Err(StartError::config("node", problem));
        }
        // A copy, because threads of the earlier replica may still be writing a snapshot.
        data.disk = data.disk.fork();
        data.disk.kill_process();
        Ok(Arc::new(data.disk.clone()))
    }

    /// A folder for the store of `node`, which is deleted with the network.
    pub(crate) fn folder_of(&self, node: NodeId) -> io::Result<PathBuf> {
        let mut all = self.data.lock();
        let slot = &mut all.entry(node).or_default().folder;
        let folder = slot.take().map_or_else(TempDir::new, Ok)?;
        Ok(slot.insert(folder).path().to_owned())
    }

    /// The log of `node`.
    pub(crate) fn log_of(&self, node: NodeId) -> MemoryLog {
        self.data.lock().entry(node).or_default().log.clone()
    }

    /// Connects `node`: from now on messages reach it.
    pub(crate) fn join(
        &self,
        node: NodeId,
        deliver: Arc<dyn Deliver>,
        snapshots: Snapshots,
    ) -> (LocalOutbox, LocalCourier, LocalStopper) {
        let links = Arc::downgrade(&self.links);
        snapshots.set_fetcher(Box::new(move |least| {
            let stations = links.upgrade().map(|links| links.read().reached(node));
            fetch_snapshot(stations.unwrap_or_default(), node, least)
        }));
        let own = LocalEndpoint {
            deliver,
            receiver: Arc::new(Mutex::new(Receiver::new(node, snapshots.clone()))),
            snapshots,
            report: Arc::default(),
        };
        self.data.lock().entry(node).or_default().is_in_use = true;
        self.links.write().stations.insert(node, own.clone());
        let (sender, errands) = mpsc::channel();
        let stopper = LocalStopper {
            node,
            network: self.clone(),
            errands: sender.clone(),
        };
        let outbox = LocalOutbox {
            node,
            network: self.clone(),
            errands: sender,
        };
        let courier = LocalCourier {
            node,
            own,
            network: self.clone(),
            errands,
        };
        (outbox, courier, stopper)
    }

    /// Sets the report of health that the other replicas read.
    pub(crate) fn publish_report(&self, node: NodeId, report: Bytes) {
        if let Some(station) = self.links.read().stations.get(&node) {
            *station.report.lock() = Some((report, Instant::now()));
        }
    }

    /// The latest report of `peer` that has reached `node`.
    pub(crate) fn report_for(&self, node: NodeId, peer: NodeId) -> Option<Report> {
        let links = self.links.read();
        match links.station(node, peer) {
            Some(station) => station.report.lock().clone(),
            None => links.cuts.get(&(peer, node))?.clone(),
        }
    }
}

impl Links {
    /// The receiving end of `to`, if it runs and `from` reaches it.
    fn station(&self, from: NodeId, to: NodeId) -> Option<&LocalEndpoint> {
        self.stations
            .get(&to)
            .filter(|_| from == to || !self.is_cut(from, to))
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains_key(&(from, to)) || self.isolated.contains(&from) || self.isolated.contains(&to)
    }

    /// The replicas that `node` reaches, itself included.
    fn reached(&self, node: NodeId) -> BTreeMap<NodeId, LocalEndpoint> {
        let reached = |peer: &NodeId| Some((*peer, self.station(node, *peer)?.clone()));
        self.stations.keys().filter_map(reached).collect()
    }

    fn cut(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            let report = self
                .stations
                .get(&from)
                .and_then(|station| station.report.lock().clone());
            self.cuts.entry((from, to)).or_insert(report);
        }
    }
}

impl LocalOutbox {
    /// The log of this replica.
    pub(crate) fn log(&self) -> MemoryLog {
        self.network.log_of(self.node)
    }

    /// Delivers a message if the receiving replica runs, and can be reached.
    pub(crate) fn send(&self, envelope: Envelope) {
        if let Some(station) = self.network.links.read().station(self.node, envelope.to) {
            station.deliver.receive(&mut vec![envelope]);
        }
    }

    pub(crate) fn send_snapshot(&self, request: SendSnapshot) {
        // The courier ends only when the node does.
        let _ = self.errands.send(Errand::Bring(request));
    }
}

impl LocalCourier {
    /// The means to get copies of damaged records from the other replicas.
    pub(crate) fn fetcher(&self) -> Fetcher {
        let (node, network) = (self.node, self.network.clone());
        Box::new(move |wanted| {
            let stations = network.links.read().reached(node);
            // A witness answers that it has no copies.
            let peers = Vec::from_iter(stations.keys().map(|peer| (*peer, MemberKind::Full)));
            Search::new(Goal::Copies).run_at_once(&peers, |peer| {
                match wanted.add(&stations[&peer].snapshots.copies(&wanted.missing(), FETCH_BYTES)) {
                    true => Answer::Sent,
                    false => Answer::Lacks,
                }
            });
        })
    }

    /// Copies snapshots until it is stopped.
    pub(crate) fn run(self) {
        while let Ok(Errand::Bring(request)) = self.errands.recv() {
            let outcome = self.bring(&request).unwrap_or_else(|error| {
                let (to, id) = (request.announcement.to, request.meta.id);
                tracing::warn!(from = %self.node, %to, %id, %error, "failed to send snapshot");
                Delivery::Failed
            });
            self.own.deliver.snapshot_sent(request.ended(outcome));
        }
    }

    fn bring(&self, request: &SendSnapshot) -> Result<Delivery, TransferError> {
        // Cloned, so that no replica waits for the lock while a snapshot is copied.
        let peer = self
            .network
            .links
            .read()
            .station(self.node, request.announcement.to)
            .cloned();
        let Some(peer) = peer else {
            return Ok(Delivery::Failed);
        };
        let announcement = peer.take(Sender::open(&self.own.snapshots, request, 0)?, self.node, None)?;
        peer.deliver.receive(&mut vec![announcement]);
        Ok(Delivery::Delivered)
    }
}

impl LocalEndpoint {
    fn take(
        &self,
        mut sender: Sender,
        peer: NodeId,
        requested: Option<Index>,
    ) -> Result<Envelope, TransferError> {
        // The receiver is locked for the whole transfer, so it never sees two streams at once.
        let mut receiver = self.receiver.lock();
        let number = 0;
        let stream = Stream {
            number,
            peer,
            requested,
        };
        transfer::carry(&mut sender, &mut receiver, stream, FETCH_BYTES)
            // Nothing resumes this transfer. A draft that cannot be removed goes at the next start.
            .inspect_err(|_| _ = receiver.abandon())
    }
}

/// Asks each other replica once for a snapshot at index `least` or later. Returns false if `node` has ended.
fn fetch_snapshot(mut stations: BTreeMap<NodeId, LocalEndpoint>, node: NodeId, least: Index) -> bool {
    let Some(own) = stations.remove(&node) else {
        return false;
    };
    for (peer, other) in stations {
        let sender = other.snapshots.newest().ok().flatten().and_then(|meta| {
            Sender::on_request(
                &other.snapshots,
                &meta.configuration,
                (FIRST_GROUP, peer, node),
                least,
                0,
            )
            .ok()?
        });
        if sender.is_some_and(|sender| own.take(sender, peer, Some(least)).is_ok()) {
            return true;
        }
        other.deliver.snapshot_wanted();
    }
    std::thread::sleep(crate::tuning::SNAPSHOT_SEARCH_PAUSE);
    true
}

impl Drop for LocalStopper {
    fn drop(&mut self) {
        self.network.links.write().stations.remove(&self.node);
        self.network.data.lock().entry(self.node).or_default().is_in_use = false;
        self.network.ended.notify_all();
        // The courier may have ended already.
        let _ = self.errands.send(Errand::End);
    }
}

impl fmt::Debug for LocalNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.links.read().stations.keys()).finish()
    }
}

/// The time for which a start waits for the end of an earlier replica with the same id.
const LONGEST_END: Duration = Duration::from_secs(10);
