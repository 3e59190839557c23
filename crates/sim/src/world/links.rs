//! The connections of a limping run, and the links with a bandwidth that carry them.
//!
//! As in production, each peer has a stream of messages and one of signals, and [`Backlog`] chooses between them.
//! Snapshots have a third stream. Receipts take no bandwidth.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_node::codec::frame;
use quorate_node::link::{Backlog, ReadPosition, ReceiptPace};
use quorate_raft::message::{PreVerdict, Verdict};
use quorate_raft::{Envelope, Message, NodeId};

use super::Wiring;
use super::cluster::Cluster;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::managed::hosts::Hosts;
use super::transfers::{End, PipeId};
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
    SnapshotFrame {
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
    receipts: ReceiptPace,
    /// The bytes that have left the sender.
    carried: u64,
    /// True if these end in the middle of a frame.
    is_partial: bool,
}

/// The ends of a connection that know that data is still in transit.
#[derive(Default)]
pub(super) struct BusyEnds {
    /// The sender has a large backlog.
    pub(super) sender: bool,
    /// The receiver has a partial frame.
    pub(super) receiver: bool,
}

impl Links {
    /// Narrows the uplink of one node or of all, to between 1 and 6 Mbit/s for each peer.
    pub(super) fn narrow_links(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        node: NodeId,
        until: Time,
        rng: &mut Rng,
    ) {
        let bandwidth = (env.profile().nodes.max(2) - 1) * rng.log_between(125_000, 750_000);
        let nodes = if rng.coin() {
            vec![node]
        } else {
            cluster.remaining_nodes()
        };
        env.note(format!(
            "limited the outbound bandwidth of {nodes:?} to {bandwidth} bytes/s until {until}"
        ));
        for node in nodes {
            self.narrow.insert(node, (bandwidth, until));
        }
    }

    /// The bytes a second that a node can send; none if its link is not narrow.
    pub(super) fn bandwidth_of(&self, env: &Environment, node: NodeId) -> Option<u64> {
        let (bandwidth, until) = self.narrow.get(&node)?;
        (*until > env.now()).then_some(*bandwidth)
    }

    /// Sends the packet that holds `message`.
    fn send_packet(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        message: &Message,
        packet: Packet,
    ) {
        let from = packet.from;
        let to = packet.to;
        if env.scenario() != Scenario::Limping {
            return put_on_wire(env, cluster, from, to, Cargo::Message(packet));
        }
        let backlog = &mut self.connection(env, from, to).backlog;
        let frame = if backlog.lets_overtake(message, 0) {
            Cargo::Signal(packet)
        } else {
            backlog.on_sent(packet.bytes.len() as u64);
            Cargo::Message(packet)
        };
        self.transmit(env, cluster, from, to, frame);
    }

    /// Sends a frame, after all that its stream holds.
    pub(super) fn transmit(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        from: NodeId,
        to: NodeId,
        frame: Cargo,
    ) {
        let (lane, bytes) = match &frame {
            Cargo::Message(packet) => (Lane::Messages, packet.bytes.len() as u64),
            Cargo::Signal(packet) => (Lane::Signals, packet.bytes.len() as u64),
            Cargo::Report(report) => (Lane::Signals, report.len() as u64),
            Cargo::SnapshotFrame { bytes, .. } => (Lane::Snapshots, *bytes),
        };
        let stream = (to, lane);
        if let Some(busy) = self.busy.get_mut(&from) {
            busy.uplink.push(stream, bytes, frame);
        } else if self.bandwidth_of(env, from).is_some() {
            let mut uplink = Uplink::default();
            uplink.push(stream, bytes, frame);
            self.begin_slice(env, from, uplink);
        } else {
            let frame = Some(frame);
            self.carry(env, cluster, from, Slice { stream, bytes, frame });
        }
    }

    /// A slice has left a node.
    pub(super) fn transmitted(&mut self, env: &mut Environment, cluster: &mut Cluster, node: NodeId) {
        if let Some(Busy { uplink, slice }) = self.busy.remove(&node) {
            self.begin_slice(env, node, uplink);
            if let Some(slice) = slice {
                self.carry(env, cluster, node, slice);
            }
        }
    }

    /// Drops what a process that has died was still to send.
    pub(super) fn drop_unsent(&mut self, node: NodeId) {
        self.connections.retain(|(from, _), _| *from != node);
        if let Some(busy) = self.busy.get_mut(&node) {
            busy.uplink = Uplink::default();
            busy.slice = None;
        }
    }

