//! The connections of a limping run, and the links with a bandwidth that carry them.
//!
//! As in production, each peer has a stream of messages and one of signals, and [`Backlog`] chooses between them.
//! Snapshots have a third stream. Receipts take no bandwidth.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::driver::DriverInput;
use quorate_node::link::Backlog;
use quorate_raft::{Message, NodeId};

use super::World;
use super::events::ScheduledEvent;
use super::transfers::{End, PipeId};
use crate::invariant::Violation;
use crate::network::{Arrival, Packet};
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::uplink::{Slice, Uplink};

/// The state of all links.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The bytes a second of each narrow link, and the time at which it is wide again.
    narrow: BTreeMap<NodeId, (u64, Time)>,
    /// The uplinks that are sending a slice.
    busy: BTreeMap<NodeId, Busy>,
    /// The streams of messages, by sender and receiver.
    connections: BTreeMap<(NodeId, NodeId), Connection>,
}

/// Something that a node sends.
#[derive(Debug)]
pub(super) enum Cargo {
    Message(Packet),
    /// A message that overtakes.
    Signal(Packet),
    /// A report of health.
    Report(Bytes),
    /// The next frame of a stream of snapshots, its size, and its time on the wire.
    Bulk {
        id: PipeId,
        end: End,
        bytes: u64,
        after: Duration,
    },
}

#[derive(Debug)]
struct Busy {
    uplink: Uplink<(NodeId, Lane), Cargo>,
    slice: Option<Slice<(NodeId, Lane), Cargo>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Messages,
    Signals,
    Snapshots,
}

#[derive(Debug)]
struct Connection {
    backlog: Backlog,
    /// The bytes that have left the sender.
    carried: u64,
    /// True if these end in the middle of a frame.
    is_partial: bool,
}

impl World {
    /// Narrows the uplink of one node or of all, to between 1 and 6 Mbit/s for each peer.
    pub(super) fn narrow_links(&mut self, node: NodeId, until: Time, rng: &mut Rng) {
        let bandwidth = (self.profile.nodes.max(2) - 1) * rng.log_between(125_000, 750_000);
        let nodes = if rng.coin() { vec![node] } else { self.everyone() };
        self.note(format!(
            "limited the outbound bandwidth of {nodes:?} to {bandwidth} bytes/s until {until}"
        ));
        for node in nodes {
            self.links.narrow.insert(node, (bandwidth, until));
        }
    }

    /// The bytes a second that a node can send; none if its link is not narrow.
    pub(super) fn bandwidth_of(&self, node: NodeId) -> Option<u64> {
        let (bandwidth, until) = self.links.narrow.get(&node)?;
        (*until > self.now()).then_some(*bandwidth)
    }

    /// Sends the packet that holds `message`.
    pub(super) fn send_packet(&mut self, message: &Message, packet: Packet) {
        let (from, to) = (packet.from, packet.to);
        if self.scenario != Scenario::Limping {
            return self.put_on_wire(from, to, Cargo::Message(packet));
        }
        let backlog = &mut self.connection(from, to).backlog;
        let frame = if backlog.lets_overtake(message, 0) {
            Cargo::Signal(packet)
        } else {
            backlog.on_sent(packet.bytes.len() as u64);
            Cargo::Message(packet)
        };
        self.transmit(from, to, frame);
    }

    /// Sends a frame, after all that its stream holds.
    pub(super) fn transmit(&mut self, from: NodeId, to: NodeId, frame: Cargo) {
        let (lane, bytes) = match &frame {
            Cargo::Message(packet) => (Lane::Messages, packet.bytes.len() as u64),
            Cargo::Signal(packet) => (Lane::Signals, packet.bytes.len() as u64),
            Cargo::Report(report) => (Lane::Signals, report.len() as u64),
            Cargo::Bulk { bytes, .. } => (Lane::Snapshots, *bytes),
        };
        let stream = (to, lane);
        if let Some(busy) = self.links.busy.get_mut(&from) {
            busy.uplink.push(stream, bytes, frame);
        } else if self.bandwidth_of(from).is_some() {
            let mut uplink = Uplink::default();
            uplink.push(stream, bytes, frame);
            self.begin_slice(from, uplink);
        } else {
            let frame = Some(frame);
            self.carry(from, Slice { stream, bytes, frame });
        }
    }

