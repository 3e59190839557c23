//! The follower's work in each phase. A job that fails is repeated, and holds up no other.

use super::follower::{Follower, HEARTBEAT};
use super::leases::Renewals;
use super::problem::{Problem, Result, log, transient, unix_time};
use super::replay::Replay;
use quorate_kv::follow::Side;
use quorate_kv::{Command, Revision};
use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep, timeout};

impl Follower<'_> {
    /// `Following`: keeps the target equal, and proves it.
    pub(super) async fn follow(&self) -> Result<()> {
        let (source, target) = self.source_and_target();
        log(&format!("replicating from {source} to {target}"));
        let fence = async || self.pair.old.check_settled(&self.current()).await;
        let mut failures = 0;
        let users = async || {
            // Each attempt can read a whole snapshot.
            sleep(SELDOM * failures.min(60)).await;
            let outcome = self.copy_users().await;
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            outcome
        };
        // They may have differed before this phase began.
        let mut are_leases_due = true;
        let keys = async || self.compare_all_if_due(&mut are_leases_due).await;
        Err(select! {
            problem = self.replay() => problem,
            problem = self.repeat("fence", OFTEN, fence) => problem,
            problem = self.repeat("history", OFTEN, async || self.compare_and_compact().await) => problem,
            problem = self.repeat("users", SELDOM, users) => problem,
            problem = self.repeat("keys", SELDOM, keys) => problem,
        })
    }

    /// `Preparing`: does all that takes long or may fail, while clients still write.
    pub(super) async fn prepare(&self) -> Result<()> {
        let (source, target) = self.source_and_target();
        self.pair.old.check_settled(&self.current()).await?;
        let checks = async {
            for cluster in [source, target] {
                if !cluster.alarms().await?.is_empty() {
                    return Err(transient!(
                        "{cluster} has an active alarm; check `quorate ctl alarm list` and resolve the \
                         alarm before the cutover"
                    ));
                }
                self.pair.check_quota(source.side, cluster.side).await?;
            }
            source.forget_passwords();
            self.copy_users().await?;
            self.pair.compare_leases().await?;
            self.compare().await?;
            let caught_up = timeout(CATCH_UP_TIMEOUT, self.until_caught_up()).await;
            caught_up.map_err(|_| {
                transient!(
                    "timed out waiting for {target} to catch up; check the replication lag with \
                     `quorate ctl follow status`"
                )
            })??;
            // A lease that ran out in a frozen etcd could not be renewed any more.
            Renewals::default().renew(source).await
        };
        select! {
            problem = self.replay() => Err(problem),
            outcome = checks => outcome,
        }
    }

    /// `Draining`: stops the source, and proves that the target has all of it. The new cluster is closed already.
    pub(super) async fn drain(&self) -> Result<()> {
        let ((source, target), old) = (self.source_and_target(), &self.pair.old);
        let drain = async {
            match source.side {
                Side::Old => old.freeze(&self.current()).await?,
                Side::New => old.check_settled(&self.current()).await?,
            }
            let mut replay = Replay::begin(self).await?;
            replay.catch_up().await?;
            // The last revisions may have needed leases that have ended since.
            replay.catch_up().await?;
            // Clients count from their last renewal at the source.
            Renewals::default().renew(old).await?;
            // In etcd 3.5, a second alarm replaces the first.
            let is_frozen = !old.is_open().await? && old.alarms().await?.len() <= 1;
            if !is_frozen || self.compare().await? != source.revision().await? {
                return Err(transient!(
                    "cannot confirm that writes have stopped for the cutover; the cutover uses an alarm to \
                     block writes, so check whether an alarm was raised or disarmed on the old cluster, \
                     then retry"
                ));
            }
            match Some(source.users().await?) == *source.known_users.borrow() {
                true => Ok(()),
                false => Err(transient!(
                    "users or roles were modified during the cutover; retry `quorate ctl follow switch`"
                )),
            }
        };
        let drained = timeout(DRAIN_TIMEOUT, drain).await;
        drained.map_err(|_| {
            transient!(
                "the remaining writes were not replicated to {target} within {DRAIN_TIMEOUT:?}; retry \
                 `quorate ctl follow switch`"
            )
        })?
    }

    /// `Settling`: opens or closes the old cluster, however long it takes to reach it.
    pub(super) async fn settle(&self) -> Result<()> {
        while let Err(problem) = self.pair.old.settle(&self.current()).await {
            self.note("fence", Err(problem))?;
            sleep(HEARTBEAT).await;
        }
        self.note("fence", Ok(()))
    }

    /// Applies commands that make no revision to the target.
    pub(super) async fn apply(&self, commands: &[Command]) -> Result<()> {
        let (_, target) = self.source_and_target();
        target.apply(self.epoch(), None, commands).await.map(drop)
    }

    async fn replay(&self) -> Problem {
        let replay = async || {
            self.pair.old.check_settled(&self.current()).await?;
            let mut replay = Replay::begin(self).await?;
            // If the target's last revisions were not the source's, going on from there would skip some.
            self.compare().await?;
            loop {
                replay.round().await?;
                self.note("replay", Ok(()))?;
            }
        };
        self.repeat("replay", HEARTBEAT, replay).await
    }

    async fn until_caught_up(&self) -> Result<()> {
        loop {
            let (begun, goal) = (Instant::now(), self.source_and_target().0.revision().await?);
            while self.compare().await? < goal {
                sleep(super::relay::POLL).await;
            }
            if begun.elapsed() < MAX_LAG {
                return Ok(());
            }
        }
    }

    /// Proves that the clusters are equal at the target's revision, and returns it.
    async fn compare(&self) -> Result<i64> {
        let (kept, known) = (&mut *self.comparing.lock().await, self.current());
        let by_history = self
            .pair
            .compare_history(self.source(), known.equal_revision, kept);
        let (equal, since) = match by_history.await?.zip(known.equal_since) {
            Some(unbroken) => unbroken,
            None => (self.pair.compare_keys(self.source()).await?.0, unix_time()),
        };
        let mut pairing = self.pairing.borrow_mut();
        (pairing.equal_revision, pairing.equal_since) = (equal, Some(since));
        Ok(equal)
    }

    async fn compare_and_compact(&self) -> Result<()> {
        let (source, target) = self.source_and_target();
        let revision = Revision(self.compare().await?.min(source.oldest_revision().await?));
        match revision.0 > target.oldest_revision().await? {
            true => self.apply(&[Command::Compact { revision }]).await,
            false => Ok(()),
        }
    }

    /// Finds what has changed without a revision, as by a damaged disk. The leases stay due while they differ.
    async fn compare_all_if_due(&self, are_leases_due: &mut bool) -> Result<()> {
        if unix_time().abs_diff(self.current().compared_at) >= COMPARE_EVERY_SECS {
            let (revision, keys) = self.pair.compare_keys(self.source()).await?;
            log(&format!(
                "verified that all {keys} keys match in both clusters at revision {revision}"
            ));
            self.pairing.borrow_mut().compared_at = unix_time();
            self.source_and_target().0.forget_passwords();
            *are_leases_due = true;
        }
        if *are_leases_due {
            self.pair.compare_leases().await?;
            *are_leases_due = false;
        }
        Ok(())
    }

    async fn copy_users(&self) -> Result<()> {
        let (source, target) = self.source_and_target();
        let wanted = source.users_with_passwords(self.pair.hashes).await?;
        let found = target.users_with_passwords(self.pair.hashes).await?;
        // The target may have been opened by force while the snapshots were read.
        self.pair.old.check_settled(&self.current()).await?;
        wanted.check_names()?;
        let mut goal = match target.is_etcd().await? {
            true => wanted.closed(self.current().new_id),
            false => wanted.clone(),
        };
        if found.revision.is_none() {
            if wanted.is_enabled && !found.opened().is_enabled {
                return Err(transient!(
                    "cannot replicate users to etcd 3.4, which cannot import password hashes; disable \
                     authentication on the new cluster, or upgrade etcd"
                ));
            }
            // This does not block the way back. `switch` prints it.
            goal.hashes.retain(|_, hash| !hash.is_empty());
            let names = found.other_passwords(&goal);
            let problem = transient!(
                "cannot replicate passwords to etcd 3.4, which cannot import password hashes; after a \
                 rollback to etcd, reset the passwords of users {names:?}"
            );
            self.note("passwords", if names.is_empty() { Ok(()) } else { Err(problem) })?;
            goal.hashes.clear();
        } else {
            self.note("passwords", Ok(()))?;
        }
        let changes = found.changes(&goal);
        if changes.is_empty() {
            return Ok(());
        }
        log(&format!(
            "replicating {} user and role changes to {target}",
            changes.len()
        ));
        self.apply(&changes).await?;
        let changed = target.users_with_passwords(self.pair.hashes).await?;
        match changed.changes(&goal).first() {
            Some(change) => Err(transient!(
                "the replicated user or role change {change:?} had no effect on {target}; delete the \
                 affected user or role from that cluster"
            )),
            None => Ok(()),
        }
    }
}

const OFTEN: Duration = Duration::from_secs(1);
const SELDOM: Duration = Duration::from_secs(5);
const COMPARE_EVERY_SECS: u64 = 600;
/// A switch stops the writes only once the target is less than this behind.
const MAX_LAG: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time without writes after which a switch is undone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
