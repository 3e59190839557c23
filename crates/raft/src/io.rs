//! The interface between a node and its caller: inputs, outputs and settings.
//!
//! The caller reports external events to the node as [`Input`] values. The node returns the resulting work in
//! [`Ready`] batches.
//!
//! # Ordering constraints
//!
//! The caller may process the fields of a `Ready` concurrently and in any order, with three exceptions:
//!
//! - Writes must be persisted in sequence number order.
//! - Entries must be applied, and snapshots restored, in log order.
//! - [`Ready::committed`] must not be persisted before the writes from earlier `Ready` batches.
//!
//! Messages can always be sent immediately. If a message depends on a disk write, the node holds the message
//! back until the caller reports that write with [`Input::Persisted`].

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::entry::Entry;
use crate::event::Event;
use crate::leader::lease::{Consistency, Leases};
use crate::members::configuration::Configuration;
use crate::members::membership::{MemberKind, Precondition, Target};
use crate::message::Envelope;
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, GroupId, Index, Moment, NodeId, Session, Term, Ticket, WriteSeq};

/// An external event that the caller passes to [`crate::Node::step`].
#[derive(Clone, Debug)]
pub enum Input {
    /// Advances the node's logical clock by one tick. The election timeout and heartbeat interval in
    /// [`Config`] are measured in ticks.
    Tick,
    /// Reports the current time. Required only if leader leases are enabled ([`Config::leases`]). The clock
    /// must be monotonic, must not jump, and must keep running while the machine is suspended.
    ///
    /// Read the clock after receiving a batch of messages or read requests, and pass this input to the node
    /// before that batch. With a stale timestamp, a follower could vote while the leader's lease is still
    /// valid, or a leader could serve a read from an expired lease.
    Now(Moment),
    /// Reports that the clock may have been paused. A leader invalidates its lease. Followers take no action,
    /// because a paused clock only makes them withhold their votes for longer, which is safe.
    ClockInDoubt,
    /// Delivers a message received from a peer.
    Receive(Envelope),
    /// Proposes commands for replication. The outcome of each proposal is reported exactly once in
    /// [`Ready::resolved`].
    Propose(Vec<Proposal>),
    /// Requests linearizable reads. Each request produces a [`ReadReady`] on success or a [`Resolved`] on
    /// failure.
    Read {
        /// The request IDs, one per read.
        tickets: Vec<Ticket>,
        /// The required read consistency.
        consistency: Consistency,
    },
    /// Requests a leadership transfer. The request is rejected unless this node is the leader.
    TransferLeadership {
        /// The request ID. The outcome is reported when the target becomes leader or the transfer fails.
        ticket: Ticket,
        /// The target of the leadership transfer.
        to: Transferee,
    },
    /// Requests a membership change.
    Reconfigure {
        /// The request ID. The outcome is reported when the final configuration is committed or the change
        /// can no longer complete. The request remains pending across leader changes.
        ticket: Ticket,
        /// The desired membership.
        target: Target,
        /// The condition that the current membership must satisfy for the change to start.
        precondition: Precondition,
    },
    /// Reports that all writes up to and including this sequence number are durable.
    Persisted(WriteSeq),
    /// Reports that the state machine has applied all entries up to and including this index.
    Applied(Index),
    /// Delivers the result of a [`ReadLog`] request.
    LogRead {
        /// The original log read request.
        request: ReadLog,
        /// One or more consecutive entries starting at `request.from`, or the read error.
        entries: Result<Vec<Entry>, LogReadError>,
    },
    /// Reports that a snapshot of the local state machine is durable, which allows the log to be compacted.
    ///
    /// The snapshot must include the membership. A joining node must not save a snapshot until it has
    /// received a configuration; [`crate::Node::step`] panics if the snapshot contains
    /// [`Configuration::unknown`].
    SnapshotSaved(SnapshotMeta),
    /// Reports the result of a [`SendSnapshot`] request.
    SnapshotSent(SnapshotSent),
    /// Reports that the state machine has been restored from the snapshot in [`Ready::restore`].
    Restored(EntryId),
    /// Reports that a peer's process appears to have exited, because its host refuses connections.
    ///
    /// If the peer is the leader, this node starts a pre-vote without waiting for the election timeout.
    /// Duplicate and false reports are safe, because nodes that are still in contact with the leader reject
    /// the pre-vote.
    PeerGone(NodeId),
}

