//! The settings of a node, and the types of its rarer settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use quorate_node::SnapshotPolicy;
pub use quorate_node::codec::frame::ClusterId;
use quorate_raft::{Configuration, Delivery, Event, GroupId, MemberInfo, MemberKind, NodeId};
pub use quorate_raft::{DriftBound, Limits};

use crate::archive::ArchiveConfig;
use crate::cluster_id;
use crate::codec::MemberContext;
use crate::codec::frame;
use crate::error::StartError;
#[doc(hidden)]
pub use crate::host::Host;
use crate::machine::{StateMachine, Typed};
use crate::replica::Replica;
#[cfg(feature = "tls")]
pub use crate::tls::{AllowedPeers, TlsError, TlsPolicy, TlsProtocol};
use crate::tls::{KeyPairFiles, PeerTls};

/// The settings of a node.
///
/// Only three have no usable default: the node's id ([`Config::new`]), the members ([`Config::peers`]) and the
/// data directory ([`Config::data_dir`]).
///
/// ```no_run
/// # use quorate::{Config, StateMachine};
/// # fn example<S: StateMachine>() -> Result<(), quorate::StartError> {
/// let mut config = Config::new(1)
///     .peers([(1, "10.0.0.1:7100"), (2, "10.0.0.2:7100"), (3, "10.0.0.3:7100")])
///     .data_dir("/var/lib/counter");
/// config.request_timeout = std::time::Duration::from_secs(2);
/// let node = config.start::<S>()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, derive_more::Debug)]
#[non_exhaustive]
#[debug("Config {{ node: {node:?}, cluster: {cluster:?}, peers: {peers:?}, data_dir: {data_dir:?}, .. }}")]
pub struct Config {
    /// The id of this node. It must never be given to another node of the cluster, even after this one is gone.
    pub node: NodeId,
    /// The id of the cluster; 1 by default. Nodes of different clusters refuse each other, so give each new cluster
    /// its own, for example with [`Config::cluster_name`]. A cluster that was [restored](Config::restore) keeps this
    /// setting, and runs under an id that is derived from it.
    pub cluster: ClusterId,
    /// The peer address of every member, this node included, as `host:port`. A new group begins with these
    /// members; a node that joins a group connects to them first. After that the log says who the members are and
    /// where they are reached, and these addresses count only for members that have none there, and as a second try
    /// while there is no leader.
    pub peers: BTreeMap<NodeId, String>,
    /// Names of members for log lines. A member without a name appears with its id alone.
    pub names: BTreeMap<NodeId, String>,
    /// The members that are witnesses: they vote, but keep neither commands nor state. All members of a new group
    /// must have the same set.
    pub witnesses: BTreeSet<NodeId>,
    /// The role of a node whose data directory is empty. Ignored if the directory is in use already.
    pub start: Start,
    /// The address on which to listen for peers, as `host:port`. Unless set, this node's address in `peers`.
    pub listen: Option<String>,
    /// A socket that is listening already, used instead of `listen`.
    pub listener: Option<Arc<TcpListener>>,
    /// Further sockets that are listening already. Peers may connect to any of them.
    pub listeners: Vec<Arc<TcpListener>>,
    /// TLS between peers. Unless set, connections are plain TCP. Nodes of a `LocalNetwork` ignore it. Without the
    /// feature `tls` there is nothing to set.
    pub tls: Option<PeerTls>,
    /// The certificate that this node shows when it connects to a peer. Unless set, it is the one in `tls`.
    pub tls_client_pair: Option<KeyPairFiles>,
    /// The continuous backup, if there is one. Without the feature `archive` there is nothing to set.
    pub archive: Option<ArchiveConfig>,
    /// The directory for the node's data. It is created if it does not exist. One process at a time can use it.
    pub data_dir: PathBuf,
    /// The unit of time for `election_ticks` and `heartbeat_ticks`; 50 ms by default.
    pub tick: Duration,
    /// The election timeout in ticks; 10 by default. A follower campaigns when it has not heard from a leader for
    /// a random time between this and 1.5 times this.
    pub election_ticks: u32,
    /// The interval between a leader's heartbeats in ticks; 2 by default.
    pub heartbeat_ticks: u32,
    /// Whether the node learns how long its leader may be silent. Where heartbeats have been on time, it then looks
    /// for another leader as soon as one is four ticks late. Elsewhere it waits for the election timeout.
    ///
    /// Unless this is set, the node learns if `tick`, `election_ticks` and `heartbeat_ticks` have their defaults.
    /// With `leases` it never does. Members need not agree on it.
    pub learn_patience: Option<bool>,
    /// Lets leaders hold leases, so that they answer [`Consistency::Lease`](crate::Consistency::Lease) reads
    /// without asking anybody. The value bounds how much faster one node's clock may run than another's. Off by
    /// default.
    ///
    /// All members must have the same value and the same election timeout, because a leader relies on the promises
    /// of the others. There is a price: a restarted node cannot vote for one election timeout, and a dead leader
    /// is replaced only after one.
    pub leases: Option<DriftBound>,
    /// Bounds on the memory of the consensus core. A command must fit into a file of the log (`segment_bytes`),
    /// and a message into a frame between peers; [`Config::start`] refuses larger limits.
    pub limits: Limits,
    /// The amount of log after which the state is written to a snapshot, so that the log before it can be deleted.
    pub snapshots: SnapshotPolicy,
    /// The time after which a proposal or a read fails; 5 s by default.
    pub request_timeout: Duration,
    /// The number of requests that may wait for the node's loop, and the number of messages from peers. Further
    /// requests are refused as overload, further messages are dropped.
    pub max_waiting: usize,
    /// The same bounds in bytes.
    pub max_waiting_bytes: u64,
    /// The bytes that may wait to be sent to one peer. Further messages are dropped, and the protocol repeats
    /// them.
    pub max_unsent_bytes: u64,
    /// The number of peer connections from one IP address, or from one IPv6 network of 64 bits. Further
    /// connections are closed. Each peer needs two, and one for each snapshot that it sends.
    pub max_peer_connections_per_address: usize,
    /// The number of connections that have not identified themselves yet. A quarter of them may come from one
    /// address. Further connections are closed.
    pub max_pending_peer_connections: usize,
    /// The size of one file of the log in bytes: a multiple of 512 between 8 KiB and 1 GiB. It limits the size of
    /// a command.
    pub segment_bytes: u64,
    /// Receives what happens in the node. The log and the metrics for the crate `metrics` need no observer.
    pub observer: Option<Arc<dyn Observer>>,
    /// True if the node gets past differences between the members' states. See [`Config::reconcile`].
    pub reconciles: bool,
    /// The program that runs the node. Only Quorate's server sets it.
    #[doc(hidden)]
    pub host: Host,
    /// True if the membership follows a list (see `managed`), so that a member that lost its data rejoins by itself.
    #[doc(hidden)]
    pub is_managed: bool,
    /// True if that list has other members. A node that is alone in its log then does not elect itself at once: the log
    /// may be a copy from before they joined.
    #[doc(hidden)]
    pub has_listed_peers: bool,
    /// The id by which clients know a managed cluster, whose own id is random.
    pub(crate) cluster_alias: Option<ClusterId>,
}

