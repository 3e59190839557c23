//! Snapshots on their way from node to node, beside the messages.
//!
//! A transfer is delivered or fails, and the sender's core is told which exactly once. The receiver's core is told
//! only when the whole snapshot is durable there. A chunk may arrive twice, the second time late.

use quorate_node::driver::DriverInput;
use quorate_node::storage::{Outgoing, SnapshotWriter, StorageError};
use quorate_raft::{Delivery, MemberKind, NodeId, SendSnapshot};

use super::{ScheduledEvent, World};
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::rng::{Rng, Stream};
use crate::server::{Life, Source};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransferId(u64);

/// A snapshot on its way.
#[derive(Debug)]
pub(super) struct Transfer {
    from: (NodeId, Life),
    to: (NodeId, Life),
    pub(super) request: SendSnapshot,
    pub(super) outgoing: Outgoing,
    pub(super) receiving: Receiving,
    pub(super) rng: Rng,
}

/// The part of the snapshot that the receiver has.
#[derive(Debug)]
pub(super) enum Receiving {
    Nothing,
    Half(SnapshotWriter),
    /// So many answers about a listed snapshot.
    Listed(u32),
    Whole,
}

/// The result of a chunk at the receiver.
pub(super) enum Taken {
    /// It is not the next one.
    Ignored,
    More,
    Whole,
    Refused,
}

impl Transfer {
    /// The sender.
    pub(super) fn from(&self) -> NodeId {
        self.from.0
    }

    pub(super) fn source(&self) -> Source {
        (self.from(), self.request.meta.id, self.outgoing.checksum())
    }

    /// The receiver.
    pub(super) fn to(&self) -> NodeId {
        self.to.0
    }
}

impl World {
    pub(super) fn begin_transfer(
        &mut self,
        node: NodeId,
        life: Life,
        request: SendSnapshot,
    ) -> Result<(), Violation> {
        let to = request.announcement.to;
        let to = (to, self.servers[&to].life);
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let outgoing = match process.snapshots.send(request.meta.id) {
            Ok(outgoing) => outgoing,
            Err(error) => {
                if error.damage().is_some() {
                    self.cannot_send(node, &error);
                }
                return self.give(node, life, sent(&request, Delivery::Failed));
            }
        };
        let number = self.network.begin_transfer();
        let id = TransferId(number);
        let transfer = Transfer {
            from: (node, life),
            to,
            request,
            outgoing,
            receiving: Receiving::Nothing,
            rng: Rng::new(self.seed, Stream::Transfer(number)),
        };
        self.transfers.insert(id, transfer);
        self.next_chunk(id)
    }

    /// A chunk arrives at the receiver.
    pub(super) fn chunk(&mut self, id: TransferId, number: u32) -> Result<(), Violation> {
        let Some(mut transfer) = self.transfers.remove(&id) else {
            return Ok(());
        };
        let (node, life) = transfer.to;
        let can_go_on = self.process(transfer.from.0, transfer.from.1).is_some();
        if self.process(node, life).is_none() || !can_go_on {
            return self.end_transfer(transfer, Delivery::Failed);
        }
        let taken = self.take_chunk(&mut transfer, number);
        match taken {
            Ok(Taken::Refused) | Err(StorageError::Busy { .. }) => {
                self.end_transfer(transfer, Delivery::Failed)
            }
            Err(error) => {
                self.end_transfer(transfer, Delivery::Failed)?;
                if error.is_full() {
                    // The sender's core will offer the snapshot again.
                    self.marks.reach(Mark::SnapshotFull);
                    return Ok(());
                }
                self.stop_failed(node, &error)
            }
            Ok(Taken::Ignored) => {
                self.transfers.insert(id, transfer);
                Ok(())
            }
            Ok(Taken::More) => {
                let pause = self.pause_of(transfer.from.0);
                self.transfers.insert(id, transfer);
                if pause.is_zero() {
                    return self.next_chunk(id);
                }
                self.schedule.after(pause, ScheduledEvent::NextChunk(id));
                Ok(())
            }
            Ok(Taken::Whole) => {
                let announcement = transfer.request.announcement.clone();
                let meta_id = transfer.request.meta.id;
                self.note(|| format!("{node} received snapshot {meta_id}"));
                let answer_takes = self
                    .network
                    .send_chunk(node, transfer.from.0, id.0, &mut transfer.rng);
                match answer_takes {
                    Some(after) => {
                        self.transfers.insert(id, transfer);
                        self.schedule.after(after, ScheduledEvent::Delivered(id));
                    }
                    None => self.end_transfer(transfer, Delivery::Failed)?,
                }
                self.give(node, life, DriverInput::Receive(announcement))
            }
        }
    }

