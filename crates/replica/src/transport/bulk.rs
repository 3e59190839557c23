//! The transfer of snapshots: chunk by chunk, each verified, and resumed after a broken connection.
//!
//! - The sender keeps the file until the transfer has ended. If the file is damaged, a new one is written.
//! - The receiver's core hears of a snapshot once all of it is durable.
//! - One snapshot is received at a time. An incomplete one is kept, so that its sender can resume.
//! - Files are read and written on threads that may block: messages continue meanwhile.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::{Delivery, EntryId, MemberKind, Message, NodeId, SendSnapshot, SnapshotMeta};
use tokio::task::spawn_blocking;

use super::connection::{Connection, ConnectionError};
use super::dial::Backoff;
use super::export::Export;
use super::{TransportContext, listed, snapshot_repair};
use crate::codec::frame::{FETCH_BYTES, SnapshotOffer};
use crate::codec::{Fetch, Frame, Refusal, StreamKind};
use crate::config::SnapshotDirection;
use crate::storage::{Outgoing, SnapshotWriter, StorageError};

/// A snapshot of which some chunks have arrived.
pub(super) struct Receiving {
    from: NodeId,
    id: EntryId,
    life: u64,
    writer: SnapshotWriter,
}

/// A transfer, as reported to the observer. It ends when it is dropped.
pub(super) struct Transfer<'a> {
    shared: &'a TransportContext,
    way: SnapshotDirection,
    began: Instant,
    pub(super) outcome: Delivery,
}

