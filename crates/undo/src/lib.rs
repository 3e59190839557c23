//! Undo: brings keys back to an earlier revision, by writing new ones. `quorate ctl undo` and the dashboard run it.
//!
//! - It is a client. It needs only etcd's API ([`Store`]), and has the rights of its user.
//! - [`Undo::preview`] compares two fixed revisions, and [`Undo::write`] writes what that has found, and nothing else.
//! - Ordinary keys are written in one transaction, or in few. Memory holds one of them at a time.
//! - Kubernetes' objects are the keys under `/registry/`, and others whose values have its formats. Each gets a
//!   revision of its own, in the order of `kubernetes`. The plan holds their values, so that a compaction cannot
//!   stop the undo halfway.
//! - An error is a [`tonic::Status`] whose message is a sentence for the user.
//!
//! This crate is a part of `quorate-server` and `quorate-ctl`. What those do not re-export may change in any release.

mod changed_in;
mod changes;
mod kubernetes;
mod plan;
mod selection;
mod store;
mod target;
mod transaction;
mod write;

pub use changes::{Change, Verb};
pub use kubernetes::{Object, REGISTRY};
pub use plan::{Counts, Plan, Warning};
pub use selection::{Exceptions, Pattern, Selection};
pub use store::{Scan, Store};
pub use target::{Revisions, Target};
pub use transaction::Limits;
pub use write::{Conflicts, Outcome};

/// An undo, as its user has asked for it.
pub struct Undo {
    /// The keys to bring back.
    pub selection: Selection,
    /// Restricts the selection to the keys that this revision of the cluster wrote or deleted.
    pub changed_in: Option<i64>,
    /// Keys among those that stay as they are.
    pub except: Exceptions,
    /// The two revisions that are compared.
    pub revisions: Revisions,
    /// The selected keys at the target, in their order, if they come from a backup and not from the cluster's history.
    pub past: Option<Vec<quorate_etcd_api::mvccpb::KeyValue>>,
    /// True if only deleted keys come back, and no key that exists is changed or deleted. An object that Kubernetes
    /// has begun to delete counts as deleted.
    pub deleted_only: bool,
    /// True if keys whose lease has ended come back without one. Otherwise they stay as they are: such a key is often
    /// a lock, which nobody would release again.
    pub detach: bool,
    /// The server's limits on a transaction.
    pub limits: Limits,
}
