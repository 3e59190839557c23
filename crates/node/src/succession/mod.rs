//! Compares a cluster with the other clusters that it meets after a restore or recovery. Sends no messages itself.
//!
//! Each restore or recovery creates a cluster with a new ID: the *successor* of the cluster whose data it starts with.
//! Raft keeps the two apart, but cannot prevent both from accepting writes.
//!
//! | Type | Responsibility |
//! |---|---|
//! | [`Provenance`] | Describes a member's data to its peers. |
//! | [`FirstStart`] | Keeps a restored member from serving next to the original cluster. |
//! | [`Relatives`] | Detects split brain while a node runs, and spreads the cluster's ancestry to new members. |

mod first_start;
mod provenance;
mod relatives;
#[cfg(test)]
mod tests;

pub use first_start::{FirstStart, PeerData, RestoreConflict};
pub use provenance::Provenance;
pub(crate) use provenance::WireProvenance;
pub use relatives::{Discovery, Relatives};
