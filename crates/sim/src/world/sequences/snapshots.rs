//! Saves snapshots and transfers them to peers, and reports the results to the driver.
//!
//! The steps of a save pass between a node's applier and its saver, which are two threads in production.

use quorate_node::codec::Frame;
use quorate_node::driver::DriverInput;
use quorate_node::saver::{SaveReply, SaveStep, SaverOutput};
use quorate_node::storage::StorageError;
use quorate_node::transfer::{Out, Received, Sender, Sent, TransferError};
use quorate_raft::{Delivery, EntryId, NodeId, SendSnapshot};

use crate::invariant::Violation;
use crate::marks::Mark;
use crate::ports::LogJob;
use crate::server::Life;
use crate::world::World;
use crate::world::cluster::turns::check_space_later;
use crate::world::corruption::StorageStep;
use crate::world::events::ScheduledEvent;
use crate::world::faults::external_files::check_files;
use crate::world::managed::checker::replacement::check_download;
use crate::world::transfers::{
    Dialed, End, Inbound, Incoming, PipeId, TransferId, announcement_in, offers_chunks,
};

impl World {
    /// Begins a snapshot if the applier wants one.
    pub(super) fn poll_snapshot(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let now = self.env.elapsed();
        let process = self.cluster.process(node, life);
        let step = process.and_then(|process| process.apply.applier.poll_snapshot(now));
        self.run_saver(node, step)
    }

    /// Tells a running node that it could not read this snapshot for a peer.
    pub(super) fn snapshot_damaged(&mut self, node: NodeId, id: EntryId) -> Result<(), Violation> {
        match self.cluster.running(node).apply.applier.replace_snapshot(id) {
            Ok(step) => self.run_saver(node, step),
            Err(error) => self.stop_failed(node, &error),
        }
    }

    /// The saver's request for the next chunk reaches the applier.
    pub(in crate::world) fn next_chunk(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        match self
            .cluster
            .process(node, life)
            .map(|process| std::mem::take(&mut process.apply.is_saving))
        {
            Some(true) => self.reply_to_applier(node, SaveReply::NextChunk),
            Some(false) | None => Ok(()),
        }
    }

    /// Lets the saver look at the space on its disk and the node at its files now, and again after a while.
    pub(in crate::world) fn check_space(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        check_files(&mut self.cluster, node)?;
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let outputs = process.saver.check_space(process.apply.applier.applied().index);
        check_space_later(&mut self.env, node, life);
        self.pass_on_outputs(node, outputs)?;
        self.poll_snapshot(node, life)
    }

    /// Gives the saver of a running node a step, if there is one.
    pub(in crate::world) fn run_saver(
        &mut self,
        node: NodeId,
        step: Option<SaveStep>,
    ) -> Result<(), Violation> {
        let Some(step) = step else { return Ok(()) };
        let begins = matches!(step, SaveStep::Begin(_));
        if let SaveStep::Begin(meta) = &step {
            self.backup.note_snapshot(&self.env, &self.cluster, node, meta.id);
            self.oracle.check_state(&mut self.cluster, node, meta.id.index)?;
        } else if matches!(step, SaveStep::Finish) {
            self.corruption.enter(
                &mut self.env,
                &mut self.cluster,
                node,
                StorageStep::FinishSnapshot,
            );
        }
        let now = self.env.elapsed();
        let process = self.cluster.running(node);
        let outputs = process
            .saver
            .step(step, now, process.apply.applier.applied().index);
        if begins && matches!(outputs.as_deref(), Ok([SaverOutput::Reply(SaveReply::Ended)])) {
            self.env.reach(Mark::SnapshotBusy);
        }
        self.pass_on_outputs(node, outputs)
    }

    fn reply_to_applier(&mut self, node: NodeId, reply: SaveReply) -> Result<(), Violation> {
        if matches!(reply, SaveReply::PutOff(_)) {
            self.env.reach(Mark::SnapshotFull);
        }
        let chunk_bytes = self.env.profile().node.chunk_bytes;
        let step = self
            .cluster
            .running(node)
            .apply
            .applier
            .on_saver(reply, chunk_bytes);
        self.run_saver(node, step)
    }

