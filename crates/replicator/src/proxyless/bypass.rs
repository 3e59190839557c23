//! Looks for clients that write to etcd without a relay.
//!
//! If authentication is enabled, such a client may have the root role, and etcd would acknowledge its writes after the
//! cutover. The evidence is etcd's count of write requests, which includes those that a frozen etcd rejects. A client
//! that is idle during the cutover is not found.

use super::relay_lease;
use crate::{Cluster, Error, Result};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Returns true if writes still arrive after the relays were asked to pause. They may come from a relay that is late.
pub(crate) async fn is_suspected(old: &Cluster) -> bool {
    let has_authentication = old
        .known_users
        .borrow()
        .as_ref()
        .is_some_and(|users| users.is_enabled);
    has_authentication
        && old.is_etcd().await.unwrap_or(false)
        && written_member(old, FIRST_WINDOW).await.is_some()
}

/// Fails if writes arrive at a frozen etcd after every relay has either paused or lost its lease.
pub(crate) async fn check_frozen(old: &Cluster) -> Result<()> {
    relay_lease::wait_for_expiry().await;
    match written_member(old, SECOND_WINDOW).await {
        Some(url) => Err(Error::Failed(format!(
            "a client bypasses the relays and writes to {url}, so its writes could be lost after the cutover; \
             point it to the relays, disable its member discovery, and retry"
        ))),
        None => Ok(()),
    }
}

/// Returns the URL of a member that receives a write request within `window`.
async fn written_member(old: &Cluster, window: Duration) -> Option<&str> {
    let observations = old.endpoints.iter().map(async |address| {
        let count = async || {
            let page = timeout(METRICS_TIMEOUT, old.page(address, "/metrics")).await;
            write_requests(page.ok()?.ok()?.body())
        };
        let before = count().await?;
        sleep(window).await;
        (count().await? > before).then_some(address.url.as_str())
    });
    join_all(observations).await.into_iter().flatten().next()
}

fn write_requests(page: &str) -> Option<f64> {
    page.lines()
        .filter(|line| line.starts_with("grpc_server_started_total{"))
        .filter(|line| WRITE_METHODS.iter().any(|method| line.contains(method)))
        .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
        .reduce(|sum, count| sum + count)
}

const WRITE_METHODS: [&str; 4] = ["\"Put\"", "\"Txn\"", "\"DeleteRange\"", "\"LeaseGrant\""];
/// This prolongs the pause of every cutover with authentication.
const FIRST_WINDOW: Duration = Duration::from_millis(250);
const SECOND_WINDOW: Duration = Duration::from_secs(1);
const METRICS_TIMEOUT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_started_writes_are_counted() {
        let page = "grpc_server_started_total{grpc_method=\"Put\"} 1e+06\r\n\
                    grpc_server_started_total{grpc_method=\"Range\"} 70\n\
                    grpc_server_handled_total{grpc_method=\"Txn\"} 500\n\
                    grpc_server_started_total{grpc_method=\"Txn\"} 3\n";
        assert_eq!(write_requests(page), Some(1_000_003.0));
        assert_eq!(write_requests("HTTP/1.0 404 Not Found"), None);
    }
}
