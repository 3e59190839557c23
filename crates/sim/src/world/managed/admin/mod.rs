//! The operator of managed members: the members file, its distribution, and name resolution.
//!
//! A twin is a second host with the name of another. The name may resolve to either of them.

mod interventions;
pub(super) mod manual_changes;
pub(super) mod mistakes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::Wanted;

use super::HealingMark;
use super::backup::ContinuousBackup;
use super::hosts::Hosts;
use super::profile::has_moves;
use super::recovery::FIRST_STANDBY;
use super::{Event, letter, name_in};
use crate::rng::{Chance, Rng};
use crate::scenario::Scenario;
use crate::world::client_workload::ClientWorkload;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::faults::FaultInjector;

/// The operator of managed members, who edits the members files and controls name resolution.
#[derive(Default)]
pub(in crate::world) struct Admin {
    /// The number of names that a list can have.
    names: usize,
    /// The names in the newest list.
    listed: BTreeSet<usize>,
    /// The names that some correct list has lacked.
    ever_unlisted: BTreeSet<usize>,
    /// True if the address of a process that is down times out, and does not refuse.
    dead_hosts_are_silent: bool,
    /// The twin of each name that has one, and the hosts at which the name leads to it.
    twins: BTreeMap<usize, (usize, Askers)>,
    /// True if processes are told that there has been a cluster, once one has acknowledged a write.
    has_existing: bool,
    has_witness: bool,
    has_standbys: bool,
    /// The percentage of steps at which a strike is aimed.
    ambushes: u32,
    edition: u64,
}

/// The hosts at which a name leads to its twin.
#[derive(Clone, Copy, Debug)]
pub(super) enum Askers {
    /// Those with these bits.
    These(u64),
    /// Each of them, in half of its attempts.
    AnySometimes,
}

impl Admin {
    /// Lists the first `nodes` names, and draws the settings of the deployment.
    pub(super) fn draw_setup(&mut self, env: &Environment, injector: &mut FaultInjector, nodes: usize) {
        let rng = injector.rng();
        let has_disasters = env.scenario() == Scenario::Recovery;
        let moves = has_moves(env.seed(), env.scenario()) && nodes <= 3;
        let names = nodes.max(if moves { 6 } else { 5 });
        *self = Self {
            names,
            listed: (0..nodes).collect(),
            ever_unlisted: (nodes..names).collect(),
            dead_hosts_are_silent: rng.coin(),
            has_existing: rng.chance(Chance::percent(25)) || has_disasters,
            has_standbys: has_disasters && matches!(nodes, 4 | 6),
            has_witness: env.profile().witnesses != Chance::NEVER,
            ambushes: *rng.pick(&[0, 5, 25]),
            ..Self::default()
        };
    }

    /// The host to which an address leads when `asker` looks it up. None listens at a wrong port.
    pub(super) fn resolve(&self, env: &mut Environment, asker: usize, address: &str) -> Option<usize> {
        let name = name_in(address);
        if !address.ends_with(":2380") {
            return None;
        }
        Some(match self.twins.get(&name) {
            Some((twin, Askers::These(bits))) if bits >> (asker % 64) & 1 == 1 => *twin,
            Some((twin, Askers::AnySometimes)) if env.managed_rng().coin() => *twin,
            Some(_) | None => name,
        })
    }

    /// True if a process that starts now is told that there has been a cluster.
    pub(super) fn says_existing(&self, clients: &ClientWorkload) -> bool {
        self.has_existing && clients.state().counts().answered > 0
    }

    /// Sometimes aims a strike at the moments after a step of this host.
    pub(super) fn plan_targeted_strike(&self, env: &mut Environment, host: usize) {
        let ambushes = Chance::percent(self.ambushes);
        if env.managed_rng().chance(ambushes) {
            let delay = env.managed_rng().tail(Duration::ZERO, Duration::from_millis(60));
            env.later(delay, Event::Ambush(host));
        }
    }

    /// Adds a second host with the name of `host`, or changes where the name resolves if it has one. Returns that twin.
    pub(super) fn duplicate(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        hosts: &mut Hosts,
        backup: &mut ContinuousBackup,
        host: usize,
        askers: Askers,
    ) -> usize {
        let mut name = hosts.host(host).name;
        let twins = &self.twins;
        if !twins.contains_key(&name) && twins.len() == MOST_TWINS {
            name = *twins.keys().next().expect("there are twins");
        }
        let known = twins.get(&name).map(|(twin, _)| *twin);
        let twin = known.unwrap_or_else(|| hosts.add_host(env, cluster, self, backup, name));
        self.twins.insert(name, (twin, askers));
        twin
    }

    pub(super) fn resize(&mut self, env: &mut Environment, hosts: &Hosts, rng: &mut Rng, spread: Duration) {
        let mut names: Vec<usize> = (0..self.names).collect();
        if has_moves(env.seed(), env.scenario()) && self.names >= self.listed.len() + 3 && rng.coin() {
            env.reach_healing(HealingMark::AllReplaced);
            names.retain(|name| !self.listed.contains(name));
            self.listed = names.into_iter().take(3).collect();
            return self.publish(env, hosts, spread);
        }
        let size = *rng.pick(&[1, 3, 3, 3, 4, 5, 5]);
        if size > 1 && rng.chance(Chance::percent(25)) {
            rng.shuffle(&mut names);
        }
        self.listed = names.into_iter().take(size).collect();
        self.publish(env, hosts, spread);
    }

    /// Sends the newest list to all hosts. Each gets it within `spread`.
    pub(super) fn publish(&mut self, env: &mut Environment, hosts: &Hosts, spread: Duration) {
        self.ever_unlisted
            .extend((0..self.names).filter(|name| !self.listed.contains(name)));
        self.edition += 1;
        let list = self.list();
        let text = self.text();
        let edition = self.edition;
        env.note(format!("operator updated the members file: {text}"));
        for host in Vec::from_iter(hosts.hosts()) {
            let delay = env.managed_rng().span(Duration::ZERO, spread);
            env.later(delay, Event::List(host, edition, Arc::clone(&list)));
        }
    }

    /// The newest list, read from its text.
    pub(super) fn list(&self) -> Arc<Wanted> {
        Arc::new(self.text().parse().expect("the person writes correct lists"))
    }

    pub(super) fn text(&self) -> String {
        let line = |name: &usize| {
            let kind = if self.is_witness(*name) {
                " witness"
            } else if self.has_standbys && *name >= FIRST_STANDBY {
                " standby"
            } else {
                ""
            };
            format!("{0}={0}:2380{kind}, ", letter(*name))
        };
        self.listed.iter().map(line).collect()
    }

    /// Whether the members file declares `name` a witness. Its host can still run on a copy of a full member's data.
    fn is_witness(&self, name: usize) -> bool {
        self.has_witness && name == WITNESS
    }

    pub(super) fn listed(&self) -> &BTreeSet<usize> {
        &self.listed
    }

    pub(super) fn ever_unlisted(&self) -> &BTreeSet<usize> {
        &self.ever_unlisted
    }

    pub(super) fn dead_hosts_are_silent(&self) -> bool {
        self.dead_hosts_are_silent
    }

    pub(super) fn names(&self) -> usize {
        self.names
    }

    pub(super) fn edition(&self) -> u64 {
        self.edition
    }

    pub(super) fn has_standbys(&self) -> bool {
        self.has_standbys
    }

    pub(super) fn has_twins(&self) -> bool {
        !self.twins.is_empty()
    }
}

/// The name of the witness, in the runs that have one.
const WITNESS: usize = 2;
const MOST_TWINS: usize = 2;
