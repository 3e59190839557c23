//! The replicated state machine: a small trait for most users, and the raw trait below it.
//!
//! - [`StateMachine`]: commands, queries and the state itself are serde types. Two methods.
//! - [`Machine`]: commands are bytes, and the machine makes its own snapshots in chunks, for state of any size.
//! - [`Typed`] turns a [`StateMachine`] into a [`Machine`], and [`ReplicaOf`] names a replica of one.

pub use quorate_node::large::Large;
pub use quorate_node::machine::*;
pub use quorate_segments as segments;

#[doc(inline)]
pub use crate::replica::{bootstrap, bootstrap_with_segments};
pub use crate::setup::IntoMachine;

/// A running node that replicates the state machine `S`: the type to write in your own structs and functions.
pub type ReplicaOf<S> = crate::Replica<Typed<S>>;

/// As [`ReplicaOf`], for a node that was started with sessions.
pub type ReplicaWithSessions<S> = crate::Replica<crate::Sessions<Typed<S>>>;
