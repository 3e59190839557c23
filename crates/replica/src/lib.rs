//! Replicate your own state machine with Raft: durable, linearizable, embeddable.
//!
//! Implement [`StateMachine`] for your type, describe the cluster with a [`Config`], and start a [`Replica`] on
//! each machine.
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
//!     Ok(())
//! }
//! ```
//!
//! # Guarantees
//!
//! - A command that was acknowledged is on the disks of a majority and survives the loss of a minority.
//! - A read sees every command that was acknowledged before the read began.
//! - Every node takes proposals and reads: followers pass them on to the leader.
//! - A proposal may end with an unknown outcome, for example when the leader is lost ([`ProposeError::Unknown`]).
//!   Proposing it again could apply it twice. In a [session](sessions) it is repeated safely and applied once.
//!
//! # Where to look
//!
//! - [`Replica`]: proposals, reads, changes of members, shutdown.
//! - [`Config`]: members, data directory, timeouts, limits, TLS between peers.
//! - [`LargeStateMachine`]: a state whose values stay on disk, in [`segments`].
//! - [`Machine`]: the trait for states that are too large to be encoded at once.
//! - [`LocalNetwork`]: a cluster in one process without sockets or files, for tests.
//!
//! # Inside
//!
//! ```text
//!   propose, read        transport
//!         \                 /  \  peers
//!          v               v    ^
//!        one loop: Driver over quorate_raft::Node        (the only owner of the core)
//!          |        |            |
//!          v        v            v
//!      log thread  log reader   apply thread -> snapshot writer
//!      (Storage)                (Applier over your machine)
//! ```
//!
//! [`driver`], [`apply`], [`storage`] and [`codec`] are those of the crate `quorate_node`: one member without threads,
//! clocks and sockets, which a simulator runs as it is. They are public for such programs only, and may change in any
//! release.
//!
//! To read the code, begin with `quorate_node`. Here, `threads` puts threads around it, `transport` connects members
//! over TCP, and [`replica`] is the handle for callers. [`clock`] reads the clocks for leases.

#![forbid(unsafe_code)]

pub mod clock;
pub mod config;
pub mod error;
pub mod local;
pub mod machine;
pub mod replica;
pub mod sessions;
pub mod storage;

mod members;
mod queue;
mod renamed;
mod threads;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod transport;

pub use config::{Config, Observer, SnapshotDirection, Start};
pub use error::{
    OpenError, ProposeError, ReadError, ReconfigureError, SessionError, StartError, Stopped, TransferError,
};
pub use local::LocalNetwork;
pub use machine::{Machine, Repeatable, ReplicaOf, ReplicaWithSessions, StateMachine, Typed};
pub use members::Reconfiguring;
pub use quorate_node::large::{Large, LargeStateMachine, Stored, Values};
pub use quorate_node::{
    Driver, DriverInput, Failure, MemberContext, Ports, SnapshotPolicy, apply, codec, driver,
};
pub use quorate_raft::{
    ChangeStage, Configuration, ConfigurationError, Delivery, DriftBound, Entry, EntryId, Event,
    IncompleteLeader, Index, Limits, MemberInfo, MemberKind, NodeId, Payload, PeerMode, Precondition,
    Priority, Reconfiguration, Rejection, RoleKind, Status, Target, Term,
};
pub use quorate_segments as segments;
#[allow(deprecated)]
pub use renamed::*;
pub use replica::{Consistency, Replica, bootstrap, bootstrap_with_segments};
pub use sessions::{Session, SessionLimits, Sessions};
#[cfg(feature = "tls")]
pub use tls::{AllowedPeers, KeyPairFiles, PeerTls, TlsError, TlsPolicy, TlsProtocol, inquire_securely};
pub use transport::{InquiryError, Introduced, Recognition, find_previous_contact, inquire, recognize};
