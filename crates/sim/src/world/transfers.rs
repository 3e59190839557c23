//! The streams that carry snapshots from node to node, beside the messages.
//!
//! Production's [`Sender`] and [`Receiver`] decide everything. A stream only keeps the order of their frames, and may
//! break. One frame in it may arrive twice, as from a faulty peer.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use quorate_node::codec::{Frame, frame};
use quorate_node::driver::DriverInput;
use quorate_node::storage::StorageError;
use quorate_node::transfer::{Out, Received, Sender, Sent, Stream, TransferError};
use quorate_raft::{Delivery, EntryId, Envelope, NodeId, SendSnapshot};

use super::World;
use super::corruption::StorageStep;
use super::events::ScheduledEvent;
use super::links::Cargo;
use crate::invariant::Violation;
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
    /// The version of the protocol. Some transfers go as to a member of an older release.
    version: u32,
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

impl Transfers {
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
}

impl World {
    pub(super) fn begin_transfer(
        &mut self,
        node: NodeId,
        life: Life,
        request: SendSnapshot,
    ) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let sender = match Sender::open(&process.snapshots, &request, life.0 << 32) {
            Ok(sender) => sender,
            Err(error) => {
                self.cannot_send(node, request.meta.id, &error)?;
                let sent = request.ended(Delivery::Failed);
                return self.give(node, life, DriverInput::SnapshotSent(sent));
            }
        };
        let number = self.network.begin_transfer();
        let mut rng = Rng::new(self.seed, rng::Stream::Transfer(number));
        let transfer = Transfer {
            from: (node, life),
            request,
            sender,
            version: match rng.below(8) {
                0 => frame::LISTS_SINCE - 1,
                1 => frame::LISTS_SINCE,
                _ => frame::VERSION,
            },
            has_answered: false,
            rng,
        };
        self.transfers.senders.insert(TransferId(number), transfer);
        self.dial(TransferId(number))
    }

    /// Opens a stream, and offers the snapshot on it.
    pub(super) fn dial(&mut self, id: TransferId) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.senders.get(&id) else {
            return Ok(());
        };
        let from = transfer.from.0;
        let version = transfer.version;
        let peer = transfer.request.announcement.from;
        let to = self.route(from, transfer.request.announcement.to);
        let Some(to) = to.filter(|to| self.servers[to].process.is_some()) else {
            return self.stream_broke(id, None);
        };
        self.transfers.dialed += 1;
        let pipe_id = PipeId(self.transfers.dialed);
        let pipe = Pipe {
            transfer: id,
            from,
            peer,
            to: (to, self.servers[&to].life),
            frames: Default::default(),
            mark: None,
        };
        self.transfers.pipes.insert(pipe_id, pipe);
        self.step_sender(pipe_id, |sender, _, out| sender.offer(version, out))
    }

    /// The next frame of a stream arrives at one of its ends.
    pub(super) fn frame_arrives(&mut self, id: PipeId, end: End) -> Result<(), Violation> {
        let pipe = self.transfers.pipes.get_mut(&id);
        match (pipe.and_then(|pipe| pipe.frames[end as usize].pop_front()), end) {
            (None, _) => Ok(()),
            (Some(None), _) => self.break_stream(id, None),
            (Some(Some(frame)), End::Sender) => {
                self.step_sender(id, |sender, budget, out| sender.on_frame(frame, budget, out))
            }
            (Some(Some(frame)), End::Receiver) => self.step_receiver(id, frame),
        }
    }

    /// A stream of a transfer has ended early. The sender tries another, or tells its core.
    pub(super) fn stream_broke(
        &mut self,
        id: TransferId,
        error: Option<&TransferError>,
    ) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.senders.get_mut(&id) else {
            return Ok(());
        };
        self.marks.reach(Mark::SnapshotBroken);
        if let Some(pause) = transfer.sender.tries_again(error) {
            self.schedule.after(pause, ScheduledEvent::Dial(id));
            return Ok(());
        }
        let (node, snapshot) = (transfer.from.0, transfer.sender.id());
        error.map_or(Ok(()), |error| self.cannot_send(node, snapshot, error))?;
        self.end_transfer(id, Delivery::Failed)
    }

    /// The receiver learns that a stream has ended.
    pub(super) fn stream_closed(&mut self, node: NodeId, life: Life, stream: Stream) {
        if let Some(process) = self.process(node, life) {
            process.receiver.lock().on_closed(stream);
        }
    }

    /// Ends the transfers that a process was sending, and breaks the streams to it.
    pub(super) fn drop_transfers(&mut self, node: NodeId) {
        self.transfers
            .senders
            .retain(|_, transfer| transfer.from.0 != node);
        let pipes = self.transfers.pipes.iter();
        let broken = pipes.filter(|(_, pipe)| pipe.from == node || pipe.to.0 == node);
        for id in Vec::from_iter(broken.map(|(id, _)| *id)) {
            if let Some(transfer) = self.close_stream(id) {
                let after = self.time_to_notice(node);
                self.schedule.after(after, ScheduledEvent::StreamBroke(transfer));
            }
        }
    }

    fn step_sender(
        &mut self,
        pipe: PipeId,
        step: impl FnOnce(&mut Sender, usize, Out<'_>) -> Result<Sent, TransferError>,
    ) -> Result<(), Violation> {
        let Pipe { from, to, .. } = self.transfers.pipes[&pipe];
        self.prepare_keyspace(from);
        let id = self.transfers.pipes[&pipe].transfer;
        let (_, transfer) = self.transfers.stream(pipe);
        let (budget, mut frames) = (draw_budget(&mut transfer.rng), Vec::new());
        let sent = step(&mut transfer.sender, budget, &mut |frame| {
            frames.push(frame);
            Ok(())
        });
        if transfer.sender.lost_records() > 0 {
            self.damage.heirs.insert(to.0);
        }
        for frame in frames {
            self.mark_frame(pipe, &frame);
            self.send_frame(pipe, End::Receiver, &frame);
        }
        match sent {
            Ok(Sent::Waiting) => Ok(()),
            Ok(Sent::Prepared) => {
                self.close_stream(pipe);
                self.dial(id)
            }
            Ok(Sent::Delivered) => {
                self.close_stream(pipe);
                self.end_transfer(id, Delivery::Delivered)
            }
            Err(error) => self.break_stream(pipe, Some(&error)),
        }
    }

    fn step_receiver(&mut self, id: PipeId, frame: Frame) -> Result<(), Violation> {
        let Pipe {
            from,
            peer,
            to: (node, life),
            mark,
            ..
        } = self.transfers.pipes[&id];
        let is_chunk = matches!(frame, Frame::SnapshotChunk { .. });
        let offers_data =
            matches!(&frame, Frame::SnapshotOffer(offer) | Frame::ListOffer(offer) if offer.chunks > 0);
        if self.server(node).rng.below(4) == 0 {
            self.enter(node, StorageStep::Receive);
        }
        let offer = announcement_in(&frame);
        let received = self
            .running(node)
            .receiver
            .lock()
            .on_frame(stream(id, peer), frame);
        if let Ok(received) = &received {
            self.judge_download(node, stream(id, peer), offer.as_ref(), received)?;
        }
        self.crash_if_planned(node, matches!(received, Ok(Received::Complete(_))));
        match received {
            Ok(Received::Waiting) => {}
            Ok(Received::Ask(frame)) => self.send_frame(id, End::Sender, &frame),
            Ok(Received::Complete(announcement)) => {
                self.note(format!("{node} finished receiving a snapshot: {announcement}"));
                let mark = if offers_data {
                    Some(Mark::SnapshotBusy)
                } else {
                    mark
                };
                mark.into_iter().for_each(|mark| self.marks.reach(mark));
                self.send_frame(id, End::Sender, &Frame::SnapshotDone);
                return self.give(node, life, DriverInput::Receive(announcement));
            }
            Ok(Received::Refuse(refusal)) => {
                self.note(format!("{node} rejected a snapshot from {from}: {refusal}"));
                let is_full = self.servers[&node].is_full;
                self.marks.reach(if is_full {
                    Mark::SnapshotFull
                } else {
                    Mark::SnapshotBusy
                });
                self.send_frame(id, End::Sender, &Frame::Refusal(refusal));
            }
            Err(TransferError::Disk(error)) => return self.stop_failed(node, &error),
            Err(error) => {
                self.check_not_wrong(from, &error)?;
                if is_chunk {
                    self.marks.reach(Mark::ChunkAgain);
                }
                return self.break_stream(id, None);
            }
        }
        Ok(())
    }

    fn mark_frame(&mut self, id: PipeId, frame: &Frame) {
        let (pipe, transfer) = self.transfers.stream(id);
        if let Frame::ListOffer(_) = frame {
            pipe.mark = Some(if transfer.has_answered {
                Mark::ListResumed
            } else {
                Mark::ListReceived
            });
        } else if self.keyspace.is_some() && transfer.version < frame::LISTS_SINCE {
            pipe.mark = Some(Mark::ListExported);
        }
        transfer.has_answered |= matches!(frame, Frame::Fetched(_));
    }

    fn send_frame(&mut self, id: PipeId, end: End, frame: &Frame) {
        let delay = self.snapshot_delay(frame);
        let (pipe, Transfer { rng, .. }) = self.transfers.stream(id);
        let (from, to) = match end {
            End::Receiver => (pipe.from, pipe.to.0),
            End::Sender => (pipe.to.0, pipe.from),
        };
        let (frames, number) = (&mut pipe.frames[end as usize], pipe.transfer.0);
        if matches!(frames.back(), Some(None)) {
            return;
        }
        let Some(after) = self.network.send_chunk(from, to, number, rng) else {
            frames.push_back(None);
            let after = match self.network.is_cut(from, to) {
                true => self.time_to_notice(from),
                false => self.profile.network.latency,
            };
            return self.schedule.after(after, ScheduledEvent::Bulk(id, end));
        };
        let is_chunk = matches!(frame, Frame::SnapshotChunk { .. });
        let again = is_chunk.then(|| self.network.repeat_chunk(number, rng)).flatten();
        let delays = [Some(after + delay), again].into_iter().flatten();
        let (frame, bytes) = through_codec(frame);
        frames.extend(delays.clone().map(|_| Some(frame.clone())));
        for after in delays {
            let cargo = Cargo::Bulk {
                id,
                end,
                bytes,
                after,
            };
            self.transmit(from, to, cargo);
        }
    }

    fn break_stream(&mut self, id: PipeId, error: Option<&TransferError>) -> Result<(), Violation> {
        self.close_stream(id)
            .map_or(Ok(()), |transfer| self.stream_broke(transfer, error))
    }

    /// Drops a stream with all frames on it. The receiver may notice that only after the next stream has begun.
    fn close_stream(&mut self, id: PipeId) -> Option<TransferId> {
        let pipe = self.transfers.pipes.remove(&id)?;
        let (node, life) = pipe.to;
        let after = self.time_to_notice(node);
        let closed = ScheduledEvent::StreamClosed(node, life, stream(id, pipe.peer));
        self.schedule.after(after, closed);
        Some(pipe.transfer)
    }

    /// The time until one end notices that a stream is dead. A connection times out after two election timeouts.
    fn time_to_notice(&mut self, node: NodeId) -> Duration {
        let longest = self.profile.node.election_timeout() * 2;
        self.server(node).rng.span(Duration::ZERO, longest)
    }

    fn end_transfer(&mut self, id: TransferId, outcome: Delivery) -> Result<(), Violation> {
        let Some(Transfer { from, request, .. }) = self.transfers.senders.remove(&id) else {
            return Ok(());
        };
        let (node, life) = from;
        self.give(node, life, DriverInput::SnapshotSent(request.ended(outcome)))
    }

    /// Checks that a sender that cannot read its snapshot has reason to, and tells its applier.
    fn cannot_send(&mut self, node: NodeId, id: EntryId, error: &TransferError) -> Result<(), Violation> {
        let (TransferError::Damaged(cause) | TransferError::Unsendable(cause)) = error else {
            return Ok(());
        };
        let is_too_new = cause.kind() == io::ErrorKind::Unsupported;
        assert!(
            self.may_have_damage(node) || is_pruned(cause) || is_too_new,
            "{node} failed to send its snapshot although no corruption was injected: {error}"
        );
        self.note(format!("{node} failed to send its snapshot: {error}"));
        if matches!(error, TransferError::Damaged(_)) {
            self.snapshot_damaged(node, id)?;
        }
        Ok(())
    }
}

fn stream(id: PipeId, peer: NodeId) -> Stream {
    Stream {
        number: id.0,
        peer,
        requested: None,
    }
}

fn announcement_in(frame: &Frame) -> Option<Envelope> {
    let (Frame::SnapshotOffer(offer) | Frame::ListOffer(offer)) = frame else {
        return None;
    };
    Some(offer.announcement.clone())
}

/// The frame as its receiver decodes it, and its size.
fn through_codec(frame: &Frame) -> (Frame, u64) {
    let mut bytes = BytesMut::new();
    frame::encode(frame, &mut bytes);
    let size = bytes.len() as u64;
    let decoded = frame::decode(&mut bytes, frame::MAX_BODY_BYTES).ok().flatten();
    (decoded.expect("a frame that was encoded is decoded"), size)
}

/// True if a newer snapshot has replaced the one that the core asked for.
fn is_pruned(error: &io::Error) -> bool {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<StorageError>());
    cause.is_some_and(|cause| cause.damage().is_none())
}
