//! Carries out the decisions of each host's `Lifecycle`, as `quorate::managed` does with tasks and sockets.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_node::managed::{Actions, Answers, Lifecycle, Next, ROUND, Stop, Wait, Wanted};
use quorate_node::startup::{Start, StartPlan};
use quorate_node::storage::{Damage, StorageError, identity};
use quorate_raft::{NodeId, Precondition, Status, Target};

use crate::ports::Caller;
use crate::server::Death;
use crate::world::World;
use crate::world::events::ScheduledEvent;
use crate::world::managed::checker::changes::ReconcilerView;
use crate::world::managed::checker::check_damage;
use crate::world::managed::checker::replacement::check_set_aside;
use crate::world::managed::disturbances::{disturb_join, stall_change};
use crate::world::managed::hosts::recovery::first_look;
use crate::world::managed::hosts::rounds::Reconciled;
use crate::world::managed::{Checked, HealingMark, Local, host_of, letter, machine};

impl World {
    pub(in crate::world) fn start_managed(&mut self, node: NodeId) -> Checked {
        let host = host_of(node);
        let own = self.hosts.host(host);
        if own.lifecycle.is_some() || own.is_stopped || self.cluster.server(node).is_lost {
            return Ok(());
        }
        let mut lifecycle = Lifecycle::new(letter(own.name), self.cluster.directory(host));
        if self.backup.exists() {
            lifecycle.set_backup_reader(own.backup_link.reader());
        }
        self.hosts.host_mut(host).lifecycle = Some(lifecycle);
        self.resume(host)
    }

    /// Notes the end of a machine's process.
    pub(in crate::world) fn end_managed(&mut self, node: NodeId) {
        if self.env.is_managed() {
            self.hosts.host_mut(host_of(node)).end_process();
            let surveyed = self.on_node_stopped(host_of(node));
            self.checker.defer(surveyed);
        }
    }

    /// The node of a machine has refused its directory.
    pub(in crate::world) fn on_damage(&mut self, node: NodeId, damage: &Damage) -> Checked {
        let host = host_of(node);
        self.hosts.trace(&mut self.env, host, || {
            format!("detected data corruption: {}", damage.problem)
        });
        check_damage(&mut self.hosts, host, damage)?;
        let own = self.hosts.host_mut(host);
        let lifecycle = own.lifecycle.as_mut();
        if lifecycle.is_some_and(|it| it.on_damage(damage, &own.list)) {
            self.plan(host, Next::Retry)
        } else {
            self.die(node, Death::Killed)
        }
        Ok(())
    }

    /// Stops a node by its own decision.
    pub(super) fn leave(&mut self, host: usize, reason: &str, stop: Stop) -> Checked {
        self.hosts
            .trace(&mut self.env, host, || format!("is stopping: {reason}"));
        self.stop_node(machine(host), Death::Stopped);
        self.on_node_stopped(host)?;
        let own = self.hosts.host_mut(host);
        let lifecycle = own.lifecycle.as_mut();
        if lifecycle.is_some_and(|it| it.on_stopped(stop, &own.list)) {
            self.plan(host, Next::Retry);
        } else if own.end_process() && own.is_listed() {
            self.env.schedule(ROUND, ScheduledEvent::Restart(machine(host)));
        }
        Ok(())
    }

    pub(super) fn on_node_stopped(&mut self, host: usize) -> Checked {
        self.hosts.turn_to(&self.env, host, None);
        self.hosts.host_mut(host).peers = None;
        for peer in 0..self.hosts.count() {
            self.cluster.network_mut().close(machine(peer), machine(host));
        }
        self.survey(host)
    }

    /// Finds out where the data of a host is, and checks what has moved or gone.
    pub(super) fn survey(&mut self, host: usize) -> Checked {
        let gone = self.hosts.locate_data(&mut self.env, &mut self.cluster, host)?;
        for data in &gone {
            self.checker.check_deletion(
                &mut self.env,
                &mut self.cluster,
                &self.corruption,
                &self.hosts,
                host,
                data,
            )?;
        }
        Ok(())
    }

    /// Calls the lifecycle of a running process. Returns `None` if the disk has failed, which ends the process.
    pub(super) fn call<T>(
        &mut self,
        host: usize,
        call: impl FnOnce(&mut Lifecycle) -> Result<T, StorageError>,
    ) -> Checked<Option<T>> {
        let lifecycle = self.hosts.host_mut(host).lifecycle.as_mut();
        match call(lifecycle.expect("the process runs")) {
            Ok(result) => Ok(Some(result)),
            Err(error) => {
                self.survey(host)?;
                self.stop_failed(machine(host), &error)?;
                Ok(None)
            }
        }
    }

