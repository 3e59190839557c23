//! The receiving ends of the streams of messages and of signals.

use std::pin::pin;
use std::time::Duration;

use quorate_node::codec::Frame;
use quorate_node::codec::frame::{MAX_BODY_BYTES, MAX_HANDSHAKE_BYTES};
use quorate_node::link::{ReadPosition, ReceiptPace};
use quorate_node::tuning::until_next_beat;
use quorate_raft::{Envelope, Message, NodeId};
use tokio::time::{Instant, sleep};

use super::TransportContext;
use super::connection::{Connection, ConnectionError};
use super::sending::TICKS;
use super::signals::REPORT_EVERY;

/// Receives messages until the connection ends, and tells the sender how far they have arrived.
pub(super) async fn messages(
    shared: &TransportContext,
    mut connection: Connection,
    from: NodeId,
) -> Result<!, ConnectionError> {
    let mut envelopes = Vec::new();
    let mut read = ReadPosition::default();
    let mut receipts = ReceiptPace::new(TICKS);
    let mut has_new_bytes = false;
    let mut tick = pin!(sleep(Duration::ZERO));
    // The peer is up, so the dialer need not wait for the end of its pause.
    shared.arrival_of(from).notify_one();
    loop {
        let bytes = tokio::select! {
            biased;
            () = &mut tick, if receipts.is_pending(read) => {
                if std::mem::take(&mut has_new_bytes) {
                    shared.links.note_heard(from);
                }
                if receipts.on_tick(read) {
                    send_receipt(shared, &mut connection, from, read.bytes).await?;
                } else {
                    tick.as_mut().reset(next_tick(shared));
                }
                continue;
            }
            bytes = connection.fill() => bytes?,
        };
        if !receipts.is_pending(read) {
            tick.as_mut().reset(next_tick(shared));
        }
        let decoded = decode_messages(shared, &mut connection, from, &mut envelopes);
        read.bytes += bytes as u64;
        read.is_partial = connection.has_partial_frame();
        has_new_bytes = true;
        // The core must hear soon that a heartbeat may wait behind a large message.
        if read.is_partial {
            let soon = tick.deadline().min(Instant::now() + BUSY_RECEIPT_AFTER);
            tick.as_mut().reset(soon);
        }
        if let Some(number) = shared.pass_on(from, bytes, &mut envelopes, decoded)? {
            connection.write(&Frame::Pong { number }).await?;
        }
    }
}

/// Receives reports and urgent messages until the connection ends.
pub(super) async fn signals(
    shared: &TransportContext,
    mut connection: Connection,
    from: NodeId,
) -> Result<!, ConnectionError> {
    let mut envelopes = Vec::new();
    loop {
        let bytes = connection.fill().await?;
        let decoded = decode_signals(shared, &mut connection, from, &mut envelopes);
        shared.pass_on(from, bytes, &mut envelopes, decoded)?;
    }
}

fn next_tick(shared: &TransportContext) -> Instant {
    let period = REPORT_EVERY.min(shared.timeout / TICKS);
    Instant::now() + until_next_beat(shared.origin.elapsed(), period)
}

async fn send_receipt(
    shared: &TransportContext,
    connection: &mut Connection,
    from: NodeId,
    bytes: u64,
) -> Result<(), ConnectionError> {
    if connection.has_partial_frame() {
        shared.deliver.peer_busy(from);
    }
    connection.write(&Frame::Receipt { bytes }).await
}

/// Decodes all complete messages. Returns the number of the ping to be answered: the last one, if there are
/// several.
fn decode_messages(
    shared: &TransportContext,
    connection: &mut Connection,
    from: NodeId,
    envelopes: &mut Vec<Envelope>,
) -> Result<Option<u64>, ConnectionError> {
    let mut ping = None;
    while let Some(frame) = connection.next(MAX_BODY_BYTES)? {
        match frame {
            Frame::Message(envelope) => envelopes.push(shared.check_message(envelope, from)?),
            Frame::Ping { number } => ping = Some(number),
            other => return Err(ConnectionError::Unexpected(other.name())),
        }
    }
    Ok(ping)
}

fn decode_signals(
    shared: &TransportContext,
    connection: &mut Connection,
    from: NodeId,
    envelopes: &mut Vec<Envelope>,
) -> Result<(), ConnectionError> {
    while let Some(frame) = connection.next(MAX_HANDSHAKE_BYTES)? {
        match frame {
            Frame::Message(envelope) => envelopes.push(shared.check_message(envelope, from)?),
            Frame::Report(report) => shared.links.note_report(from, report),
            other => return Err(ConnectionError::Unexpected(other.name())),
        }
    }
    Ok(())
}

impl TransportContext {
    /// Gives the loop the messages that were decoded from one read. Those before a bad frame are valid, just as
    /// they are before a broken connection.
    fn pass_on<T>(
        &self,
        from: NodeId,
        bytes: usize,
        envelopes: &mut Vec<Envelope>,
        decoded: Result<T, ConnectionError>,
    ) -> Result<T, ConnectionError> {
        if !envelopes.is_empty() {
            self.take_in(from, envelopes);
        }
        self.observe(|observer| match decoded {
            Ok(_) => observer.received(from, bytes),
            Err(_) => observer.not_received(from, 1),
        });
        decoded
    }

    fn check_message(&self, envelope: Envelope, from: NodeId) -> Result<Envelope, ConnectionError> {
        self.check_address(&envelope, from)?;
        // For the core this message means that the snapshot is on the disk. So it must only come after the data.
        if let Message::InstallSnapshot(_) = envelope.message {
            return Err(ConnectionError::Unexpected(
                "InstallSnapshot (without snapshot data)",
            ));
        }
        Ok(envelope)
    }

    /// Checks that a peer sends messages only from itself, and only to this node.
    pub(super) fn check_address(&self, envelope: &Envelope, from: NodeId) -> Result<(), ConnectionError> {
        if envelope.from == from && envelope.to == self.identity.node {
            return Ok(());
        }
        Err(ConnectionError::Misaddressed {
            from: envelope.from,
            to: envelope.to,
        })
    }
}

/// The longest delay before a receipt acknowledges the bytes of a partly received message. Other receipts are sent at
/// the ticks of the health reports.
const BUSY_RECEIPT_AFTER: Duration = Duration::from_millis(100);
