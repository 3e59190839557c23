//! Carries the inputs and outputs of each host's `Lifecycle`, as `quorate::managed` does with tasks and sockets.

pub(super) mod connections;
pub(super) mod recovery;
pub(super) mod volume;

use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::driver::DriverInput;
use quorate_node::managed::{
    Actions, Answers, Assignment, Directory, Inputs, Lifecycle, Next, ProcessStatus, ROUND, State, Stop,
    Wait, Wanted,
};
use quorate_node::storage::{Allowance, Damage, StorageError, identity};
use quorate_node::timeouts::QUESTION_TIMEOUT;
use quorate_raft::{Configuration, MemberKind, NodeId, Precondition, RoleKind, Status, Target};

use self::connections::Peers;
use self::volume::{Condition, Data};
use super::{Checked, HealingMark, Local, host_of, letter, machine};
use crate::liveness::ServiceRule;
use crate::ports::Caller;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::World;
use crate::world::events::ScheduledEvent;

/// The round of questions that is under way.
#[derive(Default)]
pub(super) struct Round {
    /// The list at its beginning.
    list: Option<Arc<Wanted>>,
    pub(super) answers: Answers,
    /// The number of questions that have not arrived yet.
    open: usize,
    pub(super) began: Time,
    /// The time at which the last answer so far arrives, or is given up.
    ends: Time,
    /// If the round ends a recovery: whether the new data was made.
    pub(super) is_made: Option<bool>,
}

impl World {
    pub(in crate::world) fn start_managed(&mut self, node: NodeId) -> Checked {
        let host = host_of(node);
        if self.host(host).lifecycle.is_some() || self.servers[&node].is_lost {
            return Ok(());
        }
        let lifecycle = Lifecycle::new(letter(self.host(host).name), self.directory(host));
        self.host_mut(host).lifecycle = Some(lifecycle);
        self.resume(host)
    }

    /// Notes the end of a machine's process.
    pub(in crate::world) fn end_managed(&mut self, node: NodeId) {
        if self.is_managed() {
            self.host_mut(host_of(node)).lifecycle = None;
            let surveyed = self.on_node_stopped(host_of(node));
            self.managed.ledger.found = self.managed.ledger.found.take().or(surveyed.err());
        }
    }

    /// The node of a machine has refused its directory.
    pub(in crate::world) fn on_damage(&mut self, node: NodeId, damage: &Damage) -> Checked {
        let host = host_of(node);
        self.tell(host, || format!("detected data corruption: {}", damage.problem));
        let own = self.host_mut(host);
        // The leader may have made a node a voter that its own log does not name yet. That voter is lost.
        let is_unnamed = own.volume.data().is_some_and(|it| !it.members.is_member(it.node));
        let condition = own.volume.data_mut().map(Data::refuse);
        let is_excused = own.is_copy || is_unnamed || condition.is_some_and(|it| it != Condition::Sound);
        ServiceRule::LastCopyStays.require(is_excused, || {
            format!(
                "{node} detected corruption in its data directory although none was injected: {}",
                damage.problem
            )
        })?;
        let lifecycle = own.lifecycle.as_mut();
        match lifecycle.is_some_and(|it| it.on_damage(damage, &own.list)) {
            true => self.plan(host, Next::Retry),
            false => self.die(node, Death::Killed),
        }
        Ok(())
    }

    pub(super) fn directory(&self, host: usize) -> Directory {
        let disk = self.servers[&machine(host)].shared_disk();
        Directory::new(disk, machine(host).to_string(), Box::new(|| Ok(Box::new(()))))
    }

    /// Stops a node by its own decision.
    fn leave(&mut self, host: usize, reason: &str, stop: Stop) -> Checked {
        self.tell(host, || format!("is stopping: {reason}"));
        self.stop_node(machine(host), Death::Stopped);
        self.on_node_stopped(host)?;
        let own = self.host_mut(host);
        let lifecycle = own.lifecycle.as_mut();
        if lifecycle.is_some_and(|it| it.comes_back(stop, &own.list)) {
            self.plan(host, Next::Retry);
        } else if own.lifecycle.take().is_some() && own.is_listed() {
            self.schedule.after(ROUND, ScheduledEvent::Restart(machine(host)));
        }
        Ok(())
    }

    pub(super) fn on_node_stopped(&mut self, host: usize) -> Checked {
        self.turn_to(host, None);
        self.host_mut(host).peers = None;
        for peer in 0..self.managed.hosts.len() {
            self.network.close(machine(peer), machine(host));
        }
        self.survey(host)
    }

