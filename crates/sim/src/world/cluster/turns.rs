//! The loop of a process: its inputs, its turns, and the messages that it sends.

use std::time::Duration;

use bytes::BytesMut;
use quorate_node::codec::frame;
use quorate_node::driver::DriverInput;
use quorate_raft::message::{Message, PreVerdict, Verdict};
use quorate_raft::{Entry, Envelope, Event, MemberKind, NodeId, Payload};

use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::network::{Packet, State};
use crate::ports::{DriverOutputs, Input};
use crate::server::Life;
use crate::world::events::ScheduledEvent;
use crate::world::{SLOW, Wiring, World};

impl World {
    pub(in crate::world) fn tick(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        if self.process(node, life).is_none() {
            return Ok(());
        }
        let now = self.now();
        let server = self.server(node);
        let after = server.clock.next_tick(now, &mut server.rng);
        self.schedule.after(after, ScheduledEvent::Tick(node, life));
        self.note_acknowledged(node);
        self.tick_links(node)?;
        self.dial_all(node)?;
        self.give(node, life, DriverInput::Tick)?;
        // The disk may have room again for writes that the log holds back.
        self.begin_sync(node, life)?;
        self.upkeep(node, life)
    }

    pub(in crate::world) fn arrive(&mut self, packet: Packet) -> Result<(), Violation> {
        let life = self.servers[&packet.to].life;
        if self.network.is_lost(&packet) || self.process(packet.to, life).is_none() {
            return Ok(());
        }
        let digest = Digest::EMPTY.number(packet.to.0).bytes(&packet.bytes);
        let Some(envelope) = decode(&packet)? else {
            self.marks.reach(Mark::FrameRefused);
            self.network.close(packet.from, packet.to);
            self.note(format!(
                "{} rejected a corrupt message from {}",
                packet.to, packet.from
            ));
            return Ok(());
        };
        if self.is_managed() {
            self.note_arrival(packet.to, &envelope);
        } else if !self.meet(packet.from, packet.to)? {
            return Ok(());
        }
        self.trace
            .add(self.schedule.now(), digest, || envelope.to_string());
        self.give(packet.to, life, DriverInput::Receive(envelope))
    }