/// The role of a node whose data directory is empty. A node that has data goes on from there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// A first member of a new group. [`Config::peers`] names all of its members.
    #[default]
    Bootstrap,
    /// A member that is being added to an existing group. It waits until a leader contacts it.
    Join,
}

/// Receives what happens in a node. The methods are called on the threads that do the work, so they must not
/// block.
pub trait Observer: Send + Sync + 'static {
    /// Something happened in the consensus core.
    fn event(&self, _event: &Event) {}
    /// True if [`Self::event`] logs the events. The node then logs them only at the debug level.
    fn logs_events(&self) -> bool {
        false
    }
    /// The present name of a node, for log lines. Without one, [`Config::names`] and the log of the members count.
    fn name_of(&self, _node: NodeId) -> Option<String> {
        None
    }
    /// The log was made durable; the argument is the time that the sync took.
    fn synced(&self, _duration: Duration) {}
    /// A snapshot was made durable. The argument is the time since it was begun.
    fn snapshot_saved(&self, _duration: Duration) {}
    /// Bytes were sent to a peer.
    fn sent(&self, _to: NodeId, _bytes: usize) {}
    /// Bytes were received from a peer.
    fn received(&self, _from: NodeId, _bytes: usize) {}
    /// The stream of messages to a peer was established.
    fn connected(&self, _to: NodeId) {}
    /// The established stream of messages to a peer has ended.
    fn disconnected(&self, _to: NodeId) {}
    /// A peer answered a ping on the stream of messages. The argument is the round-trip time. Like a heartbeat,
    /// the ping waits behind the messages that were sent before it.
    fn round_trip(&self, _to: NodeId, _duration: Duration) {}
    /// This many messages to a peer were not sent: there was no connection, its queue was full, or the connection
    /// broke before they were written.
    fn not_sent(&self, _to: NodeId, _messages: usize) {}
    /// This many messages from a peer were dropped: they could not be read, or too many were waiting.
    fn not_received(&self, _from: NodeId, _messages: usize) {}
    /// A connection was closed immediately because there were too many.
    fn turned_away(&self) {}
    /// The transfer of a snapshot has begun. [`Self::snapshot_ended`] reports its end.
    fn snapshot_began(&self, _way: SnapshotDirection) {}
    /// The transfer of a snapshot has ended. The duration counts from its beginning.
    fn snapshot_ended(&self, _way: SnapshotDirection, _outcome: Delivery, _duration: Duration) {}
}

