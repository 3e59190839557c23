//! One simulation: the components that hold its state, and the loop that runs them.
//!
//! - Everything happens through a [`ScheduledEvent`], which [`events`] dispatches.
//! - An event of a process carries the [`Life`](crate::server::Life) of that process, and is dropped if it has ended.
//! - An event of a paused process waits until the process resumes.
//! - A seed determines the run. Reordering random draws, or events that are due at the same time, changes the run.
//!
//! | Component | Simulates or checks |
//! |---|---|
//! | [`Environment`] | settings, virtual time, the event queue, the trace and coverage marks |
//! | [`Cluster`] | servers, their disks and processes, and the network |
//! | [`Links`] | connections and bandwidth limits |
//! | [`Transfers`] | snapshot transfers |
//! | [`Oracle`] | the safety invariants, for as long as Raft's guarantees hold |
//! | [`ClientWorkload`] | clients of the registers |
//! | [`KeyspaceWorkload`] | clients of the keyspace, and its model |
//! | [`Probes`] | availability probes and liveness rules |
//! | [`DiskFiller`] | a workload that fills and empties small disks |
//! | [`FaultInjector`] | the time, kind and target of each fault |
//! | [`Corruption`] | corrupt files and interrupted storage operations |
//! | [`Amnesia`] | data directories that lose acknowledged writes |
//! | [`UnmanagedStarts`] | unmanaged members that ask their peers and their backup before they start |
//! | [`HoldChecker`] | that members which start behind their backup wait for a leader |
//! | [`Operator`] | membership changes |
//! | [`Convergence`] | progress after the faults have ended |
//!
//! [`managed`] describes the six components that runs with managed members add.
//!
//! The fields of a component are private to its module. Its methods take the other components that they need as
//! arguments, and never the [`World`]. Logic that has no state of its own is a free function with such arguments.
//!
//! Delivering an input can run a whole turn of a node, and a turn can crash the node, which affects most components.
//! So a component never starts or stops a process, or delivers an input. It returns its decision, and one of the
//! [`sequences`] carries it out. The records of single machines (`Server`, `Process` and `Host`) are plain data, which
//! their component lends out.

mod amnesia;
mod client_workload;
mod cluster;
mod convergence;
mod corruption;
mod disk_filler;
mod environment;
mod events;
#[cfg(test)]
mod failover_tests;
mod faults;
mod keyspace;
mod links;
mod managed;
mod operator;
mod oracle;
mod probes;
mod sequences;
mod startup;
mod transfers;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::NodeId;

use self::amnesia::Amnesia;
use self::client_workload::ClientWorkload;
use self::cluster::Cluster;
pub(crate) use self::cluster::health::Health;
use self::convergence::Convergence;
use self::corruption::Corruption;
use self::disk_filler::DiskFiller;
use self::environment::Environment;
use self::events::ScheduledEvent;
use self::faults::FaultInjector;
pub(crate) use self::faults::external_files::OperatorFiles;
use self::keyspace::KeyspaceWorkload;
use self::links::Links;
pub(crate) use self::managed::HealingMark;
use self::managed::admin::Admin;
use self::managed::backup::ContinuousBackup;
use self::managed::checker::ManagedChecker;
use self::managed::convergence::ManagedConvergence;
use self::managed::hosts::Hosts;
pub(crate) use self::managed::profile::manage;
use self::managed::recovery::Recoveries;
use self::operator::Operator;
use self::oracle::Oracle;
use self::probes::Probes;
use self::startup::holds::HoldChecker;
use self::startup::unmanaged::UnmanagedStarts;
use self::transfers::Transfers;
use crate::clients::Counts;
use crate::exemption::Exemption;
use crate::fault::Fault;
use crate::incident::{Incident, Incidents};
use crate::invariant::{Invariant, Violation};
use crate::linearizable;
use crate::profile::Options;
use crate::scenario::Scenario;
use crate::schedule::Time;

/// One simulation: its components, and the loop that runs them.
pub(crate) struct World {
    env: Environment,
    cluster: Cluster,
    links: Links,
    transfers: Transfers,
    oracle: Oracle,
    clients: ClientWorkload,
    keyspace: KeyspaceWorkload,
    probes: Probes,
    filler: DiskFiller,
    injector: FaultInjector,
    corruption: Corruption,
    amnesia: Amnesia,
    holds: HoldChecker,
    starts: UnmanagedStarts,
    operator: Operator,
    convergence: Convergence,

    // These are idle unless the members are managed.
    hosts: Hosts,
    admin: Admin,
    checker: ManagedChecker,
    review: ManagedConvergence,
    backup: ContinuousBackup,
    recoveries: Recoveries,
}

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

