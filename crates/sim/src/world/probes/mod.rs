//! The probes that show if each member serves, and the large commands that fill narrow links.

pub(super) mod space_alarms;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::apply::Reading;
use quorate_node::contract::Machine;
use quorate_node::driver::DriverInput;
use quorate_node::health::Verdict;
use quorate_raft::{Consistency, NodeId};

use super::cluster::Cluster;
use super::cluster::startup::info;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::faults::FaultInjector;
use super::links::Links;
use crate::clients::{Proposal, RequestId};
use crate::history::{Action, Key, Value};
use crate::invariant::Violation;
use crate::liveness::{Condition, Conditions, FRESH, Liveness, Observation, Probe};
use crate::ports::{Caller, Input, Reply};
use crate::registers::Command;
use crate::replicated::Replicated;
use crate::rng::{Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::{Life, Server};

/// The availability probes, and the liveness checker that evaluates them.
pub(super) struct Probes {
    /// `None` if the run has no probes, or they have finished.
    active: Option<ActiveProbes>,
}

/// The probes of a run of [`crate::Scenario::Limping`].
#[derive(Debug)]
struct ActiveProbes {
    liveness: Liveness,
    rng: Rng,
    looks: u64,
    open: BTreeMap<RequestId, (Probe, Time)>,
    /// The large command that has no answer yet.
    large: Option<(NodeId, Life, RequestId)>,
}

/// A write that is large enough to saturate a narrow link.
pub(super) struct LargeWrite {
    pub(super) node: NodeId,
    pub(super) padding: usize,
}

impl Probes {
    pub(super) fn new(env: &Environment) -> Self {
        let active = (env.scenario() == Scenario::Limping).then(|| ActiveProbes {
            liveness: Liveness::default(),
            rng: Rng::new(env.seed(), Stream::Probes),
            looks: 0,
            open: BTreeMap::new(),
            large: None,
        });
        Self { active }
    }

    /// Checks a member's health status against the actual state of the cluster.
    pub(super) fn check_health(&mut self, seen: &Observation, verdict: &Verdict) -> Result<(), Violation> {
        let Some(probes) = &mut self.active else {
            return Ok(());
        };
        probes.liveness.look(seen)?;
        probes.liveness.check_verdict(seen.now, verdict)
    }

    /// Checks liveness, and then either finishes the probes or schedules their next round.
    pub(super) fn begin_round(&mut self, env: &mut Environment, seen: &Observation) -> Result<(), Violation> {
        let faults_end = env.faults_end();
        let are_faults_over = seen.are_faults_over;
        let Some(probes) = &mut self.active else {
            return Ok(());
        };
        probes.liveness.look(seen)?;
        probes.looks += 1;

        let is_over = are_faults_over && seen.conditions.are_sound() && probes.liveness.all_say_well();
        if is_over && probes.liveness.all_serve_since(faults_end) {
            self.active = None;
            return Ok(());
        }
        env.schedule(LOOK_EVERY, ScheduledEvent::Probe);
        Ok(())
    }

    /// Records an answer, if it is that to a probe.
    pub(super) fn note_answer(&mut self, node: NodeId, reply: Reply) {
        let Some(probes) = &mut self.active else {
            return;
        };
        let (request, is_served) = match reply {
            Reply::Responded(request, _) | Reply::Read(request, _) => (request, true),
            Reply::Failed(request, _) => (request, false),
            Reply::Session(..) | Reply::Operator(..) => return,
        };
        probes.large.take_if(|(.., large)| *large == request);
        if let Some((probe, sent)) = probes.open.remove(&request).filter(|_| is_served) {
            probes.liveness.answered(node, probe, sent);
        }
    }

    /// Records the large write as pending, unless it was refused or has already been answered.
    pub(super) fn note_large(&mut self, cluster: &Cluster, node: NodeId, request: Option<RequestId>) {
        if let Some((probes, request)) = self.active.as_mut().zip(request) {
            let is_open = probes.open.contains_key(&request);
            probes.large = is_open.then_some((node, cluster.server(node).life, request));
        }
    }

    /// Occasionally chooses a large write: one at a time, and only while all members keep up, so that the load never
    /// exceeds the capacity of the links.
    pub(super) fn draw_large(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        links: &Links,
    ) -> Option<LargeWrite> {
        let now = env.now();
        let nodes = cluster.remaining_nodes();
        let are_faults_over = env.are_faults_over();
        let is_narrow = nodes.iter().any(|node| links.bandwidth_of(env, *node).is_some());
        let probes = self.active.as_mut().filter(|_| !are_faults_over)?;
        probes
            .large
            .take_if(|(node, life, _)| cluster.server(*node).life != *life);
        let recently = Time(now.0.saturating_sub((Time::START + FRESH).0));
        let is_free = probes.large.is_none() && probes.liveness.all_serve_since(recently);
        // They cost much to simulate, so they are rarer while all links are wide.
        let looks = LOOKS_PER_LARGE * if is_narrow { 1 } else { 8 };
        if probes.rng.below(looks) > 0 || !is_free {
            return None;
        }
        let node = *probes.rng.pick(&nodes);
        let bytes = probes.rng.between(LARGEST / 4, LARGEST);
        probes.liveness.proposed_large(now, bytes);
        let padding = usize::try_from(bytes).expect("at most the largest");
        Some(LargeWrite { node, padding })
    }

    /// Records a probe as sent, and returns its input for the driver.
    pub(super) fn open_probe(
        &mut self,
        env: &Environment,
        probe: Probe,
        padding: usize,
        caller: Caller,
    ) -> Input {
        let request = caller.request;
        if let Some(probes) = &mut self.active {
            probes.open.insert(request, (probe, env.now()));
        }

        match probe {
            Probe::Write => {
                let action = Action::Write(Value(FIRST_VALUE + request.0));
                let command = Proposal::Plain(Command {
                    key: KEY,
                    action,
                    padding,
                });
                DriverInput::Propose {
                    command: Replicated::encode(command).expect("a write has bytes"),
                    proposer: caller,
                }
            }
            Probe::Read => DriverInput::Read {
                reader: Reading {
                    query: KEY,
                    responder: caller,
                },
                consistency: Consistency::Linearizable,
            },
        }
    }

    pub(super) fn are_active(&self) -> bool {
        self.active.is_some()
    }

    /// The probe that a node is to receive in the current round, if any.
    pub(super) fn due_probe(&self, node: NodeId) -> Option<Probe> {
        match (self.active.as_ref()?.looks + node.0) % LOOKS_PER_PROBE {
            0 => Some(Probe::Write),
            1 => Some(Probe::Read),
            _ => None,
        }
    }
}

pub(super) fn observation(
    env: &Environment,
    cluster: &Cluster,
    links: &Links,
    injector: &FaultInjector,
) -> Observation {
    let nodes = || cluster.ids();
    let pairs = nodes().flat_map(|from| nodes().map(move |to| (from, to)));
    let state = |server: &Server| (server.id, (server.life, condition_of(env, server)));
    let term_of = |node: NodeId| Some((node, cluster.server(node).process.as_ref()?.view().term));
    let priority_of = |node| info(env.seed(), env.profile(), node).priority;
    Observation {
        priorities: nodes().map(|node| (node, priority_of(node))).collect(),
        now: env.now(),
        conditions: Conditions {
            nodes: cluster.servers().map(state).collect(),
            cuts: pairs
                .filter(|(from, to)| cluster.network().is_cut(*from, *to))
                .collect(),
            bandwidth: nodes().filter_map(|node| links.bandwidth_of(env, node)).min(),
            strikes: injector.disturbances(),
        },
        leader: cluster.newest_leader().and_then(term_of),
        are_faults_over: env.are_faults_over(),
    }
}

fn condition_of(env: &Environment, server: &Server) -> Condition {
    let now = env.now();
    if server.process.is_none() {
        Condition::Down
    } else if server.paused_until > now {
        Condition::Frozen
    } else if server.hung_until > now {
        Condition::DiskHangs
    } else if server.is_full {
        Condition::DiskFull
    } else if server.is_crawling(now) {
        Condition::DiskCrawls
    } else {
        Condition::Healthy
    }
}

/// The size of the largest command. It takes six election timeouts on the narrowest link.
const LARGEST: u64 = 400_000;
const LOOK_EVERY: Duration = Duration::from_millis(100);
const LOOKS_PER_PROBE: u64 = 4;
const LOOKS_PER_LARGE: u64 = 20;
/// No client uses this key, or the values from this one on.
const KEY: Key = Key(u64::MAX);
const FIRST_VALUE: u64 = 1 << 40;
