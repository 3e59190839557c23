//! Migrations without proxies, as `quorate ctl follow` runs them.
//!
//! Clients can still reach the old cluster, so it is fenced from within, and relays direct clients to the source.
//! That fence does not stop a client with the root role that bypasses the relays.

mod begin;
mod fence;
pub mod operator;
pub mod relay;
mod relay_lease;

use crate::{Cluster, Pair, Result};
use quorate_migration::Side;

/// Combines two clients for a migration without proxies. `log` receives its log messages.
pub fn pair(mut old: Cluster, new: Cluster, log: fn(&str)) -> Pair {
    old.may_have_fence_user = true;
    Pair {
        old,
        new,
        log: Some(log),
    }
}

/// Runs a replicator.
pub async fn run(pair: &Pair, source: Side) -> Result<String> {
    crate::driver::Follower::new(pair).run(source).await
}