impl World {
    /// A cluster in which no node has started.
    pub(crate) fn new(seed: u64, options: &Options, (scenario, wiring): (Scenario, Wiring)) -> Self {
        Self::in_environment(Environment::new(seed, options, scenario, wiring), options)
    }

    fn in_environment(env: Environment, options: &Options) -> Self {
        let incidents = Incidents::new(options.edits.kept.clone());
        let cluster = Cluster::new(&env, incidents.clone());
        Self {
            links: Links::default(),
            transfers: Transfers::default(),
            oracle: Oracle::new(&env, &cluster),
            clients: ClientWorkload::new(&env, options),
            keyspace: KeyspaceWorkload::new(&env),
            probes: Probes::new(&env),
            filler: DiskFiller::new(&env),
            injector: FaultInjector::new(env.seed(), incidents),
            corruption: Corruption::default(),
            amnesia: Amnesia::default(),
            holds: HoldChecker::default(),
            starts: UnmanagedStarts::default(),
            operator: Operator::default(),
            convergence: Convergence::new(),
            hosts: Hosts::default(),
            admin: Admin::default(),
            checker: ManagedChecker::default(),
            review: ManagedConvergence::default(),
            backup: ContinuousBackup::new(env.seed(), env.scenario()),
            recoveries: Recoveries::default(),
            cluster,
            env,
        }
    }

    /// Runs the cluster until it has healed and come to rest.
    pub(crate) fn run(&mut self, faults_last: Duration) -> Result<(), Violation> {
        let is_stretched = self.env.scenario() == Scenario::Limping || self.env.is_managed();
        self.begin(faults_last * if is_stretched { STRETCH } else { 1 })?;
        while !self.convergence.is_finished() {
            let event = self.env.next_event();
            self.dispatch(event).or_else(|violation| self.excuse(violation))?;
        }
        Ok(())
    }

    /// Starts the nodes, the clients and the faults.
    fn begin(&mut self, faults_last: Duration) -> Result<(), Violation> {
        self.env.set_faults_end(Time::START + faults_last);
        if self.env.is_managed() {
            self.begin_managed()?;
        } else if self.env.scenario() == Scenario::Startup {
            self.begin_unmanaged();
        } else {
            for node in (1..=self.env.profile().nodes).map(NodeId) {
                self.start(node)?;
            }
        }
        self.clients.start_clients(&mut self.env);
        self.injector.plan_strike(&mut self.env);
        self.keyspace_step()?;
        self.probe()?;
        self.env.schedule(faults_last, ScheduledEvent::Heal);
        Ok(())
    }

    /// Checks the history of the clients at the end of a run.
    pub(crate) fn check_history(&mut self) -> Result<(), Violation> {
        let history = self.clients.state().history();
        if self.oracle.has_several_histories() {
            self.env.exempt(Exemption::SecondHistory);
            return Ok(());
        }
        if self.oracle.have_guarantees_ended() {
            // A member that had forgotten something took part (docs/internals/design/membership.md). A lost write is
            // then excused if a member has reported it, or if no member could notice it.
            self.env.exempt(Exemption::UndetectedDataLoss);
            let Err(error) = linearizable::check(history) else {
                return Ok(());
            };
            self.env.exempt(Exemption::ExcusedHistory);
            let is_excused =
                self.amnesia.is_loss_reported(&self.cluster) || self.amnesia.is_loss_undetectable();
            return Invariant::SilentLoss.require(is_excused, || error.to_string());
        }
        self.oracle.executions().check_answers(history)?;
        linearizable::check(history).map_err(|error| Invariant::Linearizable.violation(error.to_string()))
    }

    pub(crate) fn env(&self) -> &Environment {
        &self.env
    }

    pub(crate) fn env_mut(&mut self) -> &mut Environment {
        &mut self.env
    }

    /// The number of times that each fault happened.
    pub(crate) fn fault_counts(&self) -> BTreeMap<Fault, u64> {
        self.injector.faults(&self.cluster)
    }

    /// The incidents of the fault injector and of the network.
    pub(crate) fn all_incidents(&self) -> Vec<Incident> {
        self.injector.incidents(&self.cluster)
    }

    pub(crate) fn operation_counts(&self) -> Counts {
        self.clients.state().counts()
    }
}

/// The factor by which the faults of a limping or a healing run last longer: each of them takes seconds.
const STRETCH: u32 = 4;
/// The longest time by which a slow node delays anything.
const SLOW: Duration = Duration::from_millis(400);
