//! The follower's work in each phase. A job that fails is repeated, and holds up no other.

use super::{Follower, HEARTBEAT};
use crate::Renewals;
use crate::error::{Error, Result};

use quorate_kv::follow::Side;

use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep, timeout};

impl Follower<'_> {
    /// `Following`: keeps the replica equal, and proves it.
    pub(crate) async fn follow(&self) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        self.pair.info(&format!("replicating from {source} to {replica}"));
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

        let keys = async || self.data().verify_all_if_due().await;
        Err(select! {
            error = self.replay() => error,
            error = self.repeat("fence", OFTEN, fence) => error,
            error = self.repeat("history", OFTEN, async || self.data().verify_and_compact().await) => error,
            error = self.repeat("users", SELDOM, users) => error,
            error = self.repeat("keys", SELDOM, keys) => error,
        })
    }

    /// `Preparing`: does all that takes long or may fail, while clients still write.
    pub(crate) async fn prepare(&self) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        self.pair.old.check_settled(&self.current()).await?;
        let checks = async {
            for cluster in [source, replica] {
                if !cluster.alarms().await?.is_empty() {
                    return Err(Error::Failed(format!(
                        "{cluster} has an active alarm; check `quorate ctl alarm list` and resolve the \
                         alarm before the cutover"
                    )));
                }
                self.pair.check_quota(source.side, cluster.side).await?;
            }
            source.forget_passwords();
            self.copy_users().await?;
            self.pair.compare_leases().await?;
            self.data().verify().await?;
            let caught_up = timeout(CATCH_UP_TIMEOUT, self.until_caught_up()).await;
            caught_up.map_err(|_| {
                Error::Failed(format!(
                    "timed out waiting for {replica} to catch up; check the replication lag with \
                     `quorate ctl follow status`"
                ))
            })??;
            // A lease that ran out in a frozen etcd could not be renewed any more.
            Renewals::default().renew(source).await
        };
        select! {
            error = self.replay() => Err(error),
            outcome = checks => outcome,
        }
    }

    /// `Draining`: stops the source, and proves that the replica has all of it. The new cluster is closed already.
    pub(crate) async fn drain(&self) -> Result<()> {
        let ((source, replica), old) = (self.source_and_replica(), &self.pair.old);
        let drain = async {
            match source.side {
                Side::Old => old.freeze(&self.current()).await?,
                Side::New => old.check_settled(&self.current()).await?,
            }
            let replay = self.data();
            replay.resume().await?;
            replay.catch_up().await?;
            // The last revisions may have needed leases that have ended since.
            replay.catch_up().await?;
            // Clients count from their last renewal at the source.
            Renewals::default().renew(old).await?;
            // In etcd 3.5, a second alarm replaces the first.
            let is_frozen = !old.is_open().await? && old.alarms().await?.len() <= 1;
            if !is_frozen || self.data().verify().await? != source.revision().await? {
                return Err(Error::Failed(
                    "cannot confirm that writes have stopped for the cutover; the cutover uses an alarm to \
                     block writes, so check whether an alarm was raised or disarmed on the old cluster, \
                     then retry"
                        .to_owned(),
                ));
            }
            self.data().check_users_unchanged().await
        };
        let drained = timeout(DRAIN_TIMEOUT, drain).await;
        drained.map_err(|_| {
            Error::Failed(format!(
                "the remaining writes were not replicated to {replica} within {DRAIN_TIMEOUT:?}; retry \
                 `quorate ctl follow switch`"
            ))
        })?
    }

    /// `Settling`: opens or closes the old cluster, however long it takes to reach it.
    pub(crate) async fn settle(&self) -> Result<()> {
        while let Err(error) = self.pair.old.settle(&self.current()).await {
            self.note("fence", Err(error))?;
            sleep(HEARTBEAT).await;
        }
        self.note("fence", Ok(()))
    }

    async fn copy_users(&self) -> Result<()> {
        self.data()
            .copy_users(self.pair.old.check_settled(&self.current()))
            .await
    }

    async fn replay(&self) -> Error {
        let replay = async || {
            self.pair.old.check_settled(&self.current()).await?;
            let replay = self.data();
            replay.resume().await?;
            // If the replica's last revisions were not the source's, going on from there would skip some.
            self.data().verify().await?;
            loop {
                replay.round().await?;
                self.note("replay", Ok(()))?;
            }
        };
        self.repeat("replay", HEARTBEAT, replay).await
    }

    async fn until_caught_up(&self) -> Result<()> {
        loop {
            let (begun, goal) = (Instant::now(), self.source_and_replica().0.revision().await?);
            while self.data().verify().await? < goal {
                sleep(crate::proxyless::relay::POLL).await;
            }
            if begun.elapsed() < MAX_LAG {
                return Ok(());
            }
        }
    }
}

const OFTEN: Duration = Duration::from_secs(1);
const SELDOM: Duration = Duration::from_secs(5);

/// A switch stops the writes only once the replica is less than this behind.
const MAX_LAG: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time without writes after which a switch is undone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
