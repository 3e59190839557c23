//! Answers keep-alives while the log is stalled.
//!
//! etcd's Go client stops renewing a lease for good when it gets no response for a whole TTL. Stopping lease time
//! would therefore not save its lease in a long disk stall. Linearizable reads need no disk, so such a client is told
//! the time that its lease is guaranteed to have left, even if the pending renewal is lost.

use std::pin::pin;
use std::time::Duration;

use quorate_kv::{Caller, LeaseId};
use tokio::time::{sleep, timeout};

use super::renewals::{Renewals, Renewed};
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

/// Renews a lease and returns its TTL. While the log is stalled, it returns a shorter TTL, and the renewal stays
/// proposed.
pub(crate) async fn keep_alive(node: &Node, renewals: &Renewals, caller: Caller, id: LeaseId) -> Renewed {
    let mut renewal = pin!(renewals.renew(caller.clone(), id));
    if let Ok(renewed) = timeout(FIRST_CHECK_AFTER, &mut renewal).await {
        return renewed;
    }
    tokio::select! {
        biased;
        renewed = renewal => renewed,
        // Boxed, so that the future of every keep-alive does not grow by this rare case.
        ttl_secs = Box::pin(ttl_during_stall(node, &caller, id)) => Ok(Some(ttl_secs)),
    }
}

/// Waits until the log has stalled and a TTL can be guaranteed. That may never happen; the renewal has a timeout.
async fn ttl_during_stall(node: &Node, caller: &Caller, id: LeaseId) -> i64 {
    let shared = node.shared();
    loop {
        let is_due = shared.leases.lock().needs_early_answer(id, shared.now());
        if is_due
            && !shared.migration.is_fenced()
            && let Ok(answer) = node.read(Query::GuaranteedTtl(caller.clone(), id)).await
        {
            return match answer!(answer, GuaranteedTtl) {
                Some(ttl_secs) => ttl_secs,
                // Only a commit can change this result, and the renewal is answered then.
                None => std::future::pending().await,
            };
        }
        sleep(CHECK_INTERVAL).await;
    }
}

const FIRST_CHECK_AFTER: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