    /// A slice has left a node.
    pub(super) fn transmitted(&mut self, node: NodeId) {
        if let Some(Busy { uplink, slice }) = self.links.busy.remove(&node) {
            self.begin_slice(node, uplink);
            slice.into_iter().for_each(|slice| self.carry(node, slice));
        }
    }

    /// Gives a node the receipts for its streams, and tells both ends of those on which a large backlog moves.
    pub(super) fn tick_links(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.scenario != Scenario::Limping {
            return Ok(());
        }
        for peer in self.everyone().into_iter().filter(|peer| *peer != node) {
            let is_reading = self.can_ask(node, peer);
            let connection = self.connection(node, peer);
            connection.backlog.on_tick();
            if !is_reading {
                continue;
            }
            connection.backlog.on_receipt(connection.carried);
            let busy = [
                (connection.backlog.is_large(), node, peer),
                (connection.is_partial, peer, node),
            ];
            for (_, at, other) in busy.into_iter().filter(|(is_busy, ..)| *is_busy) {
                self.give(at, self.servers[&at].life, DriverInput::PeerBusy(other))?;
            }
        }
        Ok(())
    }

    /// Drops what a process that has died was still to send.
    pub(super) fn drop_unsent(&mut self, node: NodeId) {
        self.links.connections.retain(|(from, _), _| *from != node);
        if let Some(busy) = self.links.busy.get_mut(&node) {
            (busy.uplink, busy.slice) = (Uplink::default(), None);
        }
    }

    fn connection(&mut self, from: NodeId, to: NodeId) -> &mut Connection {
        let timeout = self.profile.node.election_ticks;
        self.links
            .connections
            .entry((from, to))
            .or_insert_with(|| Connection {
                backlog: Backlog::new(timeout),
                carried: 0,
                is_partial: false,
            })
    }

    fn begin_slice(&mut self, node: NodeId, mut uplink: Uplink<(NodeId, Lane), Cargo>) {
        let bandwidth = self.bandwidth_of(node).unwrap_or(u64::MAX);
        let Some(slice) = uplink.next_slice(bandwidth / SLICES_PER_SECOND) else {
            return;
        };
        let takes = Duration::from_micros(slice.bytes * 1_000_000 / bandwidth);
        let slice = Some(slice);
        self.links.busy.insert(node, Busy { uplink, slice });
        self.schedule.after(takes, ScheduledEvent::Transmitted(node));
    }

    fn carry(&mut self, from: NodeId, slice: Slice<(NodeId, Lane), Cargo>) {
        let (to, lane) = slice.stream;
        if lane == Lane::Messages {
            let connection = self.connection(from, to);
            connection.carried += slice.bytes;
            connection.is_partial = slice.frame.is_none();
        }
        if let Some(frame) = slice.frame {
            self.put_on_wire(from, to, frame);
        }
    }

    fn put_on_wire(&mut self, from: NodeId, to: NodeId, frame: Cargo) {
        let now = self.schedule.now();
        let schedule = &mut self.schedule;
        match frame {
            Cargo::Message(packet) | Cargo::Signal(packet) => {
                self.network.send(now, packet, |Arrival { after, packet }| {
                    schedule.after(after, ScheduledEvent::Arrive(packet));
                });
            }
            Cargo::Bulk { id, end, after, .. } => schedule.after(after, ScheduledEvent::Bulk(id, end)),
            Cargo::Report(_) if self.network.is_cut(from, to) => {}
            Cargo::Report(report) => {
                schedule.after(
                    self.profile.network.latency,
                    ScheduledEvent::Report(from, (to, self.servers[&to].life), report),
                );
            }
        }
    }
}

const SLICES_PER_SECOND: u64 = 100;
