//! The commands that an operator runs beside the follower. Each returns the sentence that it prints.

use super::fence::{FORCED_OPEN, has_partner};
use super::relay::POLL;
use crate::cluster::Cluster;
use crate::driver::{Follower, TAKEOVER_TIMEOUT};
use crate::error::{Error, Result};
use crate::pair::Pair;
use quorate_kv::follow::{Pairing, Phase, Side};

use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};

/// Runs the command of this name.
pub async fn status(new: &Cluster) -> Result<Pairing> {
    let (first, begun) = (active(new.pairing().await?)?, Instant::now());
    let mut now = first.clone();
    while now.heartbeats == first.heartbeats {
        if begun.elapsed() > TAKEOVER_TIMEOUT {
            now.problems.push(NO_FOLLOWER.to_owned());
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

/// Runs the command of this name.
pub async fn compare(pair: &Pair) -> Result<String> {
    let (source, _) = pair.source_and_replica(pair.pairing().await?.source());
    let compared = pair.compare_keys(source.side).await;
    let mut now = pair.pairing().await?;
    if now.phase() == Phase::Following && compared.as_ref().is_err_and(|error| error.needs_operator()) {
        // The follower must compare all keys before it calls them equal again, or switches.
        (now.epoch, now.equal_since) = (now.epoch + 1, None);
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

/// Runs the command of this name.
pub async fn switch(pair: &Pair, to: Side) -> Result<String> {
    let first = active(pair.pairing().await?)?;
    pair.begin(first.source()).await?;
    let substitute = Follower::new(pair);
    tokio::select! {
        outcome = request_switch(&substitute, first, to) => outcome?,
        // It waits longer than a follower, which would stay afterwards.
        outcome = substitute.stand_by(2 * TAKEOVER_TIMEOUT) => {
            return outcome.and(Err(Error::Configuration("cannot complete the cutover because the migration was ended".to_owned())));
        }
    }
    Ok(format!(
        "The {to} cluster accepts writes, which are replicated to the {} cluster.",
        to.other()
    ))
}

/// Asks the follower for a switch once it is heard and has no other one under way, and waits for the outcome.
async fn request_switch(substitute: &Follower<'_>, first: Pairing, to: Side) -> Result<()> {
    let (pair, mut is_requested, mut logged) = (substitute.pair, false, BTreeSet::new());
    loop {
        sleep(POLL).await;
        // The substitute logs these errors.
        let Ok(mut now) = pair.pairing().await else {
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
                "the {source} cluster accepts writes, but {NO_FOLLOWER}"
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
        now.set_phase(Phase::Preparing);
        (now.epoch, now.refusal) = (now.epoch + 1, None);
        match pair.new.store(now.epoch - 1, now).await {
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

/// Runs the command of this name.
pub async fn end(pair: &Pair, keep: Side) -> Result<String> {
    let stored = active(pair.pairing().await?)?;
    if stored.source() != keep || stored.phase() != Phase::Following {
        return Err(Error::Configuration(format!(
            "cannot end the migration: the {keep} cluster may be missing writes; run \
             `quorate ctl follow switch --to {keep}` first, or add --force if the other cluster is \
             permanently lost"
        )));
    }
    // A lost copy does not prevent the end.
    if keep == Side::New && pair.old.is_open().await.unwrap_or(false) {
        return Err(Error::Configuration(format!("{} {FORCED_OPEN}", pair.old)));
    }
    pair.new.store(stored.epoch, ended(&stored, keep)).await?;
    if let Err(error) = pair.old.unfreeze(&ended(&stored, keep)).await {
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

/// Opens one cluster, after an attempt to close the other.
/// Runs the command of this name.
pub async fn force(pair: &Pair, keep: Side) -> Result<String> {
    let mut stored = match pair.pairing().await {
        Err(error) if error.needs_operator() || matches!(error, Error::Login { .. }) || keep == Side::New => {
            return Err(error);
        }
        stored => stored.unwrap_or_default(),
    };
    let (kept, other) = pair.source_and_replica(keep);
    if has_partner(&stored) {
        pair.new.expect_id(stored.new_id)?;
        pair.old.expect_id(stored.old_id)?;
    }
    let was_open = kept.is_open().await?;
    let revision = kept.revision().await?;
    if let Ok(newest) = other.revision().await {
        // A copy that is open, or a source that nobody follows, has a history of its own whatever its revision is.
        let is_copy = stored.source() == keep;
        let is_alone = if stored.is_active() { is_copy } else { !is_copy };
        if newest > revision || (is_alone && other.is_open().await?) {
            return Err(Error::Configuration(format!("{other} {HAS_LATER_WRITES}")));
        } else if was_open && other.is_open().await.unwrap_or(false) {
            pair.warn(&format!(
                "{other} is also writable and may have writes that are missing from the cluster you are \
                 keeping"
            ));
        }
        let is_replicating = matches!(stored.phase(), Phase::Following | Phase::Preparing);
        if is_replicating && !is_copy && !was_open {
            stored = fence_source_if_copied(pair, stored).await?;
        }
    }
    let end = ended(&stored, keep);
    let closed = match keep {
        _ if !has_partner(&stored) => Err(Error::Configuration(
            "the new cluster is unreachable, or replication was never started".to_owned(),
        )),
        Side::Old => pair.new.store(stored.epoch, end.clone()).await,
        Side::New => pair.old.freeze(&end).await,
    };
    let final_revision = match closed {
        Err(Error::Stale) => {
            return Err(Error::Configuration(
                "the replicator changed the migration state concurrently; run this command again".to_owned(),
            ));
        }
        Err(error) => {
            pair.warn(&format!(
                "failed to fence {other} against writes: {error}; keep its members stopped, and run \
                 this command again if they come back online"
            ));
            None
        }
        Ok(()) => other.revision().await.ok(),
    };
    let revision = kept.revision().await?;
    if !was_open {
        warn_of_missing_writes(pair, &end, revision, final_revision);
    }
    match keep {
        Side::Old => pair.old.settle(&end).await?,
        Side::New => pair.new.store(stored.epoch, end).await?,
    }
    Ok(format!(
        "Migration ended. The {keep} cluster accepts writes, continuing from revision {revision}. Restart \
         all `quorate ctl follow relay` processes."
    ))
}

/// Fences a source that still accepts writes, and returns the pairing that this has stored. If the copy then lacks a
/// write, it reopens the source and fails. Only a comparison after the fence can show that nothing is missing.
///
/// To a replicator this is the cutover of another one, which it undoes if this process dies.
async fn fence_source_if_copied(pair: &Pair, stored: Pairing) -> Result<Pairing> {
    let (source, replica) = pair.source_and_replica(stored.source());
    let fenced = Pairing {
        epoch: stored.epoch + 1,
        is_closed: true,
        phase: Phase::Draining.into(),
        follower: Follower::new(pair).id,
        heartbeats: stored.heartbeats + 1,
        ..stored.clone()
    };
    pair.new.store(stored.epoch, fenced.clone()).await?;
    let check = async {
        if source.side == Side::Old {
            source.freeze(&fenced).await?;
        }
        if source.revision().await? > replica.revision().await? {
            return Err(Error::Configuration(format!("{source} {HAS_LATER_WRITES}")));
        }
        Ok(())
    };
    let Err(error) = check.await else {
        return Ok(fenced);
    };
    let reopened = Pairing {
        epoch: fenced.epoch + 1,
        ..stored
    };
    // Neither cluster stays fenced because the other one has failed meanwhile.
    let unfrozen = pair.old.unfreeze(&fenced).await;
    pair.new.store(fenced.epoch, reopened).await?;
    unfrozen.and(Err(error))
}

/// Says which writes a forced end gives up by opening a copy at `revision`. `final_revision` is that of the other
/// cluster after it was fenced. Without it, the last measured lag is only a lower bound.
fn warn_of_missing_writes(pair: &Pair, end: &Pairing, revision: i64, final_revision: Option<i64>) {
    let loss = match final_revision {
        Some(last) if last <= revision => return,
        Some(last) => format!("is missing {} revisions", last - revision),
        None if end.source_revision > revision => {
            format!("is missing at least {} revisions", end.source_revision - revision)
        }
        None => "may be missing an unknown number of revisions".to_owned(),
    };
    let kept = end.source();
    let other = kept.other();
    pair.warn(&format!(
        "warning: the {kept} cluster {loss}; writes that the {other} cluster acknowledged after revision \
         {revision} were not replicated, so keep that cluster's data directories to recover those writes; \
         see `quorate docs migration if-a-lost-cluster-returns`"
    ));
}

fn ended(stored: &Pairing, keep: Side) -> Pairing {
    Pairing {
        epoch: stored.epoch + 1,
        is_closed: keep == Side::Old,
        source: keep.into(),
        phase: Phase::Ended.into(),
        refusal: None,
        ..stored.clone()
    }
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

const HAS_LATER_WRITES: &str = "is still running and has unreplicated writes or accepts writes \
     independently; use `quorate ctl follow switch` if replication is working. To discard that cluster's \
     writes instead, stop its members and run this command again";
const NO_FOLLOWER: &str = "no replicator is running; start one with `quorate ctl follow run`";
