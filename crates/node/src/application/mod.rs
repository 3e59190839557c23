//! Runs an application's typed state machine, by implementing the member's byte-level [`contract`](crate::contract).
//!
//! No module of the member depends on this one. Reading order:
//!
//! - [`StateMachine`]: the trait that most applications implement. [`Typed`] adapts it to the contract.
//! - [`large`]: the corresponding trait and adapter for a state whose values are on disk.
//! - [`supervisor`]: versions, timers, published changes and divergence detection, for both adapters.
//! - [`encoding`]: the serialization and hashing of the application's serde types.
//! - [`sessions`]: a wrapper around any [`Repeatable`] machine that applies a retried command only once.

pub mod encoding;
pub mod large;
pub mod sessions;
pub mod supervisor;

mod describe;
mod import;
mod repeatable;
mod state_machine;
mod typed;

pub use describe::describe;
pub use import::import_fingerprint;
pub use repeatable::{DecodeResponseError, Repeatable};
pub use state_machine::{MigrationError, StateMachine};
pub use typed::Typed;
