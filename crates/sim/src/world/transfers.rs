//! The streams that carry snapshots from node to node, beside the messages.
//!
//! Production's [`Sender`] and `Receiver` decide everything. A stream only keeps the order of their frames, and may
//! break. One frame in it may arrive twice, as from a faulty peer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use quorate_node::codec::frame::Refusal;
use quorate_node::codec::{Frame, frame};
use quorate_node::driver::DriverInput;
use quorate_node::transfer::{Out, Sender, Sent, Stream, TransferError};
use quorate_raft::{Delivery, EntryId, Envelope, NodeId, SendSnapshot};

use super::cluster::{AddressedInput, Cluster};
use super::corruption::Corruption;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::links::{Cargo, Links};
use super::managed::disturbances::snapshot_delay;
use super::managed::hosts::Hosts;
use crate::keyspace::draw_budget;
use crate::marks::Mark;
use crate::rng;
use crate::rng::Rng;
use crate::server::Life;

/// All snapshots on their way.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    senders: BTreeMap<TransferId, Transfer>,
    /// The streams that have not broken.
    pipes: BTreeMap<PipeId, Pipe>,
    dialed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransferId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PipeId(u64);

/// The end of a stream to which a frame goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Sender,
    Receiver,
}

#[derive(Debug)]
struct Transfer {
    from: (NodeId, Life),
    request: SendSnapshot,
    sender: Sender,
    /// True if a part of a listed snapshot has been sent.
    has_answered: bool,
    rng: Rng,
}

#[derive(Debug)]
struct Pipe {
    transfer: TransferId,
    from: NodeId,
    /// The id of the sender's node.
    peer: NodeId,
    to: (NodeId, Life),
    /// The frames on their way to each [`End`]. The stream breaks where there is none.
    frames: [VecDeque<Option<Frame>>; 2],
    /// The mark that is reached if the snapshot arrives on this stream.
    mark: Option<Mark>,
}

/// The result of an attempt to open a stream.
pub(super) enum Dialed {
    TransferEnded,
    Unreachable,
    Connected(PipeId),
}

/// The next thing that reaches one end of a stream.
#[expect(clippy::large_enum_variant, reason = "it is never stored")]
pub(super) enum Incoming {
    Frame(Frame),
    Break,
}

/// A transfer whose sender does not retry.
pub(super) struct Abandoned {
    pub(super) sender: NodeId,
    pub(super) snapshot: EntryId,
}

/// An open stream, as its receiver sees it.
#[derive(Clone, Copy)]
pub(super) struct Inbound {
    pub(super) from: NodeId,
    pub(super) node: NodeId,
    pub(super) life: Life,
    pub(super) stream: Stream,
    /// The coverage mark that is reached if the snapshot arrives on this stream.
    pub(super) mark: Option<Mark>,
}

impl Transfers {
    /// Registers a transfer.
    pub(super) fn add_transfer(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        node: NodeId,
        life: Life,
        request: SendSnapshot,
        sender: Sender,
    ) -> TransferId {
        let number = cluster.network_mut().begin_transfer();
        let rng = Rng::new(env.seed(), rng::Stream::Transfer(number));
        let transfer = Transfer {
            from: (node, life),
            request,
            sender,
            has_answered: false,
            rng,
        };
        self.senders.insert(TransferId(number), transfer);
        TransferId(number)
    }

    /// Opens a stream to the receiver of a transfer.
    pub(super) fn open_stream(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        id: TransferId,
    ) -> Dialed {
        let Some(transfer) = self.senders.get(&id) else {
            return Dialed::TransferEnded;
        };
        let from = transfer.from.0;
        let peer = transfer.request.announcement.from;
        let to = hosts.route(env, from, transfer.request.announcement.to);
        let Some(to) = to.filter(|to| cluster.server(*to).process.is_some()) else {
            return Dialed::Unreachable;
        };
        self.dialed += 1;
        let pipe_id = PipeId(self.dialed);
        let pipe = Pipe {
            transfer: id,
            from,
            peer,
            to: (to, cluster.server(to).life),
            frames: Default::default(),
            mark: None,
        };
        self.pipes.insert(pipe_id, pipe);
        Dialed::Connected(pipe_id)
    }

    /// Ends the transfers that a process was sending, and breaks the streams to it.
    pub(super) fn drop_transfers(&mut self, env: &mut Environment, cluster: &mut Cluster, node: NodeId) {
        self.senders.retain(|_, transfer| transfer.from.0 != node);
        let pipes = self.pipes.iter();
        let broken = pipes.filter(|(_, pipe)| pipe.from == node || pipe.to.0 == node);
        for id in Vec::from_iter(broken.map(|(id, _)| *id)) {
            if let Some(transfer) = self.close_stream(env, cluster, id) {
                let after = time_to_notice(env, cluster, node);
                env.schedule(after, ScheduledEvent::StreamBroke(transfer));
            }
        }
    }

