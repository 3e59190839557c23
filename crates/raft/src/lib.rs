//! A deterministic, sans-I/O implementation of the Raft consensus algorithm.
//!
//! This crate contains only the protocol logic. It performs no I/O, reads no clock, starts no threads, and
//! derives all randomness from a seed. The caller provides storage, networking, timers and the state machine.
//! To replicate a state machine without implementing storage and networking yourself, use the `quorate`
//! crate.
//!
//! # Running a node
//!
//! Create a [`Node`] from a [`Config`] and the [`Stored`] state recovered from disk, then drive it in a loop:
//!
//! 1. Pass each [`Input`] to [`Node::step`]. Inputs include clock ticks, peer messages, client proposals and
//!    I/O completions.
//! 2. Call [`Node::ready`] until it returns `None`. Each [`Ready`] is a batch of work for the caller.
//! 3. Send the messages in [`Ready::send`] immediately. The node holds back any message that depends on a
//!    pending disk write.
//! 4. Persist each [`Write`] in order. Once a write is durable, report it with [`Input::Persisted`].
//! 5. Apply the entries in [`Ready::apply`] to the state machine, then report [`Input::Applied`].
//! 6. Process the remaining fields of the `Ready`, and report each completion as a new input.
//!
//! Steps 3 to 6 can run concurrently, subject to the ordering constraints in the [`io`] module. Assign a
//! unique [`Ticket`] to every client request. The node reports exactly one result for each ticket.
//!
//! # Raft overview
//!
//! For a longer introduction with diagrams, run `quorate docs how-raft-works`.
//!
//! In state machine replication, replicas stay identical by applying the same deterministic commands in the
//! same order. The order is defined by the *log*, a sequence of [`Entry`] values numbered by [`Index`],
//! starting at 1. Each [`Node`] in a Raft *group* (a cluster that replicates one log) stores a copy of the
//! log. Raft keeps the copies consistent and determines which entries are *committed*, meaning that they will
//! never be changed or lost. Only committed entries are applied to the state machine.
//!
//! A group is available while a *quorum*, a majority of its voters, is running and connected. Any two quorums
//! overlap in at least one node, which is the basis of Raft's safety guarantees.
//!
//! ## Terms and leader election
//!
//! Time is divided into numbered [`Term`]s, each with at most one leader. Every message carries the sender's
//! term. A node that receives a higher term adopts that term and becomes a follower.
//!
//! A follower that receives nothing from a leader for an election timeout starts an election. It first
//! becomes a *pre-candidate* and sends [`RequestPreVote`] without incrementing its term, so that a node that
//! cannot win does not disrupt the group. If a quorum grants the pre-vote, the node becomes a *candidate*,
//! increments its term, and sends [`RequestVote`].
//!
//! There are two exceptions to adopting a higher term. Requests from a pre-candidate never change the
//! receiver's term. In addition, a node that is in contact with a leader ignores vote requests from other
//! nodes, unless the election is part of a leadership transfer.
//!
//! A node grants one vote per term, and only to a candidate whose log is at least as up to date as its own:
//! the candidate's last entry must have a higher term, or the same term and an equal or higher index. The
//! quorum that elects a leader overlaps with every quorum that stored a committed entry. Together with the
//! commit rule, this ensures that a new leader has all committed entries.
//!
//! ## Log replication
//!
//! Only the leader creates entries. Each [`AppendEntries`] request contains new entries and the [`EntryId`]
//! (index and term) of the preceding entry. A follower rejects the request if its log does not contain the
//! preceding entry, in which case the leader retries from an earlier index. By induction, this consistency
//! check guarantees that two logs with the same [`EntryId`] are identical up to that entry. Conflicting
//! entries in a follower's log are overwritten with the leader's entries.
//!
//! ## The commit rule
//!
//! The leader commits an entry from its current term once a quorum has persisted the entry. It never commits
//! an entry from an earlier term by counting replicas, because such an entry can be overwritten even though a
//! quorum stores it (paper, figure 8; scenario S11). For example, with five nodes:
//!
//! 1. Node A, the leader of term 2, stores an entry on two nodes and crashes.
//! 2. Node B, the leader of term 3, stores a different entry at the same index, only locally, and crashes.
//! 3. A is elected in term 4, replicates its term 2 entry to a third node, and crashes again.
//! 4. B can still be elected, because its last entry has a higher term. B then overwrites A's entry.
//!
//! If A had replicated a term 4 entry to a quorum, B could not have been elected. Committing an entry from
//! the current term therefore also commits all preceding entries. Every new leader appends a
//! [`Payload::Noop`] entry for this purpose.
//!
//! ## Membership changes
//!
//! A [`Configuration`] lists the voters and the *learners*, which replicate the log but do not vote. A voter
//! can be a *witness*, which stores no application data, so a small machine can act as the tiebreaker between
//! two full replicas.
//!
//! Configurations are stored as log entries and take effect on a node as soon as they are appended. Because
//! nodes append an entry at different times, a direct switch could let the old and the new voters each elect
//! a leader. Voter changes therefore use *joint consensus*: during the transition, elections and commits
//! require a majority of the old voters and a majority of the new voters.
//!
//! ## Snapshots
//!
//! To bound the size of the log, the application periodically saves a snapshot of its state machine,
//! described by a [`SnapshotMeta`]. Entries covered by the snapshot can then be compacted. If a follower
//! needs compacted entries, the leader sends the snapshot instead ([`Message::InstallSnapshot`]).
//!
//! ## Linearizable reads
//!
//! A partitioned leader may already have been replaced, so its local state may be stale. Reads therefore use
//! the ReadIndex protocol: the leader records its commit index and broadcasts a [`Heartbeat`]. The read is
//! served once a quorum has responded and the state machine has applied the recorded index. A new leader must
//! first commit an entry from its own term, because until then its commit index may not cover all
//! acknowledged writes. With [`Leases`], the leader can skip the heartbeat round for a limited time after a
//! quorum has responded.
//!
//! ## Durability
//!
//! Votes and append acknowledgments must remain valid after a crash, so a node sends them only after the
//! corresponding state is durable.
//!
//! With [`Leases`], each message from the leader also starts a *lease promise*: a period during which the
//! follower does not vote for any other node. Lease promises are not persisted. A restarted node therefore
//! withholds its vote for one full promise period, except in an election started by a leadership transfer.
//!
//! # Source code guide
//!
//! The modules are easiest to read in this order:
//!
//! - [`types`], [`entry`], [`snapshot`] and [`message`] define the basic data types. [`io`] defines the
//!   interface between a node and its caller.
//! - `log` implements the Raft log, and `core` holds the state shared by all roles. `node` checks message
//!   terms and dispatches each input to the current role.
//! - `follower` handles messages from the leader and runs the election timer.
//! - `candidate` runs elections. Its submodules handle incoming vote requests (`elections`), fetch the
//!   entries that a pre-candidate needs to be elected (`fetch`), start an early election after a suspected
//!   leader failure (`failover`), and adapt the failure detection timeout (`silence_timeout`).
//! - `leader` implements log replication (`progress`, `replicate`), reads (`reads`, `lease`), admission
//!   control (`admission`), membership changes (`change`), and manual and automatic leadership transfer
//!   (`leadership_transfer`, `auto_transfer`).
//! - `members` contains [`configuration`] and [`membership`], which define membership and quorums.
//! - `requests` tracks pending client requests, including forwarded commands (`forwards`) and membership
//!   changes (`pending_changes`).
//! - [`invariants`] checks the properties that must hold on every node after every step.
//!
//! # References
//!
//! In this documentation, "paper" refers to the extended Raft paper and "thesis" to Diego Ongaro's
//! dissertation. IDs such as S11, V4 and D1 identify test scenarios based on safety (S), liveness (V) and
//! disk (D) bugs found in Raft implementations. The scenarios are listed in `docs/internals/scenarios.md` in
//! the repository and tested by the golden traces in `tests/traces`.
//!
//! [`AppendEntries`]: message::AppendEntries
//! [`Heartbeat`]: message::Heartbeat
//! [`RequestPreVote`]: message::RequestPreVote
//! [`RequestVote`]: message::RequestVote