    fn turn_to(&mut self, host: usize, next: Option<Next>) {
        let (now, own) = (self.now(), self.host_mut(host));
        (own.turn, own.turned, own.next, own.round.is_made) = (own.turn + 1, now, next, None);
    }

    /// Calls the lifecycle of a running process. Returns `None` if the disk has failed, which ends the process.
    pub(super) fn call<T>(
        &mut self,
        host: usize,
        call: impl FnOnce(&mut Lifecycle) -> Result<T, StorageError>,
    ) -> Checked<Option<T>> {
        match call(self.host_mut(host).lifecycle.as_mut().expect("the process runs")) {
            Ok(result) => Ok(Some(result)),
            Err(error) => self
                .survey(host)
                .and_then(|()| self.stop_failed(machine(host), &error))
                .map(|()| None),
        }
    }

    fn resume(&mut self, host: usize) -> Checked {
        self.host_mut(host).joined = None;
        let list = Arc::clone(&self.host(host).list);
        match self.call(host, |it| it.start(&list))? {
            None => return Ok(()),
            Some(Some(next)) => self.plan(host, next),
            Some(None) => {
                self.turn_to(host, None);
                self.host_mut(host).look = self.first_look();
                self.ask(host);
            }
        }
        self.survey(host)
    }

    pub(super) fn plan(&mut self, host: usize, next: Next) {
        let delay = match next {
            Next::Restore | Next::Recover(_) => self.managed.rng.span(Duration::ZERO, LONGEST_RECOVERY),
            Next::Open | Next::Begin(_) | Next::Join(_) | Next::Retry => self
                .managed
                .rng
                .tail(Duration::from_millis(1), Duration::from_millis(10)),
        };
        self.turn_to(host, Some(next));
        self.after(delay, host, Local::Step);
        self.lie_in_wait(host);
    }

    pub(super) fn step(&mut self, host: usize) -> Checked {
        match self.host(host).next.clone().expect("it has decided") {
            Next::Retry => self.resume(host),
            Next::Open => self.launch(host, None),
            Next::Begin(place) => self.launch(host, Some((&place, place.members.clone()))),
            Next::Join(place) => self.launch(host, Some((&place, Configuration::unknown()))),
            next @ (Next::Recover(_) | Next::Restore) => {
                self.host_mut(host).round.is_made = Some(self.make_cluster(host, &next)?);
                self.ask(host);
                Ok(())
            }
        }
    }

    /// Starts a node: in a place with its first members, or else from the directory.
    fn launch(&mut self, host: usize, place: Option<(&Assignment, Configuration)>) -> Checked {
        self.turn_to(host, None);
        let node = machine(host);
        let told = place.as_ref().map(|(place, _)| place.members.clone());
        let kind = self.data(host).map_or(MemberKind::Full, |data| data.kind);
        let server = self.server(node);
        let owner = identity::owner(&server.disk).map_or(server.owner, |it| (it.cluster, it.node));
        (server.owner, server.kind, server.first) = (owner, kind, Configuration::unknown());
        if let Some((place, first)) = place {
            let (owner, kind) = ((place.cluster, place.node), place.members.kind(place.node));
            (server.owner, server.kind, server.first) = (owner, kind, first);
            self.note_directory(host, Data::new(owner, kind))?;
        }
        self.start_node(node)?;
        self.survey(host)?;
        let Some(process) = self.node(host) else {
            return Ok(());
        };
        let status = process.driver.status();
        let progress = process.progress.clone();
        let cluster = self.servers[&node].owner.0;
        let timeout = self.profile.node.election_timeout();
        let least_free = Allowance::of(self.profile.node.segment_bytes).scarce_below;
        self.tell(host, || {
            format!("is running as member {} of cluster {cluster}", status.id)
        });
        let own = self.host_mut(host);
        own.peers = Some(Peers::new(&status, told));
        if let Some(data) = own.volume.data_mut() {
            data.members = Arc::clone(&status.configuration);
        }
        let lifecycle = own.lifecycle.as_mut().expect("the process runs");
        if let Some(reason) = lifecycle.on_started((cluster, &status), progress, timeout, least_free) {
            own.volume.data_mut().map(Data::refuse);
            return self.leave(host, reason, Stop::Removed);
        }
        if status.configuration.has_quorum(|it| it == status.id) {
            self.note_part_taken(host);
        }
        self.after(Duration::ZERO, host, Local::Ask);
        self.dial_all(node)
    }

