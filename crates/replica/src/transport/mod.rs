//! The connections between nodes: framed TCP, with all sockets on the loop's thread.
//!
//! - Each node dials every peer, and keeps one stream of messages to it on which only the dialer speaks. A
//!   snapshot has a connection of its own, so that it never delays a heartbeat.
//! - A second connection, the "stream of signals", carries health reports, and the heartbeats and votes that overtake a
//!   backlog of entries.
//! - Pings on the stream of messages measure whether and how fast the other end answers.
//! - Messages may be lost: a queue that is full or has no connection drops them. Within a connection their order
//!   is kept.
//! - A connection begins with a handshake. A node of another cluster, for another node, or with a release that
//!   is too old is refused with the reason.
//! - A peer that misbehaves only loses its connection. This node ends because of its peers in these cases:
//!   more than half of the other voters say that it was removed, one of them knows that its data directory is
//!   outdated (see `memory`), a survivor has begun a new cluster while this node has no leader, or a term has a second
//!   leader, which means that a member has forgotten its vote.
//! - The members in the present configuration are dialed, and may connect. Others are refused, but may send an
//!   inquiry in order to join. A node that is behind lets in the members that it has not heard of (`later_members`).
//! - With TLS, both ends show certificates that prove who they are (see `tls`). The exception is a cluster that is
//!   moving to TLS (see `plaintext`).

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "a frame that is not expected ends the connection, whichever it is"
)]

mod accept;
mod bulk;
mod connection;
pub(crate) mod credentials;
mod dial;
pub(crate) mod inquiry;
mod later_members;
mod links;
mod memory;
mod off_loop;
mod peer_streams;
mod ping;
mod plaintext;
mod process_status;
mod quorum;
mod reach;
mod receive;
pub(crate) mod recovery;
mod relatives;
mod repair;
mod requests;
pub(crate) mod roster;
mod send_queue;
mod sending;
mod signals;
pub(crate) mod snapshot_repair;
mod unstated_release;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_connections::{ConnectionLimits, LogThrottle, SharedLimit};
use quorate_node::admission::Admission;
use quorate_node::codec::{Incarnation, Origin, Refusal};
use quorate_node::founding::Founding;
use quorate_node::health::import_finding;
use quorate_node::timeouts::LOG_PERIOD;
use quorate_node::transfer::Receiver;
use quorate_raft::{Configuration, EntryId, Envelope, Index, NodeId, SendSnapshot, SnapshotSent, Status};
use quorate_wal::Disk;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior, interval_at};

use crate::config::{Config, Host, Observer};
use crate::error::{StartError, Stopped};
use crate::storage::{Identity, KnownPeers, ProgressFile, Snapshots};
use crate::tls::Security;
use credentials::PeerDialer;
pub use inquiry::InquiryError;
pub(crate) use links::{Link, LinkState, LinkStep, Links};
use memory::StartChecks;
use off_loop::OffLoop;
pub(crate) use off_loop::block_on;
use peer_streams::SendQueues;
pub(crate) use process_status::{Questioner, Waiting, answer};
pub(crate) use requests::{Listed, Requests};
use roster::{Contact, Roster};
pub(crate) use send_queue::weight;

/// The receiver of everything that the transport brings. No method may block.
pub(crate) trait Deliver: Send + Sync + 'static {
    /// Takes all messages that came from a peer out of `envelopes`. Returns the number of those that were dropped
    /// because too many are waiting.
    fn receive(&self, envelopes: &mut Vec<Envelope>) -> usize;
    /// A transfer of a snapshot has ended.
    fn snapshot_sent(&self, sent: SnapshotSent);
    /// The file of a snapshot that was to be sent is damaged. The node writes a new one.
    fn snapshot_damaged(&self, id: EntryId);
    /// A peer needs a newer snapshot than this node has.
    fn snapshot_wanted(&self);
    /// A peer's host refuses connections, so its process has probably ended. If it was the leader, a follower asks for
    /// pre-votes without waiting for the whole election timeout.
    fn peer_gone(&self, peer: NodeId);
    /// Messages to or from a peer wait behind large ones. If it is the leader, a follower takes its answers for late,
    /// not for lost.
    fn peer_busy(&self, peer: NodeId);
    /// Stops this node: it was removed, or a survivor has begun a new cluster.
    fn leave(&self, why: Stopped);
    /// The node cannot go on.
    fn fail(&self, why: &dyn std::fmt::Display);
}