#![forbid(unsafe_code)]

mod candidate;
mod core;
pub mod entry;
pub mod event;
mod event_text;
mod follower;
pub mod invariants;
pub mod io;
mod leader;
mod log;
mod members;
pub mod message;
mod node;
mod requests;
mod rng;
pub mod snapshot;
pub mod status;
pub mod types;

pub use candidate::hold::ElectionHold;
pub use entry::{Entry, LogSlice, Payload, SliceError};
pub use event::{Event, StepDown};
pub use io::{
    Config, ConfigError, Delivery, HardState, Input, Limits, LogReadError, Outcome, Proposal, Purpose,
    ReadLog, ReadReady, Ready, Rejection, Resolved, SendSnapshot, SnapshotSent, Stored, Transferee, Write,
};
pub use leader::lease::{Consistency, DriftBound, Leases, Promised};
pub use members::configuration::{Configuration, ConfigurationError, Stage};
pub use members::membership::{MemberInfo, MemberKind, Precondition, Priority, Target};
pub use members::{configuration, membership};
pub use message::{Envelope, Message};
pub use node::Node;
pub use snapshot::SnapshotMeta;
pub use status::{
    ChangeStage, IncompleteLeader, Load, PeerMode, PeerStatus, Reconfiguration, RoleKind, Status,
};
pub use types::{EntryId, GroupId, Index, Moment, NodeId, Round, Session, Term, Ticket, WriteSeq};
