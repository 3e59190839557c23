//! The transfer of snapshots that list segments. [`Incoming`] and [`Outgoing`] decide; here are the connections.
//!
//! - One request is under way at a time, which bounds the memory of both ends.
//! - After a break the receiver keeps its place for a while. The records that it has got outlast even that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::{Delivery, EntryId, NodeId, SnapshotMeta};
use tokio::time::timeout;

use super::TransportContext;
use super::bulk::{ANSWER, Transfer, abandon, blocking, refusal};
use super::connection::{Connection, ConnectionError};
use crate::codec::frame::{FETCH_BYTES, MAX_FETCHED_BYTES, SnapshotOffer};
use crate::codec::{Fetch, Frame};
use crate::config::SnapshotDirection;
use crate::storage::{Incoming, Outgoing, StorageError};

/// A transfer whose connection broke.
pub(super) struct Interrupted {
    source: Source,
    incoming: Incoming,
    since: Instant,
}

/// The sender, the snapshot, and the number that tells its file from others of the same id.
type Source = (NodeId, EntryId, u64);

/// Offers a snapshot, and answers requests until the peer has all of it.
pub(super) async fn send(
    mut connection: Connection,
    offer: &SnapshotOffer,
    outgoing: &Arc<Outgoing>,
) -> Result<(), ConnectionError> {
    let life = offer.life ^ u64::from(outgoing.checksum());
    connection
        .write(&Frame::ListOffer(SnapshotOffer {
            life,
            ..offer.clone()
        }))
        .await?;
    loop {
        let fetch = match connection.read_soon(ANSWER).await? {
            Frame::Fetch(fetch) => fetch,
            Frame::SnapshotDone => return Ok(()),
            Frame::Refusal(refusal) => return Err(refusal.into()),
            other => return Err(ConnectionError::Unexpected(other.name())),
        };
        let outgoing = Arc::clone(outgoing);
        let parts = blocking(move || outgoing.answer(&fetch, FETCH_BYTES)).await?;
        connection
            .write(&Frame::Fetched(parts.map_err(ConnectionError::SnapshotDamaged)?))
            .await?;
    }
}

/// Receives an offered snapshot, and makes it durable.
pub(super) async fn take(
    shared: &TransportContext,
    connection: &mut Connection,
    from: NodeId,
    offer: &SnapshotOffer,
    meta: SnapshotMeta,
) -> Result<(), ConnectionError> {
    let (id, source) = (meta.id, (from, meta.id, offer.life));
    let Ok(mut slot) = shared.receiving.try_lock() else {
        return Err(refusal("another snapshot is being received"));
    };
    if let Some(stale) = slot.take() {
        abandon(shared, stale).await?;
    }
    let resumed = shared.interrupted.lock().take_if(|half| half.source == source);
    let mut incoming = match resumed {
        Some(half) => half.incoming,
        None => begin(shared, meta, offer.chunks).await?,
    };
    let mut transfer = Transfer::begin(shared, SnapshotDirection::From(from));
    while let Some(fetch) = incoming.wanted() {
        let parts = match ask(connection, fetch.clone()).await {
            Ok(parts) => parts,
            Err(error) => {
                *shared.interrupted.lock() = Some(Interrupted {
                    source,
                    incoming,
                    since: Instant::now(),
                });
                return Err(error);
            }
        };
        let snapshots = shared.snapshots.clone();
        let take = move || {
            let Err(error) = incoming.take(&fetch, &parts) else {
                return Ok(incoming);
            };
            incoming.abandon()?;
            if error.is_full() {
                snapshots.make_room_for(id)?;
            }
            Err(error)
        };
        incoming = shared.or_fail(blocking(take).await?)?;
    }
    shared.or_fail(blocking(move || incoming.finish()).await?)?;
    transfer.outcome = Delivery::Delivered;
    Ok(())
}

async fn begin(
    shared: &TransportContext,
    meta: SnapshotMeta,
    chunks: u32,
) -> Result<Incoming, ConnectionError> {
    give_up(shared, Duration::ZERO).await?;
    let snapshots = shared.snapshots.clone();
    match blocking(move || snapshots.prune().and_then(|()| snapshots.receive(&meta, chunks))).await? {
        Err(error @ (StorageError::Busy { .. } | StorageError::NeedsSegments { .. })) => {
            Err(refusal(&error.to_string()))
        }
        begun => shared.or_fail(begun),
    }
}

/// Sends a request, and waits for its answer.
pub(super) async fn ask(connection: &mut Connection, fetch: Fetch) -> Result<Vec<Bytes>, ConnectionError> {
    connection.write(&Frame::Fetch(fetch)).await?;
    let answer = timeout(ANSWER, connection.read(MAX_FETCHED_BYTES)).await;
    match answer.map_err(|_elapsed| ConnectionError::TimedOut)?? {
        Frame::Fetched(parts) => Ok(parts),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

/// Gives up a transfer that has been interrupted for at least this long.
pub(super) async fn give_up(shared: &TransportContext, age: Duration) -> Result<(), ConnectionError> {
    let stale = shared
        .interrupted
        .lock()
        .take_if(|half| half.since.elapsed() >= age);
    match stale {
        Some(stale) => shared.or_fail(blocking(move || stale.incoming.abandon()).await?),
        None => Ok(()),
    }
}

/// Gives up transfers that nobody resumes, because they keep segments on the disk.
pub(super) async fn expire(shared: Arc<TransportContext>) {
    loop {
        tokio::time::sleep(KEPT_FOR).await;
        if let Ok(_slot) = shared.receiving.try_lock() {
            // A failure of the disk has ended the node already.
            let _ = give_up(&shared, KEPT_FOR).await;
        }
    }
}

const KEPT_FOR: Duration = Duration::from_secs(60);
