//! Clients that call living members only, and a record of their failed and long calls.
//!
//! - Before a node is killed every client leaves it: none of their calls is under way there when it dies.
//! - So no call has a reason to fail, nor to wait for longer than the others take to elect another leader.
//! - Their results can be checked: a write that is lost, or carried out twice, is a failed call (`work`).

mod work;

use super::client::Client;
use super::cluster::Cluster;
use super::gap::Gap;
use super::{eventually, lock};
use anyhow::ensure;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Clients at work, until they are stopped.
pub struct SurvivorClients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// The record of the clients' calls.
#[derive(Debug, Default)]
pub struct CallRecord {
    /// The duration of calls in microseconds, by what was called.
    pub calls: BTreeMap<&'static str, Histogram<u64>>,
    /// Each call that failed, with its error.
    pub failures: Vec<String>,
    /// Each call that took longer than [`LONG`].
    pub long: Vec<String>,
}

pub(crate) struct Shared {
    clients: Vec<Client>,
    /// The number of calls and streams that are under way at each node.
    busy: Vec<AtomicUsize>,
    /// The index of the node that clients must leave alone, or `usize::MAX` if there is none.
    drained: AtomicUsize,
    stop: AtomicBool,
    endured: Mutex<CallRecord>,
    outage: Mutex<Gap>,
    killed: Mutex<Option<Instant>>,
}

/// A call or a stream under way at a node.
pub(crate) struct CallGuard<'a> {
    shared: &'a Shared,
    node: usize,
}

impl SurvivorClients {
    /// Starts clients of all kinds at each node.
    pub fn start(cluster: &Cluster) -> Self {
        let clients = cluster.clients();
        let shared = Arc::new(Shared {
            busy: clients.iter().map(|_| AtomicUsize::new(0)).collect(),
            clients,
            drained: AtomicUsize::new(usize::MAX),
            stop: AtomicBool::new(false),
            endured: Mutex::default(),
            outage: Mutex::new(Gap::new()),
            killed: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for home in 0..cluster.size() {
            work::spawn(&shared, home, &mut tasks);
        }
        Self { shared, tasks }
    }

    /// Kills the leader with `kill -9` once no client calls it, leaves the others alone for `pause`, and
    /// starts the node again. Returns the longest time without an acknowledged write.
    ///
    /// # Errors
    ///
    /// If the nodes do not follow one leader again.
    pub async fn kill_leader(&self, cluster: &mut Cluster, pause: Duration) -> anyhow::Result<Duration> {
        let leader = loop {
            let leader = cluster.leader().await?;
            self.shun(leader).await?;
            // Another node may have become leader while the clients left this one.
            if cluster.leader().await? == leader {
                break leader;
            }
        };
        *lock(&self.shared.outage) = Gap::new();
        *lock(&self.shared.killed) = Some(Instant::now());
        cluster.kill(leader)?;
        tokio::time::sleep(pause).await;
        let outage = lock(&self.shared.outage).longest_so_far();
        cluster.restart(leader)?;
        cluster.caught_up(leader).await?;
        cluster.leader().await?;
        self.shared.drained.store(usize::MAX, Ordering::SeqCst);
        Ok(outage)
    }

    /// Stops the clients, and returns the record of their calls.
    pub async fn stop(mut self) -> CallRecord {
        self.shared.stop.store(true, Ordering::SeqCst);
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a client does not panic");
        }
        std::mem::take(&mut lock(&self.shared.endured))
    }

    /// Makes all clients leave a node, and waits until they have.
    async fn shun(&self, node: usize) -> anyhow::Result<()> {
        self.shared.drained.store(node, Ordering::SeqCst);
        eventually("nobody calls the node", async || {
            let busy = self.shared.busy[node].load(Ordering::SeqCst);
            ensure!(busy == 0, "{busy} calls are under way");
            Ok(())
        })
        .await
    }
}

impl Shared {
    /// Begins a visit to the node `home`, or to the next one if clients must leave `home` alone.
    pub(crate) fn visit(&self, home: usize) -> CallGuard<'_> {
        loop {
            let node = match self.drained.load(Ordering::SeqCst) {
                drained if drained == home => (home + 1) % self.clients.len(),
                _ => home,
            };
            self.busy[node].fetch_add(1, Ordering::SeqCst);
            let visit = CallGuard { shared: self, node };
            if !visit.is_over() {
                return visit;
            }
        }
    }

    /// Records that a write was acknowledged.
    pub(crate) fn acknowledged(&self) {
        lock(&self.outage).acknowledged();
    }

    pub(crate) fn runs(&self) -> bool {
        !self.stop.load(Ordering::SeqCst)
    }
}

impl CallGuard<'_> {
    /// The client of the node.
    pub(crate) fn client(&self) -> &Client {
        &self.shared.clients[self.node]
    }

    /// Makes a call to the visited node, and records its duration and result.
    pub(crate) async fn call<T>(
        &self,
        what: &'static str,
        call: impl Future<Output = anyhow::Result<T>>,
    ) -> Option<T> {
        let begun = Instant::now();
        let outcome = call.await;
        let took = begun.elapsed();
        let since_kill = lock(&self.shared.killed).map_or(Duration::ZERO, |killed| killed.elapsed());
        let mut endured = lock(&self.shared.endured);
        let note = |how: &str| {
            let node = self.node;
            format!("{what} at node {node}, which ended {since_kill:.0?} after the last kill: {how}")
        };
        if took > LONG {
            endured.long.push(note(&format!("it took {took:.0?}")));
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let new = || Histogram::new(3).expect("three digits are few enough");
        let calls = endured.calls.entry(what).or_insert_with(new);
        calls.record(micros).expect("it makes room for any number");
        match outcome {
            Ok(answer) => Some(answer),
            Err(error) => {
                endured.failures.push(note(&format!("{error:#}")));
                None
            }
        }
    }

    /// True if clients must leave the node.
    pub(crate) fn is_over(&self) -> bool {
        self.shared.drained.load(Ordering::SeqCst) == self.node
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.shared.busy[self.node].fetch_sub(1, Ordering::SeqCst);
    }
}

/// The time that no call should take.
pub const LONG: Duration = Duration::from_millis(200);
