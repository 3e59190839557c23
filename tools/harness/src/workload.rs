//! Writers and readers on every node, and a record of their results that can be checked.
//!
//! Each writer counts upwards. Its n-th write is one transaction that puts n under its register
//! and under a key of its own, if the register is smaller than n. So:
//!
//! - a register only grows, whatever becomes of writes whose outcome is unknown;
//! - a transaction that is acknowledged but did nothing was carried out before: it was applied
//!   twice;
//! - a linearizable read of a register lies between what was acknowledged or read by any client before it
//!   began, and what was attempted before it ended.

use super::client::{Client, Consistency};
use super::gap::Gap;
use super::{eventually, lock};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// A workload that runs until it is stopped.
pub struct Workload {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// The record of a workload.
#[derive(Debug, Default)]
pub struct Record {
    /// The writes of each writer.
    pub writers: Vec<Written>,
    /// The number of linearizable reads that were answered.
    pub reads: u64,
    /// The number of requests that failed or were not answered. Their outcome is unknown.
    pub unknown: u64,
    /// Results that must not happen.
    pub violations: Vec<String>,
}

/// The writes of one writer.
#[derive(Clone, Debug, Default)]
pub struct Written {
    /// The number of its last attempt.
    pub attempted: u64,
    /// Number and revision of each write that was acknowledged.
    pub acknowledged: Vec<(u64, i64)>,
}

struct Shared {
    stop: AtomicBool,
    record: Mutex<Record>,
    /// For each writer: no read that begins now may return less than this.
    floors: Vec<AtomicU64>,
    gap: Mutex<Gap>,
}

impl Workload {
    /// Starts `writers` writers and one reader on each of the clients' nodes.
    ///
    /// # Errors
    ///
    /// If the registers cannot be made.
    pub async fn start(clients: &[Client], writers: usize) -> anyhow::Result<Self> {
        let total = clients.len() * writers;
        for writer in 0..total {
            let client = &clients[writer % clients.len()];
            let create = || async { client.put_if_missing(&register(writer), &number(0)).await };
            eventually("the registers of the workload", create).await?;
        }
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            record: Mutex::new(Record {
                writers: vec![Written::default(); total],
                ..Record::default()
            }),
            floors: (0..total).map(|_| AtomicU64::new(0)).collect(),
            gap: Mutex::new(Gap::new()),
        });
        let mut tasks = JoinSet::new();
        for (writer, client) in clients.iter().cycle().take(total).enumerate() {
            tasks.spawn(write(shared.clone(), client.clone(), writer));
        }
        for (index, client) in clients.iter().enumerate() {
            tasks.spawn(read(shared.clone(), client.clone(), index));
        }
        Ok(Self { shared, tasks })
    }

    /// Stops the workload, waits for the requests that are under way, and returns the record.
    pub async fn stop(mut self) -> Record {
        self.shared.stop.store(true, Ordering::SeqCst);
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a task of the workload does not panic");
        }
        std::mem::take(&mut lock(&self.shared.record))
    }

    /// Begins to measure the longest time without an acknowledged write.
    pub fn watch_gap(&self) {
        *lock(&self.shared.gap) = Gap::new();
    }

    /// The longest time without an acknowledged write since [`Workload::watch_gap`].
    pub fn longest_gap(&self) -> Duration {
        lock(&self.shared.gap).longest_so_far()
    }

    /// Writes that were acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        lock(&self.shared.record).acknowledged()
    }
}

impl Record {
    /// Writes that were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.writers.iter().map(|writer| writer.acknowledged.len()).sum()
    }
}

impl Shared {
    fn runs(&self) -> bool {
        !self.stop.load(Ordering::SeqCst)
    }

    /// Counts a request whose outcome is unknown. The pause keeps a dead node from being called in a tight
    /// loop.
    async fn failed(&self) {
        lock(&self.record).unknown += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    fn check_read(&self, index: usize, writer: usize, floor: u64, value: Option<&str>) {
        let mut record = lock(&self.record);
        record.reads += 1;
        let ceiling = record.writers[writer].attempted;
        match value.map(str::parse::<u64>) {
            Some(Ok(value)) if floor <= value && value <= ceiling => {
                self.floors[writer].fetch_max(value, Ordering::SeqCst);
            }
            found => record.violations.push(format!(
                "stale or invented read at node {index}: register {writer} is {found:?}, \
                 must lie in {floor}..={ceiling}"
            )),
        }
    }
}

async fn write(shared: Arc<Shared>, client: Client, writer: usize) {
    let mut next = 0;
    while shared.runs() {
        next += 1;
        lock(&shared.record).writers[writer].attempted = next;
        let key = log_key(writer, next);
        let value = number(next);
        match client.put_both_if_greater(&register(writer), &key, &value).await {
            Ok((true, revision)) => {
                let mut record = lock(&shared.record);
                record.writers[writer].acknowledged.push((next, revision));
                lock(&shared.gap).acknowledged();
                shared.floors[writer].fetch_max(next, Ordering::SeqCst);
            }
            Ok((false, _)) => {
                let violation = format!("write {next} of writer {writer} was applied twice");
                lock(&shared.record).violations.push(violation);
            }
            Err(_) => shared.failed().await,
        }
        tokio::time::sleep(PACE).await;
    }
}

async fn read(shared: Arc<Shared>, client: Client, index: usize) {
    let mut turn = index;
    while shared.runs() {
        turn = (turn + 1) % shared.floors.len();
        let floor = shared.floors[turn].load(Ordering::SeqCst);
        match client.get(&register(turn), Consistency::Linearizable).await {
            Ok(value) => shared.check_read(index, turn, floor, value.as_deref()),
            Err(_) => shared.failed().await,
        }
        tokio::time::sleep(PACE).await;
    }
}

/// The key of a writer's register.
pub fn register(writer: usize) -> String {
    format!("register/{writer:03}")
}

/// The key of one write of a writer.
pub fn log_key(writer: usize, number: u64) -> String {
    format!("log/{writer:03}/{number:020}")
}

/// A number whose text sorts as it does.
pub fn number(number: u64) -> String {
    format!("{number:020}")
}

/// The pause between two requests of one task, so that a long run stays small.
const PACE: Duration = Duration::from_millis(10);