    /// The sender learns that the whole snapshot has arrived.
    pub(super) fn delivered(&mut self, id: TransferId) -> Result<(), Violation> {
        match self.transfers.remove(&id) {
            Some(transfer) => self.end_transfer(transfer, Delivery::Delivered),
            None => Ok(()),
        }
    }

    pub(super) fn next_chunk(&mut self, id: TransferId) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.get_mut(&id) else {
            return Ok(());
        };
        let (from, to) = (transfer.from.0, transfer.to.0);
        if let Some(after) = self.network.send_chunk(from, to, id.0, &mut transfer.rng) {
            let number = match &transfer.receiving {
                Receiving::Half(writer) => writer.chunks(),
                Receiving::Listed(round) => *round,
                Receiving::Nothing | Receiving::Whole => 0,
            };
            let again = self.network.repeat_chunk(id.0, &mut transfer.rng);
            for after in [Some(after), again].into_iter().flatten() {
                self.schedule.after(after, ScheduledEvent::Chunk(id, number));
            }
            return Ok(());
        }
        match self.transfers.remove(&id) {
            Some(transfer) => self.end_transfer(transfer, Delivery::Failed),
            None => Ok(()),
        }
    }

    fn end_transfer(&mut self, transfer: Transfer, outcome: Delivery) -> Result<(), Violation> {
        if outcome == Delivery::Failed {
            self.marks.reach(Mark::SnapshotBroken);
        }
        let (node, life) = transfer.from;
        self.give(node, life, sent(&transfer.request, outcome))
    }

    fn take_chunk(&mut self, transfer: &mut Transfer, number: u32) -> Result<Taken, StorageError> {
        let id = transfer.request.meta.id;
        let Some(process) = self.process(transfer.to.0, transfer.to.1) else {
            return Ok(Taken::Refused);
        };
        if matches!(transfer.receiving, Receiving::Nothing) {
            // An earlier transfer may have arrived, though its answer was lost.
            if process.snapshots.ids()?.contains(&id) {
                transfer.receiving = Receiving::Whole;
                return Ok(Taken::Whole);
            }
            if transfer.outgoing.is_listed() && transfer.request.kind == MemberKind::Full {
                return self.begin_listed(transfer);
            }
            match process.snapshots.create(&transfer.request.meta) {
                Ok(writer) => transfer.receiving = Receiving::Half(writer),
                Err(StorageError::Busy { .. }) => {
                    self.marks.reach(Mark::SnapshotBusy);
                    return Ok(Taken::Refused);
                }
                Err(error) => return Err(error),
            }
        }
        if matches!(transfer.receiving, Receiving::Listed(round) if round == number) {
            return self.take_listed(transfer, number);
        }
        let Receiving::Half(writer) = &mut transfer.receiving else {
            return Ok(Taken::Ignored);
        };
        // A witness receives no state, only the fact that there is a snapshot.
        if transfer.request.kind == MemberKind::Full {
            if !writer.is_next(number) {
                self.marks.reach(Mark::ChunkAgain);
                return Ok(Taken::Ignored);
            }
            let chunk = match transfer.outgoing.chunk(number) {
                Ok(chunk) => chunk,
                Err(error) => return Ok(self.cannot_send(transfer.from.0, &error)),
            };
            writer.write_chunk(&chunk)?;
            if writer.chunks() < transfer.outgoing.chunks() {
                return Ok(Taken::More);
            }
        }
        match std::mem::replace(&mut transfer.receiving, Receiving::Whole) {
            Receiving::Half(writer) => writer.finish().map(|()| Taken::Whole),
            Receiving::Nothing | Receiving::Listed(_) | Receiving::Whole => Ok(Taken::Ignored),
        }
    }
}

fn sent(request: &SendSnapshot, outcome: Delivery) -> crate::ports::Input {
    DriverInput::SnapshotSent(request.ended(outcome))
}