/// The loop's end of the transport.
pub(crate) struct Outbox {
    /// The start from which the timers of the loop and of the transport count, so that they wake the thread together.
    pub(crate) origin: Instant,
    lanes: Arc<SendQueues>,
    snapshots: mpsc::UnboundedSender<SendSnapshot>,
    roster: watch::Sender<Arc<Roster>>,
    later_members: Arc<later_members::Signs>,
    start_checks: Arc<StartChecks>,
}

impl Outbox {
    /// Queues a message. It is dropped if the peer is unknown or not connected, or if its queue is full.
    pub(crate) fn send(&self, envelope: Envelope) {
        let would_ignore_import = Founding::is_empty_campaign(&envelope.message)
            && self.start_checks.admission.lock().founding.wait().is_some();
        if !would_ignore_import {
            self.lanes.send(envelope);
        }
    }

    /// Sends a snapshot to a peer.
    pub(crate) fn send_snapshot(&self, request: SendSnapshot) {
        // The transport ends only when the node does.
        let _ = self.snapshots.send(request);
    }

    /// Records the entries that followers have acknowledged, in case one of them comes back without them, and whether
    /// this node may be behind.
    pub(crate) fn note_status(&self, status: &Status) {
        self.later_members.note_status(status);
        self.start_checks.admission.lock().note_status(status);
    }

    /// Records that this node's data directory is outdated. Returns the reason with the advice that belongs to it.
    pub(crate) fn retire(&self, reason: &str) -> String {
        self.start_checks.retire(reason)
    }

    /// Records that a leader lacks entries which are committed here, so that no snapshot replaces them.
    pub(crate) fn dispute(&self, commit_index: Index) {
        self.start_checks.own.note_dispute(commit_index);
        self.start_checks.save_now.notify_one();
    }

    /// True once this node has tried to reach every member. Only then is its first election timeout shortened, because
    /// a peer may know that its directory is outdated.
    pub(crate) fn has_tried_all(&self) -> bool {
        self.start_checks.has_tried_all(&self.roster.borrow())
    }

    /// Returns true once, when neither a former peer nor another recovered cluster keeps this node from electing itself
    /// (see `relatives`).
    pub(crate) fn end_election_wait(&self, election_timeout: Duration) -> bool {
        let mut admission = self.start_checks.admission.lock();
        let uptime = self.origin.elapsed();
        admission.lone_bootstrap.end_wait(uptime, election_timeout) || admission.relatives.end_sibling_check()
    }

    /// Sets the members.
    pub(crate) fn configure(&self, members: Arc<Configuration>) {
        self.roster
            .send_modify(|roster| *roster = Arc::new(roster.with_configuration(members)));
    }
}

/// The state that all connections of a node share.
struct TransportContext {
    /// The start from which all timers count, as in the [`Outbox`].
    origin: Instant,
    identity: Identity,
    /// The program that runs the node, so that advice in messages names its own settings and commands.
    host: Host,
    is_managed: bool,
    /// True while the node fetches a snapshot before its start, and so admits no peer.
    is_repairing: AtomicBool,
    /// A random number that identifies this run of the node, so that no peer combines snapshot chunks from two runs.
    life: u64,
    roster: watch::Receiver<Arc<Roster>>,
    later_members: Arc<later_members::Signs>,
    links: Arc<Links>,
    requests: Arc<Requests>,
    /// The addresses of the peers' hosts.
    hosts: reach::Hosts,
    releases: unstated_release::KnownReleases,
    /// Throttles log lines by peer and reason. All non-members together count as one peer.
    complaints: LogThrottle<(Option<NodeId>, String)>,
    /// Throttles log lines about non-members, whose arbitrary input could otherwise fill up `complaints`.
    strangers: LogThrottle<String>,
    /// `None` if peers use plain TCP.
    security: Option<Arc<Security>>,
    /// The time after which a peer that acknowledges nothing counts as gone.
    timeout: Duration,
    snapshots: Snapshots,
    deliver: Arc<dyn Deliver>,
    observer: Option<Arc<dyn Observer>>,
    /// Receives snapshots.
    receiver: OffLoop<Receiver>,
    /// The number for the next stream on which a snapshot arrives, by which `receiver` tells the streams apart.
    streams: AtomicU64,
    /// The first known directory of each peer, for writing to the disk.
    recorder: OffLoop<KnownPeers>,
    /// The data directory, for recording the origin of the cluster.
    disk: Arc<dyn Disk>,
    /// The starts of the peers and of this node.
    start_checks: Arc<StartChecks>,
    /// Wakes the dialer of a peer that has just connected to this node.
    arrivals: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
    /// Signals that a peer has rejected a connection.
    rejected: Notify,
    /// The peers that came with another directory than at first. If the rest are no majority, the operator is told that
    /// this node may be the last with the data.
    lost_directories: Mutex<BTreeSet<NodeId>>,
}

