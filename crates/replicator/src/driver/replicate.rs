//! The steady state, in which the replica is kept equal to the source. A job that fails is retried, and delays no other.

use super::{Driver, HEARTBEAT, Job};
use crate::{Cluster, Error, Result};
use futures::future::join_all;
use quorate_etcd_api::etcdserverpb::StatusResponse;
use quorate_migration::Side;
use quorate_migration::replicator::Outcome;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::select;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

impl Driver<'_> {
    pub(super) async fn replicate(&self) -> Result<Outcome> {
        let (source, replica) = self.source_and_replica();
        tracing::info!("replicating from {source} to {replica}");
        // The proxies admit this epoch's writes only after they have its directive.
        let reports = self.push_directive().await;
        select! {
            biased;
            reports = self.until_overridden(reports) => Ok(Outcome::Reported(reports)),
            never = self.keep_running_jobs() => never,
        }
    }

    /// Replicates until an error needs an operator. Calls `on_resumed` whenever the replica has been verified.
    pub(super) async fn replay(&self, on_resumed: impl Fn()) -> Error {
        let data = self.data();
        let replay = async || {
            data.resume().await?;
            on_resumed();
            loop {
                data.round().await?;
                self.problems.clear(Job::Replay);
            }
        };
        self.problems.repeat(Job::Replay, HEARTBEAT, replay).await
    }

    /// Requires a comparison of all keys before the clusters count as equal again.
    pub(super) fn distrust_replica(&self, error: &Error) {
        self.data().progress.borrow_mut().equal_since = None;
        if let Error::Diverged(_) = error {
            self.update_takeover(|takeover| takeover.is_diverged = true);
        }
        self.restart_replication();
    }

    /// Returns one client for each route to the old cluster.
    pub(super) fn old_members(&self) -> Vec<Cluster> {
        let old = &self.pair.old;
        old.addresses()
            .into_iter()
            .map(|address| old.member(address))
            .collect()
    }

    async fn keep_running_jobs(&self) -> ! {
        loop {
            let error = self.run_jobs().await;
            self.distrust_replica(&error);
            self.problems.set(Job::Replay, error.to_string());
            for stopped in [Job::History, Job::Keys, Job::Users] {
                self.problems.clear(stopped);
            }
            let pause = if let Error::Diverged(_) = error {
                REVERIFY_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            if self.source() == Side::Old {
                sleep(pause).await;
            } else if let Ok(id) = timeout(pause, self.until_etcd_is_replaced()).await {
                // The proxies vouch for this cluster, and nothing is written to it before all of its keys match.
                self.pairing.borrow_mut().old_id = id;
                self.pair.old.reset(Some(id));
            }
        }
    }

    async fn run_jobs(&self) -> Error {
        let resumed = Notify::new();
        let maintain = async {
            // Users and compactions must not be written to a cluster that turns out not to be a replica.
            resumed.notified().await;
            self.maintain().await
        };
        select! {
            error = Box::pin(self.replay(|| resumed.notify_one())) => error,
            error = Box::pin(maintain) => error,
        }
    }

    async fn maintain(&self) -> Error {
        let data = self.data();
        let mut failures = 0;
        let users = async || {
            // Each attempt can download a whole snapshot.
            sleep(SELDOM * failures.min(60)).await;
            let outcome = data.copy_users().await;
            // The preflight check fails while a blocking problem is reported, so its removal must be noticed soon.
            let backs_off = outcome.as_ref().is_err_and(|error| !error.is_blocked());
            failures = if backs_off { failures + 1 } else { 0 };
            outcome
        };
        let history = async || data.verify_and_compact().await;
        let keys = async || data.verify_all_if_due().await;
        select! {
            error = self.problems.repeat(Job::History, OFTEN, history) => error,
            error = self.problems.repeat(Job::Users, SELDOM, users) => error,
            error = self.problems.repeat(Job::Keys, SELDOM, keys) => error,
        }
    }

    /// Waits for a sign that the etcd behind the proxies was restored from a snapshot, and returns its cluster ID.
    async fn until_etcd_is_replaced(&self) -> u64 {
        let members = self.old_members();
        let read = async || join_all(members.iter().map(async |member| member.status().await.ok())).await;
        let mut before = read().await;
        loop {
            sleep(OFTEN).await;
            let after = read().await;
            if let Some(id) = replacement_id(self.current().old_id, &before, &after) {
                return id;
            }
            before = after;
        }
    }
}

/// Compares two rounds of the members' statuses. A restore may keep the cluster ID, but restarts each member's log.
fn replacement_id(
    known_id: u64,
    before: &[Option<StatusResponse>],
    after: &[Option<StatusResponse>],
) -> Option<u64> {
    let headers = after.iter().flatten().filter_map(|status| status.header);
    let ids: BTreeSet<u64> = headers.map(|header| header.cluster_id).collect();
    let id = *ids.first().filter(|_| ids.len() == 1)?;
    let has_restarted = before.iter().zip(after).any(|statuses| match statuses {
        (Some(before), Some(after)) => after.raft_index < before.raft_index,
        (None, Some(_)) => true,
        (_, None) => false,
    });
    (id != known_id || has_restarted).then_some(id)
}

const OFTEN: Duration = Duration::from_secs(1);
const SELDOM: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Divergence rarely heals, and each verification reads all keys of a cluster that may be in production.
const REVERIFY_INTERVAL: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_etcd_api::etcdserverpb::ResponseHeader;

    fn status(cluster_id: u64, raft_index: u64) -> Option<StatusResponse> {
        let header = Some(ResponseHeader {
            cluster_id,
            ..ResponseHeader::default()
        });
        Some(StatusResponse {
            header,
            raft_index,
            ..StatusResponse::default()
        })
    }

    #[test]
    fn a_restore_is_recognized_once_the_members_agree() {
        let after = |first, second| replacement_id(1, &[status(1, 90), None], &[first, second]);
        assert_eq!(after(status(1, 95), None), None);
        assert_eq!(after(None, None), None);
        assert_eq!(after(status(1, 95), status(2, 5)), None);
        assert_eq!(after(status(2, 95), None), Some(2));
        assert_eq!(after(status(1, 5), None), Some(1));
        assert_eq!(after(None, status(1, 95)), Some(1));
    }
}