impl<'a> Transfer<'a> {
    pub(super) fn begin(shared: &'a TransportContext, way: SnapshotDirection) -> Self {
        shared.observe(|observer| observer.snapshot_began(way));
        Self {
            shared,
            way,
            began: Instant::now(),
            outcome: Delivery::Failed,
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let Self { way, outcome, .. } = *self;
        let duration = self.began.elapsed();
        self.shared
            .observe(|observer| observer.snapshot_ended(way, outcome, duration));
    }
}

/// Sends a snapshot to a peer, and reports the outcome.
pub(super) async fn send(shared: Arc<TransportContext>, request: SendSnapshot) {
    let id = request.meta.id;
    let peer = shared.describe(request.announcement.to);
    let mut transfer = Transfer::begin(&shared, SnapshotDirection::To(request.announcement.to));
    let outcome = match bring(&shared, request.clone()).await {
        Ok(()) => {
            transfer.outcome = Delivery::Delivered;
            tracing::info!(%peer, %id, "a snapshot was delivered");
            Delivery::Delivered
        }
        Err(why) => {
            tracing::warn!(%peer, %id, %why, "a snapshot was not delivered");
            Delivery::Failed
        }
    };
    drop(transfer);
    shared.deliver.snapshot_sent(request.ended(outcome));
}

async fn bring(shared: &Arc<TransportContext>, request: SendSnapshot) -> Result<(), String> {
    let to = request.announcement.to;
    let id = request.meta.id;
    let snapshots = shared.snapshots.clone();
    let opened = spawn_blocking(move || snapshots.send(id)).await;
    let outgoing = opened.map_err(|error| error.to_string())?.map_err(|error| {
        shared.deliver.snapshot_damaged(id);
        error.to_string()
    })?;
    let offer = SnapshotOffer {
        announcement: request.announcement,
        chunks: match request.kind {
            MemberKind::Full => outgoing.chunks(),
            // A witness only needs the members and the position in the log, not the state.
            MemberKind::Witness => 0,
        },
        life: shared.life,
    };
    let outgoing = Arc::new(outgoing);
    let mut backoff = Backoff::new(shared.patience);
    let mut attempts = 1;
    loop {
        match attempt(shared, to, request.kind, &offer, &outgoing).await {
            Ok(()) => return Ok(()),
            Err(error @ ConnectionError::SnapshotDamaged(_)) => {
                shared.deliver.snapshot_damaged(id);
                return Err(error.to_string());
            }
            Err(error) if attempts == MAX_ATTEMPTS => return Err(error.to_string()),
            Err(error) => tracing::debug!(%to, %id, %error, "a transfer of a snapshot was interrupted"),
        }
        attempts += 1;
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn attempt(
    shared: &TransportContext,
    to: NodeId,
    kind: MemberKind,
    offer: &SnapshotOffer,
    outgoing: &Arc<Outgoing>,
) -> Result<(), ConnectionError> {
    let roster = shared.roster();
    let contact = roster.contacts().get(&to).ok_or(ConnectionError::Left)?;
    let dial = || Connection::dial(shared, to, &contact.address, StreamKind::Bulk);
    let (mut connection, mut export) = (dial().await?, None);
    if kind == MemberKind::Full && outgoing.is_listed() {
        if connection.has_lists() {
            return listed::send(connection, offer, outgoing).await;
        }
        // Counting may take longer than the peer waits for an offer.
        drop(connection);
        export = Some(Export::count(outgoing).await?);
        connection = dial().await?;
    }
    send_whole(connection, offer, outgoing, export).await
}

/// Offers a snapshot without a list, or the export of one with a list, and sends the chunks that the peer lacks.
pub(super) async fn send_whole(
    mut connection: Connection,
    offer: &SnapshotOffer,
    outgoing: &Arc<Outgoing>,
    export: Option<Export>,
) -> Result<(), ConnectionError> {
    let offer = export
        .as_ref()
        .map_or_else(|| offer.clone(), |export| export.offer(offer));
    connection.write(&Frame::SnapshotOffer(offer.clone())).await?;
    let first = match connection.read_soon(ANSWER).await? {
        Frame::SnapshotResume { next } => next,
        // The peer has the whole snapshot already, for example from an earlier leader.
        Frame::SnapshotDone => return Ok(()),
        Frame::Refusal(refusal) => return Err(refusal.into()),
        other => return Err(ConnectionError::Unexpected(other.name())),
    };
    if let Some(export) = export {
        export.send(&mut connection, outgoing, first).await?;
    } else {
        for number in first..offer.chunks {
            let file = Arc::clone(outgoing);
            let chunk = blocking(move || file.chunk(number)).await?;
            let data = chunk.map_err(ConnectionError::SnapshotDamaged)?;
            connection.write(&Frame::SnapshotChunk { number, data }).await?;
        }
    }
    match connection.read_soon(ANSWER).await? {
        Frame::SnapshotDone => Ok(()),
        Frame::Refusal(refusal) => Err(refusal.into()),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

/// Receives the snapshots that a peer offers and answers its requests for copies, until the connection ends.
pub(super) async fn receive(
    shared: &TransportContext,
    mut connection: Connection,
    from: NodeId,
) -> Result<Infallible, ConnectionError> {
    loop {
        let frame = connection.read_soon(ANSWER).await?;
        let (offer, is_listed) = match frame {
            Frame::SnapshotOffer(offer) => (offer, false),
            Frame::ListOffer(offer) if connection.has_lists() => (offer, true),
            Frame::Fetch(Fetch::Copies(positions)) if connection.has_lists() => {
                // A node that knows no members admits anybody, and a removed member may still be connected.
                let is_member = shared.roster().configuration().is_member(from);
                let snapshots = shared.snapshots.clone();
                let copies =
                    blocking(move || is_member.then(|| snapshots.copies(&positions, FETCH_BYTES))).await?;
                connection
                    .write(&Frame::Fetched(copies.unwrap_or_default()))
                    .await?;
                continue;
            }
            Frame::Fetch(Fetch::Snapshot { least }) if connection.has_lists() => {
                snapshot_repair::answer(shared, connection, from, least).await?;
                return Err(ConnectionError::Closed);
            }
            other => return Err(ConnectionError::Unexpected(other.name())),
        };
        shared.check_address(&offer.announcement, from)?;
        let Message::InstallSnapshot(meta) = offer.announcement.message.clone() else {
            return Err(ConnectionError::Unexpected(
                "announcement of something else than a snapshot",
            ));
        };
        let taken = match is_listed {
            // The announcement is delivered all the same, since an earlier one may have been lost.
            _ if has(shared, meta.id).await? => Ok(()),
            true => listed::take(shared, &mut connection, from, &offer, meta).await,
            false => take(shared, &mut connection, from, &offer, meta).await,
        };
        match taken {
            Ok(()) => {
                // Before the last frame, after which the sender does not offer the snapshot again.
                shared.take_in(from, &mut vec![offer.announcement]);
                connection.write(&Frame::SnapshotDone).await?;
            }
            Err(ConnectionError::Refused(refusal)) => {
                connection.write(&Frame::Refusal(refusal)).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Receives one offered snapshot, from the first missing chunk on, and makes it durable.
pub(super) async fn take(
    shared: &TransportContext,
    connection: &mut Connection,
    from: NodeId,
    offer: &SnapshotOffer,
    meta: SnapshotMeta,
) -> Result<(), ConnectionError> {
    let id = meta.id;
    let Ok(mut slot) = shared.receiving.try_lock() else {
        return Err(refusal("another snapshot is being received"));
    };
    listed::give_up(shared, Duration::ZERO).await?;
    let half = match slot.take() {
        Some(half) if (half.from, half.id, half.life) == (from, id, offer.life) => Some(half),
        Some(stale) => abandon(shared, stale).await.map(|()| None)?,
        None => None,
    };
    let mut receiving = match half {
        Some(receiving) => receiving,
        None => Receiving {
            from,
            id,
            life: offer.life,
            writer: begin(shared, meta).await?,
        },
    };
    let mut transfer = Transfer::begin(shared, SnapshotDirection::From(from));
    let mut next = receiving.writer.chunks();
    connection.write(&Frame::SnapshotResume { next }).await?;
    while next < offer.chunks {
        let chunk = match read_chunk(connection, &receiving.writer).await {
            Ok(chunk) => chunk,
            Err(error) => {
                *slot = Some(receiving);
                return Err(error);
            }
        };
        receiving = write(shared, receiving, chunk).await?;
        next += 1;
    }
    finish(shared, receiving).await?;
    transfer.outcome = Delivery::Delivered;
    Ok(())
}

async fn read_chunk(connection: &mut Connection, writer: &SnapshotWriter) -> Result<Bytes, ConnectionError> {
    match connection.read_soon(ANSWER).await? {
        Frame::SnapshotChunk { number, data } if writer.is_next(number) => Ok(data),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

async fn has(shared: &TransportContext, id: EntryId) -> Result<bool, ConnectionError> {
    let snapshots = shared.snapshots.clone();
    let ids = blocking(move || snapshots.ids()).await?;
    Ok(shared.or_fail(ids)?.contains(&id))
}

async fn begin(shared: &TransportContext, meta: SnapshotMeta) -> Result<SnapshotWriter, ConnectionError> {
    let snapshots = shared.snapshots.clone();
    // Received snapshots that the core ignored are removed here. If they were removed after their transfer, one
    // that is still to be restored could go with them.
    let begin = move || {
        snapshots.prune()?;
        snapshots.create(&meta)
    };
    match blocking(begin).await? {
        Err(error @ StorageError::Busy { .. }) => Err(refusal(&error.to_string())),
        created => shared.or_fail(created),
    }
}

async fn write(
    shared: &TransportContext,
    mut receiving: Receiving,
    chunk: Bytes,
) -> Result<Receiving, ConnectionError> {
    let write = move || (receiving.writer.write_chunk(&chunk), receiving);
    let (written, receiving) = blocking(write).await?;
    if let Err(error) = shared.or_fail(written) {
        let (id, snapshots) = (receiving.id, shared.snapshots.clone());
        abandon(shared, receiving).await?;
        // If the disk is full, older snapshots give way, so that the next attempt may succeed.
        let made_room = blocking(move || snapshots.make_room_for(id)).await?;
        shared.or_fail(made_room)?;
        return Err(error);
    }
    Ok(receiving)
}

pub(super) async fn abandon(shared: &TransportContext, receiving: Receiving) -> Result<(), ConnectionError> {
    let abandoned = blocking(move || receiving.writer.abandon()).await?;
    shared.or_fail(abandoned)
}

async fn finish(shared: &TransportContext, receiving: Receiving) -> Result<(), ConnectionError> {
    let finished = blocking(move || receiving.writer.finish()).await?;
    shared.or_fail(finished)
}

impl TransportContext {
    /// Ends the node if its disk fails. A full disk only refuses the snapshot, which the peer will offer again,
    /// and a wrong or oversized part only ends the peer's connection.
    pub(super) fn or_fail<T>(&self, result: Result<T, StorageError>) -> Result<T, ConnectionError> {
        result.map_err(|error| {
            if error.is_full() {
                return refusal("this node's disk has no room for a snapshot");
            }
            if !error.is_senders_fault() {
                self.deliver.fail(&error);
            }
            ConnectionError::Io(std::io::Error::other(error))
        })
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ConnectionError> {
    spawn_blocking(work)
        .await
        .map_err(|error| ConnectionError::Io(error.into()))
}

pub(super) fn refusal(reason: &str) -> ConnectionError {
    ConnectionError::Refused(Refusal::because(reason))
}

/// The number of attempts after which a transfer has failed.
const MAX_ATTEMPTS: u32 = 6;
/// The time that the other end may need for its disk.
pub(super) const ANSWER: Duration = Duration::from_secs(30);