impl TransportContext {
    /// Ticks at once, and then at each multiple of `period`. A process that was frozen makes up for no tick.
    fn beat(&self, period: Duration) -> Interval {
        let mut beat = interval_at(self.origin.into(), period);
        beat.set_missed_tick_behavior(MissedTickBehavior::Skip);
        beat
    }

    fn admission(&self) -> MutexGuard<'_, Admission> {
        self.start_checks.admission.lock()
    }

    /// True while this node refuses its peers because it does not know whether a member has an import.
    fn is_origin_undecided(&self) -> bool {
        self.admission().founding.origin() == Origin::Undecided
    }

    fn arrival_of(&self, peer: NodeId) -> Arc<Notify> {
        Arc::clone(self.arrivals.lock().entry(peer).or_default())
    }

    /// Calls the observer, if there is one.
    fn observe(&self, tell: impl FnOnce(&dyn Observer)) {
        if let Some(observer) = &self.observer {
            tell(observer.as_ref());
        }
    }

    /// Gives messages from a peer to the loop, and leaves `envelopes` empty.
    fn take_in(&self, from: NodeId, envelopes: &mut Vec<Envelope>) {
        if !self.start_checks.may_vote() {
            self.start_checks.drop_vote_requests(&self.roster(), envelopes);
        }
        let lost = self.deliver.receive(envelopes);
        if lost > 0 {
            self.observe(|observer| observer.not_received(from, lost));
        }
    }

    /// The present members.
    fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    /// The members as a watch channel.
    fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster.clone()
    }

    /// The node's name in log lines.
    fn describe(&self, node: NodeId) -> String {
        self.describe_at(node, None)
    }

    /// As [`Self::describe`], with the former contact of a node that may have been removed.
    fn describe_at(&self, node: NodeId, former: Option<&Contact>) -> String {
        let name = self.observer.as_ref().and_then(|observer| observer.name_of(node));
        self.roster().describe(node, name, former)
    }

    /// Notes that a peer refuses this node as removed. Ends the node if most of the other voters do.
    fn note_removal(&self, peer: NodeId) {
        if self.admission().on_removed(peer, &self.roster()) {
            self.deliver.leave(Stopped::Removed(REMOVED.into()));
        }
    }

    /// Records that a peer has lost its data. Warns if so many have that this node may be the last with the data.
    fn note_emptied(&self, node: NodeId) {
        let mut lost_directories = self.lost_directories.lock();
        lost_directories.insert(node);
        let roster = self.roster();
        if roster.has_quorum(|node| !lost_directories.contains(&node)) || roster.configuration().is_unknown()
        {
            return;
        }
        let names: Vec<String> = lost_directories.iter().map(|node| self.describe(*node)).collect();
        let directory = self.admission().known.directory().to_owned();
        if self
            .complaints
            .is_due((None, LAST_COPY.to_owned()), Instant::now())
        {
            tracing::error!(
                lost_directories = %names.join(", "),
                "{LAST_COPY}: {}",
                self.host.restore_from(&directory)
            );
        }
    }
}

const LAST_COPY: &str = "a majority of the members restarted with empty data directories and can form a \
    separate cluster. This member may hold the last copy of the data, so do not remove the member or \
    delete its data directory. To recover the cluster";

const REMOVED: &str = "a majority of the other voting members report that this member was removed from the \
    cluster; to rejoin, add it as a new member and start it with an empty data directory";

/// The refusal of a node that has lost its directory. The logs of both ends show it, so it says which of them to
/// replace.
fn lost_directory(node: NodeId, own: NodeId, known: Incarnation, host: Host) -> Refusal {
    let (node, own) = (node.0, own.0);
    Refusal::because(format!(
        "member {node:016x} has lost its data and voting history: its data directory ID is no longer \
         {known}. Restore the original data directory of {node:016x} or replace that member. The \
         reporting member {own:016x} still has its data{}",
        host.other_cluster()
    ))
}

