//! The commands that an operator runs while a replicator is running. A returned string is the message to print.

use super::fence::FORCED_OPEN;
use super::relay::POLL;
use crate::cluster::Cluster;
use crate::driver::{Replicator, TAKEOVER_TIMEOUT};
use crate::error::{Error, Result};
use crate::pair::Pair;
use quorate_kv::follow::{Pairing, Phase, Side};

use quorate_migration::directive::Reports;
use quorate_migration::requests;
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};

/// Returns the pairing after the next heartbeat, or with a problem if there is none.
///
/// # Errors
/// If the new cluster is unreachable, or no migration is active.
pub async fn status(new: &Cluster) -> Result<Pairing> {
    let first = active(new.pairing().await?)?;
    let begun = Instant::now();
    let mut now = first.clone();
    while now.heartbeats == first.heartbeats {
        if begun.elapsed() > TAKEOVER_TIMEOUT {
            now.problems.push(NO_REPLICATOR.to_owned());
            break;
        }
        sleep(POLL).await;
        now = new.pairing().await?;
    }
    if now.source() == Side::New {
        // This keeps the lag true while no replicator runs.
        now.source_revision = new.revision().await?;
    }
    Ok(now)
}

/// Compares all keys and leases.
///
/// # Errors
/// If they differ, or a cluster is unreachable.
pub async fn compare(pair: &Pair) -> Result<String> {
    let (source, _) = pair.source_and_replica(pair.proxyless_pairing().await?.source());
    let compared = pair.compare_keys(source.side).await;
    let mut now = pair.proxyless_pairing().await?;
    if now.phase() == Phase::Following && compared.as_ref().is_err_and(|error| error.needs_operator()) {
        // The replicator must compare all keys before it reports them as equal again, or cuts over.
        now.epoch += 1;
        now.equal_since = None;
        pair.new.store(now.epoch - 1, now).await?;
    }
    let (revision, keys) = compared?;
    pair.compare_leases().await?;
    let newest = source.revision().await?;
    Ok(format!(
        "All {keys} keys match in both clusters at revision {revision}. The current revision of {source} \
         is {newest}."
    ))
}

/// Requests a cutover or rollback, and waits for its outcome. It finishes the work of a replicator that has died.
///
/// # Errors
/// If the attempt is aborted, or no replicator is running.
pub async fn switch(pair: &Pair, to: Side) -> Result<String> {
    let first = active(pair.proxyless_pairing().await?)?;
    pair.begin(first.source()).await?;
    let substitute = Replicator::new(pair);
    tokio::select! {
        outcome = request_switch(&substitute, first, to) => outcome?,
        // A standby replicator takes precedence, because it keeps running afterward.
        outcome = substitute.stand_by(2 * TAKEOVER_TIMEOUT) => {
            return outcome.and(Err(Error::Configuration("cannot complete the cutover because the migration was ended".to_owned())));
        }
    }
    Ok(format!(
        "The {to} cluster accepts writes, which are replicated to the {} cluster.",
        to.other()
    ))
}

/// Stores the request once the replicator is known to be running and idle, and waits for the outcome.
async fn request_switch(substitute: &Replicator<'_>, first: Pairing, to: Side) -> Result<()> {
    let pair = substitute.pair;
    let mut is_requested = false;
    let mut logged = BTreeSet::new();
    loop {
        sleep(POLL).await;
        // The substitute logs these errors.
        let Ok(now) = pair.proxyless_pairing().await else {
            continue;
        };
        now.problems
            .iter()
            .filter(|text| logged.insert((*text).clone()))
            .for_each(|text| pair.warn(text));
        let source = now.source();
        if now.phase() != Phase::Following || now.heartbeats == first.heartbeats {
            continue;
        } else if now.follower == substitute.id {
            return Err(Error::Configuration(format!(
                "the {source} cluster accepts writes, but {NO_REPLICATOR}"
            )));
        } else if source == to {
            return Ok(());
        } else if is_requested {
            let reason = now
                .refusal
                .unwrap_or("a later `quorate ctl follow switch` command reversed this cutover".to_owned());
            return Err(Error::Configuration(format!(
                "cutover failed, and the {source} cluster still accepts writes: {reason}"
            )));
        }
        if to == Side::New && logged.insert(UNCHECKED.to_owned()) && pair.old.is_etcd().await.unwrap_or(false)
        {
            pair.warn(UNCHECKED);
        }
        match pair.new.store(now.epoch, requests::switch(&now, to)?).await {
            Ok(()) => is_requested = true,
            Err(Error::Stale) => {}
            Err(error) => {
                return Err(Error::Configuration(format!(
                    "{error}; the cutover may have started, so run this command again"
                )));
            }
        }
    }
}

/// Ends the migration with the source in service.
///
/// # Errors
/// If `keep` is not the only writable cluster.
pub async fn end(pair: &Pair, keep: Side) -> Result<String> {
    let stored = active(pair.proxyless_pairing().await?)?;
    if stored.source() != keep || stored.phase() != Phase::Following {
        return Err(Error::Configuration(format!(
            "cannot end the migration: the {keep} cluster may be missing writes; run \
             `quorate ctl follow switch --to {keep}` first, or add --force if the other cluster is \
             permanently lost"
        )));
    }
    // A lost replica does not prevent the end.
    if keep == Side::New && pair.old.is_open().await.unwrap_or(false) {
        return Err(Error::Configuration(format!("{} {FORCED_OPEN}", pair.old)));
    }
    let ended = requests::finish(&stored, &[], &Reports::new())?;
    pair.new.store(stored.epoch, ended.clone()).await?;
    if let Err(error) = pair.old.unfreeze(&ended).await {
        pair.warn(&format!(
            "failed to record the end of the migration on the old cluster: {error}"
        ));
    }
    Ok(format!(
        "Migration ended. The {keep} cluster remains in service, and the {} cluster stays fenced against \
         client writes.",
        keep.other()
    ))
}

fn active(pairing: Pairing) -> Result<Pairing> {
    match pairing.phase() {
        Phase::Unpaired => Err(Error::Configuration(
            "replication has not started; start `quorate ctl follow run`, or check its log if it is \
             already running"
                .to_owned(),
        )),
        Phase::Ended => Err(Error::Configuration(format!(
            "the migration has already ended, with the {} cluster kept in service",
            pairing.source()
        ))),
        Phase::Following | Phase::Preparing | Phase::Draining | Phase::Settling => Ok(pairing),
    }
}

const NO_REPLICATOR: &str = "no replicator is running; start one with `quorate ctl follow run`";
const UNCHECKED: &str = "warning: cannot verify that every client uses a relay; after the cutover, a client \
     that connects to etcd directly is rejected, or loses its writes if it has the root role, and backups of \
     etcd contain the fence; `quorate migrate` avoids these risks (see `quorate docs migration`)";
