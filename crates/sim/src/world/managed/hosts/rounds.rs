//! The rounds in which a process asks the other hosts for their status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::{Actions, Answers, Inputs, Next, ProcessStatus, State, Wait, Wanted};
use quorate_node::timeouts::QUESTION_TIMEOUT;
use quorate_raft::{NodeId, RoleKind, Status};

use super::{Hosts, draw_id};
use crate::profile::NetworkProfile;
use crate::schedule::Time;
use crate::world::client_workload::ClientWorkload;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::admin::Admin;
use crate::world::managed::checker::ManagedChecker;
use crate::world::managed::{HealingMark, Local, letter, machine};

/// The round of questions that is under way.
#[derive(Default)]
pub(in crate::world::managed) struct Round {
    /// The list at its beginning.
    pub(in crate::world::managed) list: Option<Arc<Wanted>>,
    pub(in crate::world::managed) answers: Answers,
    /// The number of questions that have not arrived yet.
    open: usize,
    pub(in crate::world::managed) began: Time,
    /// The time at which the last answer so far arrives, or is given up.
    ends: Time,
    /// If the round ends a recovery: whether the new data was made.
    pub(in crate::world::managed) is_made: Option<bool>,
}

/// The result of a running node's round.
pub(in crate::world::managed) struct Reconciled {
    pub(in crate::world::managed) status: Status,
    pub(in crate::world::managed) actions: Actions,
    /// True if its log has shown for long enough that it was removed.
    pub(in crate::world::managed) has_left: bool,
}

impl Hosts {
    /// The ids of a host and of the joiners that have answered its last round.
    pub(in crate::world::managed) fn agreed_with(&self, host: usize) -> impl Iterator<Item = NodeId> {
        let answers = self.host(host).round.answers.0.values();
        let others = answers.filter_map(|process_status| match &process_status.state {
            State::Unjoined(unjoined) => Some(unjoined.candidate),
            State::Member(_) => None,
        });
        others.chain(self.host(host).candidate)
    }

    pub(in crate::world::managed) fn inputs(
        &self,
        env: &mut Environment,
        clients: &ClientWorkload,
        admin: &Admin,
        host: usize,
        wanted: Arc<Wanted>,
    ) -> Inputs {
        Inputs {
            wanted,
            now: env.elapsed(),
            fresh_id: NodeId(draw_id(env)),
            backup: self.host(host).look.current(env.now()),
            expects_cluster: admin.says_existing(clients),
        }
    }

    pub(in crate::world::managed) fn send_questions(
        &self,
        env: &mut Environment,
        host: usize,
        addresses: Vec<String>,
    ) {
        if addresses.is_empty() {
            self.after(env, Duration::ZERO, host, Local::Decide);
        }
        for address in addresses {
            let delay = latency(env).unwrap_or(QUESTION_TIMEOUT);
            self.after(env, delay, host, Local::Question(address));
        }
    }

    /// Begins a round, and returns the addresses that the process asks.
    pub(in crate::world::managed) fn begin_questions(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        host: usize,
        inputs: Inputs,
    ) -> Vec<String> {
        let node = cluster.node(host).map(|node| node.driver.status());
        let now = env.now();
        let own = self.host_mut(host);
        let lifecycle = own.lifecycle.as_mut().expect("the process runs");
        let addresses = match node {
            _ if own.round.is_made.is_some() => own.list.others(letter(own.name)),
            Some(status) => lifecycle.reconciler_questions(&status, &own.list, inputs.now),
            None => lifecycle.addresses_to_poll(&inputs),
        };
        own.round = Round {
            list: Some(inputs.wanted),
            answers: Answers::default(),
            open: addresses.len(),
            began: now,
            ends: now,
            ..own.round
        };
        addresses
    }

    pub(in crate::world::managed) fn note_candidate(
        &mut self,
        env: &mut Environment,
        checker: &mut ManagedChecker,
        host: usize,
    ) {
        let own = self.host_mut(host);
        let process_status = own.lifecycle.as_ref().and_then(|it| it.process_status(&own.list));
        if let Some(State::Unjoined(unjoined)) = process_status.map(|it| it.state)
            && own.candidate.replace(unjoined.candidate) != Some(unjoined.candidate)
        {
            own.called = None;
            checker.note_id(unjoined.candidate, host);
            self.trace(env, host, || {
                format!(
                    "is waiting to join a cluster with member ID {} (previous data: {:?})",
                    unjoined.candidate, unjoined.prior_data
                )
            });
        }
    }

    fn process_status_of(&self, cluster: &Cluster, host: usize) -> Option<ProcessStatus> {
        let own = self.host(host);
        let cluster_id = cluster.server(machine(host)).owner.0;
        match cluster.node(host) {
            Some(node) => Some(
                ProcessStatus::of_member(
                    letter(own.name),
                    cluster_id,
                    &node.driver.status(),
                    &own.list,
                    true,
                )
                .with_ancestry(&node.admission.relatives.provenance().ancestry),
            ),
            None => own
                .lifecycle
                .as_ref()
                .filter(|_| own.next.is_none())?
                .process_status(&own.list),
        }
    }

