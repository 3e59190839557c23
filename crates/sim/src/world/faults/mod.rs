//! The faults of a run, and the times at which they strike.

pub(super) mod external_files;
pub(super) mod leader_partition;
mod limping;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_raft::NodeId;

use self::limping::limping_span;
use super::cluster::Cluster;
use super::environment::Environment;
use super::events::ScheduledEvent;
use crate::cut::Cut;
use crate::fault::Fault;
use crate::incident::{Incident, Incidents};
use crate::network::NetworkFaultId;
use crate::rng::{Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::{Death, Process};

/// Decides when faults strike, and which.
pub(super) struct FaultInjector {
    rng: Rng,
    counts: BTreeMap<Fault, u64>,
    /// The number of strikes that were drawn, including those that were left out.
    strikes: u64,
    /// The number of strikes that were not left out.
    disturbances: u64,
    incidents: Incidents,
    /// The nodes that crash when they receive their next snapshot.
    crashing: BTreeMap<NodeId, Rng>,
}

/// One strike of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Strike {
    pub(super) fault: Fault,
    /// The node that it strikes, if it strikes a single one.
    pub(super) node: NodeId,
    /// The time that it lasts, if it does not end at once.
    pub(super) lasts: Duration,
}

impl FaultInjector {
    pub(super) fn new(seed: u64, incidents: Incidents) -> Self {
        Self {
            rng: Rng::new(seed, Stream::Faults),
            counts: BTreeMap::new(),
            strikes: 0,
            disturbances: 0,
            incidents,
            crashing: BTreeMap::new(),
        }
    }

    /// The number of times that each fault happened.
    pub(super) fn faults(&self, cluster: &Cluster) -> BTreeMap<Fault, u64> {
        let mut faults = self.counts.clone();
        faults.extend(cluster.network().counts());
        faults
    }

    /// All incidents of the run.
    pub(super) fn incidents(&self, cluster: &Cluster) -> Vec<Incident> {
        let strikes = self.incidents.happened().iter();
        strikes
            .chain(cluster.network().incidents.happened())
            .copied()
            .collect()
    }

    /// Schedules the next strike, if the run has any.
    pub(super) fn plan_strike(&mut self, env: &mut Environment) {
        if env.profile().strikes.is_empty() {
            return;
        }
        let every = env.profile().strike_every;
        let after = match env.scenario() {
            Scenario::Limping => self.limping_pause(env),
            Scenario::Ordinary | Scenario::Filling | Scenario::Startup => self.rng.tail(every / 4, every / 2),
            Scenario::Healing | Scenario::Backup | Scenario::Recovery => {
                self.rng.span(Duration::ZERO, 2 * every)
            }
        };
        env.schedule(after, ScheduledEvent::Strike);
    }

    /// Draws the next strike, and returns it with the random stream for its details. Returns `None` if it is left out.
    pub(super) fn draw_strike(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        near: Option<NodeId>,
    ) -> Option<(Strike, Rng)> {
        if cluster.remaining_nodes().is_empty() {
            return None;
        }
        self.strikes += 1;
        let mut rng = Rng::new(env.seed(), Stream::Strike(self.strikes));
        let fault = *rng.pick(&env.profile().strikes);
        if !env.profile().faults.contains(&fault) || !self.incidents.happens(Incident::Strike(self.strikes)) {
            return None;
        }
        *self.counts.entry(fault).or_default() += 1;
        self.disturbances += 1;
        let strike = Strike {
            fault,
            node: near
                .filter(|_| rng.coin())
                .unwrap_or_else(|| cluster.any_node(&mut rng)),
            lasts: lasts(env, &mut rng),
        };
        let number = self.strikes;
        env.note(format!("injected fault s{number}: {strike}"));
        Some((strike, rng))
    }

    pub(super) fn strikes(&self) -> u64 {
        self.strikes
    }

    pub(super) fn disturbances(&self) -> u64 {
        self.disturbances
    }

    /// The random stream that times the strikes. Managed runs also draw their initial setup from it.
    pub(super) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }
}

