//! The receiving end of all transfers to one node.
//!
//! - One snapshot is received at a time. An incomplete one is kept for a while, so that its sender can resume.
//! - Each answer belongs to the latest request, even if it was sent in advance. Only one answer is in memory at a time.
//! - A snapshot cannot be compared with the log. So a node that has refused a leader takes none, even after a restart.
//! - A full disk refuses the snapshot, and older snapshots give way, so that the next offer may succeed.
//! - A leader change does not restart the transfer to a new member. The snapshot files of two members differ, so the new
//!   leader cannot resume it. Its offers are refused while the former leader is still sending, and the next one is
//!   answered with the finished snapshot. A voter switches to the new leader at once, because a quorum may be waiting.

use quorate_raft::{EntryId, Envelope, IncompleteLeader, Index, Message, NodeId, SnapshotMeta, Term};

use super::{TransferError, unexpected};
use crate::codec::frame::SnapshotOffer;
use crate::codec::{Frame, Refusal};
use crate::storage::{Incoming, ProgressFile, SnapshotWriter, Snapshots, StorageError};

/// Receives the snapshots that peers send to a node.
#[derive(Debug)]
pub struct Receiver {
    own: NodeId,
    snapshots: Snapshots,
    progress: Option<ProgressFile>,
    partial: Option<Partial>,
    finished: Option<Finished>,
}

/// The last snapshot that a leader has delivered. The core has ignored it if that leader's term had ended by then.
#[derive(Debug)]
struct Finished {
    meta: SnapshotMeta,
    /// The latest term in which it was announced to the core.
    term: Term,
}

/// A stream on which snapshots arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stream {
    /// A number that no other stream of this node has.
    pub number: u64,
    /// The node at the other end.
    pub peer: NodeId,
    /// The index that the snapshot must reach, if this node has asked for it with [`Fetch::Snapshot`](crate::codec::Fetch::Snapshot). `None` if a
    /// leader offers it.
    pub requested: Option<Index>,
}

/// What the owner of a [`Receiver`] does after a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    /// It waits for the next frame.
    Waiting,
    /// It sends this frame, and waits for the next one.
    Ask(Frame),
    /// The snapshot is durable. Unless it was requested, the owner gives this message to the core. Then it sends
    /// [`Frame::SnapshotDone`], after which the sender does not offer the snapshot again.
    Complete(Envelope),
    /// It sends this refusal.
    Refuse(Refusal),
}

/// A snapshot of which a part has arrived.
#[derive(Debug)]
struct Partial {
    source: Source,
    announcement: Envelope,
    state: State,
    body: Body,
    /// The number of later leaders' offers that were refused since the last part arrived.
    deferred_offers: u32,
}

/// The sender, the snapshot, and the number that tells its file from others of the same id.
type Source = (NodeId, EntryId, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Arriving(Stream),
    /// Its stream has broken.
    Broken,
    /// Its stream broke before the last call of [`Receiver::expire`].
    Expiring,
}

#[derive(Debug)]
enum Body {
    Whole { writer: SnapshotWriter, chunks: u32 },
    Listed(Incoming),
}

impl Receiver {
    /// The receiver of the node `own`.
    #[must_use]
    pub fn new(own: NodeId, snapshots: Snapshots) -> Self {
        Self {
            own,
            snapshots,
            progress: None,
            partial: None,
            finished: None,
        }
    }

    /// Refuses all snapshots while the node's log is [disputed](ProgressFile::disputed).
    #[must_use]
    pub fn with_progress(self, progress: ProgressFile) -> Self {
        let progress = Some(progress);
        Self { progress, ..self }
    }

    /// Takes the next frame of a stream.
    ///
    /// # Errors
    /// If the sender refuses or breaks the protocol, a newer offer has replaced its own, or the disk fails.
    pub fn on_frame(&mut self, stream: Stream, frame: Frame) -> Result<Received, TransferError> {
        let received = match frame {
            Frame::SnapshotOffer(offer) => self.on_offer(stream, offer, false),
            Frame::ListOffer(offer) => self.on_offer(stream, offer, true),
            frame => self.on_part(stream, frame),
        };
        let refuse = |reason: String| Ok(Received::Refuse(Refusal::because(reason)));
        match received {
            Err(TransferError::Disk(error)) if error.is_full() => {
                refuse("the receiving node does not have enough disk space for the snapshot".to_owned())
            }
            Err(TransferError::Disk(
                error @ (StorageError::Busy { .. } | StorageError::NeedsSegments { .. }),
            )) => refuse(error.to_string()),
            Err(TransferError::Disk(error)) if error.is_senders_fault() => Err(TransferError::Wrong(error)),
            received => received,
        }
    }

