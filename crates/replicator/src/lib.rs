//! The replicator of a live migration. It keeps two clusters equal, revision by revision, and performs the cutovers and
//! rollbacks that [`quorate_migration`] decides.
//!
//! - All of its state is the pairing, a record in the new cluster. A replicator keeps no state on disk, and may crash at any time.
//! - One replicator acts at a time. It runs in the new cluster's leader.
//! - Its futures are not `Send`. They share their state on one thread.
//!
//! # Reading order
//!
//! 1. `driver`: runs the protocol's tasks.
//! 2. `data`: replicates and verifies revisions, leases and users.
//! 3. [`Cluster`] and [`Pair`]: the connections.

#![forbid(unsafe_code)]

mod cluster;
mod connector;
mod data;
mod driver;
mod error;
mod pair;
pub mod preflight;

pub use cluster::{Cluster, Connection, metric};
pub use connector::{Address, Connector, Dial, Service, Token, staggered};
pub use data::leases::Renewals;
pub use data::snapshot::{Snapshot, SnapshotStore};
pub use driver::{Audit, host};
pub use error::{Error, Result};
pub use pair::Pair;

/// Returns the current time in the unit of a pairing's timestamps.
#[must_use]
pub fn unix_time() -> i64 {
    std::time::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
        .cast_signed()
}
