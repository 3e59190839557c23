//! Makes one fault at a time, and measures the time until the cluster accepts writes again.

use super::client::Client;
use super::cluster::{Cluster, Cut};
use super::eventually;
use super::workload::Workload;
use std::fmt;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The effect of one fault.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// The node that was killed, frozen or cut off.
    pub node: usize,
    /// Its role at that moment.
    pub role: Role,
    /// The time from the fault until one of the other nodes acknowledged a write that was sent after it. If a
    /// node is stopped in good order, the longest time between two acknowledged writes.
    pub until_write: Duration,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node;
        let role = self.role;
        let millis = self.until_write.as_millis();
        write!(f, "node {node}, {role:?}: writes resumed after {millis} ms")
    }
}

/// The role of a node at the moment of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It led.
    Leader,
    /// It followed.
    Follower,
}

/// Kills `node` with `kill -9`, waits until the others accept writes, leaves them alone for
/// `pause`, starts the node again and waits until it has caught up.
///
/// # Errors
///
/// If any of that does not happen.
pub async fn kill(cluster: &mut Cluster, node: usize, pause: Duration) -> anyhow::Result<Outage> {
    let role = role(cluster, node).await?;
    let started = Instant::now();
    cluster.kill(node)?;
    let until_write = until_write(cluster, node, started).await?;
    tokio::time::sleep(pause).await;
    cluster.restart(node)?;
    cluster.caught_up(node).await?;
    Ok(Outage {
        node,
        role,
        until_write,
    })
}

/// Drops packets of the leader, waits until the others have another one and accept writes, leaves
/// them alone for `pause`, heals the network and waits until the node has caught up.
///
/// # Errors
///
/// If any of that does not happen.
pub async fn cut_leader(cluster: &mut Cluster, cut: Cut, pause: Duration) -> anyhow::Result<Outage> {
    let strike = |cluster: &Cluster, node| cluster.cut(node, cut);
    silence_leader(cluster, strike, pause, Cluster::heal).await
}

/// Like [`cut_leader`], but the leader's process stands still.
///
/// # Errors
///
/// The same.
pub async fn freeze_leader(cluster: &mut Cluster, pause: Duration) -> anyhow::Result<Outage> {
    silence_leader(cluster, Cluster::freeze, pause, Cluster::thaw).await
}

async fn silence_leader(
    cluster: &mut Cluster,
    strike: impl FnOnce(&Cluster, usize) -> anyhow::Result<()>,
    pause: Duration,
    mend: fn(&Cluster, usize) -> anyhow::Result<()>,
) -> anyhow::Result<Outage> {
    let node = cluster.leader().await?;
    let started = Instant::now();
    strike(cluster, node)?;
    let until_write = until_write(cluster, node, started).await?;
    let others = cluster.others(node);
    cluster.leader_among(&others).await?;
    tokio::time::sleep(pause).await;
    mend(cluster, node)?;
    cluster.caught_up(node).await?;
    Ok(Outage {
        node,
        role: Role::Leader,
        until_write,
    })
}

/// Stops and starts `node` as an operator does to install a new version, and waits until it has caught up.
/// Measures the longest time without an acknowledged write.
///
/// # Errors
///
/// If any of that does not happen.
pub async fn roll(cluster: &mut Cluster, node: usize, load: &Workload) -> anyhow::Result<Outage> {
    let role = role(cluster, node).await?;
    load.watch_gap();
    cluster.terminate(node)?;
    cluster.restart(node)?;
    cluster.caught_up(node).await?;
    cluster.leader().await?;
    Ok(Outage {
        node,
        role,
        until_write: load.longest_gap(),
    })
}

async fn role(cluster: &mut Cluster, node: usize) -> anyhow::Result<Role> {
    let leader = cluster.leader().await?;
    Ok(if leader == node {
        Role::Leader
    } else {
        Role::Follower
    })
}

/// Sends writes to the other nodes, again and again, until one is acknowledged.
async fn until_write(cluster: &Cluster, struck: usize, started: Instant) -> anyhow::Result<Duration> {
    let clients = cluster.clients_of(&cluster.others(struck));
    eventually("a write after the fault", || first_acknowledged(&clients)).await?;
    Ok(started.elapsed())
}

/// Sends a write to each node every few milliseconds, so that none waits behind one that is lost,
/// until one is acknowledged.
async fn first_acknowledged(clients: &[Client]) -> anyhow::Result<()> {
    let mut probes = JoinSet::new();
    for _ in 0..PROBES {
        for client in clients {
            let client = client.clone();
            probes.spawn(async move { client.put("probe", "x").await.is_ok() });
        }
        if timeout(PROBE_INTERVAL, success(&mut probes)).await.is_ok() {
            return Ok(());
        }
    }
    anyhow::bail!("none of {PROBES} writes to each node was acknowledged")
}

/// Waits for a probe that succeeds; for ever if all that were sent have failed.
async fn success(probes: &mut JoinSet<bool>) {
    while let Some(outcome) = probes.join_next().await {
        if matches!(outcome, Ok(true)) {
            return;
        }
    }
    std::future::pending().await
}

const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const PROBES: usize = 1000;
