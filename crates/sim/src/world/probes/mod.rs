//! The probes that show if each member serves, and the large commands that fill narrow links.

mod space_alarms;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::apply::Reading;
use quorate_node::driver::DriverInput;
use quorate_node::machine::Machine;
use quorate_raft::{Consistency, NodeId};

use super::World;
use super::cluster::info;
use super::events::ScheduledEvent;
use crate::clients::{Proposal, RequestId};
use crate::history::{Action, Key, Value};
use crate::invariant::Violation;
use crate::liveness::{Condition, Conditions, FRESH, Liveness, Observation, Probe};
use crate::ports::{Caller, Reply};
use crate::registers::Command;
use crate::replicated::Replicated;
use crate::rng::{Rng, Stream};
use crate::schedule::Time;
use crate::server::{Life, Server};

/// The probes of a run of [`crate::Scenario::Limping`].
#[derive(Debug)]
pub(super) struct Probes {
    pub(super) liveness: Liveness,
    rng: Rng,
    looks: u64,
    open: BTreeMap<RequestId, (Probe, Time)>,
    /// The large command that has no answer yet.
    large: Option<(NodeId, Life, RequestId)>,
}

impl Probes {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            liveness: Liveness::default(),
            rng: Rng::new(seed, Stream::Probes),
            looks: 0,
            open: BTreeMap::new(),
            large: None,
        }
    }
}

impl World {
    /// Checks the service and sends the probes that are due. The probes end once all members have served after the
    /// faults, and say that all is well.
    pub(super) fn probe(&mut self) -> Result<(), Violation> {
        let seen = self.observation();
        let (faults_end, are_faults_over) = (self.faults_end, seen.are_faults_over);
        let Some(probes) = &mut self.probes else {
            return Ok(());
        };
        probes.liveness.look(&seen)?;
        probes.looks += 1;
        let looks = probes.looks;
        let is_over = are_faults_over && seen.conditions.are_sound() && probes.liveness.all_say_well();
        if is_over && probes.liveness.all_serve_since(faults_end) {
            self.probes = None;
            return Ok(());
        }
        self.schedule.after(LOOK_EVERY, ScheduledEvent::Probe);
        for node in self.everyone() {
            match (looks + node.0) % LOOKS_PER_PROBE {
                0 => _ = self.send_probe(node, Probe::Write, 0)?,
                1 => _ = self.send_probe(node, Probe::Read, 0)?,
                _ => {}
            }
        }
        self.send_large()
    }

    /// Records an answer, if it is that to a probe.
    pub(super) fn note_answer(&mut self, node: NodeId, reply: Reply) {
        let Some(probes) = &mut self.probes else {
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

    /// Now and then proposes a large command, one at a time and only while all members keep up. So the links are
    /// never asked for more than they can carry.
    fn send_large(&mut self) -> Result<(), Violation> {
        let (now, nodes, are_faults_over) = (self.now(), self.everyone(), self.are_faults_over());
        let is_narrow = nodes.iter().any(|node| self.bandwidth_of(*node).is_some());
        let Some(probes) = self.probes.as_mut().filter(|_| !are_faults_over) else {
            return Ok(());
        };
        probes
            .large
            .take_if(|(node, life, _)| self.servers[node].life != *life);
        let recently = Time(now.0.saturating_sub((Time::START + FRESH).0));
        let is_free = probes.large.is_none() && probes.liveness.all_serve_since(recently);
        // They cost much to simulate, so they are rarer while all links are wide.
        let looks = LOOKS_PER_LARGE * if is_narrow { 1 } else { 8 };
        if probes.rng.below(looks) > 0 || !is_free {
            return Ok(());
        }
        let (node, bytes) = (*probes.rng.pick(&nodes), probes.rng.between(LARGEST / 4, LARGEST));
        probes.liveness.proposed_large(now, bytes);
        let request = self.send_probe(
            node,
            Probe::Write,
            usize::try_from(bytes).expect("at most the largest"),
        )?;
        if let Some((probes, request)) = self.probes.as_mut().zip(request) {
            let is_open = probes.open.contains_key(&request);
            probes.large = is_open.then_some((node, self.servers[&node].life, request));
        }
        Ok(())
    }

    /// Returns none if the node is down, or refuses a write because of a space alarm.
    fn send_probe(
        &mut self,
        node: NodeId,
        probe: Probe,
        padding: usize,
    ) -> Result<Option<RequestId>, Violation> {
        if probe == Probe::Write && !self.space_alarms(node).is_empty() {
            return Ok(None);
        }
        let (life, now) = (self.servers[&node].life, self.now());
        let Some(outbox) = self.process(node, life).map(|process| process.outbox.clone()) else {
            return Ok(None);
        };
        let request = self.clients.nobody_asks(node);
        if let Some(probes) = &mut self.probes {
            probes.open.insert(request, (probe, now));
        }
        let caller = Caller { request, outbox };
        let input = match probe {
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
        };
        self.give(node, life, input)?;
        Ok(Some(request))
    }

    pub(super) fn observation(&self) -> Observation {
        let nodes = || self.servers.keys().copied();
        let links = nodes().flat_map(|from| nodes().map(move |to| (from, to)));
        let state = |server: &Server| (server.id, (server.life, self.condition_of(server)));
        let term_of = |node: NodeId| Some((node, self.servers[&node].process.as_ref()?.view().term));
        let priority_of = |node| info(self.seed, &self.profile, node).priority;
        Observation {
            priorities: nodes().map(|node| (node, priority_of(node))).collect(),
            now: self.now(),
            conditions: Conditions {
                nodes: self.servers.values().map(state).collect(),
                cuts: links
                    .filter(|(from, to)| self.network.is_cut(*from, *to))
                    .collect(),
                bandwidth: nodes().filter_map(|node| self.bandwidth_of(node)).min(),
                strikes: self.disturbances,
            },
            leader: self.newest_leader().and_then(term_of),
            are_faults_over: self.are_faults_over(),
        }
    }

    fn condition_of(&self, server: &Server) -> Condition {
        let now = self.now();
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
}

/// The size of the largest command. It takes six election timeouts on the narrowest link.
const LARGEST: u64 = 400_000;
const LOOK_EVERY: Duration = Duration::from_millis(100);
const LOOKS_PER_PROBE: u64 = 4;
const LOOKS_PER_LARGE: u64 = 20;
/// No client uses this key, or the values from this one on.
const KEY: Key = Key(u64::MAX);
const FIRST_VALUE: u64 = 1 << 40;
