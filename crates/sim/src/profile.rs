//! The options of a run, and the profile that a seed draws from them: size, faults and rates.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_node::application::sessions::SessionLimits;
use quorate_raft::{DriftBound, Limits};

use crate::fault::Fault;
use crate::incident::Edits;
use crate::name::{self, UnknownName, named_enum};
use crate::rng::Chance;

named_enum! {
    /// The kind of a run, which decides its faults and the setup of its nodes and clients.
    #[derive(Default)]
    pub enum Kind;

    /// All of them.
    pub const ALL = [
        /// A random half of all faults, at random rates.
        #[default]
        Swarm,
        /// Nothing goes wrong; the nodes are set up as in production.
        Calm,
        /// Three nodes and at most two faults.
        Lite,
        /// At most one fault, undisturbed by any other.
        OneFault,
        /// Networks in which only some nodes reach each other: bridges, rings, chains, single links and single
        /// directions.
        Partial,
        /// Members that come and go, and directories that are lost.
        Membership,
        /// Crashes, and disks that stall, fail or are full.
        Disk,
        /// Clocks that drift, jump and flicker, and processes that stand still.
        Clock,
        /// Many clients against narrow bounds and slow nodes.
        Performance,
        /// Older copies of directories that are put back, and logs that lose their end.
        Forgetting,
        /// Links that fail and heal as quickly as leaders are replaced, and entries that travel one by one. Nodes
        /// fetch each other's logs while leaders come back.
        Fetch,
        /// The real keyspace on segments, with watchers, leases and users. Nodes crash or are away, disks fill up, and
        /// files rot.
        Keyspace,
    ];
}

impl Kind {
    /// The kind of a seed when kinds take turns. Every second seed is a swarm. [`Kind::Fetch`] and
    /// [`Kind::Keyspace`] take no turn.
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        if seed.is_multiple_of(2) {
            return Self::Swarm;
        }
        let turn = seed / 2 % (Self::ALL.len() as u64 - 3);
        Self::ALL[usize::try_from(turn).expect("below the number of kinds") + 1]
    }
}

impl FromStr for Kind {
    type Err = UnknownName;

    fn from_str(text: &str) -> Result<Self, UnknownName> {
        name::find("profile", text, &Self::ALL)
    }
}

/// The number of nodes in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Size {
    /// One to five nodes, mostly three.
    #[default]
    Drawn,
    /// Exactly this many, at least 1.
    Exactly(u64),
}

/// The rate at which clients ask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Load {
    /// A few clients, each with milliseconds between its operations.
    #[default]
    Drawn,
    /// Five clients, each with half a second between its operations on average.
    Moderate,
    /// Each client asks about once a second.
    Idle,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of nodes.
    pub size: Size,
    /// The kind of the run.
    pub kind: Kind,
    /// The rate at which clients ask.
    pub load: Load,
    /// The virtual time for which faults happen. Healing comes after.
    pub duration: Duration,
    /// The number of lines of the trace that are kept, the last ones.
    pub trace_lines: usize,
    /// The parts that are left out of the run.
    pub edits: Edits,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            size: Size::Drawn,
            kind: Kind::Swarm,
            load: Load::Drawn,
            duration: Duration::from_secs(10),
            trace_lines: 0,
            edits: Edits::default(),
        }
    }
}

/// All parameters of a run.
#[derive(Clone, Debug)]
pub struct Profile {
    /// The number of nodes.
    pub nodes: u64,
    /// The faults that happen.
    pub faults: BTreeSet<Fault>,
    /// The faults among which each strike chooses. They include those that are left out, whose strikes do nothing,
    /// so that the other strikes stay the same.
    pub strikes: Vec<Fault>,
    /// The time from one strike to the next, roughly.
    pub strike_every: Duration,
    /// The longest time that a strike lasts.
    pub strike_lasts: Duration,
    /// The number of directories that may be lost.
    pub losses: Losses,
    /// The chance that a node that joins later is a witness; if it is not zero, the last of three or more first
    /// nodes is one too.
    pub witnesses: Chance,
    /// The chance that a member that keeps data has a higher priority as leader.
    pub wanted: Chance,
    /// The network.
    pub network: NetworkProfile,
    /// The disks.
    pub disk: DiskProfile,
    /// The nodes.
    pub node: NodeProfile,
    /// The clients.
    pub client: ClientProfile,
}

/// The number of directories that may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Losses {
    /// No more than the members can do without.
    Tolerable,
    /// Any number but all. The remaining nodes may have to halt.
    Any,
}

