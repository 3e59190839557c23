//! Checks that the replica has no writes of its own, which the end of a migration would drop.

use crate::error::RESTORE;
use crate::{Cluster, Error, Pair, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_migration::{Pairing, Side};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The result of looking for writes that only the replica has.
#[derive(Debug)]
pub enum Audit {
    /// The source has everything that the replica has.
    Contained,
    /// The replica has data that the source lacks.
    Diverged {
        /// The replica's revision, if it has answered.
        revision: Option<i64>,
        /// Describes the writes. It can name keys.
        difference: String,
    },
    /// The replica is down, and the replicator has seen no difference.
    Unreachable(Error),
    /// The replica runs, but the clusters could not be compared.
    Failed(Error),
}

impl Pair {
    /// Looks for writes that only the replica has. Clients may keep writing to the source.
    pub async fn audit_replica(&self, pairing: &Pairing) -> Audit {
        let (revision, outcome) = match self.reach_replica(pairing).await {
            Ok((pair, revision)) => (Some(revision), pair.check_contained(pairing, revision).await),
            Err(error) => (None, Err(error)),
        };
        let difference = match outcome {
            Ok(()) => return Audit::Contained,
            Err(Error::Diverged(difference)) => difference,
            Err(error) if is_diverged(pairing) => {
                format!("the replicator has found different data, which cannot be examined now: {error}")
            }
            Err(error @ Error::Unreachable { .. }) if revision.is_none() => return Audit::Unreachable(error),
            Err(error) => return Audit::Failed(error),
        };
        Audit::Diverged { revision, difference }
    }

    /// Returns clients that reach the replica, and its revision.
    ///
    /// An etcd member that has taken its public address back from the proxy has no tunnel, so those addresses are tried
    /// too. The expected cluster ID rules out the ones that lead to Quorate.
    async fn reach_replica(&self, pairing: &Pairing) -> Result<(Pair, i64)> {
        let source = pairing.source();
        let direct = self.old.endpoints.iter().map(|address| vec![address.clone()]);
        let usual = std::iter::once(self.old.addresses());
        let attempt = async |routes| {
            // Each client has its own login, because a token from Quorate is useless in etcd.
            let old = Cluster::new(Side::Old, Rc::clone(&self.old.connector), routes);
            old.expect_id(pairing.old_id)?;
            let pair = Pair::new(old, self.new.at(self.new.addresses()));
            let revision = pair.source_and_replica(source).1.revision().await?;
            Ok::<_, Error>((pair, revision))
        };
        let routes = usual.chain(direct.filter(|_| source == Side::New));
        let mut attempts = FuturesUnordered::from_iter(routes.map(|routes| Box::pin(attempt(routes))));
        let mut failure = self
            .old
            .unreachable("another cluster answers at its addresses".to_owned());
        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok(reached) => return Ok(reached),
                Err(Error::Configuration(_)) => {}
                // A refusal shows that the replica runs, so it outweighs the routes that lead nowhere.
                Err(error) if matches!(failure, Error::Unreachable { .. }) => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn check_contained(&self, pairing: &Pairing, revision: i64) -> Result<()> {
        if is_verified_soon(&self.new, revision).await? {
            return Ok(());
        }
        let difference = match self.compare_keys(pairing.source()).await {
            // The remedy that follows the difference would delete the writes.
            Err(Error::Diverged(text)) => text.replace(&format!("; {RESTORE}"), ""),
            outcome => return outcome.map(drop),
        };
        let (_, replica) = self.source_and_replica(pairing.source());
        let keys = name_changed_keys(replica, pairing.equal_revision).await;
        Err(Error::Diverged(keys.unwrap_or(difference)))
    }
}

/// Names the first keys that were written after the verified revision. Returns `None` if there were only deletions.
async fn name_changed_keys(replica: &Cluster, verified: i64) -> Option<String> {
    let request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        min_mod_revision: verified + 1,
        sort_target: SortTarget::Mod.into(),
        sort_order: SortOrder::Ascend.into(),
        keys_only: true,
        limit: MAX_NAMED_KEYS,
        ..RangeRequest::default()
    };
    let page = replica.range(request).await.ok()?;
    let keys = Vec::from_iter(page.kvs.iter().map(|kv| format!("\"{}\"", kv.key.escape_ascii())));
    let rest = if page.more { " and more" } else { "" };
    (!keys.is_empty()).then(|| format!("its unverified keys are {}{rest}", keys.join(", ")))
}

/// Waits briefly for the replicator's own verification, which is much cheaper than reading all keys.
async fn is_verified_soon(new: &Cluster, revision: i64) -> Result<bool> {
    let deadline = Instant::now() + VERIFICATION_TIMEOUT;
    loop {
        let pairing = new.pairing().await?;
        if pairing.equal_since.is_none() || is_diverged(&pairing) || Instant::now() >= deadline {
            return Ok(false);
        }
        if pairing.equal_revision >= revision {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_diverged(pairing: &Pairing) -> bool {
    pairing.takeover.as_ref().is_some_and(|it| it.is_diverged)
}

const MAX_NAMED_KEYS: i64 = 10;
const VERIFICATION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
