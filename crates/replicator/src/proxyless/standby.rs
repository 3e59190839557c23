//! A replicator that runs as a separate process. Several may run, of which one acts and the others stand by.

use crate::driver::{HEARTBEAT, Job, Replicator, TAKEOVER_TIMEOUT};
use crate::{Error, Pair, Renewals, Result};
use futures::future::LocalBoxFuture;
use quorate_migration::{Pairing, Phase, Side};
use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep, timeout};

/// Replicates until the migration is ended. `source` applies only if the clusters are not paired yet.
///
/// # Errors
/// If the clusters cannot be paired, or replication cannot continue without an operator.
pub fn run(pair: &Pair, source: Side) -> LocalBoxFuture<'_, Result<String>> {
    // Boxed, so that the loop is compiled with this crate's optimization level instead of the caller's.
    Box::pin(pair_and_stand_by(pair, source))
}

async fn pair_and_stand_by(pair: &Pair, source: Side) -> Result<String> {
    let replicator = Replicator::new(pair);
    let begin = async {
        while let Err(error) = pair.begin(source).await {
            if let Error::Login { .. } = error {
                return Err(error);
            }
            replicator.problems.record(Job::Drive, Err(error))?;
            sleep(HEARTBEAT).await;
        }
        replicator.problems.clear(Job::Drive);
        Ok(())
    };
    // An etcd that was just restored is not fenced yet, and its leases would expire during the checks.
    let is_replica = async || Ok(source == Side::New || replicator.is_old_cluster_fenced().await?);
    select! {
        outcome = begin => outcome?,
        error = replicator.renew_leases_while(is_replica) => return Err(error),
    }
    replicator.stand_by(TAKEOVER_TIMEOUT).await?;
    Ok("Replication has stopped because the migration was ended.".to_owned())
}

impl Replicator<'_> {
    /// Acts whenever no other replicator has sent a heartbeat for `patience`, until the migration is ended.
    pub(super) async fn stand_by(&self, patience: Duration) -> Result<()> {
        let act = async {
            loop {
                let outcome = match self.wait_for_turn(patience).await {
                    Ok(pairing) if !pairing.is_active() => return Ok(()),
                    Ok(pairing) => Box::pin(self.drive(pairing)).await,
                    Err(error) => Err(error),
                };
                if !matches!(outcome, Err(Error::Stale)) {
                    self.problems.record(Job::Drive, outcome)?;
                    sleep(HEARTBEAT).await;
                }
            }
        };
        // Renewals are harmless, so they continue on a standby and without the new cluster.
        select! {
            outcome = act => outcome,
            error = self.renew_leases_while(async || self.is_old_cluster_fenced().await) => Err(error),
        }
    }

    async fn wait_for_turn(&self, patience: Duration) -> Result<Pairing> {
        let mut last = self.pair.proxyless_pairing().await?;
        let mut last_heartbeat = Instant::now();
        let is_taken = |it: &Pairing| it.is_active() && it.heartbeats > 0 && it.follower != self.id;
        while is_taken(&last) && last_heartbeat.elapsed() < patience {
            sleep(HEARTBEAT).await;
            let pairing = self.pair.proxyless_pairing().await?;
            if pairing.heartbeats != last.heartbeats {
                last_heartbeat = Instant::now();
            }
            last = pairing;
        }
        Ok(last)
    }

    async fn is_old_cluster_fenced(&self) -> Result<bool> {
        // Asking etcd costs it proposals, so the pairing answers for an etcd that is in production.
        match timeout(HEARTBEAT, self.pair.new.pairing()).await {
            Ok(Ok(pairing)) if pairing.phase() == Phase::Following && pairing.source() == Side::Old => {
                Ok(false)
            }
            Ok(_) | Err(_) => Ok(!self.pair.old.is_open().await?),
        }
    }

    async fn renew_leases_while(&self, is_needed: impl AsyncFn() -> Result<bool>) -> Error {
        let mut renewals = Renewals::default();
        let mut renew = async || {
            if is_needed().await? {
                renewals.renew(&self.pair.old).await?;
            }
            Ok(())
        };
        // Fencing and unfencing etcd invalidate the token. The other jobs report credentials that stay rejected.
        let quietly = async || match renew().await {
            Err(Error::Login { .. }) => Ok(()),
            outcome => outcome,
        };
        self.problems.repeat(Job::Renewals, HEARTBEAT, quietly).await
    }
}
