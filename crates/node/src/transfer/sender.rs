//! The sending end of a transfer. It keeps the snapshot's file for as long as it lives.
//!
//! A *listed* snapshot names segment files instead of containing their records.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{
    Configuration, EntryId, Envelope, GroupId, Index, MemberKind, Message, NodeId, SendSnapshot,
};

use super::pipeline::Pipeline;
use super::{TransferError, unexpected};
use crate::codec::frame::SnapshotOffer;
use crate::codec::{Fetch, Frame, Refusal};
use crate::storage::{Outgoing, Snapshots};
use crate::tuning::{FIRST_TRANSFER_PAUSE, MOST_BROKEN_STREAMS};

/// Takes the frames that are to be sent, in order. It may block until there is room for the next.
pub type Out<'a> = &'a mut dyn FnMut(Frame) -> io::Result<()>;

/// One snapshot on its way to one peer, over as many streams as that takes.
#[derive(Debug)]
pub struct Sender {
    id: EntryId,
    outgoing: Outgoing,
    offer: SnapshotOffer,
    /// False for a witness, which only needs the members and the position in the log.
    has_data: bool,
    /// The number of records that were sent as lost.
    lost: usize,
    /// The number of streams that have broken.
    failures: u32,
    pipeline: Pipeline,
}

/// What the owner of a [`Sender`] does after it has sent the frames of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// It waits for the peer's next frame.
    Waiting,
    /// Nothing: the peer has the whole snapshot durably.
    Delivered,
}

impl Sender {
    /// Opens the snapshot that the core wants sent. `life` is a random number of this node's present start. It keeps
    /// the peer from combining chunks that were sent before and after a restart.
    ///
    /// # Errors
    /// [`TransferError::Damaged`], if it cannot be opened.
    pub fn open(snapshots: &Snapshots, request: &SendSnapshot, life: u64) -> Result<Self, TransferError> {
        let id = request.meta.id;
        let has_data = request.kind == MemberKind::Full;
        let outgoing = if has_data {
            snapshots.send(id)
        } else {
            snapshots.send_header(id)
        };
        let outgoing = outgoing.map_err(|error| TransferError::Damaged(io::Error::other(error)))?;
        Ok(Self {
            id,
            offer: SnapshotOffer {
                announcement: request.announcement.clone(),
                chunks: if has_data { outgoing.chunks() } else { 0 },
                // A damaged file may be replaced by another one of the same id.
                life: life ^ u64::from(outgoing.checksum()),
            },
            outgoing,
            has_data,
            lost: 0,
            failures: 0,
            pipeline: Pipeline::default(),
        })
    }

    /// Opens the newest snapshot for the member `to`, which has asked for one that reaches the entry `least`. Returns
    /// `None` if there is none: the owner must have one made for the next request, and answers [`Self::not_yet`].
    ///
    /// # Errors
    /// The answer to a node that gets no snapshot from this one.
    pub fn on_request(
        snapshots: &Snapshots,
        members: &Configuration,
        (group, from, to): (GroupId, NodeId, NodeId),
        least: Index,
        life: u64,
    ) -> Result<Option<Self>, Refusal> {
        if !members.is_member(to) || !members.is_member(from) || members.kind(from) != MemberKind::Full {
            return Err(Refusal::because(
                "snapshots can be sent only between cluster members, and not by a witness",
            ));
        }
        let newest = snapshots.newest().ok().flatten();
        let Some(meta) = newest.filter(|meta| meta.id.index >= least.max(Index(1))) else {
            return Ok(None);
        };
        let request = SendSnapshot {
            kind: members.kind(to),
            announcement: Envelope {
                group,
                from,
                to,
                term: meta.id.term,
                message: Message::InstallSnapshot(meta.clone()),
            },
            meta,
        };
        Ok(Self::open(snapshots, &request, life).ok())
    }

    /// The answer to a request for a snapshot that is still to be made.
    #[must_use]
    pub fn not_yet(least: Index) -> Refusal {
        Refusal::because(format!(
            "no snapshot that includes entry {least} is available yet"
        ))
    }

