//! The data plane: replicates and verifies revisions, leases and users in one direction. It knows nothing of phases.

mod compare;
pub(crate) mod etcd;
mod events;
pub(crate) mod leases;
pub(crate) mod replay;
mod revision;
pub(crate) mod users;

use crate::{Cluster, Error, Pair, Result, unix_time};
use events::Events;
use quorate_kv::follow::{Pairing, Side};
use quorate_kv::{Command, Revision};
use replay::Replay;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Replication in one direction. It keeps its watches from one call to the next.
pub(crate) struct Replication<'a> {
    pair: &'a Pair,
    pub(crate) source: Side,
    /// The new cluster's ID, if an etcd replica is fenced by suspending its users.
    fence_owner: Option<u64>,
    pub(crate) progress: Rc<RefCell<Progress>>,
    replay: Mutex<Option<Replay<'a>>>,
    comparing: Mutex<Option<(Events<'a>, Events<'a>)>>,
    are_leases_due: Cell<bool>,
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
            fence_owner: pairing.takeover.is_none().then_some(pairing.new_id),
            progress: Rc::new(RefCell::new(progress)),
            replay: Mutex::default(),
            comparing: Mutex::default(),
            are_leases_due: Cell::new(true),
        }
    }

    /// Checks that replication can continue from the replica's revision.
    pub(crate) async fn resume(&self) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        replay::resumable_revision(source, replica).await?;
        // If the replica's last revisions were not the source's, continuing from there would skip some.
        self.verify().await.map(drop)
    }

    /// Catches up, and then replicates for a moment.
    pub(crate) async fn round(&self) -> Result<()> {
        self.with_replay(Replay::round).await
    }

    /// Brings the replica to the source's current revision and leases.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        self.with_replay(Replay::catch_up).await?;
        // The last revisions may have needed leases that have ended since.
        self.with_replay(Replay::catch_up).await
    }

    /// Checks that the source still has the users that were copied last.
    pub(crate) async fn check_users_unchanged(&self) -> Result<()> {
        let (source, _) = self.source_and_replica();
        if Some(source.users().await?) == *source.known_users.borrow() {
            return Ok(());
        }
        Err(Error::Failed(
            "users or roles were modified during the cutover; retry the command".to_owned(),
        ))
    }

    async fn with_replay(&self, work: impl AsyncFnOnce(&mut Replay<'a>) -> Result<()>) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let mut kept = self.replay.lock().await;
        let mut replay = match kept.take() {
            Some(replay) => replay,
            None => Replay::begin(source, replica, Rc::clone(&self.progress)).await?,
        };
        work(&mut replay).await?;
        *kept = Some(replay);
        Ok(())
    }

    async fn apply(&self, commands: &[Command]) -> Result<()> {
        let (_, replica) = self.source_and_replica();
        replica
            .apply(self.current().epoch, None, commands)
            .await
            .map(drop)
    }

    fn current(&self) -> Progress {
        self.progress.borrow().clone()
    }

    fn source_and_replica(&self) -> (&'a Cluster, &'a Cluster) {
        self.pair.source_and_replica(self.source)
    }

    /// Proves that the clusters are equal at the replica's revision, and returns it.
    pub(crate) async fn verify(&self) -> Result<i64> {
        let (kept, known) = (&mut *self.comparing.lock().await, self.current());
        let by_history = self.pair.compare_history(self.source, known.equal_revision, kept);
        let (equal, since) = match by_history.await?.zip(known.equal_since) {
            Some(unbroken) => unbroken,
            None => (self.pair.compare_keys(self.source).await?.0, unix_time()),
        };
        let mut pairing = self.progress.borrow_mut();
        (pairing.equal_revision, pairing.equal_since) = (equal, Some(since));
        Ok(equal)
    }

    pub(crate) async fn verify_and_compact(&self) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let revision = Revision(self.verify().await?.min(source.oldest_revision().await?));
        match revision.0 > replica.oldest_revision().await? {
            true => self.apply(&[Command::Compact { revision }]).await,
            false => Ok(()),
        }
    }

    /// Finds what has changed without a revision, as by a damaged disk. The leases stay due while they differ.
    pub(crate) async fn verify_all_if_due(&self) -> Result<()> {
        if unix_time().abs_diff(self.current().compared_at) >= COMPARE_EVERY_SECS {
            let (revision, keys) = self.pair.compare_keys(self.source).await?;
            self.pair.info(&format!(
                "verified that all {keys} keys match in both clusters at revision {revision}"
            ));
            self.progress.borrow_mut().compared_at = unix_time();
            self.source_and_replica().0.forget_passwords();
            self.are_leases_due.set(true);
        }
        if self.are_leases_due.get() {
            self.pair.compare_leases().await?;
            self.are_leases_due.set(false);
        }
        Ok(())
    }

    pub(crate) async fn copy_users(&self, check_fence: impl Future<Output = Result<()>>) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let wanted = source.users_with_passwords().await?;
        let found = replica.users_with_passwords().await?;
        // The replica may have been opened by force while the snapshots were read.
        check_fence.await?;
        wanted.check_names()?;
        let mut goal = match self.fence_owner {
            Some(id) if replica.is_etcd().await? => wanted.closed(id),
            Some(_) | None => wanted.clone(),
        };
        if found.revision.is_none() {
            if wanted.is_enabled && !found.opened().is_enabled {
                return Err(Error::Failed(
                    "cannot replicate users to etcd 3.4, which cannot import password hashes; disable \
                     authentication on the new cluster, or upgrade etcd"
                        .to_owned(),
                ));
            }
            // This does not block the way back. `switch` prints it.
            goal.hashes.retain(|_, hash| !hash.is_empty());
            let names = found.other_passwords(&goal);
            let error = Error::Failed(format!(
                "cannot replicate passwords to etcd 3.4, which cannot import password hashes; after a \
                 rollback to etcd, reset the passwords of users {names:?}"
            ));
            self.progress.borrow_mut().warning = (!names.is_empty()).then(|| error.to_string());
            goal.hashes.clear();
        } else {
            self.progress.borrow_mut().warning = None;
        }
        let changes = found.changes(&goal);
        if changes.is_empty() {
            return Ok(());
        }
        self.pair.info(&format!(
            "replicating {} user and role changes to {replica}",
            changes.len()
        ));
        self.apply(&changes).await?;
        let changed = replica.users_with_passwords().await?;
        match changed.changes(&goal).first() {
            Some(change) => Err(Error::Failed(format!(
                "the replicated user or role change {change:?} had no effect on {replica}; delete the \
                 affected user or role from that cluster"
            ))),
            None => Ok(()),
        }
    }
}

const COMPARE_EVERY_SECS: u64 = 600;
