//! Node configuration, including the types used by advanced settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use quorate_node::apply::SnapshotPolicy;
pub use quorate_node::codec::frame::ClusterId;
use quorate_node::contract::CommandId;
use quorate_node::founding::Founders;
use quorate_node::startup::Hold;
pub use quorate_node::startup::Start;
use quorate_raft::{Configuration, Delivery, Event, GroupId, MemberInfo, MemberKind, NodeId};
pub use quorate_raft::{DriftBound, Limits};

use crate::archive::ArchiveConfig;
use crate::cluster_id;
use crate::error::StartError;
#[doc(hidden)]
pub use crate::host::Host;
use crate::machine::{StateMachine, Typed};
use crate::replica::Replica;
#[cfg(feature = "tls")]
pub use crate::tls::{AllowedPeers, SecretError, SecretId, SecretStage, TlsError, TlsPolicy, TlsProtocol};
use quorate_node::codec::{MemberContext, frame};

use crate::tls::{KeyPairFiles, PeerTls};

/// The configuration of a node.
///
/// Three settings are required: the node ID ([`Config::new`]), the cluster members ([`Config::peers`]) and
/// the data directory ([`Config::data_dir`]). All other settings have defaults.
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
    /// The ID of this node. Never reuse a node ID within a cluster, even after the node has been removed.
    pub node: NodeId,
    /// The cluster ID. Defaults to 1.
    ///
    /// Nodes reject connections from peers with a different cluster ID, so give each new cluster a unique ID,
    /// for example with [`Config::cluster_name`]. Leave this setting unchanged after a
    /// [restore](Config::restore): the restored cluster derives its new ID from the configured value.
    pub cluster: ClusterId,
    /// The peer address (`host:port`) of every member, including this node.
    ///
    /// A new cluster uses this map as its initial membership, and a joining node uses it to contact the
    /// existing cluster. After that, the membership and addresses stored in the Raft log take precedence. The
    /// configured addresses are then used only for members that have no address in the Raft log, and as a
    /// fallback while there is no leader.
    pub peers: BTreeMap<NodeId, String>,
    /// Member names for use in log messages. A member without a name is identified by its ID.
    pub names: BTreeMap<NodeId, String>,
    /// The IDs of the witness members. A witness votes but stores neither commands nor application state. All
    /// initial members of a cluster must be configured with the same set.
    pub witnesses: BTreeSet<NodeId>,
    /// Whether the node bootstraps a new cluster or joins an existing one. Ignored if the data directory is
    /// already initialized.
    pub start: Start,
    /// The address (`host:port`) to listen on for peer connections. Defaults to this node's address in
    /// `peers`.
    pub listen: Option<String>,
    /// An existing listening socket to use for peer connections instead of binding `listen`.
    pub listener: Option<Arc<TcpListener>>,
    /// Additional listening sockets on which to accept peer connections.
    pub listeners: Vec<Arc<TcpListener>>,
    /// The peer TLS configuration. If `None`, peers communicate over plain TCP. Requires the `tls` feature.
    /// Nodes on a `LocalNetwork` ignore this setting.
    pub tls: Option<PeerTls>,
    /// The client certificate and key for outgoing peer connections. Defaults to the key pair in `tls`.
    /// Not used with a cluster secret.
    pub tls_client_pair: Option<KeyPairFiles>,
    /// Whether a node with `tls` also communicates with peers that do not use TLS. Refused by default.
    pub plaintext_peers: Plaintext,
    /// The continuous backup configuration, or `None` to disable continuous backup. Requires the `archive`
    /// feature.
    pub archive: Option<ArchiveConfig>,
    /// The path to the data directory, which is created if it does not exist. Only one process can use a data
    /// directory at a time.
    pub data_dir: PathBuf,
    /// The duration of one tick, which is the unit of `election_ticks` and `heartbeat_ticks`. Defaults to 50
    /// ms.
    pub tick: Duration,
    /// The election timeout in ticks. Defaults to 10.
    ///
    /// A follower starts an election if it receives no message from a leader for a random period between 1
    /// and 1.5 election timeouts.
    pub election_ticks: u32,
    /// The leader's heartbeat interval in ticks. Defaults to 2.
    pub heartbeat_ticks: u32,
    /// Whether to use an adaptive timeout to detect leader failure.
    ///
    /// When this is enabled and heartbeats have been arriving on time, a follower starts failover as soon as
    /// a heartbeat is four ticks late. If heartbeats have been irregular, the follower waits for the full
    /// election timeout.
    ///
    /// If `None`, the adaptive timeout is enabled when `tick`, `election_ticks` and `heartbeat_ticks` all
    /// have their default values. It is always disabled when `leases` is set. This setting may differ between
    /// members.
    pub learn_patience: Option<bool>,
    /// Enables leader leases, which let the leader serve [`Consistency::Lease`](crate::Consistency::Lease)
    /// reads without contacting a quorum. The value is the maximum clock drift rate between any two nodes.
    /// Disabled by default.
    ///
    /// All members must use the same drift bound and election timeout, because the leader relies on followers
    /// not voting for another candidate while its lease is valid. Leases slow down failover: a restarted node
    /// cannot vote for one election timeout, and a failed leader is replaced only after a full election
    /// timeout.
    pub leases: Option<DriftBound>,
    /// Memory limits for the Raft core.
    ///
    /// A command must fit in one write-ahead log (WAL) file (`segment_bytes`), and a message must fit in one
    /// peer protocol frame. [`Config::start`] returns an error if the limits exceed these sizes.
    pub limits: Limits,
    /// How much the Raft log may grow before the node takes a snapshot, which allows the log to be compacted.
    pub snapshots: SnapshotPolicy,
    /// The timeout for proposals and reads. Defaults to 5 s.
    pub request_timeout: Duration,
    /// The maximum number of threads that run [background queries](crate::QueryTask::background). Threads are
    /// started on demand. While all of them are busy, up to `max_waiting` queries are queued. Defaults to 16.
    pub max_query_threads: usize,
    /// The maximum number of queued requests and, separately, of queued incoming peer messages. Excess
    /// requests are rejected with an overload error, and excess messages are dropped.
    pub max_waiting: usize,
    /// The maximum total size in bytes of queued requests and, separately, of queued incoming peer messages.
    pub max_waiting_bytes: u64,
    /// The maximum size in bytes of the send queue for each peer. Excess messages are dropped, and Raft
    /// retransmits them.
    pub max_unsent_bytes: u64,
    /// The maximum number of peer connections from one IPv4 address or IPv6 /64 network. Excess connections
    /// are closed. Each peer needs two connections, plus one for each snapshot that it is sending.
    pub max_peer_connections_per_address: usize,
    /// The maximum number of incoming peer connections that have not completed the handshake. A single
    /// address may use at most a quarter of this limit. Excess connections are closed.
    pub max_pending_peer_connections: usize,
    /// The size in bytes of each write-ahead log (WAL) file. Must be a multiple of 512 between 8 KiB and 1
    /// GiB. A command must fit in one WAL file.
    pub segment_bytes: u64,
    /// Optional callbacks for node events. Logging and the built-in metrics work without an observer.
    pub observer: Option<Arc<dyn Observer>>,
    /// Whether the node recovers from state divergence between members instead of stopping. See
    /// [`Config::reconcile`].
    pub reconciles: bool,
    /// The committed commands that the node does not apply. See [`Config::skip_command`].
    pub skipped_commands: Vec<CommandId>,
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
    /// The evidence of outdated data that the member's `Startup` has found.
    #[doc(hidden)]
    pub startup_hold: Option<Hold>,
    /// Set if the process takes part in recoveries.
    #[doc(hidden)]
    pub gate: Option<crate::recovery::Gate>,
    /// The id by which clients know a managed cluster, whose own id is random.
    pub(crate) cluster_alias: Option<ClusterId>,
    /// See [`Config::assume_no_import`].
    pub(crate) founders: Founders,
}