    pub(super) fn resume(&mut self, host: usize) -> Checked {
        self.hosts.host_mut(host).joined = None;
        if !self.consult_participant(host)? {
            return Ok(());
        }
        let can_read_backup = self.connect_backup(host);
        let Some(next) = self.call(host, |it| it.start())? else {
            return Ok(());
        };
        self.holds.note_start(machine(host), None);
        if can_read_backup {
            self.check_start(host, next.as_ref())?;
        }
        match next {
            Some(next) => self.plan(host, next),
            None => {
                self.hosts.turn_to(&self.env, host, None);
                self.hosts.host_mut(host).look = first_look(&self.env, &self.backup);
                self.ask(host);
            }
        }
        self.survey(host)
    }

    pub(super) fn plan(&mut self, host: usize, next: Next) {
        let delay = match next {
            Next::Restore => self.env.managed_rng().span(Duration::ZERO, LONGEST_RECOVERY),
            Next::Open(_) | Next::Diagnose | Next::Bootstrap(_) | Next::Join(_) | Next::Retry => self
                .env
                .managed_rng()
                .tail(Duration::from_millis(1), Duration::from_millis(10)),
        };
        *self.backup.claimed(host) = None;
        self.hosts.turn_to(&self.env, host, Some(next));
        self.hosts.after(&mut self.env, delay, host, Local::Step);
        self.admin.plan_targeted_strike(&mut self.env, host);
    }

    pub(super) fn step(&mut self, host: usize) -> Checked {
        match self.hosts.host(host).next.clone().expect("it has decided") {
            Next::Retry => self.resume(host),
            Next::Diagnose if self.has_identity(host) => self.resume(host),
            // Opening the directory reports why it is unreadable.
            Next::Diagnose => self.launch(host, None),
            Next::Open(plan) => match self.call(host, |it| Ok(it.has_data_for(&plan)))? {
                Some(true) => self.launch(host, Some(plan)),
                Some(false) => self.resume(host),
                None => Ok(()),
            },
            Next::Bootstrap(assignment) => self.launch(host, Some(assignment.into_plan(Start::Bootstrap))),
            Next::Join(assignment) => self.launch(host, Some(assignment.into_plan(Start::Join))),
            Next::Restore => self.continue_restore(host),
        }
    }

    fn has_identity(&self, host: usize) -> bool {
        identity::owner(&self.cluster.server(machine(host)).disk).is_some()
    }

    /// Starts a node with `plan`, or tries to open a directory that has no identity.
    fn launch(&mut self, host: usize, plan: Option<StartPlan>) -> Checked {
        let node = machine(host);
        let told = plan.as_ref().and_then(|plan| plan.members.clone());
        if let Some(data) = self
            .hosts
            .configure_server(&self.env, &mut self.cluster, host, plan.as_ref())
        {
            self.checker
                .note_directory(&mut self.oracle, &mut self.hosts, host, data)?;
        }
        self.pass_hold(host, plan.and_then(|plan| plan.hold));
        self.start_node(node)?;
        self.survey(host)?;
        let Some(process) = self.cluster.node(host) else {
            return Ok(());
        };
        let status = process.driver.status();
        if let Some(reason) =
            self.hosts
                .on_node_started(&mut self.env, &mut self.cluster, host, &status, told)
        {
            if let Some(data) = self.hosts.data_mut(host) {
                data.refuse();
            }
            return self.leave(host, reason, Stop::Removed);
        }
        if status.configuration.has_quorum(|it| it == status.id) {
            self.checker.note_part_taken(&self.cluster, &mut self.hosts, host);
        }
        self.hosts.after(&mut self.env, Duration::ZERO, host, Local::Ask);
        self.dial_all(node)
    }

    pub(super) fn ask(&mut self, host: usize) {
        self.hosts
            .look_at_backup(&mut self.env, &self.cluster, &self.backup, host);
        let inputs = self.hosts.inputs(
            &mut self.env,
            &self.clients,
            &self.admin,
            host,
            Arc::clone(&self.hosts.host(host).list),
        );
        let addresses = self.hosts.begin_questions(&self.env, &self.cluster, host, inputs);
        self.hosts.note_candidate(&mut self.env, &mut self.checker, host);
        self.note_retired(host);
        self.hosts.send_questions(&mut self.env, host, addresses);
    }