    /// Runs one step of a sender, and sends the frames that it produces.
    pub(super) fn run_sender(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        links: &mut Links,
        corruption: &mut Corruption,
        pipe: PipeId,
        step: impl FnOnce(&mut Sender, usize, Out<'_>) -> Result<Sent, TransferError>,
    ) -> Result<Sent, TransferError> {
        let Pipe { from, to, .. } = self.pipes[&pipe];
        cluster.prepare_keyspace(env, from);

        let (_, transfer) = self.stream(pipe);
        let budget = draw_budget(&mut transfer.rng);
        let mut frames = Vec::new();
        let sent = step(&mut transfer.sender, budget, &mut |frame| {
            frames.push(frame);
            Ok(())
        });
        if transfer.sender.lost_records() > 0 {
            corruption.note_inherited_loss(to.0);
        }
        for frame in frames {
            self.mark_frame(pipe, &frame);
            self.send_frame(env, cluster, links, pipe, End::Receiver, &frame);
        }
        sent
    }

    fn mark_frame(&mut self, id: PipeId, frame: &Frame) {
        let (pipe, transfer) = self.stream(id);
        if let Frame::ListOffer(_) = frame {
            pipe.mark = Some(if transfer.has_answered {
                Mark::ListResumed
            } else {
                Mark::ListReceived
            });
        }
        transfer.has_answered |= matches!(frame, Frame::Fetched(_));
    }

    pub(super) fn send_frame(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        links: &mut Links,
        id: PipeId,
        end: End,
        frame: &Frame,
    ) {
        let delay = snapshot_delay(env, frame);
        let (pipe, Transfer { rng, .. }) = self.stream(id);
        let (from, to) = match end {
            End::Receiver => (pipe.from, pipe.to.0),
            End::Sender => (pipe.to.0, pipe.from),
        };
        let frames = &mut pipe.frames[end as usize];
        let number = pipe.transfer.0;
        if matches!(frames.back(), Some(None)) {
            return;
        }
        let Some(after) = cluster.network_mut().send_chunk(from, to, number, rng) else {
            frames.push_back(None);
            let after = if cluster.network().is_cut(from, to) {
                time_to_notice(env, cluster, from)
            } else {
                env.profile().network.latency
            };
            return env.schedule(after, ScheduledEvent::SnapshotFrame(id, end));
        };
        let is_chunk = matches!(frame, Frame::SnapshotChunk { .. });
        let again = if is_chunk {
            cluster.network_mut().repeat_chunk(number, rng)
        } else {
            None
        };
        let delays = [Some(after + delay), again].into_iter().flatten();
        let (frame, bytes) = through_codec(frame);
        frames.extend(delays.clone().map(|_| Some(frame.clone())));
        for after in delays {
            let cargo = Cargo::SnapshotFrame {
                id,
                end,
                bytes,
                after,
            };
            links.transmit(env, cluster, from, to, cargo);
        }
    }

    /// Drops a stream with all frames on it. The receiver may notice that only after the next stream has begun.
    pub(super) fn close_stream(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        id: PipeId,
    ) -> Option<TransferId> {
        let pipe = self.pipes.remove(&id)?;
        let (node, life) = pipe.to;
        let after = time_to_notice(env, cluster, node);
        let closed = ScheduledEvent::StreamClosed(node, life, stream(id, pipe.peer));
        env.schedule(after, closed);
        Some(pipe.transfer)
    }

    /// The node at one end of a stream; none if the stream has broken.
    pub(super) fn node_at(&self, id: PipeId, end: End) -> Option<NodeId> {
        let pipe = self.pipes.get(&id)?;
        Some(if end == End::Sender { pipe.from } else { pipe.to.0 })
    }

    pub(super) fn is_open(&self, stream: Stream) -> bool {
        self.pipes.contains_key(&PipeId(stream.number))
    }

    pub(super) fn sender_of(&self, id: TransferId) -> Option<NodeId> {
        Some(self.senders.get(&id)?.from.0)
    }

    /// A stream that has not broken, and the transfer that it carries.
    fn stream(&mut self, id: PipeId) -> (&mut Pipe, &mut Transfer) {
        let pipe = self.pipes.get_mut(&id).expect("a frame is sent on a stream");
        let transfer = self.senders.get_mut(&pipe.transfer);
        (pipe, transfer.expect("a stream has a sender"))
    }

    pub(super) fn inbound(&self, id: PipeId) -> Inbound {
        let pipe = &self.pipes[&id];
        let (node, life) = pipe.to;
        Inbound {
            from: pipe.from,
            node,
            life,
            stream: stream(id, pipe.peer),
            mark: pipe.mark,
        }
    }

    /// The transfer that an open stream carries.
    pub(super) fn transfer_on(&self, pipe: PipeId) -> TransferId {
        self.pipes[&pipe].transfer
    }

    /// Returns `None` if the stream is closed, or nothing is in transit to this end.
    pub(super) fn take_incoming(&mut self, id: PipeId, end: End) -> Option<Incoming> {
        let frame = self.pipes.get_mut(&id)?.frames[end as usize].pop_front()?;
        Some(frame.map_or(Incoming::Break, Incoming::Frame))
    }

    /// Schedules another attempt after a stream has broken. Returns the transfer if its sender aborts instead.
    pub(super) fn retry(
        &mut self,
        env: &mut Environment,
        id: TransferId,
        error: Option<&TransferError>,
    ) -> Option<Abandoned> {
        let transfer = self.senders.get_mut(&id)?;
        env.reach(Mark::SnapshotBroken);
        if let Some(pause) = transfer.sender.tries_again(error) {
            env.schedule(pause, ScheduledEvent::Dial(id));
            return None;
        }
        Some(Abandoned {
            sender: transfer.from.0,
            snapshot: transfer.sender.id(),
        })
    }

    /// Removes a transfer. Returns the input that reports `outcome` to its sender.
    pub(super) fn finish_transfer(&mut self, id: TransferId, outcome: Delivery) -> Option<AddressedInput> {
        let transfer = self.senders.remove(&id)?;
        let (node, life) = transfer.from;
        let input = DriverInput::SnapshotSent(transfer.request.ended(outcome));
        Some(AddressedInput { node, life, input })
    }

    /// Tells the sender on a stream that its snapshot has arrived.
    pub(super) fn confirm_snapshot(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        links: &mut Links,
        id: PipeId,
        mark: Option<Mark>,
    ) {
        if let Some(mark) = mark {
            env.reach(mark);
        }
        self.send_frame(env, cluster, links, id, End::Sender, &Frame::SnapshotDone);
    }

    /// Tells the sender on a stream that its snapshot is rejected.
    pub(super) fn reject_snapshot(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        links: &mut Links,
        id: PipeId,
        refusal: Refusal,
    ) {
        let Inbound { from, node, .. } = self.inbound(id);
        env.note(format!("{node} rejected a snapshot from {from}: {refusal}"));
        let is_full = cluster.server(node).is_full;
        env.reach(if is_full {
            Mark::SnapshotFull
        } else {
            Mark::SnapshotBusy
        });
        self.send_frame(env, cluster, links, id, End::Sender, &Frame::Refusal(refusal));
    }
}

/// The receiver learns that a stream has ended.
pub(super) fn stream_closed(cluster: &mut Cluster, node: NodeId, life: Life, stream: Stream) {
    if let Some(process) = cluster.process(node, life) {
        process.receiver.lock().on_closed(stream);
    }
}

/// The time until one end notices that a stream is dead. A connection times out after two election timeouts.
fn time_to_notice(env: &Environment, cluster: &mut Cluster, node: NodeId) -> Duration {
    let longest = env.profile().node.election_timeout() * 2;
    cluster.server_mut(node).rng.span(Duration::ZERO, longest)
}

/// True if `frame` offers a snapshot that has at least one chunk.
pub(super) fn offers_chunks(frame: &Frame) -> bool {
    matches!(frame , Frame::SnapshotOffer(offer) | Frame::ListOffer(offer) if offer.chunks > 0)
}

fn stream(id: PipeId, peer: NodeId) -> Stream {
    Stream {
        number: id.0,
        peer,
        requested: None,
    }
}

/// The frame as its receiver decodes it, and its size.
fn through_codec(frame: &Frame) -> (Frame, u64) {
    let mut bytes = BytesMut::new();
    frame::encode(frame, &mut bytes);
    let size = bytes.len() as u64;
    let decoded = frame::decode(&mut bytes, frame::MAX_BODY_BYTES).ok().flatten();
    (decoded.expect("a frame that was encoded is decoded"), size)
}

pub(super) fn announcement_in(frame: &Frame) -> Option<Envelope> {
    let (Frame::SnapshotOffer(offer) | Frame::ListOffer(offer)) = frame else {
        return None;
    };
    Some(offer.announcement.clone())
}
