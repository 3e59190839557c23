//! The contract with the caller: inputs tell a node what happened, and its answers say what is to be done.
//!
//! - Everything that influences a decision arrives as an [`Input`]. Everything that is to be done leaves in a
//!   [`Ready`].
//! - The parts of a `Ready` may be carried out in parallel and in any order, with three exceptions. Writes
//!   are carried out in the order of their numbers. Entries are applied, and snapshots restored, in the order
//!   of the log. And [`Ready::committed`] must not reach the disk before the writes of earlier `Ready`s.
//! - A message that must wait for the disk is in no `Ready` before [`Input::Persisted`] allows it. The caller
//!   sends every message that it is given at once.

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

/// An event that the caller reports to a node.
#[derive(Clone, Debug)]
pub enum Input {
    /// One tick of the caller's clock has passed. The timeouts in [`Config`] are counted in ticks.
    Tick,
    /// A reading of the caller's clock. Only leases need it ([`Config::leases`]). They rely on a clock that
    /// never goes back, never jumps, and keeps running while the machine is suspended.
    ///
    /// Read the clock after a batch of messages or reads has arrived, and pass the reading in before that
    /// batch. With an older reading a promise would end too early, and a lease that has ended could serve a
    /// read.
    Now(Moment),
    /// The caller's clock may have stood still for a while, so a leader gives up its lease. Promises only
    /// last longer by it, which does no harm.
    ClockInDoubt,
    /// A message from a peer has arrived.
    Receive(Envelope),
    /// Clients want these commands replicated. Each ticket is resolved exactly once.
    Propose(Vec<Proposal>),
    /// Clients want to read current data. Each ticket is answered by a [`ReadReady`] or a [`Resolved`].
    Read {
        /// The caller's ids for the reads.
        tickets: Vec<Ticket>,
        /// The guarantee that the clients need.
        consistency: Consistency,
    },
    /// An operator wants another node to lead. Only the current leader accepts this.
    TransferLeadership {
        /// Resolved when the other node leads, or the transfer has failed.
        ticket: Ticket,
        /// The next leader.
        to: Transferee,
    },
    /// An operator wants other members.
    Reconfigure {
        /// Resolved when the whole change is committed, however many leaders that takes, or cannot be any
        /// more.
        ticket: Ticket,
        /// The members after the change.
        target: Target,
        /// The condition on the members before the change.
        precondition: Precondition,
    },
    /// All writes up to this one are durable.
    Persisted(WriteSeq),
    /// All entries up to this one have been applied to the state machine.
    Applied(Index),
    /// The answer to a [`ReadLog`].
    LogRead {
        /// The request that is answered.
        request: ReadLog,
        /// The entries from `request.from` on, at least one, or the reason why there are none.
        entries: Result<Vec<Entry>, LogReadError>,
    },
    /// A snapshot of this node's own state machine is on its disk, so the log before it may be deleted.
    ///
    /// The snapshot must name the members. A node that does not know them yet, because it has just joined,
    /// must not save one.
    SnapshotSaved(SnapshotMeta),
    /// A [`SendSnapshot`] has ended.
    SnapshotSent(SnapshotSent),
    /// The state machine has taken over the snapshot of [`Ready::restore`].
    Restored(EntryId),
    /// The process of a peer has ended: its host refuses connections. May be reported repeatedly, and may be
    /// wrong. The peer's followers then ask for pre-votes without waiting, which other nodes deny as long as
    /// they hear from it.
    PeerGone(NodeId),
}

/// The report that a [`SendSnapshot`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSent {
    /// The peer that was to get the snapshot.
    pub to: NodeId,
    /// The snapshot.
    pub id: EntryId,
    /// The term of the announcement. A leader of another term did not ask for this transfer.
    pub term: Term,
    /// The result.
    pub outcome: Delivery,
}

/// A command to replicate.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The caller's id for the command.
    pub ticket: Ticket,
    /// The bytes for the state machine.
    pub command: Bytes,
}

/// The next leader, as an operator chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transferee {
    /// This node.
    Node(NodeId),
    /// The node that can take over soonest. For a leader that is to be shut down.
    Best,
}

/// The result of sending a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The peer has stored the whole snapshot on its disk.
    Delivered,
    /// The peer has not. The node decides when to try again.
    Failed,
}

/// The reason why entries could not be read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogReadError {
    /// The entries were compacted or replaced. Reading them again is useless.
    Gone,
}

