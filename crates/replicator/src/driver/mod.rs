//! Runs the steps that [`quorate_migration::replicator`] decides.
//!
//! - A replicator acts only while its heartbeats succeed. Another member's takes over after they have stopped for
//!   longer.
//! - An operator's request raises the epoch, so the next heartbeat fails. The replicator then reads the pairing, and
//!   starts over. It does the same after any store with an unknown outcome.

mod audit;
mod drain;
mod hosted;
mod prepare;
mod problems;
mod proxies;
mod rates;
mod replicate;
#[cfg(test)]
mod tests;
mod voters;

pub use audit::Audit;
pub use hosted::host;
use problems::{Job, Problems};

use crate::data::Replication;
use crate::preflight::name_clusters;
use crate::{Cluster, Error, Pair, Result};
use quorate_migration::replicator::{Decision, Outcome, Task, decide, take_over};
use quorate_migration::{Pairing, Phase, Side, Takeover};
use rates::{Capacity, WriteRate};
use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::select;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The replicator in one member.
struct Replicator<'a> {
    pair: &'a Pair,
    id: u64,
    problems: Problems,
    /// True if the replica was unverified when this replicator last lost track of the pairing.
    distrusts_replica: Cell<bool>,
}

/// The state of a replicator from taking over a pairing until it loses track of it.
struct Driver<'a> {
    pair: &'a Pair,
    problems: &'a Problems,
    /// The pairing that was committed last, with later measurements.
    pairing: RefCell<Pairing>,
    /// The moment before the last successful store was sent.
    stored_at: Cell<Instant>,
    data: RefCell<Rc<Replication<'a>>>,
    /// Open connections to etcd's voting members, which a cutover or rollback prepares for its drain.
    old_voters: Cell<Vec<Cluster>>,
    write_rate: RefCell<WriteRate>,
    capacity: RefCell<Capacity>,
}

impl<'a> Replicator<'a> {
    fn new(pair: &'a Pair) -> Replicator<'a> {
        Replicator {
            pair,
            id: RandomState::new().hash_one(0),
            problems: Problems::default(),
            distrusts_replica: Cell::new(false),
        }
    }

    /// Takes over an active pairing. Returns when the migration has ended, or when the pairing must be read again.
    async fn drive(&self, mut found: Pairing) -> Result<()> {
        // A request stores the measurements that the operator has read, which may predate a failed verification.
        if self.distrusts_replica.get() {
            found.equal_since = None;
        }
        let driver = Driver {
            pair: self.pair,
            problems: &self.problems,
            stored_at: Cell::new(Instant::now()),
            data: RefCell::new(Rc::new(Replication::new(self.pair, &found))),
            pairing: RefCell::new(found),
            old_voters: Cell::default(),
            write_rate: RefCell::default(),
            capacity: RefCell::default(),
        };
        let outcome = driver.run(self.id).await;
        self.distrusts_replica.set(driver.current().equal_since.is_none());
        if let Err(error) = &outcome
            && error.needs_operator()
        {
            driver.publish_final_error(error).await;
        }
        outcome
    }
}

impl<'a> Driver<'a> {
    async fn run(&self, id: u64) -> Result<()> {
        if self.current().phase() == Phase::Following {
            // The stored lag may be hours old, and the first heartbeat would present it as current.
            self.await_lag(self.measure_lag()).await;
        }
        self.problems.clear(Job::Drive);
        let mut decision = Decision::Store(take_over(&self.current(), id));
        loop {
            let outcome = match decision {
                Decision::Store(next) => self.advance(next).await?,
                Decision::Run(task) => self.supervise(task).await?,
                Decision::Stop => {
                    self.push_directive().await;
                    return Ok(());
                }
            };
            decision = decide(&self.current(), outcome);
        }
    }

    /// Runs a task while sending heartbeats, and cancels it before another replicator could take over.
    async fn supervise(&self, task: Task) -> Result<Outcome> {
        select! {
            biased;
            error = self.send_heartbeats() => Err(error),
            outcome = Box::pin(self.perform(task)) => outcome,
            never = self.keep_measuring_lag() => never,
        }
    }

    async fn perform(&self, task: Task) -> Result<Outcome> {
        let attempt = match task {
            Task::Replicate => return self.replicate().await,
            Task::Settle => Ok(self.settle().await),
            Task::Prepare => self.prepare().await,
            Task::PauseClients => Ok(Outcome::Reported(self.pause_clients().await)),
            Task::Drain => self.drain().await,
        };
        match attempt {
            Ok(outcome) => Ok(outcome),
            Err(error) => Ok(Outcome::Failed(self.abort_reason(error).await)),
        }
    }

    /// Commits the next epoch. Nothing acts on it before that, so the proxies receive only committed directives.
    async fn advance(&self, next: Pairing) -> Result<Outcome> {
        self.store(next.clone()).await?;
        let heartbeats = self.pairing.borrow().heartbeats;
        let previous = self.pairing.replace(Pairing {
            heartbeats,
            ..next.clone()
        });
        self.pair.old.route_by(&next);
        self.data().progress.borrow_mut().epoch = next.epoch;
        if next.source() != previous.source() {
            tracing::info!("the {} cluster is now the source", next.source());
            self.problems.clear_all();
            self.restart_replication();
        } else if let (None, Some(reason)) = (&previous.refusal, &next.refusal) {
            let attempt = if next.source() == Side::Old {
                "cutover"
            } else {
                "rollback"
            };
            tracing::warn!("{attempt} aborted: {reason}");
        }
        Ok(Outcome::Stored)
    }