/// The direction in which a snapshot travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotDirection {
    /// From this node to a peer. A transfer that resumes after a broken connection counts as the same one.
    To(NodeId),
    /// From a peer to this node. A transfer that resumes after a broken connection counts as a new one.
    From(NodeId),
}

impl Config {
    /// The default settings for the node with this id.
    #[must_use]
    pub fn new(node: u64) -> Self {
        Self {
            node: NodeId(node),
            cluster: cluster_id::DEFAULT,
            peers: BTreeMap::new(),
            names: BTreeMap::new(),
            witnesses: BTreeSet::new(),
            start: Start::Bootstrap,
            listen: None,
            listener: None,
            listeners: Vec::new(),
            tls: None,
            tls_client_pair: None,
            archive: None,
            data_dir: PathBuf::new(),
            tick: DEFAULT_TICK,
            election_ticks: DEFAULT_ELECTION_TICKS,
            heartbeat_ticks: DEFAULT_HEARTBEAT_TICKS,
            learn_patience: None,
            leases: None,
            limits: Limits::default(),
            snapshots: SnapshotPolicy::default(),
            request_timeout: Duration::from_secs(5),
            max_waiting: 65_536,
            max_waiting_bytes: 64 << 20,
            max_unsent_bytes: 64 << 20,
            max_peer_connections_per_address: 128,
            max_pending_peer_connections: 128,
            segment_bytes: crate::tuning::LOG_FILE_BYTES,
            observer: None,
            reconciles: false,
            host: Host::Library,
            is_managed: false,
            has_listed_peers: false,
            cluster_alias: None,
        }
    }

    /// Sets the members: the id and address (`host:port`) of each, this node included.
    #[must_use]
    pub fn peers<A: Into<String>>(mut self, peers: impl IntoIterator<Item = (u64, A)>) -> Self {
        let peers = peers
            .into_iter()
            .map(|(node, address)| (NodeId(node), address.into()));
        self.peers = peers.collect();
        self
    }