    pub(super) fn decide(&mut self, host: usize) -> Checked {
        self.hosts.after(&mut self.env, ROUND, host, Local::Ask);
        self.connect_backup(host);
        let round = &mut self.hosts.host_mut(host).round;
        let list = round.list.take().expect("a round has begun");
        let answers = round.answers.clone();
        if let Some(is_made) = round.is_made {
            return self.end_restore(host, is_made, &list, &answers);
        }
        if self.cluster.node(host).is_some() {
            return self.reconcile(host, &list, &answers);
        }
        let inputs = self
            .hosts
            .inputs(&mut self.env, &self.clients, &self.admin, host, Arc::clone(&list));
        let before = self.hosts.wait_of(host).cloned();
        let candidate = self.hosts.host(host).candidate;
        let Some(next) = self.call(host, |it| it.decide(&inputs, &answers))? else {
            return Ok(());
        };
        self.hosts.note_candidate(&mut self.env, &mut self.checker, host);
        if self.hosts.host(host).candidate != candidate {
            self.env.reach_healing(HealingMark::Withdrawn);
        }
        if let Some(next) = next {
            self.hosts.trace_decision(&mut self.env, host, &next);
            self.checker
                .check_decision(&mut self.env, &mut self.hosts, &self.backup, host, &next, &list)?;
            if self.checker.clusters().len() > 1 {
                self.oracle.note_second_history();
            }
            if matches!(next, Next::Join(_)) && !self.hosts.host(host).is_copy {
                disturb_join(&mut self.env, &self.cluster, &self.hosts);
            }
            self.plan(host, next);
            return self.survey(host);
        }
        if let Some(wait) = self.hosts.wait_of(host).cloned()
            && Some(&wait) != before.as_ref()
        {
            self.hosts.trace(&mut self.env, host, || {
                format!("is waiting to start (reason: {wait:?})")
            });
            if let Some(mark) = HealingMark::of_wait(&wait) {
                self.env.reach_healing(mark);
            }
            if matches!(wait, Wait::ForAgreement | Wait::ForRestore(_)) {
                self.admin.plan_targeted_strike(&mut self.env, host);
            }
        }
        Ok(())
    }

    /// Ends the round of a running node.
    fn reconcile(&mut self, host: usize, list: &Wanted, answers: &Answers) -> Checked {
        let Reconciled {
            status,
            actions,
            has_left,
        } = self
            .hosts
            .run_reconciler(&mut self.env, &mut self.cluster, host, list, answers);
        if self.hosts.host(host).volume.aside().next().is_some() {
            self.survey(host)?;
        }
        let view = ReconcilerView {
            host,
            status: &status,
            list,
        };
        self.checker.check_actions(
            &mut self.env,
            &self.cluster,
            &mut self.hosts,
            &self.admin,
            view,
            &actions,
        )?;
        check_set_aside(&mut self.hosts, host, &actions)?;
        if let Some(target) = &actions.change {
            self.disturb_admission(host, &status, target);
        }
        self.carry_out(host, &status, actions, has_left)?;
        self.ask_relatives(host)?;
        self.note_membership(host, &status)?;
        self.disturb_replacement(host, &status)
    }

    fn carry_out(&mut self, host: usize, status: &Status, actions: Actions, has_left: bool) -> Checked {
        let node = machine(host);
        if let Some(error) = actions.deletion_error {
            return self.stop_failed(node, &error);
        }
        if let Some(reason) = actions
            .stop
            .or(has_left.then_some("the Raft log shows that this member was removed"))
        {
            self.env.reach_healing(HealingMark::GivenUp);
            return self.leave(host, reason, Stop::Removed);
        }
        let Some(target) = actions.change else {
            return Ok(());
        };
        self.admin.plan_targeted_strike(&mut self.env, host);
        stall_change(&mut self.env, &mut self.cluster);
        self.propose_members(host, status, target)
    }

    /// Asks the node of a host for a change, on the condition that the members are still those of `status`.
    pub(super) fn propose_members(&mut self, host: usize, status: &Status, target: Target) -> Checked {
        let node = machine(host);
        let request = self.clients.internal_request(node);
        let outbox = self.cluster.running(node).outbox.clone();
        let change = DriverInput::Reconfigure {
            target,
            precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
            operator: Caller { request, outbox },
        };
        self.give(node, self.cluster.server(node).life, change)
    }

    /// Makes a verdict, and the steps that are due.
    pub(super) fn archive(&mut self, host: usize) -> Checked {
        let wants_snapshot = self.backup.run_loops(
            &mut self.env,
            &mut self.cluster,
            &mut self.keyspace,
            &self.hosts,
            host,
        )?;
        if self.backup.has_found_replacement(host) {
            return self.leave_replaced(host, HealingMark::TakeoverRead);
        }
        if wants_snapshot && self.cluster.node(host).is_some() {
            let step = self
                .cluster
                .running(machine(host))
                .apply
                .applier
                .begin_snapshot_again();
            self.run_saver(machine(host), step.map(quorate_node::saver::SaveStep::Begin))?;
        }
        Ok(())
    }

    pub(super) fn on_list(&mut self, host: usize, edition: u64, list: Arc<Wanted>) {
        let now = self.env.now();
        let own = self.hosts.host_mut(host);
        if edition < own.edition {
            return;
        }
        let is_new = own.list != list;
        own.list = list;
        own.edition = edition;
        if is_new {
            own.list_since = now;
        }
        if own.lifecycle.is_none() && own.is_listed() {
            self.hosts.switch_on(
                &mut self.env,
                &mut self.cluster,
                &mut self.clients,
                host,
                Duration::ZERO,
            );
        }
        if is_new {
            self.hosts
                .trace(&mut self.env, host, || "received the updated members file");
        }
    }
}

const LONGEST_RECOVERY: Duration = Duration::from_secs(4);