/// Everything that a node wants done at one moment.
#[derive(Clone, Debug, Default)]
pub struct Ready {
    /// Events for people to read: traces, logs, metrics.
    pub events: Vec<Event>,
    /// Messages for peers. They may be lost.
    pub send: Vec<Envelope>,
    /// Entries up to here are committed. A caller that stores this index can pass it to
    /// [`crate::Node::restarted`]. Losing it breaks no guarantee.
    ///
    /// It must not reach the disk before the writes of earlier `Ready`s: after a crash, entries that those
    /// were to replace would count as committed. If there is a `write`, store the index just before it, so
    /// that both share one sync of the disk.
    pub committed: Option<Index>,
    /// A write to the log, answered by [`Input::Persisted`].
    pub write: Option<Write>,
    /// Committed entries for the state machine, in order, without a gap, each exactly once. Answered by
    /// [`Input::Applied`].
    pub apply: Vec<Entry>,
    /// Reads that may be served once the state machine has applied the given index.
    pub reads: Vec<ReadReady>,
    /// Tickets whose outcome is known. The entry of a committed ticket is in `apply` of the same `Ready`.
    pub resolved: Vec<Resolved>,
    /// Requests to read the log, answered by [`Input::LogRead`].
    pub read_log: Vec<ReadLog>,
    /// Snapshots to send to peers, answered by [`Input::SnapshotSent`].
    pub send_snapshots: Vec<SendSnapshot>,
    /// A received snapshot that the state machine must take over, answered by [`Input::Restored`]. It covers
    /// all entries of `apply` so far, those of this `Ready` included. The ones that still wait may be applied
    /// before it or dropped, but not applied after it. If they are dropped, nobody learns their results.
    pub restore: Option<SnapshotMeta>,
    /// The log up to and including this entry is no longer needed.
    pub compact: Option<EntryId>,
    /// The members, at the start and after each change.
    pub configuration: Option<Arc<Configuration>>,
}

impl Ready {
    /// Empties all fields. The vectors keep their memory.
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

    /// True if there is nothing to do.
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

/// A write to the log. The fields that are present are written in their order.
///
/// Term, vote and entries share one ordered stream, so that none can overtake another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The number of the write.
    pub seq: WriteSeq,
    /// The snapshot that replaces the whole log, entries after it included.
    pub reset: Option<SnapshotMeta>,
    /// The term and the vote.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace everything in the log from the index of the first one on.
    pub entries: Vec<Entry>,
}

/// The part of a node's state that elections rely on and that it must never forget (paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term that the node has seen.
    pub term: Term,
    /// The node that got this node's vote in that term, if any.
    pub vote: Option<NodeId>,
}

/// A read that may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The caller's id for the read.
    pub ticket: Ticket,
    /// The index that the state machine must have applied first. It is committed, so it will be applied.
    pub index: Index,
}

/// A ticket whose outcome is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The caller's id for the request.
    pub ticket: Ticket,
    /// The outcome.
    pub outcome: Outcome,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request is committed as this entry.
    Committed(EntryId),
    /// The other node leads.
    Transferred,
    /// The request had no effect and never will have. The client may try again.
    Rejected(Rejection),
    /// This node cannot find out the outcome. The request may or may not take effect.
    Unknown,
}

/// The reason why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// This node knows of no leader.
    NoLeader,
    /// Another node leads, and did not accept the request.
    NotLeader {
        /// The leader at that time, if known.
        leader: Option<NodeId>,
    },
    /// The limits on uncommitted or waiting requests ([`Limits`]) are reached.
    Overloaded,
    /// The command is larger than [`Limits::max_command_bytes`], or the configuration with its descriptions
    /// of members is.
    TooLarge,
    /// The leader is handing over to another node.
    Transferring,
    /// The chosen node is no voter or does not catch up, or no other node can lead.
    BadTransferee,
    /// Another change of members is under way, or the leader has not committed anything in its term yet.
    ChangeInProgress,
    /// The members are not those that the change was meant for.
    PreconditionFailed,
    /// Another change of members has replaced this one.
    Superseded,
    /// A member cannot become a witness, nor a witness a full member. Remove it and add it under a new id.
    KindChange(NodeId),
    /// This node is a witness, which stores no data.
    Witness,
    /// This node was removed from the group.
    Removed,
}

/// A request for entries that the node does not hold in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLog {
    /// The use of the entries.
    pub purpose: Purpose,
    /// The index of the first entry.
    pub from: Index,
    /// The index of the last entry that is wanted.
    pub to: Index,
    /// The limit on the bytes of all entries together. The first entry is returned even if it is larger.
    pub max_bytes: u64,
}

/// The use of entries that are read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// They are sent to a follower that is behind.
    Replicate(NodeId),
    /// They are given to a pre-candidate that lacks them.
    Supply(NodeId),
    /// They are applied.
    Apply,
}