    fn pass_on_outputs(
        &mut self,
        node: NodeId,
        outputs: Result<Vec<SaverOutput>, StorageError>,
    ) -> Result<(), Violation> {
        let life = self.cluster.server(node).life;
        let outputs = match outputs {
            Ok(outputs) => outputs,
            Err(error) => return self.stop_failed(node, &error),
        };
        for output in outputs {
            let Some(process) = self.cluster.process(node, life) else {
                break;
            };
            match output {
                SaverOutput::Reply(SaveReply::NextChunk) => {
                    process.apply.is_saving = true;
                    let after = self.cluster.disk_time(&self.env, node);
                    self.env.schedule(after, ScheduledEvent::Save(node, life));
                }
                SaverOutput::Reply(reply) => self.reply_to_applier(node, reply)?,
                SaverOutput::ReleaseSpares => process.log.jobs.push_back(LogJob::ReleaseSpares),
                SaverOutput::BoundLog(bounds) => self.give(node, life, DriverInput::BoundLog(bounds))?,
                SaverOutput::Saved { meta, .. } => {
                    self.env.note(format!("{node} saved snapshot {}", meta.id));
                    self.give(node, life, DriverInput::SnapshotSaved(meta))?;
                }
            }
        }
        Ok(())
    }

    pub(in crate::world) fn save_now(&mut self, node: NodeId) -> Result<(), Violation> {
        let step = self.cluster.running(node).apply.applier.trigger_snapshot();
        self.run_saver(node, step)?;
        self.finish_saving(node)
    }

    pub(super) fn finish_saving(&mut self, node: NodeId) -> Result<(), Violation> {
        while self.cluster.running(node).apply.is_saving {
            self.next_chunk(node, self.cluster.server(node).life)?;
        }
        Ok(())
    }

