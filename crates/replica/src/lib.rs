//! An embeddable Raft library for building durable, linearizable replicated state machines.
//!
//! Implement [`StateMachine`] for your type, describe the cluster with a [`Config`], and start a [`Replica`]
//! on each host.
//!
//! ```no_run
//! use quorate::{Config, StateMachine};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Command = u64;
//!     type Response = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, amount: u64) -> u64 {
//!         self.0 += amount;
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // The other two machines run the same program as nodes 2 and 3.
//!     let peers = [(1, "10.0.0.1:7100"), (2, "10.0.0.2:7100"), (3, "10.0.0.3:7100")];
//!     let node = Config::new(1).peers(peers).data_dir("counter-data").start::<Counter>()?;
//!     let value = node.propose(1).await?;
//!     assert!(node.read(()).await? >= value);
//!     node.run_until_signal().await?;
//!     Ok(())
//! }
//! ```
//!
//! # Guarantees
//!
//! - An acknowledged command is stored on disk by a quorum (a majority of the voting members), so it survives
//!   the loss of any minority of the members.
//! - Reads are linearizable: a read reflects every command that was acknowledged before the read started.
//! - You can submit proposals and reads to any node. Followers forward them to the leader.
//! - A proposal can fail with an unknown outcome ([`ProposeError::Unknown`]), for example during a leader
//!   failover. Retrying such a proposal could apply the command twice. A [session](sessions) deduplicates
//!   retries, so that each command is applied at most once.
//!
//! # API overview
//!
//! - [`Replica`]: propose commands, run queries, change the membership, run leader-only tasks and shut down a
//!   node.
//! - [`Config`]: configure the members, data directory, timeouts, limits and peer TLS.
//! - [`Setup`]: start, bootstrap or back up any kind of state machine, with or without sessions.
//! - [`blocking`]: use the library from synchronous code, without a Tokio runtime.
//! - [`Context`]: read the replicated time, set timers and publish [`Changes`] while applying a command.
//! - [`sessions`] and [`client`]: retry commands safely, from a cluster member or from a remote client.
//! - [`backup`]: save the state to a file and restore a new cluster from that file.
//! - `archive` (requires the `archive` feature): back up continuously to a directory or to object storage.
//! - [`health`]: check whether the cluster accepts writes and diagnose unhealthy members.
//! - [`LocalNetwork`]: run a test cluster in a single process, without sockets or files.
//! - [`store`]: keep the state in SQLite, redb or another embedded database.
//! - [`LargeStateMachine`]: keep values on disk instead of in memory.
//! - [`machine`]: implement the low-level trait, for state that is too large to serialize in one piece.
//!
//! The [library guide](https://github.com/quorate/quorate/blob/main/docs/4-library/README.md) explains how to
//! build, operate and upgrade a replicated service.
//!
//! # Logging and metrics
//!
//! Nodes emit logs through the `tracing` crate and metrics through the `metrics` crate. Install a `tracing`
//! subscriber and a `metrics` recorder before you start a node.

//   propose, read        transport
//         \                 /  \  peers
//          v               v    ^
//        one loop: Driver over quorate_raft::Node        (the only owner of the core)
//          |        |            |
//          v        v            v
//      log thread  log reader   apply thread -> snapshot writer
//      (Storage)                (Applier over your machine)
//
// To read the code, begin with `quorate_node`: one member without threads, clocks and sockets, which a simulator runs as
// it is. Here, `threads` puts threads around it, `transport` connects members over TCP, and `replica` is the handle for
// callers.
//
// The crate root has the names that the guide uses. Hidden items are for Quorate's own crates.

#![forbid(unsafe_code)]

#[cfg(feature = "archive")]
pub mod archive;
pub mod backup;
pub mod blocking;
pub mod client;
#[doc(hidden)]
pub use quorate_node::{address::split_address, shell::shell_word};
#[doc(hidden)]
pub mod clock;
pub mod config;
pub mod error;
pub mod health;
#[doc(hidden)]
pub mod local;
pub mod machine;
pub mod managed;
pub mod members;
pub mod raft;
pub mod recovery;
#[doc(hidden)]
pub mod replica;
pub mod sessions;
#[doc(hidden)]
pub mod storage;
pub mod store;
#[doc(hidden)]
pub mod unmanaged;

mod aliases;
#[cfg(not(feature = "archive"))]
#[path = "no_archive.rs"]
mod archive;
mod changes;
mod hang;
mod host;
mod leading;
mod metrics;
mod overview;
mod queue;
mod reads;
mod setup;
mod startup;
mod supervision;
mod threads;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod transport;

use quorate_node::startup::cluster_id;

pub use aliases::{
    BlockingOf, BlockingWithSessions, ChangesOf, ChangesWithSessions, MachineWithSessions, ReconfiguringOf,
    ReconfiguringWithSessions, SessionOf, SetupOf, SetupWithSessions,
};
#[doc(inline)]
pub use backup::describe_entry;
pub use changes::{Changes, ChangesError};
#[doc(inline)]
pub use client::{Client, ClientConfig, ClientError, ClientOf, ClientPort};
#[doc(inline)]
pub use config::{Config, Observer};
#[doc(inline)]
pub use error::{OpenError, ProposeError, ReadError, ReconfigureError, SessionError, StartError, Stopped};
pub use leading::FencingToken;
#[doc(inline)]
pub use local::LocalNetwork;
#[doc(inline)]
pub use machine::{
    Cancellation, Context, Machine, MigrationError, Publishes, QueryTask, ReplicaOf, ReplicaWithSessions,
    StateMachine, TooNew, Typed,
};
#[doc(inline)]
pub use members::{MemberContext, Target};
pub use overview::{MemberOverview, Overview};
pub use quorate_node::application::large::{LargeStateMachine, Stored, Values};
pub use quorate_node::contract::{CommandId, InvalidCommandId};
pub use quorate_raft::NodeId;
#[doc(inline)]
pub use replica::{Consistency, Replica, termination};
#[doc(inline)]
pub use sessions::{Session, SessionLimits};
pub use setup::Setup;
#[cfg(feature = "tls")]
pub use tls::{ClientTls, ClusterSecret, KeyPairFiles, PeerTls, PortTls};

// For Quorate's own crates, which do not depend on `quorate_node` directly.
#[doc(hidden)]
pub use {
    quorate_node::{succession, timeouts, tuning, unanimity},
    quorate_raft::{Entry, Payload},
    transport::InquiryError,
    transport::credentials::{PeerCredentials, PeerDialer},
};