/// The parts of a node that its transport needs, among them those that read and write its data directory.
pub(crate) struct TransportParts {
    pub(crate) identity: Identity,
    pub(crate) members: Arc<Configuration>,
    pub(crate) snapshots: Snapshots,
    pub(crate) admission: Admission,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) receiver: Receiver,
    /// The progress of this node, which includes its own start.
    pub(crate) progress: ProgressFile,
}

/// The transport, before its tasks run.
pub(crate) struct Transport {
    roster: watch::Sender<Arc<Roster>>,
    shared: Arc<TransportContext>,
    listeners: Vec<TcpListener>,
    address: SocketAddr,
    most: ConnectionLimits,
    lanes: Arc<SendQueues>,
    snapshots: mpsc::UnboundedReceiver<SendSnapshot>,
    requests: mpsc::Receiver<requests::Outgoing>,
    repairs: (
        mpsc::UnboundedSender<repair::Request>,
        mpsc::UnboundedReceiver<repair::Request>,
    ),
}

/// The transport while its tasks run. They end with their runtime.
pub(crate) struct RunningTransport {
    lanes: Arc<SendQueues>,
    start_checks: Arc<StartChecks>,
}

impl RunningTransport {
    /// Wakes the tasks that have messages to send.
    pub(crate) fn flush(&self) {
        self.lanes.flush();
    }

    /// Saves the last changes, after the task that does so at intervals has ended.
    pub(crate) fn ended(self) {
        self.start_checks.save();
    }
}

/// The listening sockets for peers, and their TLS settings.
pub(crate) struct PeerListener {
    /// At least one.
    listeners: Vec<TcpListener>,
    security: Option<Arc<Security>>,
}