/// The result of a [`SendSnapshot`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSent {
    /// The peer to which the snapshot was sent.
    pub to: NodeId,
    /// The ID of the last entry included in the snapshot.
    pub id: EntryId,
    /// The term in which the snapshot transfer was requested. The leader ignores results from other terms.
    pub term: Term,
    /// Whether the snapshot transfer succeeded.
    pub outcome: Delivery,
}

/// A command submitted for replication.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The request ID assigned by the caller.
    pub ticket: Ticket,
    /// The serialized state machine command.
    pub command: Bytes,
}

/// The target of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transferee {
    /// Transfer leadership to the specified node.
    Node(NodeId),
    /// Let the leader select the target, for example before a shutdown. Among the reachable voters, the
    /// leader prefers nodes that keep up with replication, then free disk space, then higher priority, then a
    /// longer log.
    Best,
}

/// The outcome of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The peer has persisted the complete snapshot.
    Delivered,
    /// The snapshot transfer failed. The node schedules any retry, so the caller does not need to.
    Failed,
}

/// The error reported when a [`ReadLog`] request cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogReadError {
    /// The requested entries have been compacted or overwritten. Retrying the read will not succeed.
    Gone,
}

/// A batch of work for the caller, as returned by [`crate::Node::ready`].
///
/// See the [module documentation](crate::io) for ordering constraints.
#[derive(Clone, Debug, Default)]
pub struct Ready {
    /// Events for logging, tracing and metrics.
    pub events: Vec<Event>,
    /// Messages to send to peers. Delivery does not have to be reliable.
    pub send: Vec<Envelope>,
    /// The commit index to persist. Persisting it is optional and not required for safety. A caller that
    /// stores the index can pass it to [`crate::Node::restarted`].
    ///
    /// The index must not be persisted before the writes from earlier `Ready` batches. Otherwise, after a
    /// crash, stale entries that those writes should have overwritten would be treated as committed. If
    /// `write` is set, store the index immediately before the write so that both share one fsync.
    pub committed: Option<Index>,
    /// State and log entries to persist. Report completion with [`Input::Persisted`].
    pub write: Option<Write>,
    /// Committed entries to apply to the state machine. Entries are delivered exactly once, in log order and
    /// without gaps. Report completion with [`Input::Applied`].
    ///
    /// A quorum has persisted these entries, but this node's own write may still be in progress.
    pub apply: Vec<Entry>,
    /// Confirmed reads. Each can be served once the state machine has applied its read index.
    pub reads: Vec<ReadReady>,
    /// The outcomes of completed requests. If a request was committed, its entry is in the `apply` field of
    /// the same `Ready`.
    pub resolved: Vec<Resolved>,
    /// Requests to read log entries from disk. Return each result with [`Input::LogRead`].
    pub read_log: Vec<ReadLog>,
    /// Snapshots to send to peers. Report each result with [`Input::SnapshotSent`].
    pub send_snapshots: Vec<SendSnapshot>,
    /// A snapshot received from the leader, from which the state machine must be restored. Report completion
    /// with [`Input::Restored`].
    ///
    /// The snapshot covers all entries delivered in `apply` so far, including those in this `Ready`. Entries
    /// that are still queued must be either applied before the restore or discarded, never applied afterward.
    /// Discarded entries produce no results for waiting clients.
    pub restore: Option<SnapshotMeta>,
    /// The log compaction point. The caller may delete all entries up to and including this entry.
    pub compact: Option<EntryId>,
    /// The active membership configuration. Set in the first `Ready` and whenever the configuration changes.
    pub configuration: Option<Arc<Configuration>>,
}

impl Ready {
    /// Clears all fields, keeping the allocated capacity of the vectors.
    pub fn clear(&mut self) {
        // Named one by one, so that a new field cannot be forgotten here.
        let Self {
            events,
            configuration,
            committed,
            send,
            write,
            apply,
            reads,
            resolved,
            read_log,
            send_snapshots,
            restore,
            compact,
        } = self;
        (*configuration, *write, *restore, *compact) = (None, None, None, None);
        *committed = None;
        events.clear();
        send.clear();
        apply.clear();
        reads.clear();
        resolved.clear();
        read_log.clear();
        send_snapshots.clear();
    }