    /// Hands an input to a process, whose loop takes it in at its next turn.
    pub(in crate::world) fn give(&mut self, node: NodeId, life: Life, input: Input) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        process.inbox.push(input);
        let is_first = process.inbox.len() == 1;
        let pause = self.pause_of(node);
        let longest = self.turn_takes(node);
        if longest.is_zero() && pause.is_zero() {
            return self.turn(node, life);
        }
        if is_first {
            let after = self.server(node).rng.span(Duration::ZERO, longest);
            self.schedule
                .after(pause + after, ScheduledEvent::Turn(node, life));
        }
        Ok(())
    }

    /// The longest time that an input waits for a node's loop.
    fn turn_takes(&mut self, node: NodeId) -> Duration {
        let is_slow = self.servers[&node].slow_until > self.now();
        self.profile.node.turn + if is_slow { SLOW } else { Duration::ZERO }
    }

    pub(in crate::world) fn turn(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let now = self.now();
        let pause = self.pause_of(node);
        assert!(
            pause.is_zero(),
            "{node} was scheduled to run although it is paused for another {pause:?}"
        );
        let reading = self
            .profile
            .node
            .leases
            .map(|_| self.servers[&node].clock.reading(now));
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let (collected, disruption) = process.turn(reading);
        let look = process.look();
        let (lease, promised, view) = (process.lease_until(), process.promised(), *process.view());
        self.show(node, &collected);
        (collected.step.events.iter()).try_for_each(|event| self.check_dispute(node, event))?;
        self.judge_turn(node, &collected)?;
        let is_loss = |event: &&Event| matches!(event, Event::EntriesLost { .. });
        if let Some(event) = collected.step.events.iter().find(is_loss) {
            return self.noticed_own_loss(node, event);
        }
        self.check_safety(node, |_, _| disruption)?;
        if let Some(reading) = reading {
            let clock = &self.servers[&node].clock;
            let lease = lease.map(|until| clock.true_time(now, reading, until));
            let promised = promised.map(|(to, until)| (to, clock.true_time(now, reading, until)));
            // Recorded before the step is checked, which an earlier promise still binds.
            self.check_safety(node, |safety, node| {
                safety.promises(node, promised);
                safety.holds_lease(node, now, lease);
                Ok(())
            })?;
            if lease.is_some() {
                self.marks.reach(Mark::LeaseHeld);
            }
        }
        self.check_safety(node, |safety, node| safety.stepped(node, &collected.step))?;
        self.check_safety(node, |safety, _| safety.seen(&view))?;
        self.for_spec(|spec| spec.stepped(node, &collected.step));
        look.map_or(Ok(()), |status| {
            self.check_safety(node, |safety, _| safety.looked(&status))
        })?;
        for envelope in collected.step.sends {
            self.send(node, envelope);
        }
        for request in collected.log_reads {
            self.read_later(node, life, request);
        }
        for request in collected.snapshots {
            self.begin_transfer(node, life, request)?;
        }
        if let Some(process) = self.process(node, life) {
            process.log.jobs.extend(collected.jobs);
            process.apply.tasks.extend(collected.tasks);
        }
        self.apply_later(node, life);
        self.answer(node, life)?;
        self.begin_sync(node, life)
    }

    fn send(&mut self, from: NodeId, mut envelope: Envelope) {
        if self.wiring == Wiring::ForgedVotes && is_granted(&envelope.message) {
            let to = envelope.to;
            for node in (1..=self.profile.nodes).map(NodeId).filter(|node| *node != to) {
                envelope.from = node;
                self.pass_on(node, &envelope);
            }
            return;
        }
        self.pass_on(from, &envelope);
    }

    fn pass_on(&mut self, from: NodeId, envelope: &Envelope) {
        let Some(to) = self.route(from, envelope.to) else {
            return;
        };
        let mut bytes = BytesMut::new();
        frame::encode_message(envelope, &mut bytes);
        let packet = Packet::new(from, to, bytes.freeze());
        self.send_packet(&envelope.message, packet);
    }

    /// Adds the outputs of a turn to the trace, and counts the marks that they reach.
    fn show(&mut self, node: NodeId, collected: &DriverOutputs) {
        let now = self.schedule.now();
        for event in &collected.step.events {
            let digest = Digest::EMPTY.number(node.0).display(event);
            self.trace.add(now, digest, || format!("{node} {event}"));
            let campaign = self.server(node).campaigns(event);
            self.note_for_losses(node, event);
            for mark in Mark::of_event(event).into_iter().chain(campaign) {
                self.marks.reach(mark);
            }
            let is_witness = self.servers[&node].kind == MemberKind::Witness;
            if is_witness && matches!(event, Event::VoteGranted { .. }) {
                self.marks.reach(Mark::WitnessVoted);
            }
        }
        for write in &collected.step.writes {
            if write.entries.iter().any(is_joint) {
                self.marks.reach(Mark::JointEntered);
            }
            let last = write.entries.last().map_or(0, |entry| entry.id.index.0);
            let digest = Digest::EMPTY.number(node.0).number(write.seq.0).number(last);
            self.trace.add(now, digest, || shown_write(node, write));
        }
    }
}

fn is_joint(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Configuration(configuration) if configuration.is_joint())
}

fn is_granted(message: &Message) -> bool {
    let in_vote = matches!(message, Message::VoteResponse(Verdict::Granted));
    let in_pre_vote =
        matches!(message, Message::PreVoteResponse(answer) if answer.verdict == PreVerdict::Granted);
    in_vote || in_pre_vote
}

/// Decodes a packet; none if its bytes were altered on their way. The codec must notice that.
fn decode(packet: &Packet) -> Result<Option<Envelope>, Violation> {
    let mut bytes = BytesMut::from(&packet.bytes[..]);
    let decoded = frame::decode(&mut bytes, frame::MAX_BODY_BYTES);
    match (decoded, packet.state) {
        (Ok(Some(frame::Frame::Message(envelope))), State::Whole) => Ok(Some(envelope)),
        // If the altered byte made the length larger, the decoder waits for more bytes.
        (Ok(None) | Err(_), State::Altered) => Ok(None),
        (other, _) => Err(Invariant::Assertion.violation(format!(
            "unexpected result from decoding a peer message: {other:?}"
        ))),
    }
}

fn shown_write(node: NodeId, write: &quorate_raft::Write) -> String {
    let mut line = format!("{node} submitted WAL write {}", write.seq);
    if let Some(reset) = &write.reset {
        line += &format!(" reset={}", reset.id);
    }
    if let Some(state) = &write.hard_state {
        let vote = state
            .vote
            .map_or_else(|| "none".to_owned(), |vote| vote.to_string());
        line += &format!(" term={} vote={vote}", state.term);
    }
    for entry in &write.entries {
        line += &format!(" {}", entry.id);
    }
    line
}