/// The delays and faults of packets.
#[derive(Clone, Debug)]
pub struct NetworkProfile {
    /// The chance that a packet is lost.
    pub drop: Chance,
    /// The chance that a packet arrives twice.
    pub duplicate: Chance,
    /// The chance that a packet takes a hundred times as long.
    pub slow: Chance,
    /// The chance that a bit of a packet is flipped.
    pub corrupt: Chance,
    /// The chance that an old packet arrives again beside a new one.
    pub replay: Chance,
    /// The chance that a chunk of a snapshot breaks its transfer off.
    pub break_transfer: Chance,
    /// The shortest delay of a packet.
    pub latency: Duration,
    /// The scale of the random delay beyond that: in half of the cases up to this, in a quarter up to twice this,
    /// and so on.
    pub jitter: Duration,
    /// The order of packets on one direction of a link.
    pub ordering: Ordering,
}

/// The order in which packets arrive on one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ordering {
    /// The order of sending, as on one connection.
    Kept,
    /// Any order: each packet has a delay of its own.
    Free,
}

/// The delays of the disks.
#[derive(Clone, Debug)]
pub struct DiskProfile {
    /// The shortest time that a sync takes.
    pub latency: Duration,
    /// The scale of the random time beyond that, as in [`NetworkProfile::jitter`].
    pub jitter: Duration,
}

/// The configuration of the nodes.
#[derive(Clone, Debug)]
pub struct NodeProfile {
    /// The time between two ticks.
    pub tick: Duration,
    /// The largest difference between the rates of two clocks, in parts per million.
    pub drift: u32,
    /// See [`quorate_raft::Config::election_ticks`].
    pub election_ticks: u32,
    /// See [`quorate_raft::Config::heartbeat_ticks`].
    pub heartbeat_ticks: u32,
    /// The difference between clocks that leases allow for, which is more than `drift`; none if leaders hold no
    /// leases.
    pub leases: Option<DriftBound>,
    /// The limits of the cores.
    pub limits: Limits,
    /// The number of entries applied between two snapshots.
    pub snapshot_every: u64,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// True if every member acts as it does on a nearly full disk.
    pub is_space_scarce: bool,
    /// The size of a snapshot's chunk, in bytes.
    pub chunk_bytes: usize,
    /// The limits of the clients' sessions.
    pub sessions: SessionLimits,
    /// The longest time that it takes to apply a batch.
    pub apply: Duration,
    /// The longest time that an input waits for the loop, which takes in all waiting inputs at once; zero if none
    /// waits.
    pub turn: Duration,
}

impl NodeProfile {
    pub(crate) fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }
}

/// The behavior of the clients.
#[derive(Clone, Debug)]
pub struct ClientProfile {
    /// The number of clients, without the steady readers.
    pub clients: u64,
    /// The share of reads among their operations.
    pub reads: Chance,
    /// The number of steady readers: clients that only read, and go on until the healed cluster is at rest.
    pub readers: u64,
    /// The longest time between two operations of a steady reader.
    pub reader_think: Duration,
    /// The number of keys that the clients share.
    pub keys: u64,
    /// The longest time between an answer and the next operation.
    pub think: Duration,
    /// The time that a client waits for an answer.
    pub patience: Duration,
    /// The sessions of clients that write; none if they have no sessions, and therefore repeat no command.
    pub sessions: Option<SessionProfile>,
}

/// The parameters of the clients' sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionProfile {
    /// The time after which a session without a sign of life expires.
    pub ttl: Duration,
    /// The chance that a client is silent for seconds after an answer.
    pub naps: Chance,
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count: u64| if count == 1 { "" } else { "s" };
        write!(f, "{} node{}", self.nodes, plural(self.nodes))?;
        if self.witnesses != Chance::NEVER {
            write!(f, ", witnesses enabled")?;
        }
        if self.wanted != Chance::NEVER {
            write!(f, ", leader priorities enabled")?;
        }
        let ClientProfile { clients, readers, .. } = self.client;
        let sessions = self.client.sessions.map_or("", |_| " with sessions");
        let leases = self.node.leases.map_or("", |_| " leader leases enabled,");
        write!(
            f,
            ", {clients} client{}{sessions}, {readers} read-only client{},{leases} enabled faults:",
            plural(clients),
            plural(readers)
        )?;
        if self.faults.is_empty() {
            write!(f, " none")?;
        }
        self.faults.iter().try_for_each(|fault| write!(f, " {fault}"))
    }
}