    async fn store(&self, mut pairing: Pairing) -> Result<()> {
        pairing.heartbeats += 1;
        self.pairing.borrow_mut().heartbeats = pairing.heartbeats;
        let epoch = self.pairing.borrow().epoch;
        let sent_at = Instant::now();
        self.pair.new.store(epoch, pairing).await?;
        self.stored_at.set(sent_at);
        Ok(())
    }

    async fn send_heartbeats(&self) -> Error {
        loop {
            sleep_until(self.stored_at.get() + HEARTBEAT).await;
            let deadline = self.stored_at.get() + TAKEOVER_TIMEOUT - 2 * HEARTBEAT;
            let late = "timed out writing the replicator's heartbeat to the new cluster";
            let stored = select! {
                biased;
                () = sleep_until(deadline) => Err(Error::Failed(late.to_owned())),
                stored = self.store(self.current()) => stored,
            };
            if let Err(error) = stored {
                return error;
            }
        }
    }

    /// Leaves the reason for exiting in the pairing. If that fails, the status still says that no replicator runs.
    async fn publish_final_error(&self, error: &Error) {
        let mut last = self.current();
        last.equal_since = None;
        last.problems = vec![error.to_string()];
        // A heartbeat that is still in flight must not overwrite this.
        last.epoch += 1;
        let _ = self.pair.new.store(last.epoch - 1, last).await;
    }

    async fn keep_measuring_lag(&self) -> ! {
        loop {
            let mut measurement = pin!(self.measure_lag());
            if !self.await_lag(&mut measurement).await {
                // Only a request that runs into its own timeout makes the client fail over.
                measurement.await;
            }
            sleep(LAG_INTERVAL).await;
        }
    }

    /// Returns false, and reports the lag as unknown, if the measurement is late.
    async fn await_lag(&self, measurement: impl Future<Output = ()>) -> bool {
        let is_in_time = timeout(LAG_TIMEOUT, measurement).await.is_ok();
        if !is_in_time && !self.problems.has(Job::Lag) {
            let (source, _) = self.source_and_replica();
            let problem =
                format!("cannot measure replication lag: {source} did not respond within {LAG_TIMEOUT:?}");
            self.problems.set(Job::Lag, problem);
        }
        is_in_time
    }

    /// Reads the source's revision. Replication cannot supply it: it may be blocked on the replica, and the headers of
    /// queued watch responses are as old as their events.
    async fn measure_lag(&self) {
        let (source, _) = self.source_and_replica();
        match source.revision().await {
            Ok(revision) => {
                self.problems.clear(Job::Lag);
                self.pairing.borrow_mut().source_revision = revision;
                self.update_rates(revision);
            }
            Err(error) => self
                .problems
                .set(Job::Lag, format!("cannot measure replication lag: {error}")),
        }
    }

    fn update_rates(&self, source_revision: i64) {
        if let Some(rate) = self
            .write_rate
            .borrow_mut()
            .observe(Instant::now(), source_revision)
        {
            self.update_takeover(|takeover| takeover.write_rate = rate);
        }
        let progress = self.data().progress.borrow().clone();
        if self.source() == Side::New
            && let Some(capacity) = self
                .capacity
                .borrow_mut()
                .observe(progress.applied, progress.busy)
        {
            self.update_takeover(|takeover| takeover.old_capacity = Some(capacity));
        }
    }

    /// Returns the committed pairing with the latest measurements and problems.
    fn current(&self) -> Pairing {
        let progress = self.data().progress.borrow().clone();
        if progress.equal_since.is_some() {
            self.update_takeover(|takeover| takeover.is_diverged = false);
        }
        let mut problems = self.problems.list();
        problems.extend(progress.warning);
        let problems = problems.iter().map(|problem| name_clusters(problem)).collect();
        Pairing {
            target_revision: progress.replica_revision,
            equal_revision: progress.equal_revision,
            equal_since: progress.equal_since,
            compared_at: progress.compared_at,
            problems,
            ..self.pairing.borrow().clone()
        }
    }

    /// Drops the watches, and everything else that the data plane knows beyond its progress.
    fn restart_replication(&self) {
        let data = Replication::new(self.pair, &self.current());
        self.data.replace(Rc::new(data));
        self.capacity.take();
    }

    fn update_takeover(&self, update: impl FnOnce(&mut Takeover)) {
        if let Some(takeover) = &mut self.pairing.borrow_mut().takeover {
            update(takeover);
        }
    }

    fn data(&self) -> Rc<Replication<'a>> {
        Rc::clone(&self.data.borrow())
    }

    fn source(&self) -> Side {
        self.pairing.borrow().source()
    }

    fn source_and_replica(&self) -> (&'a Cluster, &'a Cluster) {
        self.pair.source_and_replica(self.source())
    }
}

const LAG_INTERVAL: Duration = Duration::from_millis(200);
/// The time without a response from the source after which the lag is reported as unknown.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
const HEARTBEAT: Duration = Duration::from_millis(500);
/// The time without heartbeats after which another member's replicator takes over.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