/// Whether a node that has TLS enabled also uses unencrypted connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Plaintext {
    /// All connections use TLS.
    #[default]
    Refused,
    /// The node prefers TLS, but also accepts plaintext connections and connects to peers that lack TLS. Anyone who
    /// can reach its peer port can impersonate a member, so use this only while moving a cluster to TLS.
    Allowed,
}

/// Callbacks for Raft, storage and network events in a node.
///
/// The callbacks run on the node's internal threads and must not block.
pub trait Observer: Send + Sync + 'static {
    /// Called for each event that the Raft core emits.
    fn event(&self, _event: &Event) {}
    /// Returns `true` if your implementation of [`Self::event`] logs Raft events. To avoid duplicates, the
    /// node then logs these events only at the debug level.
    fn logs_events(&self) -> bool {
        false
    }
    /// Returns the current name of a node for use in log messages. If this returns `None`, the name is taken
    /// from [`Config::names`] or from the membership stored in the Raft log.
    fn name_of(&self, _node: NodeId) -> Option<String> {
        None
    }
    /// Called after the write-ahead log is synced to disk, with the duration of the sync.
    fn synced(&self, _duration: Duration) {}
    /// Called after a snapshot is durably saved, with the total time taken to create the snapshot.
    fn snapshot_saved(&self, _duration: Duration) {}
    /// Called when data is sent to a peer, with the number of bytes.
    fn sent(&self, _to: NodeId, _bytes: usize) {}
    /// Called when data is received from a peer, with the number of bytes.
    fn received(&self, _from: NodeId, _bytes: usize) {}
    /// Called when the outgoing message stream to a peer is established.
    fn connected(&self, _to: NodeId) {}
    /// Called when an established outgoing message stream to a peer is closed.
    fn disconnected(&self, _to: NodeId) {}
    /// Called when a peer responds to a ping, with the round-trip time. The time includes any delay caused by
    /// messages queued ahead of the ping on the message stream.
    fn round_trip(&self, _to: NodeId, _duration: Duration) {}
    /// Called with the number of outgoing messages that were dropped because the peer was not connected, the
    /// send queue was full, or the connection failed before the messages were written.
    fn not_sent(&self, _to: NodeId, _messages: usize) {}
    /// Called with the number of incoming messages that were dropped because they could not be decoded or the
    /// receive queue was full.
    fn not_received(&self, _from: NodeId, _messages: usize) {}
    /// Called when an incoming peer connection is rejected because a connection limit was reached.
    fn turned_away(&self) {}
    /// Called when a snapshot transfer starts. [`Self::snapshot_ended`] is called when the transfer finishes.
    fn snapshot_began(&self, _way: SnapshotDirection) {}
    /// Called when a snapshot transfer succeeds or fails, with its outcome and total duration.
    fn snapshot_ended(&self, _way: SnapshotDirection, _outcome: Delivery, _duration: Duration) {}
}