/// Opens the listening sockets and reads the certificates. This comes before anything on the disk is touched, so
/// that a port in use or a wrong certificate changes nothing.
pub(crate) fn listen(config: &Config) -> Result<PeerListener, StartError> {
    let security = PeerDialer::of(config)?.security;
    let own = config.peers.get(&config.node);
    let address = config.listen.as_ref().or(own).cloned().unwrap_or_default();
    let given = config.listener.iter().chain(&config.listeners);
    let mut listeners: Vec<_> = given.map(|listener| listener.try_clone()).collect();
    if listeners.is_empty() {
        listeners.push(TcpListener::bind(&address));
    }
    let listening = listeners.into_iter().map(|listener| {
        let listener = listener?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    let listening: Result<_, std::io::Error> = listening.collect();
    Ok(PeerListener {
        listeners: listening.map_err(|source| StartError::Listen { address, source })?,
        security,
    })
}

impl Transport {
    pub(crate) fn new(
        config: &Config,
        life: u64,
        listener: PeerListener,
        parts: TransportParts,
        deliver: Arc<dyn Deliver>,
    ) -> Result<(Self, Outbox), StartError> {
        let PeerListener { listeners, security } = listener;
        let address = listeners[0].local_addr().map_err(StartError::System)?;
        let known = parts.admission.known.clone();
        let start_checks = Arc::new(StartChecks::new(
            parts.admission,
            parts.progress,
            config.election_timeout(),
            (!config.is_managed).then(|| config.host.replace_member()),
        ));
        let lanes = Arc::new(SendQueues::new(config.max_unsent_bytes, config.observer.clone()));
        let settings = roster::settings(config);
        let first = Roster::new(config.node, parts.members, &settings);
        let (roster_sender, roster) = watch::channel(Arc::new(first));
        let (snapshot_sender, snapshot_receiver) = mpsc::unbounded_channel();
        let links = Arc::new(Links::new(roster.clone()));
        let outbox = Outbox {
            origin: Instant::now(),
            lanes: Arc::clone(&lanes),
            snapshots: snapshot_sender,
            roster: roster_sender.clone(),
            later_members: Arc::default(),
            start_checks: Arc::clone(&start_checks),
        };
        let (requests, outgoing) = Requests::new(&roster_sender, config, &links, security.clone());
        let shared = TransportContext {
            origin: outbox.origin,
            identity: parts.identity,
            host: config.host,
            is_managed: config.is_managed,
            is_repairing: AtomicBool::new(false),
            life,
            roster,
            later_members: Arc::clone(&outbox.later_members),
            links,
            requests,
            hosts: reach::Hosts::default(),
            releases: unstated_release::KnownReleases::default(),
            complaints: LogThrottle::once_in(LOG_PERIOD),
            strangers: LogThrottle::once_in(LOG_PERIOD),
            security,
            timeout: (config.election_timeout() * 2).max(LEAST_TIMEOUT),
            receiver: OffLoop::new(parts.receiver),
            snapshots: parts.snapshots,
            deliver,
            observer: config.observer.clone(),
            streams: AtomicU64::new(0),
            recorder: OffLoop::new(known),
            disk: parts.disk,
            start_checks,
            arrivals: Mutex::default(),
            rejected: Notify::new(),
            lost_directories: Mutex::default(),
        };
        let transport = Self {
            shared: Arc::new(shared),
            listeners,
            address,
            most: connection_limits(config),
            lanes,
            roster: roster_sender,
            snapshots: snapshot_receiver,
            requests: outgoing,
            repairs: mpsc::unbounded_channel(),
        };
        Ok((transport, outbox))
    }

    /// The address on which the transport listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The state of the connections to the peers, and their reports.
    pub(crate) fn links(&self) -> Arc<Links> {
        Arc::clone(&self.shared.links)
    }

    /// The requests between this node's program and those of its peers.
    pub(crate) fn requests(&self) -> Arc<Requests> {
        Arc::clone(&self.shared.requests)
    }

    /// The means to ask for the dates of the certificates in use.
    pub(crate) fn certificates(&self) -> crate::health::Certificates {
        let security = self.shared.security.clone();
        Box::new(move || {
            security
                .iter()
                .flat_map(|security| security.validities())
                .collect()
        })
    }

    /// Returns a function that reports split brain, or that this node is waiting for an import or for newer data.
    pub(crate) fn admission_finding(&self) -> crate::health::AdmissionFinding {
        let checks = Arc::clone(&self.shared.start_checks);
        let origin = self.shared.origin;
        Box::new(move |status| {
            let admission = checks.admission.lock();
            let hold = admission.hold.filter(|_| origin.elapsed() >= QUIET_HOLD);
            import_finding(&admission.founding, status)
                .or_else(|| Some(hold?.finding(status.id)))
                .or_else(|| admission.lone_bootstrap.finding(status.id))
                .or_else(|| admission.relatives.finding(status.id))
        })
    }

    /// The means to get copies of damaged records from the peers.
    pub(crate) fn fetcher(&self) -> crate::threads::Fetcher {
        repair::fetcher(self.repairs.0.clone())
    }

    /// Accepts connections on the current runtime.
    fn accept(&mut self) -> std::io::Result<()> {
        let room = accept::ConnectionSlots::new(self.most);
        for listener in self.listeners.drain(..) {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::spawn(accept::accept(Arc::clone(&self.shared), listener, room.clone()));
        }
        Ok(())
    }

    /// Starts the tasks on the current runtime.
    pub(crate) fn spawn(mut self) -> std::io::Result<RunningTransport> {
        let running = RunningTransport {
            lanes: Arc::clone(&self.lanes),
            start_checks: Arc::clone(&self.shared.start_checks),
        };
        self.accept()?;
        if let Some(security) = &self.shared.security {
            let security = Arc::clone(security);
            tokio::spawn(async move { security.keep_fresh().await });
        }
        tokio::spawn(memory::run(Arc::clone(&self.shared.start_checks)));
        tokio::spawn(quorum::watch(Arc::clone(&self.shared), Arc::clone(&self.lanes)));
        tokio::spawn(peer_streams::run(Arc::clone(&self.shared), self.lanes));
        tokio::spawn(later_members::run(Arc::clone(&self.shared), self.roster));
        tokio::spawn(repair::serve(Arc::clone(&self.shared), self.repairs.1));
        tokio::spawn(requests::send(Arc::clone(&self.shared), self.requests));
        tokio::spawn(snapshot_repair::serve(Arc::clone(&self.shared)));
        tokio::spawn(relatives::watch(Arc::clone(&self.shared)));
        tokio::spawn(bulk::expire(Arc::clone(&self.shared)));
        tokio::spawn(async move {
            while let Some(request) = self.snapshots.recv().await {
                tokio::spawn(bulk::send(Arc::clone(&self.shared), request));
            }
        });
        Ok(running)
    }
}

fn connection_limits(config: &Config) -> ConnectionLimits {
    ConnectionLimits {
        per_address: config.max_peer_connections_per_address,
        pending: SharedLimit::in_parts(config.max_pending_peer_connections, 4),
        handshakes: SharedLimit::NONE,
    }
}

/// A follower that has missed writes is held until it hears from its leader, which is part of a normal restart.
const QUIET_HOLD: Duration = Duration::from_secs(3);
const LEAST_TIMEOUT: Duration = Duration::from_secs(1);
