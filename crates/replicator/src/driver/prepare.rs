//! Prepares a cutover or rollback. Everything that is slow or likely to fail happens here, while clients still write.

use super::{Driver, HEARTBEAT, Job};
use crate::{Error, Renewals, Result, preflight};
use quorate_migration::replicator::{Abort, Outcome, is_overridden};
use quorate_migration::requests::{Refusal, complete_abandonment};
use quorate_migration::{Side, throttle};
use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep};

impl Driver<'_> {
    pub(super) async fn prepare(&self) -> Result<Outcome> {
        let reports = self.push_directive().await;
        if is_overridden(&self.current(), &reports) {
            return Ok(Outcome::Reported(reports));
        }
        // The preflight check contacts the proxies itself, and this problem may concern one that was just abandoned.
        self.problems.clear(Job::Proxies);
        // The limit applies during the checks too, or the lag would outgrow the estimate that the operator accepted.
        let plan = throttle::plan(&self.current());
        self.update_takeover(|takeover| takeover.write_limit = plan.write_limit);

        select! {
            error = until_idle(|| self.pair.work_done()) => Err(error),
            error = Box::pin(self.replay(|| ())) => Err(error),
            outcome = Box::pin(self.check_and_catch_up()) => outcome,
        }
    }

    async fn check_and_catch_up(&self) -> Result<Outcome> {
        let (source, replica) = self.source_and_replica();
        let pairing = self.current();
        let takeover = pairing.takeover.as_ref().ok_or(Refusal::NoTakeover)?;
        if !takeover.to_abandon.is_empty() {
            return Ok(self.check_abandonment().await);
        }
        let (findings, probes) = tokio::join!(
            preflight::run(self.pair, &pairing, replica.side),
            self.probe_old_members()
        );
        match findings.abort() {
            Some(Abort::Unreachable(Side::Old)) => {
                return Err(self
                    .pair
                    .old
                    .unreachable("it has no quorum; start its members, and retry".to_owned()));
            }
            Some(reason) => return Ok(Outcome::Failed(reason)),
            None => self.connect_to_old_voters(takeover, &probes).await?,
        }
        self.data().verify().await?;
        source.forget_passwords();
        self.data().copy_users().await?;
        self.pair.compare_leases().await?;

        self.reduce_lag().await?;
        if source.side == Side::Old {
            self.pair.compare_key_counts().await?;
        }
        // Clients cannot renew their leases during the pause, and an expiry after the drain would make etcd diverge.
        Renewals::default().renew(&self.pair.old).await?;
        self.reduce_lag().await?;
        Ok(Outcome::Prepared)
    }

    /// Checks the request as if its proxies had been abandoned, and then asks them once more.
    async fn check_abandonment(&self) -> Outcome {
        let remaining = complete_abandonment(&self.current());
        let is_forced = remaining.takeover.as_ref().is_some_and(|it| it.is_forced);
        match preflight::run(self.pair, &remaining, self.source().other())
            .await
            .abort()
        {
            Some(Abort::Unreachable(Side::Old)) if is_forced => {}
            Some(reason) => return Outcome::Failed(reason),
            None => {}
        }
        Outcome::Reported(self.push_directive().await)
    }

    /// Waits until replication and verification are only a moment behind. Any backlog is acceptable while it shrinks.
    async fn reduce_lag(&self) -> Result<()> {
        let (source, _) = self.source_and_replica();
        let catch_up = async {
            let mut tolerance = PREFERRED_LAG;
            loop {
                let start = Instant::now();
                let goal = source.revision().await?;
                while self.data().verify().await? < goal {
                    sleep(POLL).await;
                }
                if start.elapsed() < tolerance {
                    return Ok(());
                }
                // Slow disks or links may never achieve the preferred lag.
                tolerance = MAX_LAG.min(tolerance * 5 / 4);
            }
        };
        select! {
            outcome = catch_up => outcome,
            error = self.throttle_until_stalled() => Err(error),
        }
    }

    async fn throttle_until_stalled(&self) -> Error {
        // A measurement that began before the first limit was published would lower that limit needlessly.
        sleep(2 * HEARTBEAT).await;
        let mut before = self.current();
        let mut smallest_lag = i64::MAX;
        let mut last_progress = Instant::now();
        while last_progress.elapsed() < STALL_TIMEOUT {
            sleep(PROGRESS_INTERVAL).await;
            // This loop has its own deadline.
            self.pair.old.note_progress();
            let now = self.current();
            let replicated = now.target_revision - before.target_revision;
            let written = now.source_revision - before.source_revision;
            // Throttling cannot help a replica that accepts nothing.
            let is_outpaced = replicated > 0 && written > replicated * 3 / 4;
            if is_outpaced
                && self.tighten_write_limit(replicated.unsigned_abs() / PROGRESS_INTERVAL.as_secs())
            {
                // The measurement starts over once a heartbeat has published the limit. Limits only fall, so this ends.
                sleep(2 * HEARTBEAT).await;
                smallest_lag = i64::MAX;
                last_progress = Instant::now();
            } else if now.lag() < smallest_lag {
                smallest_lag = now.lag();
                last_progress = Instant::now();
            }
            before = self.current();
        }
        let (_, replica) = self.source_and_replica();
        let remedy = before
            .problems
            .first()
            .map_or("reduce the write rate, and retry", String::as_str);
        Error::Failed(format!(
            "timed out waiting for {replica} to catch up: its revision lag of {} has not decreased for \
             {STALL_TIMEOUT:?}; {remedy}",
            before.lag()
        ))
    }

    /// Returns false if the source cannot throttle its clients any further.
    fn tighten_write_limit(&self, replication_rate: u64) -> bool {
        let can_throttle = self
            .current()
            .takeover
            .is_some_and(|it| it.write_limit != Some(0));
        if !can_throttle || self.source() == Side::Old {
            return false;
        }
        self.update_takeover(|it| it.write_limit = Some(throttle::tighten(it.write_limit, replication_rate)));
        true
    }
}

/// Returns once a counter has stopped changing. A fixed deadline would rule out large clusters.
async fn until_idle(work_done: impl Fn() -> u64) -> Error {
    let mut last_progress = Instant::now();
    while last_progress.elapsed() < IDLE_TIMEOUT {
        let before = work_done();
        sleep(PROGRESS_INTERVAL).await;
        if work_done() != before {
            last_progress = Instant::now();
        }
    }
    Error::Failed(format!(
        "comparing the keys, users and leases has made no progress for {IDLE_TIMEOUT:?}; check the disks and \
         logs of etcd and of Quorate's leader, and retry"
    ))
}

const POLL: Duration = Duration::from_millis(20);
/// Clients are paused only when the replica is less than this far behind.
const MAX_LAG: Duration = Duration::from_secs(1);
const PREFERRED_LAG: Duration = Duration::from_millis(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough to verify the checksum of a large snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_deadline_counts_from_the_last_progress() {
        for busy in [Duration::ZERO, 10 * IDLE_TIMEOUT] {
            let start = Instant::now();
            until_idle(|| start.elapsed().min(busy).as_secs()).await;
            assert!(start.elapsed().abs_diff(busy + IDLE_TIMEOUT) <= PROGRESS_INTERVAL);
        }
    }
}
