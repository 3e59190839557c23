//! The loop of a process: delivers its inputs, runs its turns, and distributes its outputs.

use std::time::Duration;

use quorate_node::contract::Machine;
use quorate_node::driver::DriverInput;
use quorate_node::health::space_alarm::AlarmDecision;
use quorate_node::health::{TICK, Verdict, space_alarm};
use quorate_raft::{Event, NodeId, RoleKind, Status, Transferee};

use crate::digest::Digest;
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::network::Packet;
use crate::ports::{Caller, DriverOutputs, Input, Reply};
use crate::replicated::Replicated;
use crate::scenario::Scenario;
use crate::server::Life;
use crate::world::World;
use crate::world::cluster::AddressedInput;
use crate::world::cluster::turns::decode;
use crate::world::events::ScheduledEvent;
use crate::world::links::Cargo;
use crate::world::probes::observation;
use crate::world::probes::space_alarms::{AlarmState, alarm_input, space_alarms};

impl World {
    pub(in crate::world) fn tick(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        if self.cluster.process(node, life).is_none() {
            return Ok(());
        }
        self.cluster.schedule_tick(&mut self.env, node, life);
        self.cluster.note_acknowledged(node);
        self.tick_links(node)?;
        self.dial_all(node)?;
        self.give(node, life, DriverInput::Tick)?;
        // The disk may have room again for writes that the log holds back.
        self.begin_sync(node, life)?;
        self.upkeep(node, life)
    }

    /// Gives a node the receipts for its streams, and tells both ends of those on which a large backlog moves.
    fn tick_links(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.env.scenario() != Scenario::Limping {
            return Ok(());
        }
        for peer in self
            .cluster
            .remaining_nodes()
            .into_iter()
            .filter(|peer| *peer != node)
        {
            let busy = self.links.tick_connection(&self.env, &self.cluster, node, peer);
            if busy.sender {
                self.give(node, self.cluster.server(node).life, DriverInput::PeerBusy(peer))?;
            }
            if busy.receiver {
                self.give(peer, self.cluster.server(peer).life, DriverInput::PeerBusy(node))?;
            }
        }
        Ok(())
    }

    /// Lets a leader's state machine propose its regular upkeep, if that is due by the node's clock.
    fn upkeep(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let tick = self.env.profile().node.tick;
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let Some(passed) = process.upkeep_due(tick) else {
            return Ok(());
        };
        let outbox = process.outbox.clone();
        for command in process.apply.applier.machine_mut().upkeep(passed) {
            let command = Replicated::encode(command).expect("upkeep is about sessions, and has bytes");
            let proposer = Caller {
                request: self.clients.internal_request(node),
                outbox: outbox.clone(),
            };
            self.give(node, life, DriverInput::Propose { command, proposer })?;
        }
        Ok(())
    }

    pub(in crate::world) fn arrive(&mut self, packet: Packet) -> Result<(), Violation> {
        let life = self.cluster.server(packet.to).life;
        if self.cluster.network().is_lost(&packet) || self.cluster.process(packet.to, life).is_none() {
            return Ok(());
        }
        let digest = Digest::EMPTY.number(packet.to.0).bytes(&packet.bytes);
        let Some(envelope) = decode(&packet)? else {
            self.cluster.reject_packet(&mut self.env, &packet);
            return Ok(());
        };
        if self.env.is_managed() {
            self.hosts
                .note_arrival(&self.env, &mut self.cluster, packet.to, &envelope);
        } else if !self.meet(packet.from, packet.to)? {
            return Ok(());
        }
        self.env.record(digest, || envelope.to_string());
        self.give(packet.to, life, DriverInput::Receive(envelope))
    }

    /// Delivers the input that a component has returned, if any.
    pub(super) fn deliver(&mut self, input: Option<AddressedInput>) -> Result<(), Violation> {
        match input {
            Some(AddressedInput { node, life, input }) => self.give(node, life, input),
            None => Ok(()),
        }
    }

