//! The transfer of a snapshot that lists segments. Each chunk of [`super::bulk`] is one request with its answer.

use std::fmt::Display;

use quorate_node::storage::StorageError;
use quorate_raft::NodeId;

use super::World;
use super::bulk::{Receiving, Taken, Transfer};
use super::damage::Step;
use crate::keyspace::draw_budget;
use crate::marks::Mark;

impl World {
    /// Resumes the transfer that broke off, or begins another.
    pub(super) fn begin_listed(&mut self, transfer: &mut Transfer) -> Result<Taken, StorageError> {
        let process = self.running(transfer.to());
        match process.incoming.take() {
            Some((source, incoming)) if source == transfer.source() => {
                process.incoming = Some((source, incoming));
                self.marks.reach(Mark::ListResumed);
            }
            other => {
                other.map_or(Ok(()), |(_, incoming)| incoming.abandon())?;
                process.snapshots.prune()?;
                if transfer.rng.below(8) == 0 {
                    return self.export(transfer);
                }
                let incoming = process
                    .snapshots
                    .receive(&transfer.request.meta, transfer.outgoing.chunks())?;
                process.incoming = Some((transfer.source(), incoming));
            }
        }
        transfer.receiving = Receiving::Listed(1);
        Ok(Taken::More)
    }

    pub(super) fn take_listed(&mut self, transfer: &mut Transfer, round: u32) -> Result<Taken, StorageError> {
        let node = transfer.to();
        self.prepare_keyspace(transfer.from());
        if transfer.rng.below(4) == 0 {
            self.enter(node, Step::Receive);
        }
        let process = self.running(node);
        let Some((source, mut incoming)) = process
            .incoming
            .take_if(|(source, _)| *source == transfer.source())
        else {
            return Ok(Taken::Refused);
        };
        let Some(fetch) = incoming.wanted() else {
            incoming.finish()?;
            transfer.receiving = Receiving::Whole;
            self.marks.reach(Mark::ListReceived);
            return Ok(Taken::Whole);
        };
        let answer = transfer.outgoing.answer(&fetch, draw_budget(&mut transfer.rng));
        if let Ok(parts) = &answer
            && let Err(error) = incoming.take(&fetch, parts)
        {
            incoming.abandon()?;
            if error.is_full() {
                process.snapshots.make_room_for(transfer.request.meta.id)?;
            }
            return Err(error);
        }
        process.incoming = Some((source, incoming));
        transfer.receiving = Receiving::Listed(round + 1);
        Ok(answer.map_or_else(|error| self.cannot_send(transfer.from(), &error), |_| Taken::More))
    }

    /// Sends the whole state without a list, as members of a release without segments send and expect it.
    fn export(&mut self, transfer: &mut Transfer) -> Result<Taken, StorageError> {
        self.prepare_keyspace(transfer.from());
        let mut chunks = Vec::new();
        let exported = transfer.outgoing.export(&mut |chunk| {
            chunks.push(chunk);
            Ok(())
        });
        if let Err(error) = exported {
            return Ok(self.cannot_send(transfer.from(), &error));
        }
        let mut writer = self
            .running(transfer.to())
            .snapshots
            .create(&transfer.request.meta)?;
        chunks.iter().try_for_each(|chunk| writer.write_chunk(chunk))?;
        writer.finish()?;
        transfer.receiving = Receiving::Whole;
        self.marks.reach(Mark::ListExported);
        Ok(Taken::Whole)
    }

    /// Replaces a snapshot that its sender cannot read.
    pub(super) fn cannot_send(&mut self, node: NodeId, error: &dyn Display) -> Taken {
        if self.keyspace.is_some() {
            assert!(
                self.has_rotted(node),
                "{node} cannot send its snapshot, and its disk does not rot: {error}"
            );
            self.note(|| format!("{node} cannot send its snapshot: {error}"));
            self.running(node).apply.applier.request_snapshot();
        }
        Taken::Refused
    }

    /// Gives up a transfer that broke off, unless another is under way.
    pub(super) fn expire_transfer(&mut self, node: NodeId) -> Result<(), StorageError> {
        let is_idle = self.transfers.values().all(|transfer| transfer.to() != node);
        let stale = self.running(node).incoming.take_if(|_| is_idle);
        stale.map_or(Ok(()), |(_, incoming)| incoming.abandon())
    }
}