    /// Sets the data directory.
    #[must_use]
    pub fn data_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data_dir = directory.into();
        self
    }

    /// Sets the cluster's id.
    #[must_use]
    pub fn cluster(mut self, cluster: u64) -> Self {
        self.cluster = ClusterId(cluster);
        self
    }

    /// Sets the cluster's id to one that is derived from a name, such as "seats-production". All members need the
    /// same name, from the cluster's first start on.
    #[must_use]
    pub fn cluster_name(mut self, name: &str) -> Self {
        self.cluster = cluster_id::of_name(name);
        self
    }

    /// Lets leaders hold leases, with `drift` as the bound on the difference between clocks. See
    /// [`Config::leases`].
    #[must_use]
    pub fn leases(mut self, drift: DriftBound) -> Self {
        self.leases = Some(drift);
        self
    }

    /// Starts a node whose state is `S`: short for [`machine(S::default())`](Self::machine)`.start()`.
    ///
    /// # Errors
    /// If a setting is wrong, the directory cannot be used, or the address is taken.
    pub fn start<S: StateMachine>(self) -> Result<Replica<Typed<S>>, StartError> {
        Replica::start(self, Typed::default())
    }

    /// Sets that this node joins an existing group. See [`Start::Join`].
    #[must_use]
    pub fn join(mut self) -> Self {
        self.start = Start::Join;
        self
    }

    /// Gets a cluster back whose members have stopped because their states differ. Correct the cause, and start each
    /// member with this setting. A member that still differs then takes the state of the majority, or that of one
    /// member if all differ, and loses its own. Once it is found equal, a new difference stops it as usual.
    ///
    /// A backup or restore with this setting replays the log without comparing.
    #[must_use]
    pub fn reconcile(mut self) -> Self {
        self.reconciles = true;
        self
    }

    /// Prepares a machine for replaying a log outside of any node.
    pub(crate) fn for_replay<M: crate::Machine>(&self, mut machine: M) -> M {
        if let Some(supervisor) = machine.supervisor().filter(|_| self.reconciles) {
            supervisor.ignore_verdicts();
        }
        machine
    }

    /// The kind of this node by its settings: a full member or a witness.
    pub(crate) fn kind(&self) -> MemberKind {
        self.kind_of(self.node)
    }

    fn kind_of(&self, node: NodeId) -> MemberKind {
        match self.witnesses.contains(&node) {
            true => MemberKind::Witness,
            false => MemberKind::Full,
        }
    }

    /// The members of a new group by these settings; unknown if this node joins one.
    pub(crate) fn configuration(&self) -> Result<Configuration, StartError> {
        if self.start == Start::Join {
            return Ok(Configuration::unknown());
        }
        if !self.peers.contains_key(&self.node) {
            let problem = format!("this node, {}, is not among them; add its own address", self.node);
            return Err(StartError::config("peers", problem));
        }
        let info = self.peers.iter().map(|(node, address)| {
            let name = self.names.get(node).cloned().unwrap_or_default();
            let info = MemberInfo {
                kind: self.kind_of(*node),
                ..MemberContext::at(name, address).into_info()
            };
            (*node, info)
        });
        Configuration::new(self.peers.keys().copied(), [])
            .and_then(|members| members.with_info(info))
            .map_err(|error| StartError::config("peers", error))
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        if self.data_dir.as_os_str().is_empty() {
            let problem = "it is not set; name a directory of this node's own";
            return Err(StartError::config("data_dir", problem));
        }
        self.check_limits()
    }

    pub(crate) fn check_local(&self) -> Result<(), StartError> {
        match self.archive {
            Some(_) => Err(StartError::of_archive(
                "a node of a `LocalNetwork` has no files to copy",
            )),
            None => self.check_limits(),
        }
    }

    /// Checks the settings that count for a node without a data directory, too.
    pub(crate) fn check_limits(&self) -> Result<(), StartError> {
        for (setting, number) in [
            (
                "max_peer_connections_per_address",
                self.max_peer_connections_per_address,
            ),
            ("max_pending_peer_connections", self.max_pending_peer_connections),
        ] {
            if number == 0 {
                return Err(StartError::config(setting, "it is 0: no peer could connect"));
            }
        }
        if self.tick < MIN_TICK {
            let problem = format!("{:?} is shorter than {MIN_TICK:?}", self.tick);
            return Err(StartError::config("tick", problem));
        }
        let election_timeout = self.tick.checked_mul(self.election_ticks.max(1));
        if election_timeout.is_none_or(|timeout| timeout > LONGEST_TIMEOUT) {
            let (ticks, tick) = (self.election_ticks, self.tick);
            let problem = format!("{ticks} times a tick of {tick:?} is longer than {LONGEST_TIMEOUT:?}");
            return Err(StartError::config("election_ticks", problem));
        }
        if self.request_timeout > LONGEST_TIMEOUT {
            let problem = format!("{:?} is longer than {LONGEST_TIMEOUT:?}", self.request_timeout);
            return Err(StartError::config("request_timeout", problem));
        }
        self.check_sizes()
    }

    pub(crate) fn learns_timeout(&self) -> bool {
        let defaults = (DEFAULT_TICK, DEFAULT_ELECTION_TICKS, DEFAULT_HEARTBEAT_TICKS);
        self.learn_patience
            .unwrap_or((self.tick, self.election_ticks, self.heartbeat_ticks) == defaults)
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }

    /// Checks that every accepted command fits into a file of the log and into a frame. One that does not would
    /// stop every node, or never reach a peer.
    fn check_sizes(&self) -> Result<(), StartError> {
        let command = ("limits.max_command_bytes", self.limits.max_command_bytes);
        let message = ("limits.max_message_bytes", self.limits.max_message_bytes);
        let frame = frame::MAX_BODY_BYTES as u64;
        let file = self.segment_bytes.saturating_sub(SEGMENT_OVERHEAD_BYTES);
        for ((setting, bytes), holder, room) in [
            (command, "a frame", frame - FRAME_OVERHEAD_BYTES),
            (message, "a frame", frame / FRAME_EXPANSION),
            (command, "a file of segment_bytes", file),
            // A leader takes a command forwarded by a peer with other limits up to this size.
            (message, "a file of segment_bytes", file),
        ] {
            if bytes > room {
                let problem = format!("{bytes} is more than the {room} bytes that {holder} has room for");
                return Err(StartError::config(setting, problem));
            }
        }
        Ok(())
    }
}