/// The direction of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotDirection {
    /// This node is sending a snapshot to the given peer. A transfer that resumes after a connection failure
    /// is reported as a single transfer.
    To(NodeId),
    /// This node is receiving a snapshot from the given peer. A transfer that resumes after a connection
    /// failure is reported as a new transfer.
    From(NodeId),
}

impl Config {
    /// Creates a configuration with the given node ID and default settings.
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
            plaintext_peers: Plaintext::Refused,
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
            max_query_threads: 16,
            max_waiting: 65_536,
            max_waiting_bytes: 64 << 20,
            max_unsent_bytes: 64 << 20,
            max_peer_connections_per_address: 128,
            max_pending_peer_connections: 128,
            segment_bytes: crate::tuning::LOG_FILE_BYTES,
            observer: None,
            reconciles: false,
            skipped_commands: Vec::new(),
            host: Host::Library,
            is_managed: false,
            has_listed_peers: false,
            startup_hold: None,
            gate: None,
            cluster_alias: None,
            founders: Founders::All,
        }
    }

    /// Sets the ID and peer address (`host:port`) of every member, including this node.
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

    /// Sets the cluster ID.
    #[must_use]
    pub fn cluster(mut self, cluster: u64) -> Self {
        self.cluster = ClusterId(cluster);
        self
    }

    /// Derives the cluster ID from a name, such as "seats-production". All members must use the same name,
    /// and the name cannot change after the cluster is bootstrapped.
    #[must_use]
    pub fn cluster_name(mut self, name: &str) -> Self {
        self.cluster = cluster_id::of_name(name);
        self
    }

    /// Enables leader leases, with `drift` as the maximum clock drift rate between nodes. See
    /// [`Config::leases`](field@Config::leases).
    #[must_use]
    pub fn leases(mut self, drift: DriftBound) -> Self {
        self.leases = Some(drift);
        self
    }

    /// Starts a node that replicates the state machine `S`. This is shorthand for
    /// [`machine(S::default())`](Self::machine)`.start()`.
    ///
    /// # Errors
    /// Returns the same errors as [`Replica::start`].
    pub fn start<S: StateMachine>(self) -> Result<Replica<Typed<S>>, StartError> {
        Replica::start(self, Typed::default())
    }

    /// Configures the node to join an existing cluster. See [`Start::Join`].
    #[must_use]
    pub fn join(mut self) -> Self {
        self.start = Start::Join;
        self
    }

    /// Lets a majority of the initial members start a new cluster with an empty database.
    ///
    /// If the embedded store [waits for an import](crate::store::Store::waits_for_import), a new cluster normally
    /// starts empty only after all initial members have reported that they have not imported a database. Use this
    /// setting if a member is unavailable and no member has an import. If a member does have one, the cluster can
    /// start without that data, and then rejects the member.
    ///
    /// The setting has no effect on a member that has data, or in a managed cluster.
    #[must_use]
    pub fn assume_no_import(mut self) -> Self {
        self.founders = Founders::Quorum;
        self
    }

    /// Enables recovery of a cluster whose members stopped because their states diverged.
    ///
    /// Fix the cause of the divergence, then start every member with this setting. A member whose state still
    /// differs discards that state and copies the state of the majority. If all members differ, they adopt
    /// the state of one member. After a member passes a consistency check, any new divergence is
    /// handled as it is without this setting.
    ///
    /// With this setting, backup and restore operations skip consistency checks while they replay the Raft
    /// log.
    #[must_use]
    pub fn reconcile(mut self) -> Self {
        self.reconciles = true;
        self
    }

    /// Skips a committed command that no member can apply, because the state machine hangs, panics or fails in it. The
    /// health status or the error message contains its ID. Retries of the command in the same term are skipped too.
    ///
    /// Restart every member with this setting. Do not skip a command that any member has ever applied, because it may
    /// have been acknowledged. If the failure began with a new build, return to the previous build instead.
    ///
    /// Backup and restore operations also skip the command. Keep the setting while the continuous backup contains it.
    #[must_use]
    pub fn skip_command(mut self, command: CommandId) -> Self {
        self.skipped_commands.push(command);
        self
    }

    /// Prepares a machine for replaying a log outside of any node.
    pub(crate) fn for_replay<M: crate::Machine>(&self, mut machine: M) -> M {
        if let Some(supervisor) = machine.supervisor()
            && self.reconciles
        {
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
            let problem = format!(
                "the local node {} is missing; add its ID and peer address",
                self.node
            );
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
            let problem = "not set; specify a dedicated data directory for this node";
            return Err(StartError::config("data_dir", problem));
        }
        #[cfg(feature = "archive")]
        if let Some(archive) = &self.archive {
            archive
                .check_location(&self.data_dir)
                .map_err(StartError::of_archive)?;
        }
        self.check_limits()
    }

    pub(crate) fn check_local(&self) -> Result<(), StartError> {
        match self.archive {
            Some(_) => Err(StartError::of_archive(
                "not supported for in-memory nodes on a `LocalNetwork`",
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
            ("max_query_threads", self.max_query_threads),
        ] {
            if number == 0 {
                return Err(StartError::config(setting, "must be greater than 0"));
            }
        }
        if self.tick < MIN_TICK {
            let problem = format!("{:?} is below the minimum of {MIN_TICK:?}", self.tick);
            return Err(StartError::config("tick", problem));
        }
        let election_timeout = self.tick.checked_mul(self.election_ticks.max(1));
        if election_timeout.is_none_or(|timeout| timeout > LONGEST_TIMEOUT) {
            let (ticks, tick) = (self.election_ticks, self.tick);
            let problem =
                format!("{ticks} ticks of {tick:?} exceed the maximum timeout of {LONGEST_TIMEOUT:?}");
            return Err(StartError::config("election_ticks", problem));
        }
        if self.request_timeout > LONGEST_TIMEOUT {
            let problem = format!(
                "{:?} exceeds the maximum of {LONGEST_TIMEOUT:?}",
                self.request_timeout
            );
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
            (command, "a peer protocol frame", frame - FRAME_OVERHEAD_BYTES),
            (message, "a peer protocol frame", frame / FRAME_EXPANSION),
            (command, "a WAL file (segment_bytes)", file),
            // A leader takes a command forwarded by a peer with other limits up to this size.
            (message, "a WAL file (segment_bytes)", file),
        ] {
            if bytes > room {
                let problem = format!("{bytes} exceeds the {room} bytes that fit in {holder}");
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
