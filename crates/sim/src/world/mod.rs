//! The simulated cluster: its whole state, and the loop that runs it.
//!
//! - Everything happens through a [`ScheduledEvent`] that is taken from the schedule.
//! - An event of a process carries the process's [`Life`], and is dropped if that has ended.
//! - An event of a process that stands still waits until the process goes on.
//!
//! [`events`] has the events, [`turns`] the loop of a process and its messages, [`start`] its start, [`disk`] its log,
//! [`apply`] its state machine and [`saving`] its own snapshots. [`bulk`] has snapshots on their way, [`healing`] those
//! that a node asks for, [`service`] the clients, [`faults`] the faults, [`copies`] directories that forget, [`members`]
//! changes of the members, and [`settle`] the end. Runs of the keyspace add [`keyspace`], [`segments`] and [`damage`].
//! Limping runs add [`limping`], [`links`], [`probes`] and [`health`]; runs on small disks add [`filling`], and
//! healing runs [`managed`].

mod amnesia;
mod client_workload;
mod cluster;
mod convergence;
mod corruption;
mod disk_filler;
mod events;
#[cfg(test)]
mod failover_tests;
mod faults;
mod keyspace;
mod links;
mod managed;
mod operator;
mod probes;
mod sequences;
mod transfers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{Configuration, NodeId};

use self::amnesia::AmnesiaState;
use self::cluster::first_members;
pub(crate) use self::cluster::health::Health;
use self::convergence::Phase;
use self::corruption::DamageState;
use self::disk_filler::{CAPACITY, Filling};
use self::events::ScheduledEvent;
pub(crate) use self::faults::external_files::OperatorFiles;
use self::keyspace::KeyspaceRun;
use self::links::Links;
pub(crate) use self::managed::HealingMark;
use self::managed::Managed;
pub(crate) use self::managed::admin::manage;
use self::managed::checker::records::has_records;
use self::probes::Probes;
use self::transfers::Transfers;
use crate::clients::{Clients, RetryPolicy};
use crate::digest::Digest;
use crate::executions::Executions;
use crate::fault::Fault;
use crate::incident::{Incident, Incidents};
use crate::invariant::Violation;
use crate::marks::Marks;
use crate::network::Network;
use crate::profile::{Kind, Options, Profile};
use crate::rng::{Rng, Stream};
use crate::safety::Safety;
use crate::scenario::Scenario;
use crate::schedule::{Schedule, Time};
use crate::server::{Life, Process, Server};
use crate::spec_trace::SpecTrace;
use crate::trace::Trace;

/// The way in which the simulated parts are connected. All but one are wrong on purpose, to show that the
/// simulator notices it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wiring {
    /// As in production.
    Sound,
    /// The log reports writes as durable when they are only appended.
    PersistedBeforeSync,
    /// The log reports a sync that it does not make.
    LyingDisk,
    /// One node's state machine skips some entries.
    ForgetfulMachine,
    /// Each vote arrives in the names of all nodes.
    ForgedVotes,
    /// Reads are answered from a node's own state, without asking the others.
    StaleReads,
    /// Requests that may have been carried out are repeated, with nothing that identifies the repetition.
    RepeatedWrites,
    /// Nothing heals at the end.
    EndlessFaults,
}

/// The simulated cluster.
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) profile: Profile,
    wiring: Wiring,
    schedule: Schedule<ScheduledEvent>,
    servers: BTreeMap<NodeId, Server>,
    network: Network,
    transfers: Transfers,
    pub(crate) clients: Clients,
    safety: Safety,
    pub(crate) executions: Executions,
    seed: u64,
    faults_rng: Rng,
    faults: BTreeMap<Fault, u64>,
    strikes: u64,
    /// The number of strikes that were not left out.
    disturbances: u64,
    faults_end: Time,
    incidents: Incidents,
    pub(crate) marks: Marks,
    phase: Phase,
    /// The time at which an operator last asked for members without the lost ones.
    asked_for_members: Time,
    /// True if the remaining nodes certainly could come to rest at some time since the faults ended.
    could_settle: bool,
    /// The members that an operator saw last.
    members_seen: Option<Arc<Configuration>>,
    forgetting: AmnesiaState,
    keyspace: Option<KeyspaceRun>,
    damage: DamageState,
    links: Links,
    /// The nodes that crash when they receive their next snapshot.
    crashing: BTreeMap<NodeId, Rng>,
    /// None unless the disks are small.
    filling: Option<Filling>,
    /// None if the run has no probes, or no longer.
    probes: Option<Probes>,
    /// It has no hosts unless the members are managed.
    managed: Managed,
    pub(crate) trace: Trace,
    pub(crate) spec_trace: Option<SpecTrace>,
}

