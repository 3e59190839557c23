//! The timing of a process's ticks, turns and apply tasks, and the trace of its outputs.

use std::time::Duration;

use bytes::BytesMut;
use quorate_node::codec::frame;
use quorate_node::tuning::CHECK_SPACE_EVERY;
use quorate_raft::{Entry, Envelope, Event, MemberKind, NodeId, Payload, RoleKind};

use super::Cluster;
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::network::{Packet, State};
use crate::ports::DriverOutputs;
use crate::server::Life;
use crate::world::SLOW;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;

impl Cluster {
    /// Schedules the next task, if none is being carried out.
    pub(in crate::world) fn apply_later(&mut self, env: &mut Environment, node: NodeId, life: Life) {
        let is_slow = self.server(node).slow_until > env.now();
        let longest = env.profile().node.apply + if is_slow { SLOW } else { Duration::ZERO };
        let server = self.server_mut(node);
        let after = server.rng.span(Duration::ZERO, longest);
        let Some(process) = server.process_of(life) else {
            return;
        };
        if process.apply.begin() {
            env.schedule(after, ScheduledEvent::Apply(node, life));
        }
    }

    /// Records what the others have acknowledged to a leader, as production does at each tick.
    pub(in crate::world) fn note_acknowledged(&mut self, node: NodeId) {
        let process = self.server_mut(node).process.as_mut();
        if let Some(process) = process.filter(|process| process.role() == RoleKind::Leader) {
            process.admission.note_status(&process.driver.status());
        }
    }

    pub(in crate::world) fn schedule_tick(&mut self, env: &mut Environment, node: NodeId, life: Life) {
        let now = env.now();
        let server = self.server_mut(node);
        let after = server.clock.next_tick(now, &mut server.rng);
        env.schedule(after, ScheduledEvent::Tick(node, life));
    }

    /// Closes the connection on which a corrupt packet arrived.
    pub(in crate::world) fn reject_packet(&mut self, env: &mut Environment, packet: &Packet) {
        env.reach(Mark::FrameRefused);
        self.network_mut().close(packet.from, packet.to);
        env.note(format!(
            "{} rejected a corrupt message from {}",
            packet.to, packet.from
        ));
    }

    /// The longest time that an input waits for a node's loop.
    pub(in crate::world) fn turn_takes(&self, env: &Environment, node: NodeId) -> Duration {
        let is_slow = self.server(node).slow_until > env.now();
        env.profile().node.turn + if is_slow { SLOW } else { Duration::ZERO }
    }

    /// Adds the outputs of a turn to the trace, and counts the marks that they reach.
    pub(in crate::world) fn trace_outputs(
        &mut self,
        env: &mut Environment,
        node: NodeId,
        collected: &DriverOutputs,
    ) {
        for event in &collected.step.events {
            let digest = Digest::EMPTY.number(node.0).display(event);
            env.record(digest, || format!("{node} {event}"));
            let campaign = self.server_mut(node).campaigns(event);

            for mark in Mark::of_event(event).into_iter().chain(campaign) {
                env.reach(mark);
            }
            let is_witness = self.server(node).kind == MemberKind::Witness;
            if is_witness && matches!(event, Event::VoteGranted { .. }) {
                env.reach(Mark::WitnessVoted);
            }
        }
        for write in &collected.step.writes {
            if write.entries.iter().any(is_joint) {
                env.reach(Mark::JointEntered);
            }
            let last = write.entries.last().map_or(0, |entry| entry.id.index.0);
            let digest = Digest::EMPTY.number(node.0).number(write.seq.0).number(last);
            env.record(digest, || shown_write(node, write));
        }
    }
}

pub(in crate::world) fn check_space_later(env: &mut Environment, node: NodeId, life: Life) {
    // The specification has no snapshots.
    if env.spec_trace().is_none() {
        env.schedule(CHECK_SPACE_EVERY, ScheduledEvent::CheckSpace(node, life));
    }
}

fn is_joint(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Configuration(configuration) if configuration.is_joint())
}

/// Decodes a packet; none if its bytes were altered on their way. The codec must notice that.
pub(in crate::world) fn decode(packet: &Packet) -> Result<Option<Envelope>, Violation> {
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