    fn connection(&mut self, env: &Environment, from: NodeId, to: NodeId) -> &mut Connection {
        let timeout = env.profile().node.election_ticks;
        self.connections.entry((from, to)).or_insert_with(|| Connection {
            backlog: Backlog::new(timeout),
            receipts: ReceiptPace::new(timeout),
            carried: 0,
            is_partial: false,
        })
    }

    fn begin_slice(
        &mut self,
        env: &mut Environment,
        node: NodeId,
        mut uplink: Uplink<(NodeId, Lane), Cargo>,
    ) {
        let bandwidth = self.bandwidth_of(env, node).unwrap_or(u64::MAX);
        let Some(slice) = uplink.next_slice(bandwidth / SLICES_PER_SECOND) else {
            return;
        };
        let takes = Duration::from_micros(slice.bytes * 1_000_000 / bandwidth);
        let slice = Some(slice);
        self.busy.insert(node, Busy { uplink, slice });
        env.schedule(takes, ScheduledEvent::Transmitted(node));
    }

    fn carry(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        from: NodeId,
        slice: Slice<(NodeId, Lane), Cargo>,
    ) {
        let (to, lane) = slice.stream;
        if lane == Lane::Messages {
            let connection = self.connection(env, from, to);
            connection.carried += slice.bytes;
            connection.is_partial = slice.frame.is_none();
        }
        if let Some(frame) = slice.frame {
            put_on_wire(env, cluster, from, to, frame);
        }
    }

    pub(super) fn send(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        hosts: &Hosts,
        from: NodeId,
        mut envelope: Envelope,
    ) {
        if env.wiring() == Wiring::ForgedVotes && is_granted(&envelope.message) {
            let to = envelope.to;
            for node in (1..=env.profile().nodes).map(NodeId).filter(|node| *node != to) {
                envelope.from = node;
                self.pass_on(env, cluster, hosts, node, &envelope);
            }
            return;
        }
        self.pass_on(env, cluster, hosts, from, &envelope);
    }

    fn pass_on(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        hosts: &Hosts,
        from: NodeId,
        envelope: &Envelope,
    ) {
        let Some(to) = hosts.route(env, from, envelope.to) else {
            return;
        };
        let mut bytes = BytesMut::new();
        frame::encode_message(envelope, &mut bytes);
        let packet = Packet::new(from, to, bytes.freeze());
        self.send_packet(env, cluster, &envelope.message, packet);
    }

    /// Ticks the connection from `node` to `peer`, and delivers a receipt if one is due.
    pub(super) fn tick_connection(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        peer: NodeId,
    ) -> BusyEnds {
        let is_reading = cluster.can_ask(env, node, peer);
        let connection = self.connection(env, node, peer);
        connection.backlog.on_tick();
        if !is_reading {
            return BusyEnds::default();
        }

        let read = ReadPosition {
            bytes: connection.carried,
            is_partial: connection.is_partial,
        };
        if connection.receipts.on_tick(read) {
            connection.backlog.on_receipt(read.bytes);
        }
        BusyEnds {
            sender: connection.backlog.is_large(),
            receiver: connection.is_partial,
        }
    }
}

fn put_on_wire(env: &mut Environment, cluster: &mut Cluster, from: NodeId, to: NodeId, frame: Cargo) {
    let now = env.now();

    match frame {
        Cargo::Message(packet) | Cargo::Signal(packet) => {
            cluster
                .network_mut()
                .send(now, packet, |Arrival { after, packet }| {
                    env.schedule(after, ScheduledEvent::Arrive(packet));
                });
        }
        Cargo::SnapshotFrame { id, end, after, .. } => {
            env.schedule(after, ScheduledEvent::SnapshotFrame(id, end))
        }
        Cargo::Report(_) if cluster.network().is_cut(from, to) => {}
        Cargo::Report(report) => {
            env.schedule(
                env.profile().network.latency,
                ScheduledEvent::Report(from, (to, cluster.server(to).life), report),
            );
        }
    }
}

fn is_granted(message: &Message) -> bool {
    let in_vote = matches!(message, Message::VoteResponse(Verdict::Granted));
    let in_pre_vote =
        matches!(message, Message::PreVoteResponse(answer) if answer.verdict == PreVerdict::Granted);
    in_vote || in_pre_vote
}

const SLICES_PER_SECOND: u64 = 100;
