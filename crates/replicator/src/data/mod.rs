//! The data plane: replicates and verifies revisions, leases and users in one direction.
//!
//! The clusters count as equal once all keys have been compared, and for as long as `replay` has verified every revision
//! since. Revisions that it skips, such as those that `load` takes from a snapshot, require another full comparison.

mod compare;
pub(crate) mod etcd;
mod events;
pub(crate) mod leases;
pub(crate) mod load;
pub(crate) mod nesting;
pub(crate) mod replay;
mod revision;
mod schedule;
pub(crate) mod snapshot;
pub(crate) mod users;

use crate::{Cluster, Error, Pair, Result, unix_time};
use quorate_kv::follow::{Pairing, Side};
use quorate_kv::{Command, Revision};
use replay::Replay;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::sleep;
use users::LastMatch;

/// Replication in one direction. Its futures may be dropped at any point, and it keeps its watches between calls.
pub(crate) struct Replication<'a> {
    pair: &'a Pair,
    pub(crate) source: Side,
    pub(crate) progress: Rc<RefCell<Progress>>,
    replay: Mutex<Option<Replay<'a>>>,
    /// The number of consecutive rounds that failed without replicating anything.
    failed_rounds: Cell<u32>,
    /// True while the replica may be incomplete. The other jobs leave it alone then.
    is_loading: Cell<bool>,
    /// Held during a full comparison.
    comparing: Mutex<()>,
    /// True if the clusters have diverged, until their keys are found equal again.
    is_diverged: Cell<bool>,
    are_leases_due: Cell<bool>,
    users_matched: Cell<Option<LastMatch>>,
}

/// The state that the data plane shares with the driver, which sets the epoch and publishes the rest.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    /// The epoch in whose name the replica is written.
    pub(crate) epoch: u64,
    pub(crate) replica_revision: i64,
    pub(crate) equal_revision: i64,
    pub(crate) equal_since: Option<i64>,
    pub(crate) compared_at: i64,
    /// The number of revisions written to the replica.
    pub(crate) applied: u64,
    /// The time that writing them took.
    pub(crate) busy: Duration,
    /// A problem that does not block a cutover or rollback.
    pub(crate) warning: Option<String>,
    /// The number of calls of [`Self::skip_to`].
    pub(crate) skips: u64,
}

impl Progress {
    /// Records that the replica has reached a revision whose history is not verified.
    fn skip_to(&mut self, revision: i64) {
        self.replica_revision = revision;
        self.equal_revision = revision;
        self.equal_since = None;
        self.skips += 1;
    }
}

impl<'a> Replication<'a> {
    pub(crate) fn new(pair: &'a Pair, pairing: &Pairing) -> Replication<'a> {
        let progress = Progress {
            epoch: pairing.epoch,
            replica_revision: pairing.target_revision,
            equal_revision: pairing.equal_revision,
            equal_since: pairing.equal_since,
            compared_at: pairing.compared_at,
            ..Progress::default()
        };
        Replication {
            pair,
            source: pairing.source(),
            progress: Rc::new(RefCell::new(progress)),
            replay: Mutex::default(),
            failed_rounds: Cell::default(),
            is_loading: Cell::new(pairing.is_incomplete() && pairing.source() == Side::Old),
            comparing: Mutex::default(),
            is_diverged: Cell::new(pairing.takeover.as_ref().is_some_and(|it| it.is_diverged)),
            users_matched: Cell::default(),
            are_leases_due: Cell::new(true),
        }
    }

    /// Checks that replication can continue from the replica's revision, after loading a snapshot if necessary.
    pub(crate) async fn resume(&self) -> Result<()> {
        if self.source == Side::Old {
            sleep(schedule::watch_pause(self.failed_rounds.get())).await;
        }
        self.with_replay(async |_| Ok(())).await
    }

    /// Catches up, and then replicates for about a second.
    pub(crate) async fn round(&self) -> Result<()> {
        let applied = self.progress.borrow().applied;
        let outcome = self.with_replay(Replay::round).await;
        let is_stuck = outcome.is_err() && self.progress.borrow().applied == applied;
        self.failed_rounds
            .update(|count| if is_stuck { count + 1 } else { 0 });
        outcome
    }

    /// Brings the replica to the source's current revision and leases. It never retries a write.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        self.with_replay(Replay::catch_up).await
    }