    /// An id that is short enough to read, and long enough to be unique.
    pub(super) fn draw_id(&mut self) -> u64 {
        self.managed.rng.between(1, 1 << 44)
    }

    fn inputs(&mut self, host: usize, wanted: Arc<Wanted>) -> Inputs {
        Inputs {
            wanted,
            now: self.elapsed(),
            fresh_id: NodeId(self.draw_id()),
            backup: self.host(host).look.seen.clone(),
            expects_cluster: self.says_existing(),
        }
    }

    pub(super) fn ask(&mut self, host: usize) {
        self.look_at_backup(host);
        let inputs = self.inputs(host, Arc::clone(&self.host(host).list));
        let node = self.node(host).map(|node| node.driver.status());
        let (now, own) = (self.now(), self.host_mut(host));
        let lifecycle = own.lifecycle.as_mut().expect("the process runs");
        let addresses = match node {
            _ if own.round.is_made.is_some() => own.list.others(letter(own.name)),
            Some(status) => lifecycle.reconciler_questions(&status, &own.list, inputs.now),
            None => lifecycle.questions(&inputs),
        };
        own.round = Round {
            list: Some(inputs.wanted),
            answers: Answers::default(),
            open: addresses.len(),
            began: now,
            ends: now,
            ..own.round
        };
        self.note_candidate(host);
        if addresses.is_empty() {
            self.after(Duration::ZERO, host, Local::Decide);
        }
        for address in addresses {
            let delay = self.latency().unwrap_or(QUESTION_TIMEOUT);
            self.after(delay, host, Local::Question(address));
        }
    }

    fn note_candidate(&mut self, host: usize) {
        let own = self.host_mut(host);
        let process_status = own.lifecycle.as_ref().and_then(|it| it.process_status(&own.list));
        if let Some(State::Unjoined(unjoined)) = process_status.map(|it| it.state)
            && own.candidate.replace(unjoined.candidate) != Some(unjoined.candidate)
        {
            own.called = None;
            self.managed.ledger.drawn_by.insert(unjoined.candidate, host);
            self.tell(host, || {
                format!(
                    "is waiting to join a cluster with member ID {} (previous data: {:?})",
                    unjoined.candidate, unjoined.prior_data
                )
            });
        }
    }

    fn process_status_of(&self, host: usize) -> Option<ProcessStatus> {
        let (own, cluster) = (self.host(host), self.servers[&machine(host)].owner.0);
        match self.node(host) {
            Some(node) => Some(ProcessStatus::of_member(
                letter(own.name),
                cluster,
                &node.driver.status(),
                &own.list,
                true,
            )),
            None => own
                .lifecycle
                .as_ref()
                .filter(|_| own.next.is_none())?
                .process_status(&own.list),
        }
    }

    pub(super) fn on_question(&mut self, host: usize, address: String) {
        let found = self.resolve(host, &address);
        let asked = found.unwrap_or(host);
        let back = self.latency().filter(|_| self.connects(host, asked));
        let is_paused = !self.pause_of(machine(asked)).is_zero();
        let answer = found.and_then(|asked| self.process_status_of(asked));
        let is_silent =
            is_paused || self.host(asked).lifecycle.is_none() && self.managed.person.dead_hosts_are_silent;
        let (now, round) = (self.now(), &mut self.host_mut(host).round);
        let deadline = round.began + QUESTION_TIMEOUT;
        let arrives = back
            .map(|back| now + back)
            .filter(|at| *at < deadline && !is_silent);
        if let (Some(process_status), Some(_)) = (answer, arrives) {
            let process_status =
                ProcessStatus::decode(&process_status.encode()).expect("a status is read as it was written");
            round.answers.0.insert(address, process_status);
        }
        round.ends = round.ends.max(arrives.unwrap_or(deadline));
        round.open -= 1;
        if round.open == 0 {
            let delay = round.ends.since(now);
            self.after(delay, host, Local::Decide);
        }
    }

