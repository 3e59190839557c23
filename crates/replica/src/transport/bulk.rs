//! Carries the frames of snapshots and of copies of records. [`quorate_node::transfer`] decides what they are.
//!
//! - Each step reads or writes files, on a thread that may block: messages continue meanwhile.
//! - A stream lasts as long as bytes arrive, however slowly. It ends at once when its peer has restarted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorate_node::codec::frame::FETCH_BYTES;
use quorate_node::codec::{Fetch, Frame, StreamKind};
use quorate_node::timeouts::SLOW_PEER;
use quorate_node::transfer::{self, Out, Received, Sender, Sent, Stream, TransferError};
use quorate_node::tuning::EXPIRE_TRANSFERS_EVERY;
use quorate_raft::{Delivery, Envelope, Index, NodeId, SendSnapshot};
use tokio::sync::mpsc;

use super::TransportContext;
use super::connection::{Connection, ConnectionError};
use super::off_loop::{OffLoop, blocking};
use crate::config::{FIRST_GROUP, SnapshotDirection};

/// Sends a snapshot to a peer, and reports the outcome.
pub(super) async fn send(shared: Arc<TransportContext>, request: SendSnapshot) {
    let (id, to) = (request.meta.id, request.announcement.to);
    let peer = shared.describe(to);
    let mut transfer = Transfer::begin(&shared, SnapshotDirection::To(to));
    match bring(&shared, request.clone()).await {
        Ok(0) => {
            transfer.outcome = Delivery::Delivered;
            tracing::info!(%peer, %id, "sent snapshot");
        }
        Ok(lost) => {
            transfer.outcome = Delivery::Delivered;
            tracing::warn!(
                %peer,
                %id,
                lost,
                "sent snapshot with some records omitted because they are corrupt and no member provided \
                 an intact copy"
            );
        }
        Err(why) => {
            if why.needs_new_snapshot() {
                shared.deliver.snapshot_damaged(id);
            }
            if shared
                .complaints
                .is_due((Some(to), format!("snapshot: {why}")), Instant::now())
            {
                if why.awaits_store_copy() {
                    tracing::info!(%peer, "copying the embedded store in order to send a snapshot");
                } else {
                    tracing::warn!(%peer, %id, %why, "failed to send snapshot");
                }
            }
        }
    }
    let outcome = transfer.outcome;
    drop(transfer);
    shared.deliver.snapshot_sent(request.ended(outcome));
}

/// Returns the number of records that were sent as lost.
async fn bring(shared: &TransportContext, request: SendSnapshot) -> Result<usize, ConnectionError> {
    let (to, snapshots, life) = (request.announcement.to, shared.snapshots.clone(), shared.life);
    let sender = OffLoop::new(blocking(move || Sender::open(&snapshots, &request, life)).await??);
    loop {
        let error = match attempt(shared, to, &sender).await {
            Ok(()) => return sender.with(|sender| sender.lost_records()).await,
            Err(error) => error,
        };
        let decide = move |sender: &mut Sender| (sender.tries_again(error.of_transfer()), error);
        let (pause, error) = sender.with(decide).await?;
        let Some(pause) = pause else { return Err(error) };
        tracing::debug!(%to, %error, "snapshot transfer interrupted; retrying");
        tokio::time::sleep(pause).await;
    }
}

async fn attempt(
    shared: &TransportContext,
    to: NodeId,
    sender: &OffLoop<Sender>,
) -> Result<(), ConnectionError> {
    let mut connection = dial(shared, to).await?;
    shared.unless_restarted(to, offer(&mut connection, sender)).await
}

/// Opens a stream for snapshots and copies to a member.
pub(super) async fn dial(shared: &TransportContext, to: NodeId) -> Result<Connection, ConnectionError> {
    let roster = shared.roster();
    let contact = roster.contacts().get(&to).ok_or(ConnectionError::Left)?;
    Connection::dial(shared, to, &contact.address, StreamKind::Bulk).await
}

/// Runs a sender on one stream, until the peer has the snapshot.
async fn offer(connection: &mut Connection, sender: &OffLoop<Sender>) -> Result<(), ConnectionError> {
    let mut sent = step(connection, sender, |sender, out| sender.offer(out)).await?;
    while sent == Sent::Waiting {
        let frame = connection.read_patiently(SLOW_PEER).await?;
        sent = step(connection, sender, |sender, out| {
            sender.on_frame(frame, FETCH_BYTES, out)
        })
        .await?;
        if sent == Sent::Waiting {
            answer_ahead(connection, sender).await?;
        }
    }
    Ok(())
}

/// Fills the sender's window. Each answer is written before the next one is read, so only one is in memory.
async fn answer_ahead(connection: &mut Connection, sender: &OffLoop<Sender>) -> Result<(), ConnectionError> {
    let answer = |sender: &mut Sender, out: Out<'_>| sender.answer_ahead(FETCH_BYTES, out);
    while step(connection, sender, answer).await? {}
    Ok(())
}

/// Runs one step of a sender, and writes its frames as they come.
async fn step<T: Send + 'static>(
    connection: &mut Connection,
    sender: &OffLoop<Sender>,
    step: impl FnOnce(&mut Sender, Out<'_>) -> Result<T, TransferError> + Send + 'static,
) -> Result<T, ConnectionError> {
    let (out, mut frames) = mpsc::channel(2);
    let stepped = sender.with(move |sender| {
        let closed = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        step(sender, &mut |frame| out.blocking_send(frame).map_err(closed))
    });
    let written = async move {
        while let Some(frame) = frames.recv().await {
            connection.write(&frame).await?;
        }
        Ok(())
    };
    let (sent, ()) = tokio::try_join!(stepped, written)?;
    Ok(sent?)
}

