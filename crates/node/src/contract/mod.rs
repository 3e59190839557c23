//! The byte-level contract between a member and the state machine that it runs.
//!
//! - [`Machine`] applies commands, answers queries, and saves and restores snapshots.
//! - [`Supervise`] is optional: the hooks for versions, timers and divergence detection.
//! - [`Store`] is optional: an embedded database that holds the machine's state.
//!
//! A member calls a state machine only through these traits. This module depends on no other module of the crate.

mod command_id;
mod framing;
mod machine;
mod query;
mod store;
mod supervision;

pub use command_id::{CommandId, InvalidCommandId};
pub use framing::{pinned_index, without_stamp};
pub use machine::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
pub use query::{Cancellation, QueryTask};
pub use store::{
    Checkpoint, CommandEnd, CommandStart, CorruptStore, Durability, Image, Row, Store, Swap, WorkLimit,
};
pub use supervision::{
    Difference, Effect, Pause, Program, ReadBack, Supervise, Tick, TooNew, begin_checked_snapshot,
};

pub(crate) use framing::{OWN_ENTRY_PREFIX, STAMP_BYTES, STAMP_END, is_own, pin, split_stamp};
pub(crate) use supervision::Culprit;
