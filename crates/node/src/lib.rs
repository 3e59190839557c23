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
//! # Running a member
//!
//! The caller, which these modules call the *owner*, controls time, the network and the order of the work:
//!
//! 1. Open a [`Storage`](storage::Storage) on any [`Disk`](quorate_wal::Disk). [`Member::start`](member::Member::start)
//!    makes the other parts from what it has found.
//! 2. Give the [`Driver`](driver::Driver) its inputs with [`handle`](driver::Driver::handle), and then call
//!    [`flush`](driver::Driver::flush). It passes the work to your [`Ports`](driver::Ports), which must not block.
//! 3. Carry out each kind of work in the order in which it came; different kinds may overtake each other. Report what
//!    has finished as a [`DriverInput`](driver::DriverInput).
//! 4. Report a write as [`Persisted`](driver::DriverInput::Persisted) only after
//!    [`Storage::sync`](storage::Storage::sync) has returned. Others rely on it.
//! 5. Stop after the first error of storage or of the machine, and acknowledge nothing more. Start again from the
//!    disk.
//!
//! In return, each request is answered exactly once, and the same inputs always have the same effects.
//! `tests/one_member.rs` is a whole member in one thread.
//!
//! # Layers
//!
//! The crate has two jobs: running a member, and running an application's typed state machine on that member. A module
//! depends only on modules that are listed before it. `cargo run -p xtask -- arrows` fails if the top-level modules
//! form a cycle, or if a module of the member uses `application`.
//!
//! **The member** treats commands and snapshots as bytes. Start reading at [`contract`], [`member`] and [`driver`].
//!
//! | Layer | Module | Responsibility |
//! |---|---|---|
//! | Definitions | [`contract`] | The traits through which a member calls its state machine |
//! | | [`codec`] | Peer protocol frames and file records |
//! | | [`timeouts`], [`tuning`] | Shared durations, sizes and rates |
//! | | [`clock`] | The clock for leader leases |
//! | Disk | [`embedded_store`] | Commit metadata and snapshots of an application's own database |
//! | | [`storage`] | The data directory: identity, Raft log and snapshots |
//! | | [`saver`], [`maintenance`] | Background work on snapshots and segment files |
//! | Peers | [`roster`], [`founding`], [`admission`] | The known peers, and the checks of their handshakes |
//! | | [`startup`] | Whether a data directory may start, and as which member |
//! | | [`link`] | Which messages may overtake log entries on a connection |
//! | | [`transfer`] | Sending snapshots, and fetching replacements for corrupt data |
//! | Execution | [`apply`], [`replay`] | Applying committed entries, in a running member and offline |
//! | | `pending_requests`, [`driver`] | The waiting callers, and the event loop around the Raft core |
//! | | [`member`] | Assembling the components at startup |
//! | Cluster | [`health`] | Health reports and their evaluation |
//! | | [`cluster_clock`] | The time of day that a quorum of clocks has reached |
//! | | [`managed`] | Automatic membership management |
//!
//! **The application layer**, [`application`], implements the contract for serde types. It adds versions, timers,
//! divergence detection and client sessions.

#![forbid(unsafe_code)]

pub mod address;
pub mod admission;
pub mod application;
pub mod apply;
pub mod clock;
pub mod cluster_clock;
pub mod codec;
pub mod contract;
pub mod driver;
pub mod embedded_store;
pub mod founding;
#[cfg(test)]
mod golden;
pub mod health;
pub mod link;
pub mod maintenance;
pub mod managed;
pub mod member;
pub mod recovery;
pub mod replay;
pub mod roster;
pub mod saver;
pub mod startup;
pub mod storage;
pub mod succession;
pub mod timeouts;
pub mod transfer;
pub mod tuning;
pub mod unanimity;

mod pending_requests;
pub mod shell;
mod source;
