//! The listening end: accepts connections, and receives from those that come from peers.
//!
//! - The connections from one address are limited, and so are those that have not identified themselves.
//! - A connection that does not identify itself in time is closed, even if it sends inquiries meanwhile.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::{ConnectionLimiter, ConnectionLimits, ConnectionPermit, LimitReached};
use quorate_node::codec::StreamKind;
use quorate_node::timeouts::{ACCEPT_PAUSE, HANDSHAKE};
use quorate_raft::NodeId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connection::{Connection, ConnectionError};
use super::{TransportContext, bulk, receive};

/// The limits on connections, shared by all listening sockets.
#[derive(Clone)]
pub(super) struct ConnectionSlots {
    limiter: Arc<ConnectionLimiter>,
    permits: Arc<Semaphore>,
}

impl ConnectionSlots {
    pub(super) fn new(most: ConnectionLimits) -> Self {
        let permits = MAX_WELCOMED.saturating_add(most.pending.total);
        Self {
            limiter: Arc::new(ConnectionLimiter::new(most)),
            permits: Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS))),
        }
    }
}

/// Accepts connections for as long as the node runs.
pub(super) async fn accept(shared: Arc<TransportContext>, listener: TcpListener, room: ConnectionSlots) {
    loop {
        // Taken first: without a free permit, a connection waits in the system's queue. The semaphore is never
        // closed.
        let Ok(permit) = Arc::clone(&room.permits).acquire_owned().await else {
            return;
        };
        match quorate_connections::accept(&listener).await {
            Ok((stream, address)) => match room.limiter.enter(address.ip()) {
                Ok(entered) => {
                    let shared = Arc::clone(&shared);
                    tokio::spawn(async move {
                        serve(&shared, stream, address, entered).await;
                        drop(permit);
                    });
                }
                Err(reached) => turn_away(&shared, address, reached),
            },
            Err(error) => {
                // For example too many open files. The error passes, or the log shows the operator its cause.
                if shared
                    .complaints
                    .is_due((None, format!("accept: {error}")), Instant::now())
                {
                    tracing::warn!(%error, "failed to accept peer connection");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Reports a connection that is closed because there are too many.
fn turn_away(shared: &TransportContext, address: SocketAddr, reached: LimitReached) {
    shared.observe(|observer| observer.turned_away());
    let per_address = shared.host.setting("max_peer_connections_per_address");
    let pending = shared.host.setting("max_pending_peer_connections");
    let reason = match reached {
        LimitReached::Address(count) => {
            format!("the remote address already has {count} connections (limit: {per_address})")
        }
        LimitReached::PendingOfAddress(count) => {
            format!(
                "the remote address already has {count} pending handshakes (limit: a quarter of {pending})"
            )
        }
        LimitReached::Pending(count) => {
            format!("{count} connections already have pending handshakes (limit: {pending})")
        }
    };
    // Per-address limits are logged per address, so that the warning about one does not suppress that about another.
    let culprit = (!matches!(reached, LimitReached::Pending(_))).then(|| address.ip());
    if shared
        .strangers
        .is_due(format!("{culprit:?} is turned away: {reason}"), Instant::now())
    {
        tracing::warn!(%address, "rejected peer connection: {reason}");
    }
}

async fn serve(shared: &TransportContext, stream: TcpStream, address: SocketAddr, entered: ConnectionPermit) {
    let (from, error) = listen_to(shared, stream, address, entered).await;
    let peer = from.map_or_else(|| "unknown".to_owned(), |node| shared.describe(node));
    // A caller that ends during the handshake says nothing about TLS.
    let is_reset = matches!(&error, ConnectionError::Io(error) if error.kind() == ErrorKind::ConnectionReset);
    let has_left = matches!(&error, ConnectionError::Tls(error) if error.is_closed());
    if is_reset || has_left || matches!(error, ConnectionError::Closed) {
        tracing::debug!(%peer, %address, "peer closed the connection");
        return;
    }
    // Only members' ids count for log throttling: otherwise one caller could fill the log under many ids.
    let account = from.filter(|node| shared.roster().configuration().is_member(*node));
    let (reason, now) = (format!("accepted: {error}"), Instant::now());
    let is_due = match account {
        Some(member) => shared.complaints.is_due((Some(member), reason), now),
        None => shared.strangers.is_due(reason, now),
    };
    if is_due {
        tracing::warn!(%peer, %address, %error, "closed incoming peer connection");
    }
}

/// Serves a connection until it ends. Returns the peer, if it has identified itself, and the reason for the end.
async fn listen_to(
    shared: &TransportContext,
    stream: TcpStream,
    address: SocketAddr,
    mut entered: ConnectionPermit,
) -> (Option<NodeId>, ConnectionError) {
    let mut from = None;
    let ended = async {
        let mut connection = Connection::accept(shared, stream).await?;
        let hello = timeout(INTRODUCTION, connection.hello(shared)).await??;
        // Before the answer, so that a refusal is logged with the name of the peer.
        from = Some(hello.from);
        match connection.answer(shared, &hello, address.ip()).await {
            // The members dial this process's old id until it is removed. The caller logs any other mix-up.
            Err(_)
                if shared.is_managed
                    && hello.cluster == shared.identity.cluster
                    && hello.to != shared.identity.node =>
            {
                return Err(ConnectionError::Closed);
            }
            // New members refuse each other until all have started. Health reports the missing ones.
            Err(_) if hello.cluster == shared.identity.cluster && shared.is_origin_undecided() => {
                return Err(ConnectionError::Closed);
            }
            answered => answered?,
        }
        // Only after the handshake has succeeded: a refused caller still counts as unidentified.
        entered.identified();
        match hello.stream {
            StreamKind::Messages => receive::messages(shared, connection, hello.from).await,
            StreamKind::Signals => receive::signals(shared, connection, hello.from).await,
            StreamKind::Bulk => bulk::receive(shared, connection, hello.from).await,
        }
    }
    .await;
    match ended {
        Ok(never) => never,
        Err(error) => (from, error),
    }
}

/// The number of connections that have identified themselves. Further ones wait in the system's queue.
const MAX_WELCOMED: usize = 256;
/// The time within which a connection must identify itself, including its inquiries.
const INTRODUCTION: Duration = HANDSHAKE.saturating_mul(2);
