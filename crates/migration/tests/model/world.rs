//! The state of the model, and the actions that change it. An actor that is not scheduled is slow or partitioned.

use std::fmt;

use quorate_migration::directive::Directive;
use quorate_migration::{Pairing, Phase, Proxy, Side, Takeover};

use crate::bugs::Bug;
use crate::clusters::{Cluster, ClusterAction, Request};
use crate::operators::{Command, ForcedRun, OperatorAction};
use crate::properties::{History, Milestone};
use crate::proxies::{ProxyAction, ProxyProcess};
use crate::replicators::{Replicator, ReplicatorAction};
use crate::shared::Shared;

/// The initial state and the bounds of an exploration.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Scenario {
    pub(crate) source: Side,
    /// The member behind each proxy. If there is none, the pairing fences etcd from within.
    pub(crate) members: &'static [&'static str],
    /// The number of proxies that are registered at first.
    pub(crate) registered: usize,
    /// Each command runs at most once, in any order.
    pub(crate) commands: Vec<Command>,
    pub(crate) faults: &'static [Fault],
    pub(crate) max_faults: u8,
    pub(crate) max_writes: u8,
    pub(crate) bug: Option<Bug>,
}

/// The faults that count against the bound. Delayed, lost and repeated directives and stale reports are unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(crate) enum Fault {
    ProxyCrash,
    ReplicatorCrash,
    OperatorCrash,
    LeaderChange,
    Timeout,
    Outage,
    DelayedCopy,
    LateWrite,
    LeaseExpiry,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Cluster(ClusterAction),
    Proxy(usize, ProxyAction),
    Replicator(usize, ReplicatorAction),
    Operator(OperatorAction),
}

#[derive(Clone, Hash)]
pub(crate) struct World {
    pub(crate) scenario: Shared<Scenario>,
    pub(crate) old: Cluster,
    pub(crate) new: Cluster,
    pub(crate) pairing: Shared<Pairing>,
    pub(crate) proxies: Vec<ProxyProcess>,
    pub(crate) replicators: [Replicator; 2],
    pub(crate) forced_runs: Vec<ForcedRun>,
    /// Each of these directives can reach any proxy at any time, by a push or as the answer to a poll.
    pub(crate) directives: Vec<Shared<Directive>>,
    /// Requests on their way to a cluster.
    pub(crate) requests: Vec<Request>,
    pub(crate) commands_left: Vec<Command>,
    pub(crate) faults_left: u8,
    pub(crate) writes_left: u8,
    pub(crate) history: History,
    /// The milestones that the explorer has not collected yet.
    pub(crate) milestones: Vec<Milestone>,
}

impl Scenario {
    /// Returns a scenario with two registered proxies, and without faults or writes.
    pub(crate) fn new(source: Side, commands: &[Command]) -> Scenario {
        Scenario {
            source,
            members: &["a", "b"],
            registered: 2,
            commands: commands.to_vec(),
            faults: &[],
            max_faults: 0,
            max_writes: 0,
            bug: None,
        }
    }

    pub(crate) fn proxies(self, registered: usize, members: &'static [&'static str]) -> Scenario {
        Scenario {
            members,
            registered,
            ..self
        }
    }

    pub(crate) fn faults(self, max_faults: u8, faults: &'static [Fault]) -> Scenario {
        Scenario {
            faults,
            max_faults,
            ..self
        }
    }

    pub(crate) fn writes(self, max_writes: u8) -> Scenario {
        Scenario { max_writes, ..self }
    }

    pub(crate) fn identity(&self, index: usize) -> Proxy {
        Proxy {
            name: self.members[index].to_owned(),
            address: index.to_string(),
            client_urls: Vec::new(),
        }
    }

    pub(crate) fn first_pairing(&self) -> Pairing {
        let takeover = Takeover {
            proxies: (0..self.registered).map(|index| self.identity(index)).collect(),
            generation: u64::from(self.source == Side::Old),
            ..Takeover::default()
        };
        Pairing {
            epoch: 1,
            is_closed: self.source == Side::Old,
            source: self.source.into(),
            phase: Phase::Following.into(),
            takeover: Some(Box::new(takeover)),
            ..Pairing::default()
        }
    }
}