    /// Returns the revision up to which the clusters are known to be equal. [`Self::round`] and [`Self::catch_up`]
    /// advance it.
    pub(crate) async fn verify(&self) -> Result<i64> {
        self.equal_revision().await?.ok_or_else(|| {
            Error::Failed(
                "the new cluster is still loading a snapshot; retry when it has caught up".to_owned(),
            )
        })
    }

    /// Repeats the source's compactions at the replica, as far as its history is verified.
    pub(crate) async fn verify_and_compact(&self) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let Some(equal) = self.equal_revision().await? else {
            return Ok(());
        };
        let revision = Revision(equal.min(source.oldest_revision().await?));
        if revision.0 > replica.oldest_revision().await? {
            replica
                .apply(self.epoch(), None, &[Command::Compact { revision }])
                .await?;
        }
        Ok(())
    }

    /// Finds changes that have no revision, such as disk corruption. The leases stay due while they differ.
    pub(crate) async fn verify_all_if_due(&self) -> Result<()> {
        self.compare_keys_if(|progress| unix_time().abs_diff(progress.compared_at) >= COMPARE_EVERY_SECS)
            .await?;
        if self.are_leases_due.get() && !self.is_loading.get() {
            if self.loads_snapshots() {
                self.correct_ttls().await?;
            } else {
                self.pair.compare_leases().await?;
            }
            self.are_leases_due.set(false);
        }
        Ok(())
    }

    async fn with_replay(&self, work: impl AsyncFnOnce(&mut Replay<'a>) -> Result<()>) -> Result<()> {
        let kept = &mut *self.replay.lock().await;
        let outcome = match Box::pin(self.open_replay(kept)).await {
            Ok(replay) => work(replay).await,
            Err(error) => Err(error),
        };
        if outcome.is_err() {
            *kept = None;
        }
        outcome
    }

    async fn open_replay<'k>(&self, kept: &'k mut Option<Replay<'a>>) -> Result<&'k mut Replay<'a>> {
        kept.take_if(|replay| !replay.is_usable());
        if self.loads_snapshots() {
            self.load_if_needed(kept).await?;
        }
        if let Some(replay) = kept {
            return Ok(replay);
        }
        let (source, replica) = self.source_and_replica();
        let replay = Replay::begin(source, replica, Rc::clone(&self.progress)).await?;
        // After a load, the comparison runs concurrently. Waiting for it would build up the next backlog.
        if !self.loads_snapshots() {
            self.verify().await?;
        }
        Ok(kept.insert(replay))
    }

    /// Returns `None` if a load prevents the full comparison.
    async fn equal_revision(&self) -> Result<Option<i64>> {
        self.compare_keys_if(|progress| progress.equal_since.is_none())
            .await?;
        let progress = self.progress.borrow();
        Ok(progress.equal_since.map(|_| progress.equal_revision))
    }

    async fn compare_keys_if(&self, is_due: impl Fn(&Progress) -> bool) -> Result<()> {
        let is_needed = || !self.is_loading.get() && is_due(&self.progress.borrow());
        while is_needed() {
            let _comparing = self.comparing.lock().await;
            // Another job may have compared the keys while this one waited.
            if !is_needed() {
                break;
            }
            let skips = self.progress.borrow().skips;
            let compared = self.pair.compare_keys(self.source).await;
            // The comparison says nothing about revisions that were skipped meanwhile.
            if skips != self.progress.borrow().skips {
                continue;
            }
            let (revision, keys) = compared?;
            tracing::info!("verified that all {keys} keys match in both clusters at revision {revision}");
            let mut progress = self.progress.borrow_mut();
            progress.compared_at = unix_time();
            progress.equal_since.get_or_insert_with(unix_time);
            self.are_leases_due.set(true);
        }
        Ok(())
    }

    fn loads_snapshots(&self) -> bool {
        self.source == Side::Old
    }

    fn epoch(&self) -> u64 {
        self.progress.borrow().epoch
    }

    fn source_and_replica(&self) -> (&'a Cluster, &'a Cluster) {
        self.pair.source_and_replica(self.source)
    }
}

const COMPARE_EVERY_SECS: u64 = 600;
