//! The sending end of an established stream of messages.
//!
//! - While it writes, it reads receipts, in which the peer acknowledges the bytes that have arrived. So it knows
//!   whether the stream makes progress. [`Backlog`] decides what follows.
//! - However slow the link is, the stream lasts as long as bytes arrive.
//! - Messages that are waiting or being written when it ends are lost.

use std::sync::Arc;

use quorate_node::codec::Frame;
use quorate_node::codec::frame::{self, MAX_HANDSHAKE_BYTES};
use quorate_node::link::Backlog;
use quorate_raft::{Envelope, NodeId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::connection::{Connection, ConnectionError, Exchanged};
use super::ping::Pings;
use super::send_queue::SendQueue;
use super::{TransportContext, signals};

/// Sends the messages in `lane` until the connection ends, and returns the reason.
pub(super) async fn run(
    shared: &Arc<TransportContext>,
    to: NodeId,
    address: &str,
    lane: &Arc<SendQueue>,
    connection: Connection,
) -> ConnectionError {
    // The task ends when this is dropped.
    let mut signals = JoinSet::new();
    signals.spawn(signals::run(
        Arc::clone(shared),
        to,
        address.to_owned(),
        Arc::clone(lane),
    ));
    lane.connect(Backlog::new(TICKS));
    shared.observe(|observer| observer.connected(to));
    let mut sending = Sending {
        shared,
        to,
        lane,
        pings: Pings::new(Instant::now()),
        connection,
        batch: Vec::new(),
        encoded: 0,
    };
    let mut ticks = shared.beat(shared.timeout / TICKS);
    loop {
        let is_idle = !sending.connection.is_writing();
        let went_on = tokio::select! {
            exchanged = sending.connection.exchange() => exchanged.and_then(|exchanged| sending.go_on(&exchanged)),
            () = lane.take(&mut sending.batch), if is_idle => sending.go_on(&Exchanged::Written),
            _ = ticks.tick() => sending.tick(&mut signals),
        };
        if let Err(error) = went_on {
            return error;
        }
    }
}

struct Sending<'a> {
    shared: &'a TransportContext,
    to: NodeId,
    lane: &'a SendQueue,
    connection: Connection,
    pings: Pings,
    /// The messages that are being written.
    batch: Vec<Envelope>,
    /// The number of messages in `batch` that were encoded into the connection's buffer.
    encoded: usize,
}

impl Sending<'_> {
    fn go_on(&mut self, exchanged: &Exchanged) -> Result<(), ConnectionError> {
        match exchanged {
            Exchanged::Read => return self.hear(),
            Exchanged::Written if self.encoded < self.batch.len() => self.encode(),
            Exchanged::Written => {
                self.batch.clear();
                self.encoded = 0;
            }
        }
        Ok(())
    }

    /// Gives the connection the next messages, many of them for one system call.
    fn encode(&mut self) {
        let buffer = self.connection.queue();
        while let Some(envelope) = self.batch.get(self.encoded)
            && buffer.len() < WRITE_BYTES
        {
            frame::encode_message(envelope, buffer);
            self.encoded += 1;
        }
        let bytes = buffer.len();
        self.lane.with_backlog(|backlog| backlog.on_sent(bytes as u64));
        self.shared.observe(|observer| observer.sent(self.to, bytes));
    }

    /// Handles receipts and answers to pings. The other end may send nothing else.
    fn hear(&mut self) -> Result<(), ConnectionError> {
        while let Some(frame) = self.connection.next(MAX_HANDSHAKE_BYTES)? {
            match frame {
                Frame::Receipt { bytes } => {
                    self.lane.with_backlog(|backlog| backlog.on_receipt(bytes));
                }
                frame => {
                    let round_trip = self.pings.answered(&frame, Instant::now())?;
                    self.shared
                        .observe(|observer| observer.round_trip(self.to, round_trip));
                }
            }
        }
        Ok(())
    }

    fn tick(&mut self, signals: &mut JoinSet<ConnectionError>) -> Result<(), ConnectionError> {
        if let Some(Ok(error)) = signals.try_join_next() {
            return Err(error);
        }
        let backlog = self.lane.with_backlog(|backlog| {
            backlog.on_tick();
            backlog.clone()
        });
        match backlog {
            Some(backlog) if backlog.is_stalled() => {
                return Err(ConnectionError::Stalled(self.shared.timeout * 2));
            }
            Some(backlog) if backlog.is_large() && backlog.is_moving() => {
                self.shared.deliver.peer_busy(self.to)
            }
            _ => {}
        }
        if let Some(ping) = self.pings.next(Instant::now()) {
            let buffer = self.connection.queue();
            let before = buffer.len();
            frame::encode(&ping, buffer);
            let bytes = (buffer.len() - before) as u64;
            self.lane.with_backlog(|backlog| backlog.on_sent(bytes));
        }
        Ok(())
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        let lost = self.lane.disconnect() + self.batch.len();
        self.shared.observe(|observer| {
            observer.disconnected(self.to);
            if lost > 0 {
                observer.not_sent(self.to, lost);
            }
        });
    }
}

/// The number of ticks in the transport's timeout.
pub(super) const TICKS: u32 = 8;
/// The size at which gathered messages are written, in bytes.
const WRITE_BYTES: usize = 256 << 10;
