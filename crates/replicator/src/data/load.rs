//! Loads the old cluster's snapshot into the new one: at first, for a large backlog, and after a compaction.

use super::Replication;
use super::replay::{Replay, resumable_revision};
use super::schedule::{Backlog, CatchUp, MAX_BACKLOG, Schedule};
use super::snapshot::Snapshot;
use crate::cluster::MAX_COMMANDS;
use crate::{Error, Result};
use quorate_kv::Revision;
use quorate_kv::follow::{FollowEntry, Pairing, Phase, Side};
use quorate_kv::load::{Grants, LoadEntry, LoadLimits, LoadPosition, LoadStep, plan};
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// The state that outlives attempts and epochs.
#[derive(Default)]
pub(crate) struct Loader {
    schedule: Schedule,
    /// The snapshot of an interrupted load. With it, the load can finish even if the old cluster is lost.
    snapshot: Option<Arc<dyn Snapshot>>,
    last_error: Option<Error>,
}

#[derive(Debug, thiserror::Error)]
enum PlanError {
    #[error(transparent)]
    Invalid(#[from] quorate_kv::Error),
    #[error("cannot read the downloaded snapshot: {0}")]
    Read(#[from] io::Error),
    #[error("the load was canceled")]
    Canceled,
}

impl<'a> Replication<'a> {
    /// Loads snapshots until a watch can take over. The watches of `replay` are closed before a load.
    pub(super) async fn load_if_needed(&self, replay: &mut Option<Replay<'a>>) -> Result<()> {
        let loader = &mut *self.pair.loader.lock().await;
        loop {
            let pairing = self.pair.new.pairing().await?;
            self.is_loading.set(pairing.is_incomplete());
            // In these phases the replica is complete, and refuses loads.
            if matches!(pairing.phase(), Phase::Preparing | Phase::Draining) {
                loader.snapshot = None;
                return Ok(());
            }
            if self.is_diverged.get() && !pairing.is_incomplete() {
                // A load only appends, so it would mix two histories.
                resumable_revision(&self.pair.old, &self.pair.new).await?;
                self.verify().await?;
                self.is_diverged.set(false);
            }
            let backlog = if pairing.is_incomplete() || loader.snapshot.is_some() {
                Backlog::Unwatchable
            } else {
                self.backlog(replay.as_ref()).await?
            };
            let started = Instant::now();
            match loader.schedule.decide(backlog, started) {
                CatchUp::Watch => return Ok(()),
                CatchUp::Wait if loader.snapshot.is_none() => {
                    return Err(loader
                        .last_error
                        .clone()
                        .unwrap_or_else(|| Error::Failed(OUTPACED.to_owned())));
                }
                CatchUp::Wait | CatchUp::Snapshot => {}
            }
            if loader.snapshot.is_none() {
                // This also keeps an outage of the old cluster from prolonging the backoff.
                self.pair.check_quota().await?;
                // This future may be dropped during the download, which must count as a failed attempt.
                loader.schedule.begin(started);
                loader.last_error = Some(Error::Failed(INTERRUPTED.to_owned()));
            }

            *replay = None;
            let outcome = self.load(&pairing, &mut loader.snapshot).await;
            if matches!(
                outcome,
                Err(Error::Stale | Error::Unreachable { side: Side::New, .. })
            ) {
                return outcome;
            }
            loader.snapshot = None;
            loader
                .schedule
                .record(outcome.is_ok().then_some(backlog), started, Instant::now());
            loader.last_error = outcome.clone().err();
            outcome?;
        }
    }

    /// Gives the replica's leases the TTLs that they have at the source. Only a load can do that without deleting keys.
    pub(super) async fn correct_ttls(&self) -> Result<()> {
        for mismatches in self.pair.ttl_mismatches().await?.chunks(MAX_COMMANDS) {
            // The lock keeps the replica at its revision. If a lease has ended meanwhile, the replay revokes it again.
            let _replay = self.replay.lock().await;
            let (ids, ttl_secs) = mismatches.iter().map(|lease| (lease.id.0, lease.old_ttl)).unzip();
            let load = LoadEntry {
                from: LoadPosition::of(Revision(self.pair.new.revision().await?), None),
                step: Some(LoadStep::Grant(Grants { ids, ttl_secs })),
                ..LoadEntry::default()
            };
            self.propose_load(load).await?;
        }
        Ok(())
    }

    /// A replica with an alarm refuses loads, so a download would only burden the source.
    async fn check_no_alarm(&self) -> Result<()> {
        if self.pair.new.alarms().await?.is_empty() {
            return Ok(());
        }
        Err(Error::Failed(ALARM.to_owned()))
    }

    async fn backlog(&self, replay: Option<&Replay<'a>>) -> Result<Backlog> {
        let (source, replica) = self.source_and_replica();
        let revision = replica.revision().await?;
        // An open watch may already have received the compacted revisions. Otherwise it fails.
        if replay.is_none() && revision < source.oldest_revision().await? {
            return Ok(Backlog::Unwatchable);
        }
        let mut changes = source.revision().await? - revision;
        // One revision can delete any number of keys. An open watch has received them without a scan of the history.
        if replay.is_none() && (1..=MAX_BACKLOG).contains(&changes) {
            changes += self.pair.estimate_deleted_keys(MAX_BACKLOG).await?;
        }
        Ok(Backlog::Changes(changes))
    }

    async fn load(&self, pairing: &Pairing, kept: &mut Option<Arc<dyn Snapshot>>) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let snapshot = match kept {
            Some(snapshot) => snapshot,
            None => {
                self.check_no_alarm().await?;
                tracing::info!("downloading a snapshot of {source}");
                kept.insert(
                    self.pair
                        .fetch_snapshot(source, |store, stream| store.download(stream))
                        .await?,
                )
            }
        };
        let revision = replica.revision().await?;
        self.is_loading.set(true);
        self.progress.borrow_mut().skip_to(revision);
        // The users come first, so that the keys are never readable without their permissions.
        if pairing.load().is_some_and(|state| state.is_first) {
            self.load_users(snapshot.head()).await?;
        }
        let from = LoadPosition::of(Revision(revision), pairing.load());
        self.propose_entries(Arc::clone(snapshot), from).await?;
        tracing::info!(
            "loaded a snapshot of {source} at revision {}",
            snapshot.head().revision
        );
        Ok(())
    }

    /// Proposes one entry at a time, while another thread prepares the next. That thread stops when this is dropped.
    async fn propose_entries(&self, snapshot: Arc<dyn Snapshot>, from: LoadPosition) -> Result<()> {
        let (sender, mut entries) = mpsc::channel(1);
        let planner = spawn_blocking(move || plan_entries(&*snapshot, from, &sender));
        while let Some(load) = entries.recv().await {
            let revision = self.propose_load(load).await?;
            self.progress.borrow_mut().skip_to(revision);
        }
        let planned = planner
            .await
            .unwrap_or_else(|error| Err(PlanError::Read(error.into())));
        planned.map_err(|error| Error::Failed(error.to_string()))
    }

    async fn propose_load(&self, load: LoadEntry) -> Result<i64> {
        let entry = FollowEntry {
            epoch: self.epoch(),
            load: Some(load),
            ..FollowEntry::default()
        };
        self.pair.new.propose(&entry).await
    }
}

fn plan_entries(
    snapshot: &dyn Snapshot,
    from: LoadPosition,
    entries: &mpsc::Sender<LoadEntry>,
) -> Result<(), PlanError> {
    let unless_canceled = |version: io::Result<_>| {
        if entries.is_closed() {
            return Err(PlanError::Canceled);
        }
        Ok(version?)
    };
    let versions = || Ok(snapshot.versions()?.map(unless_canceled));
    let mut send = |entry| entries.blocking_send(entry).map_err(|_| PlanError::Canceled);
    plan(snapshot.head(), versions, from, LoadLimits::default(), &mut send)
}

const ALARM: &str = "cannot load a snapshot while the new cluster has an alarm; run `quorate status` to see \
     its cause and remedy";
const INTERRUPTED: &str = "the download of the old cluster's snapshot was interrupted, and will be retried";
const OUTPACED: &str = "the old cluster compacted its history before the new cluster caught up, so another \
     snapshot will be loaded; if this persists, configure compaction to retain more history";
