//! Migrations without proxies, as `quorate ctl follow` runs them.
//!
//! Clients can still reach the old cluster, so it is fenced from within, and relays direct clients to the source.
//! That fence does not stop a client with the root role that bypasses the relays.

mod begin;
pub(crate) mod bypass;
mod fence;
mod forced_end;
pub mod operator;
pub mod relay;
mod relay_lease;
mod standby;

pub use forced_end::force_end;
pub use standby::run;

use crate::{Cluster, Error, Pair, Result};
use quorate_migration::{Pairing, Phase, Side};

/// Combines two clients for a migration without proxies. `log` receives its log messages.
pub fn pair(mut old: Cluster, new: Cluster, log: fn(&str)) -> Pair {
    old.may_have_fence_user = true;
    Pair {
        log: Some(log),
        ..Pair::new(old, new)
    }
}

impl Pair {
    /// Reads the pairing, and refuses one that belongs to `quorate migrate`.
    async fn proxyless_pairing(&self) -> Result<Pairing> {
        let pairing = self.pairing().await?;
        if pairing.takeover.is_none() {
            return Ok(pairing);
        }
        let is_finished = pairing.phase() == Phase::Ended && pairing.source() == Side::New;
        if is_finished {
            // The cluster may start another migration, which has nothing to do with the earlier partner.
            return Ok(Pairing {
                epoch: pairing.epoch,
                phase: pairing.phase,
                source: pairing.source,
                ..Pairing::default()
            });
        }
        Err(Error::Configuration(
            "this migration was started with --replicate-from; manage it with `quorate migrate`".to_owned(),
        ))
    }

    /// The preflight check of a cutover or rollback.
    pub(crate) async fn check_without_proxies(&self, pairing: &Pairing) -> Result<()> {
        self.old.check_settled(pairing).await?;
        let is_cutover = pairing.source() == Side::Old;
        // A rollback may be the way out of the new cluster's problems, so those must not block it.
        for cluster in std::iter::once(&self.old).chain(is_cutover.then_some(&self.new)) {
            if !cluster.alarms().await?.is_empty() {
                return Err(Error::Failed(format!(
                    "{cluster} has an active alarm; check `quorate ctl alarm list` and resolve the \
                     alarm before the cutover"
                )));
            }
            self.check_quota(pairing.source(), cluster.side).await?;
        }
        Ok(())
    }
}
