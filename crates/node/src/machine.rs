//! The replicated state machine: a small trait for most users, and the raw trait below it.
//!
//! - [`StateMachine`]: commands, queries and the state itself are serde types. Two methods.
//! - [`Machine`]: commands are bytes, and the machine makes its own snapshots in chunks, for state of any size.
//! - [`Typed`] turns a [`StateMachine`] into a [`Machine`].
//!
//! The commands alone must decide how the state changes: no clock, no randomness, no order of a hash map.
//! Otherwise replicas that applied the same log differ.

// These are released paths. Code in this crate imports each item from the module that defines it.
#[doc(inline)]
pub use crate::application::supervisor::{Context, EncodedState, HasCommands, Publishes};
#[doc(inline)]
pub use crate::application::{DecodeResponseError, MigrationError, Repeatable, StateMachine, Typed};
#[doc(inline)]
pub use crate::contract::{
    ApplyError, Cancellation, EncodeError, Machine, QueryTask, RestoreError, SnapshotError, TooNew,
};