    /// Hands an input to a process, whose loop takes it in at its next turn.
    pub(in crate::world) fn give(&mut self, node: NodeId, life: Life, input: Input) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        process.inbox.push(input);
        let is_first = process.inbox.len() == 1;
        let pause = self.cluster.pause_of(&self.env, node);
        let longest = self.cluster.turn_takes(&self.env, node);
        if longest.is_zero() && pause.is_zero() {
            return self.turn(node, life);
        }
        if is_first {
            let after = self.cluster.server_mut(node).rng.span(Duration::ZERO, longest);
            self.env.schedule(pause + after, ScheduledEvent::Turn(node, life));
        }
        Ok(())
    }

    pub(in crate::world) fn turn(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let now = self.env.now();
        let pause = self.cluster.pause_of(&self.env, node);
        assert!(
            pause.is_zero(),
            "{node} was scheduled to run although it is paused for another {pause:?}"
        );
        let reading = self
            .env
            .profile()
            .node
            .leases
            .map(|_| self.cluster.server(node).clock.reading(now));
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let (collected, disruption) = process.turn(reading);
        let look = process.look();
        let lease = process.lease_until();
        let promised = process.promised();
        let view = *process.view();

        self.cluster.trace_outputs(&mut self.env, node, &collected);
        for event in &collected.step.events {
            self.amnesia
                .note_for_losses(&self.cluster, &self.oracle, node, event);
        }
        for event in &collected.step.events {
            self.amnesia.check_dispute(&self.cluster, node, event)?;
        }
        self.holds
            .check_turn(&self.cluster, node, &collected.step.events)?;
        self.checker.check_turn(
            &mut self.env,
            &mut self.cluster,
            &mut self.hosts,
            node,
            &collected,
        )?;
        let is_loss = |event: &&Event| matches!(event, Event::EntriesLost { .. });
        if let Some(event) = collected.step.events.iter().find(is_loss) {
            return self.noticed_own_loss(node, event);
        }
        self.oracle.check_safety(&self.cluster, node, |_, _| disruption)?;
        if let Some(reading) = reading {
            let clock = &self.cluster.server(node).clock;
            let lease = lease.map(|until| clock.true_time(now, reading, until));
            let promised = promised.map(|(to, until)| (to, clock.true_time(now, reading, until)));
            // Recorded before the step is checked, which an earlier promise still binds.
            self.oracle.check_safety(&self.cluster, node, |safety, node| {
                safety.promises(node, promised);
                safety.holds_lease(node, now, lease);
                Ok(())
            })?;
            if lease.is_some() {
                self.env.reach(Mark::LeaseHeld);
            }
        }
        self.oracle.check_safety(&self.cluster, node, |safety, node| {
            safety.stepped(node, &collected.step)
        })?;
        self.oracle
            .check_safety(&self.cluster, node, |safety, _| safety.seen(&view))?;
        self.env.for_spec(|spec| spec.stepped(node, &collected.step));
        if let Some(status) = look {
            self.oracle
                .check_safety(&self.cluster, node, |safety, _| safety.looked(&status))?;
        }

        self.dispatch_outputs(node, life, collected)
    }

    /// Passes the outputs of a turn to the network, the log, the state machine and the clients.
    fn dispatch_outputs(
        &mut self,
        node: NodeId,
        life: Life,
        collected: DriverOutputs,
    ) -> Result<(), Violation> {
        for envelope in collected.step.sends {
            self.links
                .send(&mut self.env, &mut self.cluster, &self.hosts, node, envelope);
        }
        for request in collected.log_reads {
            self.cluster.read_later(&mut self.env, node, life, request);
        }
        for request in collected.snapshots {
            self.begin_transfer(node, life, request)?;
        }
        if let Some(process) = self.cluster.process(node, life) {
            process.log.jobs.extend(collected.jobs);
            process.apply.tasks.extend(collected.tasks);
        }
        self.cluster.apply_later(&mut self.env, node, life);
        self.answer(node, life)?;
        self.begin_sync(node, life)
    }

    /// Hands a node's answers to the clients.
    pub(super) fn answer(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let replies = std::mem::take(&mut *process.outbox.borrow_mut());
        for reply in replies {
            self.reply(node, reply)?;
        }
        Ok(())
    }

    fn reply(&mut self, node: NodeId, reply: Reply) -> Result<(), Violation> {
        self.clients
            .trace_reply(&mut self.env, &self.cluster, node, reply);
        self.probes.note_answer(node, reply);
        if let Reply::Responded(_, response) = reply {
            self.oracle
                .check_safety(&self.cluster, node, |safety, _| safety.acknowledged(response.id))?;
            self.checker
                .note_write(&self.env, &self.cluster, &mut self.backup, node, response.id);
            let (cluster, _) = self.cluster.server(node).owner;
            self.recoveries
                .note_acknowledged(&mut self.env, node, cluster, response.id);
        }
        self.clients.on_reply(&mut self.env, &self.oracle, reply)
    }

    /// Makes and checks a verdict, and sends the report.
    pub(in crate::world) fn make_verdict(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(tick) = self.cluster.tick_monitor(&mut self.env, node, life) else {
            return Ok(());
        };

        if let Some(report) = &tick.report {
            let nodes = self.cluster.remaining_nodes();
            for peer in nodes.into_iter().filter(|peer| *peer != node) {
                let cargo = Cargo::Report(report.clone());
                self.links
                    .transmit(&mut self.env, &mut self.cluster, node, peer, cargo);
            }
        }
        self.env.schedule(TICK, ScheduledEvent::Verdict(node, life));
        if let Some(successor) = tick.successor {
            self.transfer_leadership(node, Transferee::Node(successor))?;
        }
        if let Some(without_space) = tick.without_space {
            self.give(node, life, DriverInput::MembersWithoutSpace(without_space))?;
        }
        self.update_space_alarms(&tick.verdict, &tick.status)?;
        let seen = observation(&self.env, &self.cluster, &self.links, &self.injector);
        self.probes.check_health(&seen, &tick.verdict)
    }

    /// Proposes the changes of alarms that follow from a member's verdict.
    fn update_space_alarms(&mut self, verdict: &Verdict, status: &Status) -> Result<(), Violation> {
        let node = verdict.node;
        let raised = space_alarms(&mut self.cluster, node);
        match (
            space_alarm::decide(verdict, &status.configuration),
            raised.contains(&node),
        ) {
            (AlarmDecision::Raise, false) => self.propose_alarm(node, node, AlarmState::Raised)?,
            (AlarmDecision::Clear, true) => self.propose_alarm(node, node, AlarmState::Cleared)?,
            _ => {}
        }
        if status.role != RoleKind::Leader {
            return Ok(());
        }
        for member in raised {
            if space_alarm::should_clear_for(verdict, &status.configuration, member) {
                self.propose_alarm(node, member, AlarmState::Cleared)?;
            }
        }
        Ok(())
    }

    fn propose_alarm(&mut self, node: NodeId, member: NodeId, state: AlarmState) -> Result<(), Violation> {
        let input = alarm_input(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            node,
            member,
            state,
        );
        self.deliver(input)
    }
}