    /// Returns `true` if the batch contains no work.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.send.is_empty()
            && self.committed.is_none()
            && self.write.is_none()
            && self.apply.is_empty()
            && self.reads.is_empty()
            && self.resolved.is_empty()
            && self.read_log.is_empty()
            && self.send_snapshots.is_empty()
            && self.restore.is_none()
            && self.compact.is_none()
            && self.configuration.is_none()
    }

    /// Replaces the contents of `other` by these. Most fields are empty in both, and are not touched.
    pub(crate) fn move_into(&mut self, other: &mut Self) {
        let Self {
            events,
            configuration,
            committed,
            send,
            write,
            apply,
            reads,
            resolved,
            read_log,
            send_snapshots,
            restore,
            compact,
        } = self;
        move_option(configuration, &mut other.configuration);
        move_option(committed, &mut other.committed);
        move_option(write, &mut other.write);
        move_option(restore, &mut other.restore);
        move_option(compact, &mut other.compact);
        move_items(events, &mut other.events);
        move_items(send, &mut other.send);
        move_items(apply, &mut other.apply);
        move_items(reads, &mut other.reads);
        move_items(resolved, &mut other.resolved);
        move_items(read_log, &mut other.read_log);
        move_items(send_snapshots, &mut other.send_snapshots);
    }
}

fn move_option<T>(from: &mut Option<T>, to: &mut Option<T>) {
    if from.is_some() || to.is_some() {
        *to = from.take();
    }
}

/// `from` gets the memory of `to` in exchange, for the next time.
fn move_items<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    if !to.is_empty() {
        to.clear();
    }
    if !from.is_empty() {
        std::mem::swap(from, to);
    }
}

/// An update to the node's persistent state. Write the fields in this order: `reset`, `hard_state`,
/// `entries`.
///
/// The term, the vote and the log entries share a single write stream so that they cannot be reordered on
/// disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The sequence number to report in [`Input::Persisted`] once the write is durable.
    pub seq: WriteSeq,
    /// If set, discard the entire log, including entries after the snapshot index, and restart the log from
    /// this snapshot.
    pub reset: Option<SnapshotMeta>,
    /// The new term and vote, if either has changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. Existing entries at or after the index of the first new entry must be discarded.
    pub entries: Vec<Entry>,
}

/// The election state that must be persisted across restarts (paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The node's current term (`currentTerm` in the paper).
    pub term: Term,
    /// The candidate that this node voted for in the current term, if any (`votedFor` in the paper).
    pub vote: Option<NodeId>,
}

/// A read request whose read index has been confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The request ID assigned by the caller.
    pub ticket: Ticket,
    /// The read index. Serve the read after the state machine has applied this index. The index is already
    /// committed, so it will eventually be applied.
    pub index: Index,
}

/// A completed request and its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The request ID assigned by the caller.
    pub ticket: Ticket,
    /// The outcome of the request.
    pub outcome: Outcome,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was committed as the log entry with this ID.
    Committed(EntryId),
    /// The leadership transfer succeeded.
    Transferred,
    /// The request did not take effect and never will, so it is safe to retry.
    Rejected(Rejection),
    /// The node cannot determine the outcome. The request may have taken effect, or may still take effect
    /// later.
    Unknown,
}

/// The reason a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The node has no leader, for example because an election is in progress.
    NoLeader,
    /// The request reached a node that is not the leader, or was dropped before the leader completed it, for
    /// example during a leader change.
    NotLeader {
        /// The leader at the time of the rejection, if known.
        leader: Option<NodeId>,
    },
    /// The limit on uncommitted entries or pending requests has been reached (see [`Limits`]).
    Overloaded,
    /// The command, or the membership configuration including its member metadata, exceeds
    /// [`Limits::max_command_bytes`].
    TooLarge,
    /// A leadership transfer is in progress.
    Transferring,
    /// The target of the leadership transfer is not a voter, is a witness, or did not catch up in time. Also
    /// returned if the leader was asked to select a target and no node is eligible.
    BadTransferee,
    /// Another membership change is in progress, or the leader has not yet committed an entry in its current
    /// term.
    ChangeInProgress,
    /// The current membership does not match the [`Precondition`] of the membership change.
    PreconditionFailed,
    /// The membership change was superseded by a later membership change before it completed.
    Superseded,
    /// The membership change would convert the specified node from a full member to a witness or vice versa,
    /// which is not supported. Remove the node, then add it with a new ID.
    KindChange(NodeId),
    /// This node is a witness, which stores no application data and cannot serve reads or proposals.
    Witness,
    /// This node has been removed from the cluster.
    Removed,
}