impl Action {
    pub(crate) fn fault(&self) -> Option<Fault> {
        match self {
            Action::Cluster(ClusterAction::Disconnect(_)) => Some(Fault::Outage),
            Action::Cluster(ClusterAction::SendLateWrite) => Some(Fault::LateWrite),
            Action::Cluster(ClusterAction::ExpireLease) => Some(Fault::LeaseExpiry),
            Action::Proxy(_, ProxyAction::Crash) => Some(Fault::ProxyCrash),
            Action::Replicator(_, ReplicatorAction::Crash) => Some(Fault::ReplicatorCrash),
            Action::Replicator(_, ReplicatorAction::TakeOver) => Some(Fault::LeaderChange),
            Action::Replicator(_, ReplicatorAction::TimeOut | ReplicatorAction::CompareEarly) => {
                Some(Fault::Timeout)
            }
            Action::Replicator(_, ReplicatorAction::DelayCopy { .. }) => Some(Fault::DelayedCopy),
            Action::Operator(OperatorAction::Crash { .. }) => Some(Fault::OperatorCrash),
            Action::Cluster(_) | Action::Proxy(..) | Action::Replicator(..) | Action::Operator(_) => None,
        }
    }
}

impl World {
    pub(crate) fn new(scenario: &Scenario) -> World {
        let pairing = Shared::from(scenario.first_pairing());
        World {
            scenario: scenario.clone().into(),
            old: Cluster::default(),
            new: Cluster::default(),
            proxies: (0..scenario.members.len())
                .map(|index| ProxyProcess::new(scenario, index))
                .collect(),
            replicators: [Replicator::replicating(&pairing), Replicator::idle(&pairing)],
            pairing,
            forced_runs: Vec::new(),
            directives: Vec::new(),
            requests: Vec::new(),
            commands_left: scenario.commands.clone(),
            faults_left: scenario.max_faults,
            writes_left: scenario.max_writes,
            history: History::default(),
            milestones: Vec::new(),
        }
    }

    /// Returns everything that can happen next.
    pub(crate) fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::with_capacity(16);
        let mut offer = |action: Action| {
            let is_allowed = |fault| self.faults_left > 0 && self.scenario.faults.contains(&fault);
            if action.fault().is_none_or(is_allowed) {
                actions.push(action);
            }
        };
        self.cluster_actions(&mut |action| offer(Action::Cluster(action)));
        self.operator_actions(&mut |action| offer(Action::Operator(action)));
        for index in 0..self.proxies.len() {
            self.proxy_actions(index, &mut |action| offer(Action::Proxy(index, action)));
        }
        if !self.history.is_new_cluster_replaced {
            for id in 0..self.replicators.len() {
                self.replicator_actions(id, &mut |action| offer(Action::Replicator(id, action)));
            }
        }
        actions
    }

    pub(crate) fn apply(&mut self, action: &Action) {
        if action.fault().is_some() {
            self.faults_left = self.faults_left.saturating_sub(1);
        }
        match action {
            Action::Cluster(action) => self.step_cluster(action),
            Action::Proxy(index, action) => self.step_proxy(*index, action),
            Action::Replicator(id, action) => self.step_replicator(*id, *action),
            Action::Operator(action) => self.step_operator(action),
        }
    }

    pub(crate) fn has_bug(&self, bug: Bug) -> bool {
        self.scenario.bug == Some(bug)
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} | old {:?} new {:?}",
            self.pairing, self.old.log, self.new.log
        )?;
        for (index, proxy) in self.proxies.iter().enumerate() {
            match proxy.route {
                Some(route) => write!(f, " | proxy {index} {route:?}")?,
                None => write!(f, " | proxy {index} down")?,
            }
        }
        Ok(())
    }
}
