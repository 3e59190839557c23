//! High-level and low-level traits for replicated state machines.
//!
//! - [`StateMachine`] suits most applications. Commands, queries and the state are Serde types, and you
//!   implement two methods.
//! - [`Machine`] is the low-level trait. Commands are byte strings, and the implementation produces snapshots
//!   in chunks, which supports state of any size.
//! - [`Typed`] adapts a [`StateMachine`] to the [`Machine`] trait. [`ReplicaOf`] is the corresponding node
//!   handle type.

pub use quorate_node::application::large::Large;
pub use quorate_node::application::supervisor::{Context, EncodedState, HasCommands, Publishes};
pub use quorate_node::application::{DecodeResponseError, MigrationError, Repeatable, StateMachine, Typed};
pub use quorate_node::contract::{
    ApplyError, Cancellation, EncodeError, Machine, QueryTask, RestoreError, SnapshotError, TooNew,
};
pub use quorate_segments as segments;

#[doc(inline)]
pub use crate::replica::{bootstrap, bootstrap_with_segments};
pub use crate::setup::IntoMachine;

/// A handle to a node that replicates the state machine `S`. Use this alias in struct fields and function
/// signatures.
pub type ReplicaOf<S> = crate::Replica<Typed<S>>;

/// The equivalent of [`ReplicaOf`] for a node with sessions enabled.
pub type ReplicaWithSessions<S> = crate::Replica<crate::sessions::Sessions<Typed<S>>>;
