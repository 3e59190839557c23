//! The Raft consensus algorithm as a state machine without I/O, clock, threads or randomness of its own.
//!
//! # Raft on one page
//!
//! Several machines keep the same data by applying the same commands in the same order. That order is the
//! *log*: a list of [`Entry`] values, each at its [`Index`], counted from 1. Each machine runs a [`Node`]
//! with its own copy of the log. Raft makes the copies equal and says which entries are *committed*: those
//! will never change and never be lost. Only committed entries are applied to the data, which this crate
//! calls the state machine. The group works as long as a *quorum*, more than half of its voters, is running
//! and connected. Any two quorums have a node in common, and nearly every argument for Raft's safety rests on
//! that node.
//!
//! **Terms and elections.** Time is divided into numbered [`Term`]s with at most one leader each. Every
//! message carries its sender's term. A node that learns of a higher term moves to it, and stops leading if
//! it led. The next paragraph has two exceptions.
//!
//! A follower that has not heard of a leader for an election timeout *campaigns*: it tries to be elected.
//! First, as a *pre-candidate*, it asks whether it could win ([`RequestPreVote`]), so that a node without a
//! chance disturbs nobody. If a quorum says yes, it becomes a *candidate*: it raises its term and asks for
//! votes ([`RequestVote`]). A node does not move to a higher term for the questions of a pre-candidate, nor
//! for a candidate while it hears from a leader, unless that leader hands over.
//!
//! A node gives one vote per term, and only to a candidate whose log is at least as up to date as its own:
//! its last entry has a higher term, or the same term and no lower index. A quorum stores each committed
//! entry and a quorum elects each leader. The node in both votes for nobody who lacks the entry, so every
//! later leader has all committed entries. Since voters compare only last entries, that would not hold
//! without the rule for commitment below.
//!
//! **Replication and the consistency check.** Only the leader adds entries. [`AppendEntries`] carries new
//! entries and the [`EntryId`] (index and term) of the entry before them. A follower takes them only if its
//! log contains exactly that entry. Otherwise it refuses, and the leader tries again further back. By
//! induction, two logs that contain the same [`EntryId`] are equal up to that point. Where a follower's log
//! differs after it, the leader's entries replace the follower's.
//!
//! **Commitment.** The leader commits an entry of its own term once the entry is on the disks of a quorum. It
//! does not count copies of an entry of an earlier term, because such an entry can be on a quorum and still
//! be lost (paper, figure 8; scenario S11). Say the leader of term 2 stores an entry on two of five nodes and
//! crashes. The leader of term 3 stores another entry at the same index, only on its own disk, and crashes
//! too. The first one leads again in term 4, brings its old entry to a third node, and crashes. Now the
//! leader of term 3 can win again, since its last entry has the later term, and overwrite the entry that a
//! quorum has. Once an entry of the leader's own term is on a quorum, no such node can win any more, and
//! everything before that entry is committed with it. Therefore each new leader appends an empty entry,
//! [`Payload::Noop`], at once.
//!
//! **Members.** A [`Configuration`] names the voters, and the learners, which receive the log and do not
//! vote. A voter may be a *witness*, which stores no data, so that a small machine can be the third voter
//! beside two that have the data. A configuration is an entry of the log too, and is in effect as soon as a
//! node has it in its log. If the nodes switched from the old voters to the new ones at different moments,
//! each set could elect a leader of its own. So a change goes through a *joint* configuration, in which every
//! decision needs a majority of the old voters and a majority of the new ones.
//!
//! **Snapshots.** A log cannot grow for ever. The application saves its data as a snapshot, which
//! [`SnapshotMeta`] identifies, and the entries before that point are deleted. A follower that still needs
//! them is sent the snapshot instead ([`Message::InstallSnapshot`]).
//!
//! **Reads.** A leader may have been replaced without knowing it, and its data may be old. So it remembers
//! its commit index, sends a [`Heartbeat`] to all, and answers the read when a quorum has replied and the
//! state machine has applied the log up to the remembered index. A new leader first commits an entry of its
//! own term: before that, its commit index may be behind what earlier leaders acknowledged. With [`Leases`]
//! the quorum's earlier replies count for a while, and the leader answers at once.
//!
//! **Disks.** Votes and acknowledgments must still be true after a restart, so they are sent only after the
//! disk has stored what they say. One thing is not stored: with [`Leases`], a node that hears from a leader
//! *promises* to help elect nobody else for a while. After a restart it may have made such a promise, so it
//! first waits that long, and until then votes only for a node to which a leader hands over.
//!
//! # How to run a node
//!
//! A [`Node`] is a pure function of its inputs. Its caller has the clock, the disk, the network and the state
//! machine:
//!
//! 1. Tell the node what happened with [`Node::step`]: a tick, a message, a proposal, a finished write.
//! 2. Take what it wants done from [`Node::ready`] until there is nothing more.
//! 3. Do all of it, and report what has finished as further inputs. The order is free, but for the exceptions
//!    that [`io`] lists.
//! 4. Send messages at once. Those that must wait for the disk are still inside the node.
//! 5. Carry out writes in order, and report each with [`Input::Persisted`].
//! 6. Give every request a [`Ticket`] that is never used again. Each ticket is resolved exactly once.
//!
//! # Reading order
//!
//! - The vocabulary: [`types`], [`entry`], [`snapshot`], [`message`]; then [`io`], the contract with the caller.
//! - One node: `log` is its log, `core` the state that all roles share, `node` applies the rule about terms and
//!   passes each input to the current role.
//! - `follower`: it takes what its leader sends, and waits for a heartbeat.
//! - `candidate`: it asks for votes. `elections` answers such requests in every role, `fetch` gets a pre-candidate the
//!   entries that it lacks to be elected, `failover` reacts to a leader that seems to be gone, and `silence_timeout` learns
//!   how long a leader may be silent.
//! - `leader`: `progress` and `replicate` send the log to followers, `reads` and `lease` serve reads, `admission`
//!   limits what is accepted, `change` carries out a change of members. `leadership_transfer` passes the leadership
//!   on, and `auto_transfer` decides when a leader does so by itself.
//! - `members`: [`configuration`] and [`membership`] define who votes.
//! - `requests`: it resolves tickets, with `forwards` for commands and `pending_changes` for changes of members that
//!   were sent to a leader.
//! - [`invariants`] are true of every node after every step.
//!
//! References are to Diego Ongaro's dissertation ("thesis") and to the extended Raft paper ("paper"). Numbers
//! such as S11, V4 and D1 are scenarios: bugs of safety, of liveness and around disks that Raft
//! implementations have had. `docs/internals/scenarios.md` lists them, and the files of `tests/traces` play
//! them.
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