/// A request to read log entries from disk because they are not cached in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLog {
    /// The reason the entries are needed.
    pub purpose: Purpose,
    /// The index of the first entry to read.
    pub from: Index,
    /// The index of the last entry to read (inclusive).
    pub to: Index,
    /// The maximum total size of the returned entries, in bytes. The first entry must be returned even if it
    /// exceeds this limit.
    pub max_bytes: u64,
}

/// The reason for a [`ReadLog`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The entries will be replicated to the specified lagging follower.
    Replicate(NodeId),
    /// The entries will be sent to the specified pre-candidate, which requested them with
    /// [`crate::Message::FetchLog`].
    Supply(NodeId),
    /// The entries will be applied to the local state machine.
    Apply,
}

/// A request to send the latest snapshot to a peer. The caller transfers the snapshot data out of band,
/// separately from Raft messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendSnapshot {
    /// Whether the peer is a full member or a witness. A witness has no state machine, so it needs only the
    /// `announcement` message and no snapshot data.
    pub kind: MemberKind,
    /// The InstallSnapshot message. Deliver it to the receiving node only after the peer has persisted all
    /// snapshot data.
    pub announcement: Envelope,
    /// The metadata of the snapshot to send.
    pub meta: SnapshotMeta,
}

impl SendSnapshot {
    /// Creates the result to report with [`Input::SnapshotSent`] when this snapshot transfer finishes.
    #[must_use]
    pub fn ended(&self, outcome: Delivery) -> SnapshotSent {
        SnapshotSent {
            to: self.announcement.to,
            id: self.meta.id,
            term: self.announcement.term,
            outcome,
        }
    }
}

/// The settings used to start a node. For cluster membership, see [`Configuration`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The ID of this node.
    pub id: NodeId,
    /// The ID of the Raft group that this node belongs to.
    pub group: GroupId,
    /// Whether this node is a full member or a witness. Must match the kind recorded in the membership
    /// configuration.
    pub kind: MemberKind,
    /// A random session ID. Generate a new value each time the node starts.
    pub session: Session,
    /// The seed used to randomize election timeouts.
    pub seed: u64,
    /// The election timeout, in ticks. A follower starts an election if it receives nothing from a leader for
    /// a randomized period between 1 and 1.5 times this value. Must be more than twice `heartbeat_ticks`.
    pub election_ticks: u32,
    /// The heartbeat interval, in ticks. Must be at least 1.
    pub heartbeat_ticks: u32,
    /// The leader lease settings, or `None` to disable leader leases. Must be identical on all members.
    ///
    /// If leases are enabled, the caller must supply [`Input::Now`]. Otherwise the node cannot detect that a
    /// leader's lease has expired and withholds its vote indefinitely.
    pub leases: Option<Leases>,
    /// The memory and flow control limits.
    pub limits: Limits,
}

/// The memory and flow control limits of a node.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum size of a command, in bytes. This limit also applies to membership configurations, except
    /// that a configuration of up to 2 KiB is always allowed. Defaults to 2 MiB.
    pub max_command_bytes: u64,
    /// The maximum total size of the entries in one message, in bytes. A message with a single entry may
    /// exceed this limit. Defaults to 1 MiB.
    pub max_message_bytes: u64,
    /// The maximum total size of in-flight (sent but unacknowledged) entries per follower, in bytes. Must not
    /// be 0. Defaults to 8 MiB.
    pub max_inflight_bytes: u64,
    /// The maximum total size, in bytes, of the entries that a leader has appended and that are not yet both
    /// committed and persisted locally. Further proposals fail with [`Rejection::Overloaded`]. Defaults to 64
    /// MiB.
    pub max_uncommitted_bytes: u64,
    /// The limit, in bytes, on entries passed to the state machine but not yet reported as applied. The node
    /// stops delivering committed entries while this limit is reached. Must not be 0. Defaults to 16 MiB.
    pub max_applying_bytes: u64,
    /// The size of the in-memory cache of recent log entries, in bytes. The cache lets the leader serve
    /// slightly lagging followers without disk reads. Entries are evicted only after they are persisted.
    /// Defaults to 8 MiB.
    pub window_bytes: u64,
    /// The maximum number of reads waiting for quorum confirmation. Defaults to 65,536.
    pub max_pending_reads: usize,
    /// The number of log entries to retain before the snapshot index, so that slightly lagging followers can
    /// catch up without a snapshot transfer. Defaults to 5,000.
    pub retained_entries: u64,
}

impl Limits {
    /// The largest configuration that may be appended, in bytes.
    pub(crate) fn max_change_bytes(&self) -> u64 {
        self.max_command_bytes.max(LEAST_CHANGE_BYTES)
    }
}