    /// A stream has ended. What has arrived on it is kept.
    pub fn on_closed(&mut self, stream: Stream) {
        if let Some(partial) = &mut self.partial
            && partial.state == State::Arriving(stream)
        {
            partial.state = State::Broken;
        }
    }

    /// Gives up a transfer that was broken at the last call already, because it takes room on the disk. Call it every
    /// [`EXPIRE_TRANSFERS_EVERY`](crate::tuning::EXPIRE_TRANSFERS_EVERY).
    ///
    /// # Errors
    /// If the disk fails.
    pub fn expire(&mut self) -> Result<(), StorageError> {
        match &mut self.partial {
            Some(partial) if partial.state == State::Broken => partial.state = State::Expiring,
            Some(partial) if partial.state == State::Expiring => self.abandon()?,
            _ => {}
        }
        Ok(())
    }

    /// Gives up the incomplete snapshot, if there is one. The records that have arrived serve the next transfer.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn abandon(&mut self) -> Result<(), StorageError> {
        match self.partial.take().map(|partial| partial.body) {
            Some(Body::Whole { writer, .. }) => writer.abandon(),
            Some(Body::Listed(incoming)) => incoming.abandon(),
            None => Ok(()),
        }
    }

    fn on_offer(
        &mut self,
        stream: Stream,
        offer: SnapshotOffer,
        is_listed: bool,
    ) -> Result<Received, TransferError> {
        let meta = self.announced(stream, &offer.announcement)?;
        if let Some(index) = self.progress.as_ref().and_then(ProgressFile::disputed) {
            return Ok(Received::Refuse(Refusal::because(format!(
                "snapshot was rejected because it would overwrite committed entries (up to index {index}) \
                 that were missing from a leader's log: {}",
                IncompleteLeader::ADVICE
            ))));
        }
        // A node that asks may have a damaged file of this name.
        if stream.requested.is_none()
            && self
                .snapshots
                .ids()
                .map_err(TransferError::Disk)?
                .contains(&meta.id)
        {
            // The core is told all the same, since an earlier announcement may have been lost.
            return Ok(Received::Complete(offer.announcement));
        }
        if self
            .partial
            .as_ref()
            .is_some_and(|partial| partial.outranks(stream, &offer))
        {
            return Ok(Received::Refuse(Refusal::because(
                "another snapshot is being received",
            )));
        }
        let is_new_member = stream.requested.is_none() && !meta.configuration.is_voter(self.own);
        if is_new_member && let Some(answer) = self.keep_progress(&offer.announcement)? {
            return Ok(answer);
        }
        self.finished = None;
        let source = (stream.peer, meta.id, offer.life);
        let can_resume = |partial: &mut Partial| {
            partial.source == source && matches!(partial.body, Body::Listed(_)) == is_listed
        };
        let body = match self.partial.take_if(can_resume) {
            Some(partial) => partial.body,
            None => self
                .begin(&meta, offer.chunks, is_listed)
                .map_err(TransferError::Disk)?,
        };
        let next = match &body {
            Body::Whole { writer, .. } => Received::Ask(Frame::SnapshotResume {
                next: writer.chunks(),
            }),
            Body::Listed(_) => Received::Waiting,
        };
        self.go_on(
            Partial {
                source,
                announcement: offer.announcement,
                state: State::Arriving(stream),
                body,
                deferred_offers: 0,
            },
            next,
        )
    }

    /// Answers a leader's offer without a new transfer, if a former leader's snapshot is arriving or has arrived.
    fn keep_progress(&mut self, offer: &Envelope) -> Result<Option<Received>, TransferError> {
        let refuse = |reason: &str| Ok(Some(Received::Refuse(Refusal::because(reason))));
        if let Some(partial) = &mut self.partial
            && partial.defers(offer.term)
        {
            partial.deferred_offers += 1;
            return refuse("the snapshot of a previous leader is still being received");
        }
        let Some(finished) = &mut self.finished else {
            return Ok(None);
        };
        if offer.term < finished.term {
            return refuse("a newer leader has already delivered a snapshot");
        }
        let stored = self.snapshots.ids().map_err(TransferError::Disk)?;
        // A leader that offers again in the same term has compacted the entries that follow the finished snapshot.
        if offer.term == finished.term || stored.last() != Some(&finished.meta.id) {
            return Ok(None);
        }
        // A snapshot holds only committed entries, and every later leader has those (thesis §3.6.3). So this leader
        // could have sent it. The core acknowledges the index that it really installs, and the leader continues there.
        finished.term = offer.term;
        Ok(Some(Received::Complete(Envelope {
            message: Message::InstallSnapshot(finished.meta.clone()),
            ..offer.clone()
        })))
    }

    /// The snapshot that an offer announces, if its sender may offer it.
    fn announced(&self, stream: Stream, announcement: &Envelope) -> Result<SnapshotMeta, TransferError> {
        let is_addressed = (announcement.from, announcement.to) == (stream.peer, self.own);
        match &announcement.message {
            Message::InstallSnapshot(meta) if is_addressed && Some(meta.id.index) >= stream.requested => {
                Ok(meta.clone())
            }
            _ => Err(TransferError::Unexpected(
                "misaddressed or unrequested snapshot offer",
            )),
        }
    }

    fn begin(&mut self, meta: &SnapshotMeta, chunks: u32, is_listed: bool) -> Result<Body, StorageError> {
        self.abandon()?;
        // Received snapshots that the core ignored are removed here. If they were removed after their transfer, one
        // that is still to be restored could go with them.
        self.snapshots.prune()?;
        let begun = match is_listed {
            true => self.snapshots.receive(meta, chunks).map(Body::Listed),
            false => self
                .snapshots
                .create(meta)
                .map(|writer| Body::Whole { writer, chunks }),
        };
        begun.map_err(|error| self.give_up(meta.id, error))
    }

    fn on_part(&mut self, stream: Stream, frame: Frame) -> Result<Received, TransferError> {
        let is_expected = |partial: &mut Partial| partial.state == State::Arriving(stream);
        let Some(mut partial) = self.partial.take_if(is_expected) else {
            return Err(unexpected(frame));
        };
        let written = match (&mut partial.body, frame) {
            (Body::Whole { writer, .. }, Frame::SnapshotChunk { number, data }) if writer.is_next(number) => {
                writer.write_chunk(&data)
            }
            (Body::Listed(incoming), Frame::Fetched(parts)) => match incoming.wanted() {
                Some(fetch) => incoming.take(&fetch, &parts),
                None => Ok(()),
            },
            (_, other) => {
                self.partial = Some(partial);
                return Err(unexpected(other));
            }
        };
        if let Err(error) = written {
            let id = partial.source.1;
            self.partial = Some(partial);
            return Err(TransferError::Disk(self.give_up(id, error)));
        }
        partial.deferred_offers = 0;
        self.go_on(partial, Received::Waiting)
    }

    /// Asks for the next part of a listed snapshot, or finishes a snapshot that is complete. For a whole snapshot that
    /// lacks chunks it returns `next`.
    fn go_on(&mut self, mut partial: Partial, next: Received) -> Result<Received, TransferError> {
        let next = match &mut partial.body {
            Body::Whole { writer, chunks } => (writer.chunks() < *chunks).then_some(next),
            Body::Listed(incoming) => incoming.wanted().map(|fetch| Received::Ask(Frame::Fetch(fetch))),
        };
        if let Some(next) = next {
            self.partial = Some(partial);
            return Ok(next);
        }
        let is_from_leader = partial.is_arriving_from_leader();
        let finished = match partial.body {
            Body::Whole { writer, .. } => writer.finish(),
            Body::Listed(incoming) => incoming.finish(),
        };
        finished.map_err(|error| TransferError::Disk(self.give_up(partial.source.1, error)))?;
        if is_from_leader && let Message::InstallSnapshot(meta) = &partial.announcement.message {
            self.finished = Some(Finished {
                meta: meta.clone(),
                term: partial.announcement.term,
            });
        }
        Ok(Received::Complete(partial.announcement))
    }

    /// Cleans up after `error` in the snapshot `id`. Returns that error, or else a failure of the disk on the way.
    fn give_up(&mut self, id: EntryId, error: StorageError) -> StorageError {
        let mut cleaned = self.abandon();
        if error.is_full() {
            cleaned = cleaned.and_then(|()| self.snapshots.make_room_for(id).map(drop));
        }
        cleaned.err().unwrap_or(error)
    }
}

impl Partial {
    fn is_arriving_from_leader(&self) -> bool {
        matches!(self.state, State::Arriving(stream) if stream.requested.is_none())
    }

    /// True if the leader of `term` has to wait for this transfer from a former leader.
    fn defers(&self, term: Term) -> bool {
        let is_stalled = self.deferred_offers >= MAX_DEFERRED_OFFERS;
        self.is_arriving_from_leader() && self.announcement.term < term && !is_stalled
    }

    /// True if this transfer goes on, and the offer is refused. A stream can be dead for long before it is closed, so
    /// the offer wins unless it is that of an earlier leader, or was requested while a leader's is arriving.
    fn outranks(&self, stream: Stream, offer: &SnapshotOffer) -> bool {
        match self.state {
            State::Arriving(own) if own.requested.is_none() => {
                stream.requested.is_some() || offer.announcement.term < self.announcement.term
            }
            _ => false,
        }
    }
}

/// A transfer counts as stalled after this many offers without a part in between. A leader repeats a refused offer about
/// 15 times per second, so a former leader that is frozen or partitioned delays a new member by about 8 seconds.
const MAX_DEFERRED_OFFERS: u32 = 120;
