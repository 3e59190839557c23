//! The follower's way through the phases.
//!
//! - Each step is a compare-and-swap of the pairing that raises its epoch, so of two followers only one succeeds.
//! - A follower acts only while its heartbeats succeed. Another takes over once they have stopped for longer.
//! - The step from `Draining` to `Settling` decides a switch. One that is interrupted before it is undone, and one that is
//!   interrupted after it is finished.

mod tasks;

use crate::Renewals;
use crate::cluster::Cluster;
use crate::data::Replication;
use crate::error::{Error, Result};
use crate::pair::Pair;
use quorate_kv::follow::{Pairing, Phase, Side};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) struct Follower<'a> {
    pub(crate) pair: &'a Pair,
    pub(crate) id: u64,
    /// The pairing that the next heartbeat stores.
    pub(crate) pairing: RefCell<Pairing>,
    /// The last error of each job that is failing.
    problems: RefCell<BTreeMap<&'static str, String>>,
    /// The watches of the comparison, which one job at a time advances.
    data: RefCell<Rc<Replication<'a>>>,
}

impl<'a> Follower<'a> {
    pub(crate) fn new(pair: &'a Pair) -> Follower<'a> {
        Follower {
            pair,
            id: RandomState::new().hash_one(0),
            pairing: RefCell::default(),
            problems: RefCell::default(),
            data: RefCell::new(Rc::new(Replication::new(pair, &Pairing::default()))),
        }
    }

    /// Runs until following is ended. `source` counts only if the clusters are not paired yet.
    pub(crate) async fn run(&self, source: Side) -> Result<String> {
        let begin = async {
            loop {
                match self.pair.begin(source).await {
                    Err(error) if !error.needs_operator() && !matches!(error, Error::Login { .. }) => {
                        self.note("start", Err(error))?
                    }
                    outcome => return self.note("start", Ok(())).and(outcome),
                }
                sleep(HEARTBEAT).await;
            }
        };
        // An etcd that was just restored is still open, and its leases run out during the checks.
        let is_copy = async || Ok(source == Side::New || !self.pair.old.is_open().await?);
        select! {
            outcome = begin => outcome?,
            error = self.renew_while(is_copy) => return Err(error),
        }
        self.stand_by(TAKEOVER_TIMEOUT).await?;
        Ok("Replication has stopped because the migration was ended.".to_owned())
    }

    /// Acts whenever no other follower has been heard for `timeout`, until following is ended.
    pub(crate) async fn stand_by(&self, timeout: Duration) -> Result<()> {
        let act = async {
            loop {
                let outcome = match self.wait_for_turn(timeout).await {
                    Ok(pairing) if !pairing.is_active() => return Ok(()),
                    Ok(pairing) => self.act(pairing).await,
                    Err(error) => Err(error),
                };

                match outcome {
                    // Somebody else has changed the pairing, as `switch` does.
                    Err(Error::Stale) => {}
                    outcome => {
                        self.note("phase", outcome)?;
                        sleep(HEARTBEAT).await;
                    }
                }
            }
        };
        // Renewals do no harm, so they need neither a turn nor the new cluster.
        select! {
            outcome = act => outcome,
            error = self.renew_while(async || Ok(!self.pair.old.is_open().await?)) => Err(error),
        }
    }

    async fn renew_while(&self, is_needed: impl AsyncFn() -> Result<bool>) -> Error {
        let mut renewals = Renewals::default();
        let mut renew = async || match is_needed().await? {
            true => renewals.renew(&self.pair.old).await,
            false => Ok(()),
        };
        // Closing and opening etcd changes the login. The other jobs report one that stays refused.
        let quietly = async || match renew().await {
            Err(Error::Login { .. }) => Ok(()),
            outcome => outcome,
        };
        self.repeat("renewals", HEARTBEAT, quietly).await
    }

    async fn wait_for_turn(&self, timeout: Duration) -> Result<Pairing> {
        let (mut last, mut since) = (self.pair.pairing().await?, Instant::now());
        while last.is_active() && last.heartbeats > 0 && last.follower != self.id && since.elapsed() < timeout
        {
            sleep(HEARTBEAT).await;
            let pairing = self.pair.pairing().await?;
            if pairing.heartbeats != last.heartbeats {
                since = Instant::now();
            }
            last = pairing;
        }
        Ok(last)
    }

    /// Goes from phase to phase, until something fails.
    async fn act(&self, found: Pairing) -> Result<()> {
        let (mut phase, was_own) = (found.phase(), found.follower == self.id);
        self.pairing.replace(Pairing {
            follower: self.id,
            ..found
        });
        if phase == Phase::Draining || (phase == Phase::Preparing && !was_own) {
            phase = self.refuse(Error::Failed(
                "the replicator was interrupted during the cutover; retry `quorate ctl follow switch`"
                    .to_owned(),
            ));
        }
        if phase == Phase::Following {
            // The stored lag may be hours old, and the first heartbeat would present it as current.
            self.note("lag", self.measure_lag().await)?;
        }
        loop {
            let entered = self.enter(phase).await?;
            let outcome = match phase {
                Phase::Following => self.with_heartbeats(entered, self.follow()).await.map(|()| phase),
                Phase::Preparing => {
                    let prepared = self.with_heartbeats(entered, self.prepare()).await;
                    Ok(prepared.map_or_else(|error| self.refuse(error), |()| Phase::Draining))
                }
                Phase::Draining => self.decide().await,
                Phase::Settling => self
                    .with_heartbeats(entered, self.settle())
                    .await
                    .map(|()| Phase::Following),
                Phase::Unpaired | Phase::Ended => return Ok(()),
            };
            if let Err(error) = &outcome
                && error.needs_operator()
            {
                self.report_last(error).await;
            }
            phase = outcome?;
        }
    }

    /// Stops the writes, and exchanges source and replica if the replica gets all of them.
    async fn decide(&self) -> Result<Phase> {
        // The relays let go of their clients first, which then wait instead of being refused. Safety does not depend
        // on this pause: a relay that misses it is stopped by its lease.
        sleep(RELEASE_TIME).await;
        self.pairing.borrow_mut().is_closed = true;
        let entered = self.enter(Phase::Draining).await?;
        if let Err(error) = self.with_heartbeats(entered, self.drain()).await {
            // Nobody else can finish this epoch's switch. So the old cluster need not wait for the new one, which may be down.
            // If this fails, `Settling` does it.
            let _ = self.pair.old.unfreeze(&self.current()).await;
            return Ok(self.refuse(error));
        }
        let replica = self.source().other();
        self.pairing.borrow_mut().set_source(replica);
        Ok(Phase::Settling)
    }

    fn refuse(&self, error: Error) -> Phase {
        self.pair.info(&format!("cutover aborted: {}", error.to_string()));
        self.pairing.borrow_mut().refusal = Some(error.to_string());
        Phase::Settling
    }

    /// Stores a phase with the next epoch. Returns the moment before it did.
    async fn enter(&self, phase: Phase) -> Result<Instant> {
        let mut pairing = self.current();
        pairing.set_phase(phase);
        pairing.epoch += 1;
        if phase == Phase::Settling {
            pairing.is_closed = pairing.source() == Side::Old;
        }
        self.problems.borrow_mut().remove("phase");
        self.data.replace(Rc::new(Replication::new(self.pair, &pairing)));
        self.heartbeat(self.pairing.replace(pairing).epoch).await
    }

    /// Leaves a fatal error for `status`. If that fails, `status` still says that no follower runs.
    async fn report_last(&self, error: &Error) {
        let mut last = self.current();
        (last.equal_since, last.problems) = (None, vec![error.to_string()]);
        last.epoch += 1;
        let _ = self.pair.new.store(self.epoch(), last).await;
    }

    /// Does work while publishing the lag, and drops it as soon as another follower could take over.
    async fn with_heartbeats(&self, mut sent: Instant, work: impl Future<Output = Result<()>>) -> Result<()> {
        let heartbeats = async {
            loop {
                sleep_until(sent + HEARTBEAT).await;
                let deadline = sent + TAKEOVER_TIMEOUT - 2 * HEARTBEAT;
                let late = Error::Failed(
                    "timed out writing the replicator's heartbeat to the new cluster".to_owned(),
                );
                sent = select! {
                    biased;
                    () = sleep_until(deadline) => return Err(late),
                    sent = self.heartbeat(self.epoch()) => sent?,
                };
            }
        };
        select! {
            biased;
            outcome = heartbeats => outcome,
            outcome = Box::pin(work) => outcome,
            error = self.repeat("lag", LAG_INTERVAL, async || self.measure_lag().await) => Err(error),
        }
    }

    /// Reads the source's revision for the next heartbeat. Replication cannot supply it: it may be blocked on the replica,
    /// and the headers of the queued watch responses are as old as their events.
    async fn measure_lag(&self) -> Result<()> {
        let (source, _) = self.source_and_replica();
        let revision = timeout(LAG_TIMEOUT, source.revision())
            .await
            .map_err(|_| {
                Error::Failed(format!(
                    "cannot measure replication lag: {source} did not respond within {LAG_TIMEOUT:?}"
                ))
            })?
            .map_err(|error| Error::Failed(format!("cannot measure replication lag: {error}")))?;
        self.pairing.borrow_mut().source_revision = revision;
        Ok(())
    }

    async fn heartbeat(&self, epoch: u64) -> Result<Instant> {
        let mut pairing = self.current();
        pairing.heartbeats += 1;
        let progress = self.data().progress.borrow().clone();
        pairing.target_revision = progress.replica_revision;
        pairing.equal_revision = progress.equal_revision;
        pairing.equal_since = progress.equal_since;
        pairing.compared_at = progress.compared_at;
        pairing.problems = self.problems.borrow().values().cloned().collect();
        pairing.problems.dedup();
        pairing.problems.extend(progress.warning);
        self.pairing.replace(pairing.clone());
        let sent = Instant::now();
        self.pair.new.store(epoch, pairing).await.map(|()| sent)
    }

    /// Repeats a job with a pause, until it has a fatal error.
    pub(crate) async fn repeat(
        &self,
        name: &'static str,
        pause: Duration,
        mut job: impl AsyncFnMut() -> Result<()>,
    ) -> Error {
        loop {
            if let Err(error) = self.note(name, job().await) {
                return error;
            }
            sleep(pause).await;
        }
    }

    /// Keeps the outcome of a job for the heartbeats, and logs it if it is news. Only a fatal error is returned.
    pub(crate) fn note(&self, job: &'static str, outcome: Result<()>) -> Result<()> {
        let mut problems = self.problems.borrow_mut();
        match outcome {
            Err(error) if error.needs_operator() => return Err(error),
            Err(Error::Stale) => {}
            Err(error) => {
                let text = error.to_string();
                if !problems.values().any(|known| *known == text) {
                    self.pair.info(&text);
                }
                problems.insert(job, text);
            }
            Ok(()) => {
                if problems.remove(job).is_some() && problems.is_empty() {
                    self.pair.info("all replication errors are resolved");
                }
            }
        }
        Ok(())
    }

    fn data(&self) -> Rc<Replication<'a>> {
        Rc::clone(&self.data.borrow())
    }

    pub(crate) fn current(&self) -> Pairing {
        self.pairing.borrow().clone()
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.pairing.borrow().epoch
    }

    pub(crate) fn source(&self) -> Side {
        self.pairing.borrow().source()
    }

    pub(crate) fn source_and_replica(&self) -> (&'a Cluster, &'a Cluster) {
        self.pair.source_and_replica(self.source())
    }
}

/// Runs the replicator in the leader of the new cluster, until the migration has ended.
pub async fn host(pair: &Pair) {
    while let Err(error) = Follower::new(pair).run(Side::Old).await {
        pair.warn(&error.to_string());
        sleep(TAKEOVER_TIMEOUT).await;
    }
}

/// The time in which a relay reads the pairing several times.
const RELEASE_TIME: Duration = crate::proxyless::relay::POLL.saturating_mul(4);
const LAG_INTERVAL: Duration = Duration::from_millis(200);
/// The time without an answer from the source after which the lag is reported as unknown.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(500);
/// The silence after which another follower takes over.
pub(crate) const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
