//! The preflight check of a cutover or rollback with proxies.
//!
//! `gather` observes both clusters and the proxies in parallel, and `judge` turns those facts into [`Findings`].
//!
//! - The check changes nothing, and every request has a deadline.
//! - It reports all problems at once, each with its fix. What it could not check is a finding too.
//! - The replicator runs it before it pauses any client, so a request cannot skip it.

mod facts;
mod findings;
mod gather;
mod judge;
pub(crate) mod limits;
mod metrics;
mod probe;

use quorate_migration::{Pairing, Side};

use crate::{Error, Pair};
pub use findings::{Finding, Findings, Kind, Severity};
pub use probe::leads_to_proxy;

/// A cutover or rollback that an operator intends to request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The cluster that is to become the source.
    pub to: Side,
    /// True if a cutover may proceed although etcd is unreachable.
    pub is_forced: bool,
    /// The etcd members that the operator declares to be down, together with their proxies.
    pub abandoned: Vec<String>,
}

/// Checks a request before it is stored.
pub async fn preview(pair: &Pair, pairing: &Pairing, request: &Request) -> Findings {
    let (mut facts, (replication, mut problems), lease_conflict) = tokio::join!(
        gather::facts(pair, pairing, request.to),
        gather::replication(pair, pairing, request.to),
        gather::lease_conflict(pair, pairing),
    );
    facts.replication = replication;
    if let Some(conflict) = lease_conflict {
        // The replicator compares the leases only every few minutes, but it may have found the same conflict.
        problems.retain(|problem| *problem != conflict);
        problems.push(Error::blocked(&conflict).to_string());
    }
    let pairing = Pairing {
        problems,
        ..pairing.clone()
    };
    judge::judge(&facts, &pairing, request)
}

/// Checks the request that is stored in `pairing`. The caller is the replicator, which verifies the data itself.
pub async fn run(pair: &Pair, pairing: &Pairing, to: Side) -> Findings {
    let facts = gather::facts(pair, pairing, to).await;
    // The pairing records an abandoned member only by the absence of its proxy. `preview` has required the operator to
    // name each such member, and the judge verifies again that it is down.
    let names = facts.etcd_members().map(|member| member.name.clone());
    let request = Request {
        to,
        is_forced: pairing.takeover.as_ref().is_some_and(|it| it.is_forced),
        abandoned: names
            .filter(|name| facts.proxies.iter().all(|proxy| proxy.name != *name))
            .collect(),
    };
    judge::judge(&facts, pairing, &request)
}

/// Returns the name that messages use for a cluster.
#[must_use]
pub fn cluster_name(side: Side) -> &'static str {
    match side {
        Side::Old => "etcd",
        Side::New => "Quorate",
    }
}

/// Names etcd and Quorate in a message that calls the clusters "old" and "new", as the protocol does.
#[must_use]
pub fn name_clusters(message: &str) -> String {
    message
        .replace("the old cluster", cluster_name(Side::Old))
        .replace("the new cluster", cluster_name(Side::New))
}
