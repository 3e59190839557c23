//! Ends a migration without proxies after one of its clusters has failed.

use super::fence::has_partner;
use crate::driver::Replicator;
use crate::{Error, Pair, Result};
use quorate_migration::{Pairing, Phase, Side};

/// Makes one cluster writable after an attempt to fence the other. Returns the message to print.
///
/// # Errors
/// If the kept cluster is unreachable, or the other one is running and has writes that would be lost.
pub async fn force_end(pair: &Pair, keep: Side) -> Result<String> {
    let mut stored = match pair.proxyless_pairing().await {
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
        check_other_cluster(pair, &stored, keep, newest - revision).await?;
        let is_replicating = matches!(stored.phase(), Phase::Following | Phase::Preparing);
        if is_replicating && stored.source() != keep && !was_open {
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

/// Refuses to give up a running cluster that has writes of its own. It is `lead` revisions ahead of the kept one.
async fn check_other_cluster(pair: &Pair, stored: &Pairing, keep: Side, lead: i64) -> Result<()> {
    let (kept, other) = pair.source_and_replica(keep);
    // A writable replica, or a source without a replica, has its own history regardless of its revision.
    let is_other_replica = stored.source() == keep;
    let is_alone = if stored.is_active() {
        is_other_replica
    } else {
        !is_other_replica
    };
    if lead > 0 || (is_alone && other.is_open().await?) {
        return Err(Error::Configuration(format!("{other} {HAS_LATER_WRITES}")));
    } else if kept.is_open().await? && other.is_open().await.unwrap_or(false) {
        pair.warn(&format!(
            "{other} is also writable and may have writes that are missing from the cluster you are \
                 keeping"
        ));
    }
    Ok(())
}

/// Fences a source that still accepts writes, and returns the pairing that this has stored. If the replica then lacks a
/// write, it reopens the source and fails. Only a comparison after the fence can show that nothing is missing.
///
/// To a replicator this is the cutover of another one, which it undoes if this process dies.
async fn fence_source_if_copied(pair: &Pair, stored: Pairing) -> Result<Pairing> {
    let (source, replica) = pair.source_and_replica(stored.source());
    let fenced = Pairing {
        epoch: stored.epoch + 1,
        is_closed: true,
        phase: Phase::Draining.into(),
        follower: Replicator::new(pair).id,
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

/// Says which writes a forced end gives up by unfencing a replica at `revision`. `final_revision` is that of the other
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
         see `quorate docs ctl-follow if-a-lost-cluster-returns`"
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

const HAS_LATER_WRITES: &str = "is still running and has unreplicated writes or accepts writes \
     independently; use `quorate ctl follow switch` if replication is working. To discard that cluster's \
     writes instead, stop its members and run this command again";