    pub(in crate::world::managed) fn on_question(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        admin: &Admin,
        host: usize,
        address: String,
    ) {
        let found = admin.resolve(env, host, &address);
        let asked = found.unwrap_or(host);
        let back = latency(env).filter(|_| cluster.connects(host, asked));
        let is_paused = !cluster.pause_of(env, machine(asked)).is_zero();
        let answer = found.and_then(|asked| self.process_status_of(cluster, asked));
        let is_silent = is_paused || self.host(asked).lifecycle.is_none() && admin.dead_hosts_are_silent();
        let now = env.now();
        let round = &mut self.host_mut(host).round;
        let deadline = round.began + QUESTION_TIMEOUT;
        let arrives = back
            .map(|back| now + back)
            .filter(|at| *at < deadline && !is_silent);
        if let Some(process_status) = answer
            && arrives.is_some()
        {
            let process_status =
                ProcessStatus::decode(&process_status.encode()).expect("a status is read as it was written");
            round.answers.0.insert(address, process_status);
        }
        round.ends = round.ends.max(arrives.unwrap_or(deadline));
        round.open -= 1;
        if round.open == 0 {
            let delay = round.ends.since(now);
            self.after(env, delay, host, Local::Decide);
        }
    }

    pub(in crate::world::managed) fn trace_decision(&self, env: &mut Environment, host: usize, next: &Next) {
        self.trace(env, host, || match next {
            Next::Bootstrap(assignment) => format!(
                "is bootstrapping cluster {} with {}",
                assignment.cluster, assignment.members
            ),
            Next::Join(assignment) => format!(
                "is joining cluster {} with {}",
                assignment.cluster, assignment.members
            ),
            Next::Open(_) | Next::Diagnose | Next::Restore | Next::Retry => {
                format!("selected startup action {next:?}")
            }
        });
    }

    pub(in crate::world::managed) fn wait_of(&self, host: usize) -> Option<&Wait> {
        self.host(host).lifecycle.as_ref()?.wait()
    }

    /// Passes the answers of a round to the reconciler of a running node.
    pub(in crate::world::managed) fn run_reconciler(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        host: usize,
        list: &Wanted,
        answers: &Answers,
    ) -> Reconciled {
        let node = cluster.running(machine(host));
        let status = node.driver.status();
        let snapshots = node.snapshots.clone();
        let now = env.now();
        let is_stalled = cluster.server(machine(host)).stalled_until > now;
        let own = self.host_mut(host);
        let lifecycle = own.lifecycle.as_mut().expect("the process runs");
        let peers = own.peers.as_mut().expect("the node runs");
        let mut actions = lifecycle.reconcile(&status, list, answers, now.since(Time::START));
        peers.examination = peers.examination.take().or(actions.examination.take());
        if let Some(mut examination) = peers.examination.take_if(|_| !is_stalled) {
            examination.step(&status, &snapshots);
            lifecycle.on_examined(examination);
        }
        peers.set_moved(lifecycle.reconciler().expect("the node runs").moved());
        let is_removed = status.removed && status.role != RoleKind::Leader;
        if is_removed {
            peers.removed_since.get_or_insert(now);
        } else {
            peers.removed_since = None;
        }
        let has_left = peers
            .removed_since
            .is_some_and(|since| now.since(since) >= FAREWELL);
        if actions.halted.is_some() && peers.halted_at.replace(status.last) != Some(status.last) {
            env.reach_healing(HealingMark::Halted);
            self.trace(env, host, || "reported that the cluster cannot make progress");
        }
        Reconciled {
            status,
            actions,
            has_left,
        }
    }

    /// The ids of the processes that have answered the last round of a host.
    pub(in crate::world::managed) fn respondents(&self, host: usize) -> BTreeSet<NodeId> {
        let answers = self.host(host).round.answers.0.values();
        answers
            .map(|answer| match &answer.state {
                State::Member(member) => member.node,
                State::Unjoined(unjoined) => unjoined.candidate,
            })
            .collect()
    }
}

/// The time that a question or an answer takes, unless it is lost.
pub(in crate::world::managed) fn latency(env: &mut Environment) -> Option<Duration> {
    let are_over = env.are_faults_over();
    let NetworkProfile {
        latency,
        jitter,
        drop,
        slow,
        ..
    } = env.profile().network;
    let rng = env.managed_rng();
    let usual = rng.tail(latency, jitter);
    if are_over {
        return Some(usual);
    }
    if rng.chance(drop) {
        return None;
    }
    if rng.chance(slow) {
        return Some(rng.span(usual, usual + LATEST));
    }
    Some(usual)
}

/// The longest time by which a packet is late. A question and its answer together can exceed the asker's timeout.
const LATEST: Duration = Duration::from_secs(2);
/// The time for which a removed node goes on, as in production.
const FAREWELL: Duration = Duration::from_secs(1);