    /// The id of the snapshot.
    #[must_use]
    pub fn id(&self) -> EntryId {
        self.id
    }

    /// The number of records that no member had, and that the peer was told are lost.
    #[must_use]
    pub fn lost_records(&self) -> usize {
        self.lost
    }

    /// Begins on a new stream.
    ///
    /// # Errors
    /// If `out` fails.
    pub fn offer(&mut self, out: Out<'_>) -> Result<Sent, TransferError> {
        self.pipeline = Pipeline::default();
        let offer = self.offer.clone();
        let frame = if self.is_listed() {
            Frame::ListOffer(offer)
        } else {
            Frame::SnapshotOffer(offer)
        };
        out(frame).map_err(TransferError::Broken)?;
        Ok(Sent::Waiting)
    }

    /// Takes the peer's next frame. The answer to a request has up to about `budget` bytes.
    ///
    /// # Errors
    /// If the peer refuses or breaks the protocol, the snapshot cannot be read, or `out` fails.
    pub fn on_frame(&mut self, frame: Frame, budget: usize, out: Out<'_>) -> Result<Sent, TransferError> {
        match frame {
            // Even as the first answer: the peer may have the snapshot from an earlier leader.
            Frame::SnapshotDone => return Ok(Sent::Delivered),
            Frame::SnapshotResume { next } if !self.is_listed() => self.send_chunks(next, out)?,
            Frame::Fetch(fetch) if self.is_listed() => {
                if let Some(fetch) = self.pipeline.on_request(fetch)? {
                    self.answer(&fetch, budget, out)?;
                }
            }
            other => return Err(unexpected(other)),
        }
        Ok(Sent::Waiting)
    }

    /// Answers one request that the peer is certain to make, without waiting for it. Returns `false`, and sends nothing,
    /// if the sender needs another frame from the peer first.
    ///
    /// To keep a high-latency link busy, call this method after [`Self::on_frame`] until it returns `false`. Without
    /// these calls, each answer takes one round trip.
    ///
    /// # Errors
    /// If the snapshot cannot be read, or `out` fails.
    pub fn answer_ahead(&mut self, budget: usize, out: Out<'_>) -> Result<bool, TransferError> {
        let Some(fetch) = self.pipeline.take_predicted() else {
            return Ok(false);
        };
        self.answer(&fetch, budget, out)?;
        Ok(true)
    }

    /// A stream could not be opened or has ended early, because of `error` if that came from here. Returns the
    /// pause after which another one is to be tried, or `None` if the transfer has failed.
    pub fn tries_again(&mut self, error: Option<&TransferError>) -> Option<Duration> {
        self.failures += 1;
        let is_final = matches!(error, Some(TransferError::Damaged(_)));
        (!is_final && self.failures < MOST_BROKEN_STREAMS)
            .then(|| FIRST_TRANSFER_PAUSE * (1 << (self.failures - 1)))
    }

    fn is_listed(&self) -> bool {
        self.has_data && self.outgoing.is_listed()
    }

    fn send_chunks(&self, first: u32, out: Out<'_>) -> Result<(), TransferError> {
        for number in first..self.offer.chunks {
            let data = self.outgoing.chunk(number).map_err(TransferError::Damaged)?;
            out(Frame::SnapshotChunk { number, data }).map_err(TransferError::Broken)?;
        }
        Ok(())
    }

    fn answer(&mut self, fetch: &Fetch, budget: usize, out: Out<'_>) -> Result<(), TransferError> {
        let budget = budget.min(self.pipeline.budget());
        let parts = self
            .outgoing
            .answer(fetch, budget, &mut self.lost)
            .map_err(TransferError::Damaged)?;
        let bytes = parts.iter().map(Bytes::len).sum();
        let predicted = self.outgoing.next_request(fetch, &parts);
        self.pipeline.on_answer(bytes, predicted);
        out(Frame::Fetched(parts)).map_err(TransferError::Broken)
    }
}