/// The only group that a replica runs. Frames and records have room for more.
#[doc(hidden)]
pub const FIRST_GROUP: GroupId = GroupId(1);
/// The longest timeout, 136 years. It can be added to any moment of a clock without overflow.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);
const DEFAULT_TICK: Duration = Duration::from_millis(50);
const DEFAULT_ELECTION_TICKS: u32 = 10;
const DEFAULT_HEARTBEAT_TICKS: u32 = 2;
const MIN_TICK: Duration = Duration::from_millis(1);
/// An upper bound on the bytes in a frame other than its command.
const FRAME_OVERHEAD_BYTES: u64 = 4096;
/// An upper bound on the factor by which small entries grow when they are encoded in a frame.
const FRAME_EXPANSION: u64 = 8;
/// An upper bound on the bytes that a log file needs in addition to the body of its largest record.
const SEGMENT_OVERHEAD_BYTES: u64 = 5120;

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut Config)) -> Option<&'static str> {
        let mut config = Config::new(1).peers([(1, "127.0.0.1:0")]).data_dir("unused");
        change(&mut config);
        match config.check() {
            Ok(()) => None,
            Err(StartError::Config { setting, .. }) => Some(setting),
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn times_that_no_clock_can_show_are_refused_at_the_start() {
        let forever = |config: &mut Config| config.request_timeout = Duration::MAX;
        assert_eq!(refused(forever), Some("request_timeout"));
        assert_eq!(refused(|config| config.request_timeout = LONGEST_TIMEOUT), None);
        let slow = |config: &mut Config| config.tick = Duration::MAX / 2;
        assert_eq!(refused(slow), Some("election_ticks"));
    }

    #[test]
    fn a_timeout_that_is_set_is_kept_unless_the_program_asks_for_learning() {
        let mut config = Config::new(1);
        assert!(config.learns_timeout());
        config.election_ticks = 40;
        assert!(!config.learns_timeout());
        config.learn_patience = Some(true);
        assert!(config.learns_timeout());
    }

    #[test]
    fn what_would_fit_nowhere_is_refused_at_the_start() {
        assert_eq!(refused(|_| {}), None);
        let command = Some("limits.max_command_bytes");
        let message = Some("limits.max_message_bytes");
        assert_eq!(
            refused(|config| config.limits.max_command_bytes = 32 << 20),
            command
        );
        assert_eq!(
            refused(|config| config.limits.max_message_bytes = 32 << 20),
            message
        );
        assert_eq!(refused(|config| config.segment_bytes = 2 << 20), command);
        let small = |config: &mut Config| {
            config.segment_bytes = 1 << 20;
            config.limits.max_command_bytes = 1000;
        };
        assert_eq!(refused(small), message);
        assert_eq!(refused(|config| config.limits.max_command_bytes = 31 << 20), None);
    }
}