impl World {
    /// A cluster in which no node has started.
    pub(crate) fn new(seed: u64, options: &Options, (scenario, wiring): (Scenario, Wiring)) -> Self {
        let profile = Profile::draw_in(scenario, seed, options);
        let (mut servers, safety) = first_members(seed, &profile);
        let has_keyspace = match scenario {
            Scenario::Ordinary => options.kind == Kind::Keyspace,
            Scenario::Limping => false,
            Scenario::Healing | Scenario::Backup => has_records(seed),
            Scenario::Filling => {
                servers
                    .values_mut()
                    .for_each(|server| server.limit_disk(CAPACITY));
                true
            }
        };
        let incidents = Incidents::new(options.edits.kept.clone());
        let operations = options.edits.operations;
        let retries = if wiring == Wiring::RepeatedWrites {
            RetryPolicy::Repeat
        } else {
            RetryPolicy::NeverRepeat
        };
        Self {
            scenario,
            wiring,
            schedule: Schedule::new(),
            servers,
            network: Network::new(seed, profile.network.clone(), incidents.clone()),
            transfers: Transfers::default(),
            clients: Clients::new(seed, profile.nodes, profile.client.clone(), operations, retries),
            safety,
            executions: Executions::default(),
            faults_rng: Rng::new(seed, Stream::Faults),
            faults: BTreeMap::new(),
            strikes: 0,
            disturbances: 0,
            faults_end: Time::START,
            incidents,
            marks: Marks::new(),
            seed,
            phase: Phase::Faults,
            asked_for_members: Time::START,
            could_settle: false,
            members_seen: None,
            forgetting: AmnesiaState::default(),
            keyspace: has_keyspace.then(|| KeyspaceRun::new(seed)),
            damage: DamageState::default(),
            links: Links::default(),
            crashing: BTreeMap::new(),
            filling: (scenario == Scenario::Filling).then_some(Filling::Writing),
            probes: (scenario == Scenario::Limping).then(|| Probes::new(seed)),
            managed: Managed::new(seed, scenario),
            trace: Trace::new(options.trace_lines),
            spec_trace: None,
            profile,
        }
    }

    /// Runs the cluster until it has healed and come to rest.
    pub(crate) fn run(&mut self, faults_last: Duration) -> Result<(), Violation> {
        let is_stretched = self.scenario == Scenario::Limping || self.is_managed();
        self.begin(faults_last * if is_stretched { STRETCH } else { 1 })?;
        while self.phase != Phase::Settled {
            let happening = self.schedule.next().expect("clocks tick as long as nodes run");
            self.happen(happening)
                .or_else(|violation| self.excuse(violation))?;
        }
        Ok(())
    }

    /// Starts the nodes, the clients and the faults.
    fn begin(&mut self, faults_last: Duration) -> Result<(), Violation> {
        self.faults_end = Time::START + faults_last;
        match self.is_managed() {
            true => self.begin_managed()?,
            false => (1..=self.profile.nodes)
                .map(NodeId)
                .try_for_each(|node| self.start(node))?,
        }
        for wake in self.clients.start() {
            self.wake_later(wake);
        }
        self.plan_strike();
        self.keyspace_step()?;
        self.probe()?;
        self.schedule.after(faults_last, ScheduledEvent::Heal);
        Ok(())
    }

    /// Records up to `most_lines` lines for the specification: one input a step, and no snapshots.
    pub(crate) fn record_for_spec(&mut self, most_lines: usize) {
        self.profile.node.turn = Duration::ZERO;
        self.profile.node.snapshot_every = u64::MAX;
        self.spec_trace = Some(SpecTrace::new(most_lines));
    }

    pub(crate) fn now(&self) -> Time {
        self.schedule.now()
    }

    /// The time since the start of the run.
    fn elapsed(&self) -> Duration {
        self.now().since(Time::START)
    }

    /// The number of times that each fault happened.
    pub(crate) fn faults(&self) -> BTreeMap<Fault, u64> {
        let mut faults = self.faults.clone();
        faults.extend(self.network.counts());
        faults
    }

    /// All incidents of the run.
    pub(crate) fn incidents(&self) -> Vec<Incident> {
        let strikes = self.incidents.happened().iter();
        strikes
            .chain(self.network.incidents.happened())
            .copied()
            .collect()
    }

    /// The time for which a node's process still stands still; zero if it runs.
    fn pause_of(&self, node: NodeId) -> Duration {
        self.servers[&node].paused_until.since(self.now())
    }

    /// Adds a line for people to the trace.
    fn note(&mut self, line: String) {
        let digest = Digest::EMPTY.bytes(line.as_bytes());
        self.trace.add(self.schedule.now(), digest, || line);
    }

    fn for_spec(&mut self, record: impl FnOnce(&mut SpecTrace)) {
        if let Some(spec_trace) = &mut self.spec_trace {
            record(spec_trace);
        }
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.servers.values().flat_map(|server| &server.process)
    }

    fn process(&mut self, node: NodeId, life: Life) -> Option<&mut Process> {
        self.server(node).process_of(life)
    }

    fn server(&mut self, node: NodeId) -> &mut Server {
        self.servers
            .get_mut(&node)
            .expect("nobody speaks of a node that was never started")
    }
}

/// The factor by which the faults of a limping or a healing run last longer: each of them takes seconds.
const STRETCH: u32 = 4;
/// The longest time by which a slow node delays anything.
const SLOW: Duration = Duration::from_millis(400);