/// Receives the snapshots that a peer offers and answers its requests, until the connection ends.
pub(super) async fn receive(
    shared: &TransportContext,
    mut connection: Connection,
    from: NodeId,
) -> Result<!, ConnectionError> {
    let mut has_refused = false;
    loop {
        match connection.read_patiently(SLOW_PEER).await? {
            // These answers were sent in advance. Closing the connection would keep the sender from reading the refusal.
            Frame::Fetched(_) if has_refused => {}
            Frame::Fetch(Fetch::Copies(positions)) => {
                let (snapshots, members) = (
                    shared.snapshots.clone(),
                    Arc::clone(shared.roster().configuration()),
                );
                let copies =
                    blocking(move || transfer::copies(&snapshots, &members, from, &positions)).await?;
                connection.write(&copies).await?;
            }
            Frame::Fetch(Fetch::Snapshot { least }) => {
                answer_request(shared, &mut connection, from, least).await?;
                return Err(ConnectionError::Closed);
            }
            Frame::Request(request) => connection.write(&shared.requests.respond(request).await).await?,
            offer => match take(shared, &mut connection, shared.stream(from, None), offer).await {
                Ok(announcement) => {
                    // Before the last frame, after which the sender does not offer the snapshot again.
                    shared.take_in(from, &mut vec![announcement]);
                    connection.write(&Frame::SnapshotDone).await?;
                }
                Err(ConnectionError::Refused(refusal)) => {
                    has_refused = true;
                    connection.write(&Frame::Refusal(refusal)).await?;
                }
                Err(error) => return Err(error),
            },
        }
    }
}

/// Receives the snapshot that `offer` begins, and makes it durable. Returns its announcement.
pub(super) async fn take(
    shared: &TransportContext,
    connection: &mut Connection,
    stream: Stream,
    offer: Frame,
) -> Result<Envelope, ConnectionError> {
    let taken = async {
        let (mut frame, mut transfer) = (offer, None);
        loop {
            let received = shared
                .receiver
                .with(move |receiver| receiver.on_frame(stream, frame));
            let received = received.await?.inspect_err(|error| {
                if let TransferError::Disk(error) = error {
                    shared.deliver.fail(error);
                }
            })?;
            let begin = || Transfer::begin(shared, SnapshotDirection::From(stream.peer));
            match received {
                Received::Waiting => {}
                Received::Ask(request) => {
                    transfer.get_or_insert_with(begin);
                    match connection.write(&request).await {
                        // Answers that arrived before the connection broke are still stored. The read after them fails.
                        Ok(()) | Err(ConnectionError::Io(_)) => {}
                        Err(error) => return Err(error),
                    }
                }
                Received::Complete(announcement) => {
                    transfer.get_or_insert_with(begin).outcome = Delivery::Delivered;
                    return Ok(announcement);
                }
                Received::Refuse(refusal) => return Err(refusal.into()),
            }
            frame = connection.read_patiently(SLOW_PEER).await?;
        }
    };
    let taken = shared.unless_restarted(stream.peer, taken).await;
    if taken.is_err() {
        shared
            .receiver
            .with(move |receiver| receiver.on_closed(stream))
            .await?;
    }
    taken
}

/// Answers [`Fetch::Snapshot`] with the newest snapshot. If that is too old, one is made for the next request.
async fn answer_request(
    shared: &TransportContext,
    connection: &mut Connection,
    to: NodeId,
    least: Index,
) -> Result<(), ConnectionError> {
    let (snapshots, members) = (
        shared.snapshots.clone(),
        Arc::clone(shared.roster().configuration()),
    );
    let (route, life) = ((FIRST_GROUP, shared.identity.node, to), shared.life);
    let sender = match blocking(move || Sender::on_request(&snapshots, &members, route, least, life)).await? {
        Ok(Some(sender)) => sender,
        Ok(None) => {
            shared.deliver.snapshot_wanted();
            return connection.write(&Frame::Refusal(Sender::not_yet(least))).await;
        }
        Err(refusal) => return connection.write(&Frame::Refusal(refusal)).await,
    };
    let (id, sender) = (sender.id(), OffLoop::new(sender));
    let sent = shared.unless_restarted(to, offer(connection, &sender)).await;
    if sent.as_ref().is_err_and(ConnectionError::needs_new_snapshot) {
        shared.deliver.snapshot_damaged(id);
    }
    sent
}

/// Gives up transfers that nobody resumes, for as long as the node runs.
pub(super) async fn expire(shared: Arc<TransportContext>) {
    loop {
        tokio::time::sleep(EXPIRE_TRANSFERS_EVERY).await;
        if let Ok(Err(error)) = shared.receiver.with(|receiver| receiver.expire()).await {
            shared.deliver.fail(&error);
        }
    }
}

impl TransportContext {
    /// Names a new stream on which a snapshot arrives.
    pub(super) fn stream(&self, peer: NodeId, requested: Option<Index>) -> Stream {
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        Stream {
            number,
            peer,
            requested,
        }
    }

    /// Runs `work`, and cancels it if `peer` restarts: it would be waiting for a process that is gone.
    async fn unless_restarted<T>(
        &self,
        peer: NodeId,
        work: impl Future<Output = Result<T, ConnectionError>>,
    ) -> Result<T, ConnectionError> {
        tokio::select! {
            done = work => done,
            () = self.links.restarted(peer) => Err(ConnectionError::Restarted),
        }
    }
}

/// A transfer, as reported to the observer. It ends when it is dropped.
struct Transfer<'a> {
    shared: &'a TransportContext,
    way: SnapshotDirection,
    began: Instant,
    outcome: Delivery,
}

impl<'a> Transfer<'a> {
    fn begin(shared: &'a TransportContext, way: SnapshotDirection) -> Self {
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