    pub(super) fn decide(&mut self, host: usize) -> Checked {
        self.after(ROUND, host, Local::Ask);
        let round = &mut self.host_mut(host).round;
        let list = round.list.take().expect("a round has begun");
        let answers = round.answers.clone();
        if let Some(is_made) = round.is_made {
            let is_used = self.call(host, |it| it.end_recovery(is_made, &list, &answers))?;
            let Some(is_used) = is_used else { return Ok(()) };
            self.reach(match (is_used, &self.host(host).next) {
                (false, _) => HealingMark::RecoveryDropped,
                (true, Some(Next::Restore)) => HealingMark::Restored,
                (true, _) => HealingMark::Recovered,
            });
            return self.resume(host);
        }
        if self.node(host).is_some() {
            return self.reconcile(host, &list, &answers);
        }
        let inputs = self.inputs(host, Arc::clone(&list));
        let (before, candidate) = (self.wait_of(host).cloned(), self.host(host).candidate);
        let Some(next) = self.call(host, |it| it.decide(&inputs, &answers))? else {
            return Ok(());
        };
        self.note_candidate(host);
        if self.host(host).candidate != candidate {
            self.reach(HealingMark::Withdrawn);
        }
        if let Some(next) = next {
            self.tell(host, || match &next {
                Next::Begin(place) => format!(
                    "is bootstrapping cluster {} with {}",
                    place.cluster, place.members
                ),
                Next::Join(place) => format!("is joining cluster {} with {}", place.cluster, place.members),
                Next::Open | Next::Recover(_) | Next::Restore | Next::Retry => {
                    format!("selected startup action {next:?}")
                }
            });
            self.judge_next(host, &next, &list)?;
            self.plan(host, next);
            return self.survey(host);
        }
        if let Some(wait) = self.wait_of(host).cloned()
            && Some(&wait) != before.as_ref()
        {
            self.tell(host, || format!("is waiting to start (reason: {wait:?})"));
            HealingMark::of_wait(&wait)
                .into_iter()
                .for_each(|mark| self.reach(mark));
            if matches!(wait, Wait::ForAgreement | Wait::ForRestore(_)) {
                self.lie_in_wait(host);
            }
        }
        Ok(())
    }

    fn wait_of(&self, host: usize) -> Option<&Wait> {
        self.host(host).lifecycle.as_ref()?.wait()
    }

    /// Ends the round of a running node.
    fn reconcile(&mut self, host: usize, list: &Wanted, answers: &Answers) -> Checked {
        let node = self.running(machine(host));
        let (status, snapshots, now) = (node.driver.status(), node.snapshots.clone(), self.now());
        let is_stalled = self.servers[&machine(host)].stalled_until > now;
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
        peers.removed_since = is_removed.then(|| peers.removed_since.unwrap_or(now));
        let has_left = peers
            .removed_since
            .is_some_and(|since| now.since(since) >= FAREWELL);
        if actions.halted.is_some() && peers.halted_at.replace(status.last) != Some(status.last) {
            self.reach(HealingMark::Halted);
            self.tell(host, || "reported that the cluster cannot make progress");
        }
        if self.host(host).volume.aside().next().is_some() {
            self.survey(host)?;
        }
        self.judge_actions(host, &status, list, &actions)?;
        self.judge_set_aside(host, &actions)?;
        if let Some(target) = &actions.change {
            self.disturb_admission(host, &status, target);
        }
        self.carry_out(host, &status, actions, has_left)?;
        self.disturb_replacement(host, &status)
    }

    fn carry_out(&mut self, host: usize, status: &Status, actions: Actions, has_left: bool) -> Checked {
        let node = machine(host);
        if let Some(error) = actions.not_deleted {
            return self.stop_failed(node, &error);
        }
        if let Some(reason) = actions
            .stop
            .or(has_left.then_some("the Raft log shows that this member was removed"))
        {
            self.reach(HealingMark::GivenUp);
            return self.leave(host, reason, Stop::Removed);
        }
        let Some(target) = actions.change else {
            return Ok(());
        };
        self.lie_in_wait(host);
        self.stall_change();
        self.propose_members(host, status, target)
    }

    /// Asks the node of a host for a change, on the condition that the members are still those of `status`.
    pub(super) fn propose_members(&mut self, host: usize, status: &Status, target: Target) -> Checked {
        let node = machine(host);
        let (request, outbox) = (self.clients.nobody_asks(node), self.running(node).outbox.clone());
        let change = DriverInput::Reconfigure {
            target,
            precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
            operator: Caller { request, outbox },
        };
        self.give(node, self.servers[&node].life, change)
    }

    pub(super) fn cluster_of(&self, host: usize) -> Option<ClusterId> {
        self.node(host).map(|_| self.servers[&machine(host)].owner.0)
    }
}

const LONGEST_RECOVERY: Duration = Duration::from_secs(4);
/// The time for which a removed node goes on, as in production.
const FAREWELL: Duration = Duration::from_secs(1);
