//! The replicator that runs in the leader of a cluster started with `--replicate-from`.

use super::{HEARTBEAT, Job, Replicator};
use crate::preflight::name_clusters;
use crate::{Error, Pair, Result};
use futures::future::LocalBoxFuture;
use quorate_migration::requests::Refusal;
use quorate_migration::{Pairing, Phase, ProxySecret, Takeover};
use std::time::Duration;
use tokio::time::sleep;

/// Pairs the clusters if necessary, and replicates until the migration has ended. Errors are published in the pairing
/// and retried.
///
/// The caller drops the future when its member loses the leadership. The next leader need not wait for that, because
/// taking over raises the epoch, which both the new cluster and the proxies check.
pub fn host(pair: &Pair) -> LocalBoxFuture<'_, ()> {
    // Boxed, so that the loop is compiled with this crate's optimization level instead of the caller's.
    Box::pin(pair_and_replicate(pair))
}

async fn pair_and_replicate(pair: &Pair) {
    let replicator = Replicator::new(pair);
    loop {
        let outcome = match pair.pairing().await {
            Ok(found) if found.phase() == Phase::Ended => return,
            Ok(found) if found.lacks_takeover() => Err(Refusal::NoTakeover.into()),
            Ok(found) if found.phase() == Phase::Unpaired => begin(&replicator, found).await,
            Ok(found) => replicator.drive(found).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(()) | Err(Error::Stale) => {}
            Err(error) => {
                replicator.problems.set(Job::Drive, error.to_string());
                sleep(HEARTBEAT).await;
            }
        }
    }
}

/// Stores the first active pairing, or the reason why there is none. The keyspace refuses both unless it is empty.
async fn begin(replicator: &Replicator<'_>, found: Pairing) -> Result<()> {
    let pair = replicator.pair;
    let epoch = found.epoch + 1;
    let takeover = Takeover {
        generation: epoch,
        secret: random_secret()?,
        old_endpoints: pair.old.endpoints.iter().map(|it| it.url.clone()).collect(),
        ..Takeover::default()
    };
    let mut next = Pairing {
        epoch,
        is_closed: true,
        new_id: pair.new.connection().await?.id,
        follower: replicator.id,
        heartbeats: found.heartbeats + 1,
        takeover: Some(Box::new(takeover)),
        ..Pairing::default()
    };
    if let Err(error) = check_source(pair).await {
        next.problems = vec![name_clusters(&error.to_string())];
        pair.new.store(found.epoch, next).await?;
        replicator.problems.set(Job::Drive, error.to_string());
        sleep(RETRY_PAUSE).await;
        return Ok(());
    }
    next.set_phase(Phase::Following);
    next.old_id = pair.old.connection().await?.id;
    next.source_revision = pair.old.revision().await?;
    next.target_revision = pair.new.revision().await?;
    pair.new.store(found.epoch, next).await
}

async fn check_source(pair: &Pair) -> Result<()> {
    if !pair.old.is_etcd().await? {
        pair.old.reset(None);
        return Err(Error::Configuration(
            "--replicate-from refers to a Quorate cluster; set it to the client URLs of etcd".to_owned(),
        ));
    }
    pair.check_quota().await?;
    if pair.old.has_suspended_users().await? {
        return Err(Error::Configuration(
            "etcd is fenced by `quorate ctl follow`, so its data may be outdated; roll back and end \
             that migration with Quorate 0.2.3 first"
                .to_owned(),
        ));
    }
    Ok(())
}

fn random_secret() -> Result<ProxySecret> {
    let mut key = vec![0; SECRET_BYTES];
    getrandom::fill(&mut key)
        .map_err(|error| Error::Failed(format!("cannot generate the secret for the proxies: {error}")))?;
    Ok(ProxySecret { key })
}

const SECRET_BYTES: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