/// A request to send this node's newest snapshot to a peer, separately from the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendSnapshot {
    /// The kind of the peer. A witness stores no state, so it needs only the announcement.
    pub kind: MemberKind,
    /// The message that the peer's node must receive once all of the data is on the peer's disk.
    pub announcement: Envelope,
    /// The snapshot.
    pub meta: SnapshotMeta,
}

impl SendSnapshot {
    /// The report to the node that the transfer has ended with `outcome`.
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

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// The replicated log that this node belongs to.
    pub group: GroupId,
    /// The kind of this node. The group's configuration must say the same.
    pub kind: MemberKind,
    /// A random number, drawn anew at each start of the node.
    pub session: Session,
    /// The seed for random election timeouts.
    pub seed: u64,
    /// Ticks without a leader after which a follower campaigns. Each wait is drawn at random from this to 1.5
    /// times this.
    pub election_ticks: u32,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: u32,
    /// The settings of leases; `None` if leaders hold none. All members must have the same. With leases, a
    /// node that never gets [`Input::Now`] helps to elect nobody.
    pub leases: Option<Leases>,
    /// The limits on memory.
    pub limits: Limits,
}

/// Limits on what a node holds in memory, in bytes unless stated otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest command. The same limit holds for a configuration, which may always have 2 KiB.
    pub max_command_bytes: u64,
    /// The entries in one message. A single entry may be larger.
    pub max_message_bytes: u64,
    /// Entries sent to one follower and not yet acknowledged.
    pub max_inflight_bytes: u64,
    /// Entries that a leader has appended and that are not yet both committed and on its own disk.
    pub max_uncommitted_bytes: u64,
    /// Entries handed out to be applied and not yet reported as applied.
    pub max_applying_bytes: u64,
    /// Entries kept in memory after they are on the disk, for followers a little behind.
    pub window_bytes: u64,
    /// The number of reads that may wait for a quorum.
    pub max_pending_reads: usize,
    /// The number of entries before a snapshot that stay in the log, for followers a little behind.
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

/// The contents of a node's disk when it starts.
#[derive(Clone, Debug)]
pub struct Stored {
    /// Its term and vote.
    pub hard_state: HardState,
    /// Its newest snapshot, which the state machine was restored from. At index 0 for a new group.
    pub snapshot: SnapshotMeta,
    /// The last entry that was compacted: the one before the first of the log. Not after the snapshot's.
    pub base: EntryId,
    /// The first entry of each term in the log, in order.
    pub terms: Vec<EntryId>,
    /// The last entry of the log; `base` if the log is empty.
    pub last: EntryId,
    /// The configurations among the log's entries after the snapshot, in order.
    pub configurations: Vec<(Index, Arc<Configuration>)>,
}

impl Stored {
    /// The first state of a member of a new group.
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

/// The reason why a node cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The election timeout is too short: followers would campaign between two heartbeats.
    #[error(
        "an election timeout of {election} ticks must be more than twice the heartbeat interval of \
         {heartbeat} ticks, which must be at least 1"
    )]
    ElectionTooShort {
        /// [`Config::election_ticks`].
        election: u32,
        /// [`Config::heartbeat_ticks`].
        heartbeat: u32,
    },
    /// The election timeout is too long: multiples of it in ticks would overflow.
    #[error("an election timeout of {election} ticks is more than the maximum of {most}: use longer ticks")]
    ElectionTooLong {
        /// [`Config::election_ticks`].
        election: u32,
        /// The longest election timeout, in ticks.
        most: u32,
    },
    /// A limit is 0, so nothing could ever be replicated or applied.
    #[error("limits.{limit} is 0, so nothing could be replicated or applied: set it to 1 or more")]
    NoRoom {
        /// The name of the field in [`Limits`].
        limit: &'static str,
    },
    /// The parts of [`Stored`] contradict each other.
    #[error("the stored log is inconsistent: {0}")]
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
            Self::NoLeader => write!(f, "no leader is known"),
            Self::NotLeader { leader: Some(leader) } => write!(f, "{leader} leads, not this node"),
            Self::NotLeader { leader: None } => write!(f, "the leader did not carry it out"),
            Self::Overloaded => write!(f, "too many requests are waiting"),
            Self::TooLarge => write!(f, "it is too large"),
            Self::Transferring => write!(f, "leadership is being handed over"),
            Self::BadTransferee => write!(f, "that node cannot lead"),
            Self::ChangeInProgress => write!(f, "another change of members is under way"),
            Self::PreconditionFailed => write!(f, "the members are not those that the change was meant for"),
            Self::Superseded => write!(f, "another change of members replaced it"),
            Self::KindChange(node) => write!(
                f,
                "{node} cannot become a witness or stop being one: remove it, then add it under a new id"
            ),
            Self::Witness => write!(f, "this node is a witness and keeps no data"),
            Self::Removed => write!(f, "this node was removed from the group"),
        }
    }
}
