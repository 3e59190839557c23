//! One member of a replicated state machine, without threads, clocks or sockets.
//!
//! `quorate_raft` decides what happens to a replicated log. This crate does the rest of a member's work that needs
//! nothing of the operating system: it keeps the log and the snapshots on a disk, applies committed commands to a
//! state machine, answers the callers who wait, and encodes what travels between members. Everything else is an
//! input or behind a trait. So the same code runs with threads and TCP (the crate `quorate`, which is the one to
//! embed), and in a simulator on virtual time.
//!
//! ```text
//!   inputs: ticks, messages, requests, finished work
//!       |
//!       v
//!   Driver, over quorate_raft::Node
//!       |
//!       v  Ports
//!   ┌───────────────┬──────────────────┬─────────────────────┬───────────────┐
//!   write, compact  read_log           apply                 send            send_snapshot
//!   Storage         LogReader          Applier<M: Machine>   codec::frame    Snapshots
//! ```
//!
//! # The contract
//!
//! The caller, which these modules call the *owner*, controls time, the network and the order of the work:
//!
//! 1. Open a [`Storage`](storage::Storage) on any [`Disk`](quorate_wal::Disk). [`Member::start`](member::Member::start)
//!    makes the other parts from what it has found.
//! 2. Give the [`Driver`] its inputs with [`Driver::handle`], and then call [`Driver::flush`]. It passes the work to
//!    your [`Ports`], which must not block.
//! 3. Carry out each kind of work in the order in which it came; different kinds may overtake each other. Report what
//!    has finished as a [`DriverInput`].
//! 4. Report a write as [`Persisted`](DriverInput::Persisted) only after [`Storage::sync`](storage::Storage::sync)
//!    has returned. Others rely on it.
//! 5. Stop after the first error of storage or of the machine, and acknowledge nothing more. Start again from the
//!    disk.
//!
//! In return, each request is answered exactly once, and the same inputs always have the same effects.
//! `examples/one_member.rs` is a whole member in one thread.
//!
//! # Reading order
//!
//! - [`machine`]: the traits that a state machine implements. [`large`] has the one for values on disk, and [`store`]
//!   the one for a user's own store.
//! - [`member`]: puts the parts below together, for every owner.
//! - [`driver`]: the loop around the core, and the [`Ports`]; `pending_requests` holds the callers that wait.
//! - [`apply`]: the state machine's side. [`sessions`] is a machine around another one, which applies a repeated
//!   command once.
//! - [`supervisor`]: versions, timers and the comparison of states for typed machines. [`encoding`] has their bytes.
//! - [`storage`]: the data directory. `recovery` has the table of what happens if log and snapshots disagree.
//! - [`saver`]: the saving of the member's own snapshots. [`maintenance`]: the background work of its segments.
//! - [`transfer`]: both ends of the transfer of a snapshot, and the search among the members for what is damaged here.
//! - [`tuning`]: the sizes and paces of those three, and the one measure of load.
//! - [`timeouts`]: the durations on which several parts must agree.
//! - [`codec`]: the frames between members, and the records in files.
//! - [`health`]: the reports that members exchange, and the verdict that each makes from them.
//! - [`managed`]: the decisions of a cluster that manages its own members.
//! - [`roster`]: the peers that a node dials and admits. [`admission`]: the checks of their handshakes.
//! - [`link`]: decides which messages overtake entries on their way to a peer.
//! - [`clock`]: compares the readings of several clocks, for leases.
//!
//! Users of `quorate` need [`machine`] and [`sessions`], and find both there. All other modules are for programs
//! that run a member in their own way, and may change in any release.

#![forbid(unsafe_code)]

pub mod admission;
pub mod apply;
pub mod clock;
pub mod codec;
pub mod driver;
pub mod encoding;
#[cfg(test)]
mod golden;
pub mod health;
pub mod large;
pub mod link;
pub mod machine;
pub mod maintenance;
pub mod managed;
pub mod member;
pub mod replay;
pub mod roster;
pub mod saver;
pub mod sessions;
pub mod storage;
pub mod store;
pub mod supervisor;
pub mod timeouts;
pub mod transfer;
pub mod tuning;

mod compat;
mod pending_requests;
mod typed;

pub use apply::SnapshotPolicy;
pub use codec::MemberContext;
pub use driver::{Driver, DriverInput, Failure, Ports};
pub use machine::{Machine, Repeatable, StateMachine, Typed};
pub use quorate_segments as segments;
pub use sessions::{SessionLimits, Sessions};
