//! Compares a cluster with the other clusters that it meets after a restore or recovery. Sends no messages itself.
//!
//! Each restore or recovery creates a cluster with a new ID: the *successor* of the cluster whose data it starts with.
//! Raft keeps the two apart, but only these checks and the continuous backup prevent both from accepting writes.
//!
//! | Type | Responsibility |
//! |---|---|
//! | [`Provenance`] | Describes a member's data to its peers. |
//! | [`FirstStart`] | Keeps a restored member from serving next to the original cluster. |
//! | [`Relatives`] | Stops a cluster that meets its successor, and spreads the cluster's ancestry. |
//! | [`replacement`] | Keeps the data of a replaced cluster from starting again. |
//! | [`FirstElection`] | Elects the newest log after the members were restored from copies of different ages. |
//! | [`Invitation`] | Lets a member that has lost its data join the recovered cluster. |
//! | [`LoneBootstrap`] | Stops a member that has lost its data and has bootstrapped a cluster alone. |

mod first_election;
mod first_start;
mod invitation;
mod lone_bootstrap;
mod provenance;
mod relatives;
pub mod replacement;
mod siblings;
#[cfg(test)]
mod tests;

pub use first_election::FirstElection;
pub use first_start::{FirstStart, PeerData, RestoreConflict};
pub use invitation::Invitation;
pub use lone_bootstrap::{Claim, LoneBootstrap};
pub use provenance::Provenance;
pub(crate) use provenance::WireProvenance;
pub use relatives::{Discovery, Relatives};