    pub(super) fn begin_transfer(
        &mut self,
        node: NodeId,
        life: Life,
        request: SendSnapshot,
    ) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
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
        let id = self
            .transfers
            .add_transfer(&self.env, &mut self.cluster, node, life, request, sender);
        self.dial(id)
    }

    /// Opens a stream, and offers the snapshot on it.
    pub(in crate::world) fn dial(&mut self, id: TransferId) -> Result<(), Violation> {
        match self
            .transfers
            .open_stream(&self.env, &self.cluster, &self.hosts, id)
        {
            Dialed::TransferEnded => Ok(()),
            Dialed::Unreachable => self.stream_broke(id, None),
            Dialed::Connected(pipe) => self.step_sender(pipe, |sender, _, out| sender.offer(out)),
        }
    }

    /// The next frame of a stream arrives at one of its ends.
    pub(in crate::world) fn frame_arrives(&mut self, id: PipeId, end: End) -> Result<(), Violation> {
        match (self.transfers.take_incoming(id, end), end) {
            (None, _) => Ok(()),
            (Some(Incoming::Break), _) => self.break_stream(id, None),
            (Some(Incoming::Frame(frame)), End::Sender) => self.step_sender(id, |sender, budget, out| {
                let sent = sender.on_frame(frame, budget, out)?;
                while sent == Sent::Waiting && sender.answer_ahead(budget, out)? {}
                Ok(sent)
            }),
            (Some(Incoming::Frame(frame)), End::Receiver) => self.step_receiver(id, frame),
        }
    }

    /// A stream of a transfer has ended early. The sender tries another, or tells its core.
    pub(in crate::world) fn stream_broke(
        &mut self,
        id: TransferId,
        error: Option<&TransferError>,
    ) -> Result<(), Violation> {
        let Some(abandoned) = self.transfers.retry(&mut self.env, id, error) else {
            return Ok(());
        };
        if let Some(error) = error {
            self.cannot_send(abandoned.sender, abandoned.snapshot, error)?;
        }
        self.end_transfer(id, Delivery::Failed)
    }

    fn step_sender(
        &mut self,
        pipe: PipeId,
        step: impl FnOnce(&mut Sender, usize, Out<'_>) -> Result<Sent, TransferError>,
    ) -> Result<(), Violation> {
        let id = self.transfers.transfer_on(pipe);
        let sent = self.transfers.run_sender(
            &mut self.env,
            &mut self.cluster,
            &mut self.links,
            &mut self.corruption,
            pipe,
            step,
        );
        match sent {
            Ok(Sent::Waiting) => Ok(()),
            Ok(Sent::Delivered) => {
                self.transfers
                    .close_stream(&mut self.env, &mut self.cluster, pipe);
                self.end_transfer(id, Delivery::Delivered)
            }
            Err(error) => self.break_stream(pipe, Some(&error)),
        }
    }

    fn step_receiver(&mut self, id: PipeId, frame: Frame) -> Result<(), Violation> {
        let inbound = self.transfers.inbound(id);
        let Inbound {
            from,
            node,
            life,
            stream,
            ..
        } = inbound;
        let is_chunk = matches!(frame, Frame::SnapshotChunk { .. });
        let offers_data = offers_chunks(&frame);
        if self.cluster.server_mut(node).rng.below(4) == 0 {
            self.corruption
                .enter(&mut self.env, &mut self.cluster, node, StorageStep::Receive);
        }
        let offer = announcement_in(&frame);
        let received = self.cluster.running(node).receiver.lock().on_frame(stream, frame);
        if let Ok(received) = &received {
            check_download(
                &mut self.env,
                &self.cluster,
                &self.transfers,
                &mut self.hosts,
                inbound,
                offer.as_ref(),
                received,
            )?;
        }
        self.injector
            .crash_if_planned(&mut self.env, node, matches!(received, Ok(Received::Complete(_))));
        match received {
            Ok(Received::Waiting) => {}
            Ok(Received::Ask(frame)) => self.transfers.send_frame(
                &mut self.env,
                &mut self.cluster,
                &mut self.links,
                id,
                End::Sender,
                &frame,
            ),
            Ok(Received::Complete(announcement)) => {
                self.env
                    .note(format!("{node} finished receiving a snapshot: {announcement}"));
                let mark = if offers_data {
                    Some(Mark::SnapshotBusy)
                } else {
                    inbound.mark
                };
                self.transfers
                    .confirm_snapshot(&mut self.env, &mut self.cluster, &mut self.links, id, mark);
                return self.give(node, life, DriverInput::Receive(announcement));
            }
            Ok(Received::Refuse(refusal)) => {
                self.transfers.reject_snapshot(
                    &mut self.env,
                    &mut self.cluster,
                    &mut self.links,
                    id,
                    refusal,
                );
            }
            Err(TransferError::Disk(error)) => return self.stop_failed(node, &error),
            Err(error) => {
                self.corruption.check_not_wrong(from, &error)?;
                if is_chunk {
                    self.env.reach(Mark::ChunkAgain);
                }
                return self.break_stream(id, None);
            }
        }
        Ok(())
    }

    fn break_stream(&mut self, id: PipeId, error: Option<&TransferError>) -> Result<(), Violation> {
        self.transfers
            .close_stream(&mut self.env, &mut self.cluster, id)
            .map_or(Ok(()), |transfer| self.stream_broke(transfer, error))
    }

    fn end_transfer(&mut self, id: TransferId, outcome: Delivery) -> Result<(), Violation> {
        let input = self.transfers.finish_transfer(id, outcome);
        self.deliver(input)
    }

    /// Checks that a sender that cannot read its snapshot has reason to, and tells its applier.
    fn cannot_send(&mut self, node: NodeId, id: EntryId, error: &TransferError) -> Result<(), Violation> {
        let TransferError::Damaged(cause) = error else {
            return Ok(());
        };
        self.corruption
            .check_unsendable(&mut self.env, node, error, cause);
        self.snapshot_damaged(node, id)
    }
}
