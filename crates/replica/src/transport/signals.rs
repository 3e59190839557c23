//! The sending end of a "stream of signals": a second connection to a peer, for this node's health reports and for the
//! heartbeats and votes that overtake a backlog.
//!
//! - It runs beside a stream of messages, and ends with that.
//! - It carries little, but at least one report per second, so the system notices a cut link here first.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::{Frame, StreamKind, frame};
use quorate_node::health::ReportPace;
use quorate_raft::NodeId;

use super::TransportContext;
use super::connection::{Connection, ConnectionError, Exchanged};
use super::dial::Backoff;
use super::send_queue::SendQueue;

/// Keeps a stream of signals to a peer. Returns if the link seems cut, so that the stream of messages is replaced too.
pub(super) async fn run(
    shared: Arc<TransportContext>,
    to: NodeId,
    address: String,
    lane: Arc<SendQueue>,
) -> ConnectionError {
    let mut backoff = Backoff::new(shared.timeout / 2);
    loop {
        match Connection::dial(&shared, to, &address, StreamKind::Signals).await {
            Ok(connection) => {
                lane.connect_signals();
                let Err(error) = send(&shared, to, &lane, connection).await;
                lane.disconnect_signals();
                // A link that is merely full may lose the packets of this stream and still carry the other.
                if lane.with_backlog(|backlog| backlog.is_moving()) != Some(true) {
                    return error;
                }
            }
            Err(error) => {
                let reason = (Some(to), format!("signals: {error}"));
                if shared.complaints.is_due(reason, std::time::Instant::now()) {
                    tracing::warn!(
                        peer = %shared.describe(to),
                        %error,
                        "failed to open heartbeat connection to peer"
                    );
                }
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn send(
    shared: &TransportContext,
    to: NodeId,
    lane: &SendQueue,
    mut connection: Connection,
) -> Result<!, ConnectionError> {
    let mut batch = Vec::new();
    let mut reports = shared.beat(REPORT_EVERY);
    let mut pace = ReportPace::default();
    loop {
        let is_idle = !connection.is_writing();
        tokio::select! {
            exchanged = connection.exchange() => match exchanged? {
                Exchanged::Written => continue,
                Exchanged::Read => return Err(ConnectionError::Unexpected("response")),
            },
            () = lane.take_signals(&mut batch), if is_idle => {
                batch.drain(..).for_each(|envelope| frame::encode_message(&envelope, connection.queue()));
            }
            _ = reports.tick(), if is_idle => {
                let (report, generation) = shared.links.own_report();
                let message_bytes = lane.with_backlog(|backlog| backlog.sent()).unwrap_or_default();
                if !pace.on_tick(generation, message_bytes) {
                    continue;
                }
                frame::encode(&Frame::Report(report), connection.queue());
            }
        }
        let bytes = connection.queue().len();
        shared.observe(|observer| observer.sent(to, bytes));
    }
}

pub(super) const REPORT_EVERY: Duration = quorate_node::health::TICK;