/// Members can be changed even where commands must be smaller than this. The smallest log file has room for
/// it.
const LEAST_CHANGE_BYTES: u64 = 2048;

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_command_bytes: 2 << 20,
            max_message_bytes: 1 << 20,
            max_inflight_bytes: 8 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_applying_bytes: 16 << 20,
            window_bytes: 8 << 20,
            max_pending_reads: 65_536,
            retained_entries: 5_000,
        }
    }
}

/// The persistent state that the caller recovers from disk to start a node.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The persisted term and vote.
    pub hard_state: HardState,
    /// The latest snapshot, from which the state machine was restored. For a new Raft group, the snapshot
    /// index is 0.
    pub snapshot: SnapshotMeta,
    /// The ID of the last compacted entry, which immediately precedes the log. Its index must not exceed the
    /// snapshot index.
    pub base: EntryId,
    /// The ID of the first entry of each term in the log, in log order.
    pub terms: Vec<EntryId>,
    /// The ID of the last log entry, or `base` if the log is empty.
    pub last: EntryId,
    /// The configuration entries after the snapshot index, with their indexes, in log order.
    pub configurations: Vec<(Index, Arc<Configuration>)>,
}

impl Stored {
    /// Creates the initial state for bootstrapping a Raft group with the given membership.
    #[must_use]
    pub fn new(configuration: Configuration) -> Self {
        Self {
            hard_state: HardState::default(),
            snapshot: SnapshotMeta {
                id: EntryId::ZERO,
                configuration: Arc::new(configuration),
            },
            base: EntryId::ZERO,
            terms: Vec::new(),
            last: EntryId::ZERO,
            configurations: Vec::new(),
        }
    }
}

/// The error returned when a node is started with invalid settings or inconsistent persistent state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The heartbeat interval is 0, or the election timeout is not more than twice the heartbeat interval.
    /// Such a short timeout would cause spurious elections.
    #[error(
        "election timeout ({election} ticks) must be more than twice the heartbeat interval \
         ({heartbeat} ticks), and the heartbeat interval must be at least 1 tick"
    )]
    ElectionTooShort {
        /// The value of [`Config::election_ticks`].
        election: u32,
        /// The value of [`Config::heartbeat_ticks`].
        heartbeat: u32,
    },
    /// The election timeout is so long that the timeouts derived from it would overflow.
    #[error(
        "election timeout ({election} ticks) exceeds the maximum of {most} ticks; reduce the timeout \
         or use a longer tick interval"
    )]
    ElectionTooLong {
        /// The value of [`Config::election_ticks`].
        election: u32,
        /// The maximum election timeout, in ticks.
        most: u32,
    },
    /// A flow control limit is 0, which would prevent entries from being replicated or applied.
    #[error("limits.{limit} must be at least 1; a limit of 0 blocks log entry processing")]
    NoRoom {
        /// The name of the invalid field in [`Limits`].
        limit: &'static str,
    },
    /// The fields of [`Stored`] are inconsistent with each other.
    #[error("the stored Raft log is inconsistent: {0}")]
    Inconsistent(String),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed(id) => write!(f, "committed {id}"),
            Self::Transferred => write!(f, "transferred"),
            Self::Rejected(rejection) => write!(f, "rejected: {rejection}"),
            Self::Unknown => write!(f, "unknown"),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => write!(f, "no leader is available"),
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this node is not the leader; the leader is {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "the request was dropped, possibly due to a leader change")
            }
            Self::Overloaded => write!(f, "too many pending requests"),
            Self::TooLarge => write!(f, "the request exceeds the size limit"),
            Self::Transferring => write!(f, "a leadership transfer is in progress"),
            Self::BadTransferee => write!(
                f,
                "leadership transfer requires a reachable, up-to-date voter that is not a witness"
            ),
            Self::ChangeInProgress => write!(
                f,
                "another membership change is in progress, or the leader was just elected"
            ),
            Self::PreconditionFailed => write!(
                f,
                "the current membership does not match the membership expected by the request"
            ),
            Self::Superseded => write!(f, "the membership change was superseded by a later change"),
            Self::KindChange(node) => write!(
                f,
                "cannot convert node {node} to or from a witness; remove the node, then add it with a new ID"
            ),
            Self::Witness => write!(
                f,
                "this node is a witness and stores no data; send the request to another node"
            ),
            Self::Removed => write!(f, "this node has been removed from the cluster"),
        }
    }
}
