//! The steps during which clients are paused. None of them is retried: a failure aborts the attempt.

use super::Driver;
use crate::{Cluster, Error, Result};
use futures::future::{join_all, try_join_all};
use quorate_migration::Side;
use quorate_migration::replicator::{Abort, Outcome};
use std::time::Duration;
use tokio::time::timeout;
use tokio::try_join;

impl Driver<'_> {
    pub(super) async fn drain(&self) -> Result<Outcome> {
        let (_, replica) = self.source_and_replica();
        timeout(DRAIN_TIMEOUT, self.copy_last_writes()).await.map_err(|_| {
            Error::Failed(format!(
                "the remaining writes were not replicated to {replica} within {DRAIN_TIMEOUT:?}; retry the command"
            ))
        })?
    }

    /// Translates the error that ends an attempt.
    pub(super) async fn abort_reason(&self, error: Error) -> Abort {
        if let Error::Diverged(_) = error {
            self.distrust_replica(&error);
        }
        // A forced cutover gives up writes for this reason, so one failed request is not enough evidence.
        let is_forced = self.current().takeover.is_some_and(|it| it.is_forced);
        let may_be_outage = matches!(
            error,
            Error::Unreachable { side: Side::Old, .. } | Error::Failed(_)
        );
        if is_forced && may_be_outage && self.is_old_cluster_down().await {
            return Abort::Unreachable(Side::Old);
        }
        Abort::Problem(error.to_string())
    }

    async fn copy_last_writes(&self) -> Result<Outcome> {
        let (source, replica) = self.source_and_replica();
        let data = self.data();
        if source.side == Side::New {
            // Fencing the new cluster started another epoch, whose writes the old cluster must admit.
            self.push_directive().await;
        }
        // A member may still be forwarding a proposal from a closed connection, which a linearizable read would miss.
        // Listing the alarms is a proposal that changes nothing, and queues behind those of the same member.
        let voters = self.old_voters.take();
        try_join_all(voters.iter().map(Cluster::alarms)).await?;

        data.catch_up().await?;
        let (verified, ()) = try_join!(data.verify(), data.check_users_unchanged())?;
        let (source, replica) = try_join!(source.revision(), replica.revision())?;
        self.pairing.borrow_mut().source_revision = source;
        Ok(Outcome::Drained {
            verified,
            source,
            replica,
        })
    }

    /// Tries a linearizable read on every route. The direct ones find members that have no proxy.
    async fn is_old_cluster_down(&self) -> bool {
        let old = &self.pair.old;
        let addresses = old.addresses().into_iter().chain(old.endpoints.iter().cloned());
        let reads = addresses.map(async |address| old.member(address).revision().await);
        join_all(reads)
            .await
            .iter()
            .all(|read| matches!(read, Err(Error::Unreachable { .. })))
    }
}

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