impl fmt::Display for Strike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault, node, lasts } = self;
        let is_cut = Fault::PARTIAL.contains(fault);
        write!(f, "{fault}")?;
        // These faults choose their nodes by themselves.
        if !is_cut
            && !matches!(
                fault,
                Fault::Comeback | Fault::PowerLoss | Fault::Rot | Fault::BrokenStep
            )
        {
            write!(f, " on {node}")?;
        }
        if is_cut || LASTING.contains(fault) {
            write!(f, " for {lasts:?}")?;
        }
        Ok(())
    }
}

impl Death {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[Self::Killed, Self::PowerLost, Self::Stopped])
    }
}

/// Ends a partition or a clog, unless another has replaced it.
pub(super) fn mend(env: &mut Environment, cluster: &mut Cluster, damage: NetworkFaultId) {
    if cluster.network().is_cut_by(damage) {
        env.note("network partition healed".to_owned());
    }
    cluster.network_mut().mend(damage);
}

/// Clogs the link from `node` to a random node.
pub(super) fn clog(
    env: &mut Environment,
    cluster: &mut Cluster,
    node: NodeId,
    lasts: Duration,
    rng: &mut Rng,
) {
    let other = cluster.any_node(rng);
    let clog = cluster.network_mut().clog(node, other, rng);
    env.schedule(lasts, ScheduledEvent::Mend(clog));
}

pub(super) fn cut(env: &mut Environment, cluster: &mut Cluster, cut: Cut, lasts: Duration) {
    let cut = cluster.network_mut().cut(cut);
    env.schedule(lasts, ScheduledEvent::Mend(cut));
}

/// Cuts a node off until it needs a snapshot, or for four times as long as a strike lasts at most.
pub(super) fn blackhole(env: &mut Environment, cluster: &mut Cluster, node: NodeId) {
    let cut = cluster.isolate(node);
    let latest = env.now() + env.profile().strike_lasts * 4;
    env.schedule(BEHIND_EVERY, ScheduledEvent::MendWhenBehind(node, latest, cut));
}

pub(super) fn mend_when_behind(
    env: &mut Environment,
    cluster: &mut Cluster,
    node: NodeId,
    latest: Time,
    cut: NetworkFaultId,
) {
    let last = |node: &NodeId| Some(cluster.server(*node).process.as_ref()?.view().last.index);
    let mine = last(&node).unwrap_or_default();
    let is_behind = cluster
        .processes()
        .map(Process::base_index)
        .any(|base| base > mine);
    if env.are_faults_over() || !cluster.network().is_cut_by(cut) {
        return;
    }
    if is_behind || env.now() >= latest {
        env.note(format!("network partition around {node} healed"));
        cluster.network_mut().mend(cut);
    } else {
        env.schedule(BEHIND_EVERY, ScheduledEvent::MendWhenBehind(node, latest, cut));
    }
}

/// Lets a node start and die again several times, mostly before it has found a leader.
pub(super) fn restart_often(env: &mut Environment, node: NodeId, rng: &mut Rng) {
    let mut at = Duration::ZERO;
    for _ in 0..rng.between(2, 6) {
        env.schedule(at, ScheduledEvent::DieAgain(node));
        at += rng.span(Duration::from_millis(1), Duration::from_millis(50));
        env.schedule(at, ScheduledEvent::Restart(node));
        at += rng.tail(Duration::from_millis(1), Duration::from_millis(50));
    }
}

pub(super) fn lasts(env: &Environment, rng: &mut Rng) -> Duration {
    if env.scenario() == Scenario::Limping {
        return limping_span(env, rng);
    }
    rng.span(SHORTEST, env.profile().strike_lasts)
}

pub(super) const SHORTEST: Duration = Duration::from_millis(1);
/// The time between two checks if a node has fallen behind.
const BEHIND_EVERY: Duration = Duration::from_millis(50);
/// The faults of one node or link that end after the time that was drawn. All others end at once, or by a
/// condition of their own.
const LASTING: [Fault; 7] = [
    Fault::Clog,
    Fault::Crash,
    Fault::Pause,
    Fault::SlowNode,
    Fault::Strobe,
    Fault::DiskStall,
    Fault::DiskFull,
];
