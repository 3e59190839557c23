//! A TCP connection, plain or with TLS: frames in both directions, and the handshake of either end.
//!
//! Before the handshake, a dialer may [ask](Connection::ask) who is there. The protocol has two such questions: one for
//! the members (`inquiry`), and one for the status of a managed process (`process_status`). The requests in
//! `recovery` need no handshake either.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use quorate_node::codec::frame::{self, MAX_FETCHED_BYTES, MAX_HANDSHAKE_BYTES};
use quorate_node::codec::{DecodeError, Frame, Hello, Refusal, StreamKind};
use quorate_node::managed::STATUS_REQUEST;
use quorate_node::recovery::wire;
use quorate_node::timeouts::{HANDSHAKE, SLOW_PEER};
use quorate_node::transfer::TransferError;
use quorate_raft::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::links::LinkStep;
use super::plaintext::handshake_or_fall_back;
use super::reach::{Hosts, Unreached};
use super::{TransportContext, unstated_release};
use crate::tls::{
    CertificateWatch, HandshakeError, PeerCertificate, Security, Stream, is_plaintext, socket_of,
};

/// The reason why a connection was not established, or ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Unreached(#[from] Unreached),
    #[error("the peer accepted the connection, but the handshake timed out after {} s", HANDSHAKE.as_secs())]
    NoWelcome,
    #[error(
        "received an HTTP response, so the peer address is probably a client port or an etcd member; etcd \
         and Quorate members cannot be mixed in one cluster (see `quorate docs migration`)"
    )]
    AnswersHttp,
    #[error("connection stalled: the peer has not acknowledged any data for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    #[error(
        "the peer uses TLS, but this member does not; enable peer TLS on all members or on none (this is \
         expected while a cluster moves to TLS)"
    )]
    UnexpectedTls,
    #[error("received an unexpected HTTP request on a peer connection")]
    UnexpectedHttp,
    #[error("received an HTTP request on the peer port; clients must connect to {0}")]
    Client(&'static str),
    #[error("invalid frame: {0}")]
    Decode(DecodeError),
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("the peer is not trusted: {0}")]
    Untrusted(String),
    #[error("the peer certificate is no longer trusted: {0}")]
    NoLongerTrusted(HandshakeError),
    #[error("the peer is no longer a member")]
    Left,
    #[error("the peer moved to a new address")]
    Moved,
    #[error("unexpected {0} frame")]
    Unexpected(&'static str),
    #[error("received a message whose sender ({from}) or recipient ({to}) does not match the connection")]
    Misaddressed { from: NodeId, to: NodeId },
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error("the peer has restarted")]
    Restarted,
    #[error("timed out waiting for the member's disk")]
    OwnDisk,
    #[error("timed out waiting for the peer")]
    TimedOut,
    #[error("connection closed by the peer")]
    Closed,
}

impl ConnectionError {
    /// True if the host answers but nothing listens on the port: the peer's process is gone.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Unreached(unreached) if unreached.step() == LinkStep::Refused)
    }

    /// Returns `true` if a peer that has not finished starting can cause this error.
    pub(super) fn is_peer_absent(&self) -> bool {
        match self {
            Self::Unreached(_) | Self::NoWelcome | Self::Closed => true,
            Self::Io(error) => error.kind() == io::ErrorKind::ConnectionReset,
            Self::Tls(error) => error.is_closed(),
            _ => false,
        }
    }

    /// The step at which an attempt to connect has failed with this error.
    pub(super) fn step(&self) -> LinkStep {
        match self {
            Self::Unreached(unreached) => unreached.step(),
            Self::Refused(_) => LinkStep::Rejected,
            _ => LinkStep::Handshake,
        }
    }

    /// The error of a transfer itself, as opposed to one of its connection.
    pub(super) fn of_transfer(&self) -> Option<&TransferError> {
        match self {
            Self::Transfer(error) => Some(error),
            _ => None,
        }
    }

    /// True if the snapshot that was to be sent is damaged.
    pub(super) fn needs_new_snapshot(&self) -> bool {
        matches!(self, Self::Transfer(TransferError::Damaged(_)))
    }

    /// True if the snapshot has no copy of the embedded store yet. That is routine: copies are made on demand.
    pub(super) fn awaits_store_copy(&self) -> bool {
        let Self::Transfer(TransferError::Damaged(error)) = self else {
            return false;
        };
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        matches!(cause, Some(crate::storage::StorageError::NoCopy { .. }))
    }

    /// The peer's reason, if it says that this node's data directory is an older copy.
    pub(super) fn says_outdated(&self) -> Option<&str> {
        match self {
            Self::Refused(refusal) if refusal.outdated => Some(&refusal.reason),
            _ => None,
        }
    }

    /// True if the peer is a member of this cluster, and has stopped because a recovery has replaced it.
    pub(super) fn says_replaced(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.replaced)
    }

    /// True if the peer says that this node was a member and was removed.
    pub(super) fn says_removed(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.removed)
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        match HandshakeError::found_in(&error) {
            Some(error) => Self::Tls(error),
            // TLS reports an error when a peer closes its connection without `close_notify`.
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::Closed,
            None => Self::Io(error),
        }
    }
}

impl From<DecodeError> for ConnectionError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Magic([TLS_ALERT | TLS_HANDSHAKE, TLS_VERSION, _, _]) => Self::UnexpectedTls,
            DecodeError::Magic(bytes) if HTTP.contains(&&bytes) => Self::UnexpectedHttp,
            DecodeError::Magic(HTTP_ANSWER) => Self::AnswersHttp,
            other => Self::Decode(other),
        }
    }
}

impl From<Elapsed> for ConnectionError {
    fn from(_: Elapsed) -> Self {
        Self::TimedOut
    }
}

/// The result of [`Connection::exchange`].
pub(super) enum Exchanged {
    /// All frames that were queued have been written.
    Written,
    /// Bytes have arrived.
    Read,
}

pub(super) struct Connection {
    stream: Stream,
    /// The certificate that the other end showed, and whose key it has. It is checked again when files change.
    certificate: Option<CertificateWatch>,
    inbound: BytesMut,
    outbound: BytesMut,
    /// True from [`Self::queue`] until those bytes are written and flushed.
    is_writing: bool,
    /// The time of the last receipt that was sent on a bulk stream.
    told: Instant,
}

impl Connection {
    fn new((stream, certificate): (Stream, Option<CertificateWatch>)) -> Self {
        Self {
            stream,
            certificate,
            inbound: BytesMut::new(),
            outbound: BytesMut::new(),
            is_writing: false,
            told: Instant::now(),
        }
    }

    /// Accepts a connection, with a TLS handshake if the node uses TLS.
    pub(super) async fn accept(
        shared: &TransportContext,
        socket: TcpStream,
    ) -> Result<Self, ConnectionError> {
        set_up(&socket, shared.timeout)?;
        Self::incoming(socket, shared.security.as_deref()).await
    }

    /// As [`Self::accept`], for a process that may run no node.
    pub(super) async fn incoming(
        socket: TcpStream,
        security: Option<&Security>,
    ) -> Result<Self, ConnectionError> {
        Ok(Self::new(match security {
            None => (Stream::from(socket), None),
            Some(security) => security.accept(socket, HANDSHAKE).await?,
        }))
    }

    /// Connects to a peer, and completes the handshake.
    pub(super) async fn dial(
        shared: &TransportContext,
        to: NodeId,
        address: &str,
        kind: StreamKind,
    ) -> Result<Self, ConnectionError> {
        let mut connection = Self::connect(shared, address).await?;
        let hello = Frame::Hello(shared.admission().hello(to, kind));
        let answer = timeout(HANDSHAKE, connection.ask(&hello, MAX_HANDSHAKE_BYTES)).await;
        match answer.map_err(|_elapsed| ConnectionError::NoWelcome)?? {
            Frame::Welcome(mut welcome) => {
                if welcome.release.is_none() {
                    welcome.release = unstated_release::find(shared, to, welcome.start, address).await?;
                }
                shared.check_welcome(to, &welcome).await?;
            }
            other => return Err(ConnectionError::Unexpected(other.name())),
        }
        connection.fit_to(kind)?;
        Ok(connection)
    }

    /// Connects this node to a peer port, without the handshake.
    pub(super) async fn connect(shared: &TransportContext, address: &str) -> Result<Self, ConnectionError> {
        let socket = shared.hosts.connect(address, shared.timeout).await?;
        set_up(&socket, shared.timeout)?;
        let connection = Self::outgoing(socket, address, shared.security.as_deref()).await?;
        // The fallback to plaintext replaces the socket.
        if shared.security.is_some() && connection.is_plaintext() {
            set_up(socket_of(&connection.stream), shared.timeout)?;
        }
        Ok(connection)
    }

    /// As [`Self::connect`], for one question of a process that may run no node.
    pub(super) async fn connect_once(
        address: &str,
        security: Option<&Security>,
    ) -> Result<Self, ConnectionError> {
        // A name may lead to a new process, so no earlier address is remembered.
        let socket = Hosts::default().connect(address, HANDSHAKE).await?;
        Self::outgoing(socket, address, security).await
    }

    pub(super) async fn outgoing(
        socket: TcpStream,
        address: &str,
        security: Option<&Security>,
    ) -> Result<Self, ConnectionError> {
        let connection = Self::new(match security {
            None => (Stream::from(socket), None),
            Some(security) => handshake_or_fall_back(socket, address, security).await?,
        });
        let admitted = connection.check_stranger(security);
        admitted.map_err(|Refusal { reason, .. }| ConnectionError::Untrusted(reason))?;
        Ok(connection)
    }

    /// Checks that the other end's certificate could be a peer's, for the questions that precede the handshake.
    pub(super) fn check_stranger(&self, security: Option<&Security>) -> Result<(), Refusal> {
        security.map_or(Ok(()), |security| security.admit(self.certificate()))
    }

    /// Writes a frame, and waits for its answer. A refusal is an error.
    pub(super) async fn ask(&mut self, question: &Frame, max_body: usize) -> Result<Frame, ConnectionError> {
        self.write(question).await?;
        match self.read(max_body).await? {
            Frame::Refusal(refusal) => Err(refusal.into()),
            answer => Ok(answer),
        }
    }

    /// Waits for the dialer's [`Hello`]. Answers its questions before that.
    pub(super) async fn hello(&mut self, shared: &TransportContext) -> Result<Hello, ConnectionError> {
        loop {
            let frame = timeout(HANDSHAKE, self.read(MAX_HANDSHAKE_BYTES)).await?;
            if let Err(ConnectionError::UnexpectedHttp) = frame {
                let answer = format!("{WRONG_PORT}{}.\n", shared.host.client_port_for_strangers());
                self.stream.write_all(answer.as_bytes()).await?;
                self.stream.flush().await?;
                return Err(ConnectionError::Client(shared.host.client_port()));
            }
            match frame? {
                Frame::Hello(hello) => return Ok(hello),
                Frame::Inquiry(inquiry) => {
                    let admitted = self.check_stranger(shared.security.as_deref());
                    self.refuse_unless(admitted).await?;
                    super::relatives::handle_claim(shared, &inquiry).await;
                    if self.certificate().is_some() {
                        super::relatives::handle_rival(shared, &inquiry);
                    }
                    let answer = Frame::Introduction(shared.introduce(&inquiry));
                    self.write(&answer).await?;
                }
                Frame::Request(body) if body == STATUS_REQUEST => {
                    let admitted = self.check_stranger(shared.security.as_deref());
                    self.refuse_unless(admitted).await?;
                    let ancestry = shared.admission().relatives.provenance().ancestry.clone();
                    self.write(&shared.requests.process_status(&ancestry)).await?;
                }
                Frame::Request(body) if body.starts_with(wire::PREFIX) => {
                    let admitted = self.check_stranger(shared.security.as_deref());
                    self.refuse_unless(admitted).await?;
                    let answer = match &shared.requests.gate {
                        Some(gate) => gate.answer(body, shared.security.clone()).await,
                        None => {
                            Frame::Refusal(Refusal::because("the process does not take part in recoveries"))
                        }
                    };
                    self.write(&answer).await?;
                }
                other => return Err(ConnectionError::Unexpected(other.name())),
            }
        }
    }

    /// Answers a [`Hello`]: accepts the dialer, or refuses it.
    pub(super) async fn answer(
        &mut self,
        shared: &TransportContext,
        hello: &Hello,
        ip: IpAddr,
    ) -> Result<(), ConnectionError> {
        // The certificate comes first: `check_hello` records the directory of whoever claims to be that node.
        if let Some(security) = &shared.security {
            let checked = security.admit_as(hello.from, self.certificate(), &shared.roster());
            self.refuse_unless(checked).await?;
        }
        let mut hello = *hello;
        if let Some(contact) = shared.roster().contacts().get(&hello.from)
            && hello.cluster == shared.identity.cluster
        {
            shared.hosts.note_caller(&contact.address, ip);
            if hello.release.is_none() {
                let found = unstated_release::find(shared, hello.from, hello.start, &contact.address).await;
                let found = found.map_err(|error| {
                    Refusal::because(format!(
                        "cannot ask the caller at {} for its release: {error}",
                        contact.address
                    ))
                });
                hello.release = self.refuse_unless(found).await?;
            }
        }
        let welcome = self.refuse_unless(shared.check_hello(&hello).await).await?;
        self.fit_to(hello.stream)?;
        self.write(&Frame::Welcome(welcome)).await
    }

    /// Sends the refusal, if there is one, and returns it as the error.
    async fn refuse_unless<T>(&mut self, outcome: Result<T, Refusal>) -> Result<T, ConnectionError> {
        if let Err(refusal) = &outcome {
            self.write(&Frame::Refusal(refusal.clone())).await?;
        }
        Ok(outcome?)
    }

    /// Writes one frame.
    pub(super) async fn write(&mut self, frame: &Frame) -> Result<(), ConnectionError> {
        // Checked here too: while it sends a snapshot, a node writes for a long time without reading.
        if let Some(certificate) = &mut self.certificate {
            certificate.check().map_err(ConnectionError::NoLongerTrusted)?;
        }
        frame::encode(frame, &mut self.outbound);
        self.stream.write_all(&self.outbound).await?;
        self.stream.flush().await?;
        self.outbound.clear();
        Ok(())
    }

    /// Waits for a frame.
    pub(super) async fn read(&mut self, max_body: usize) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = frame::decode(&mut self.inbound, max_body)? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// Waits for a frame of a bulk stream for as long as bytes arrive, with pauses of less than `silence`. Both ends
    /// tell each other that bytes arrive, so that a sender waits for its answer however slow the link is.
    pub(super) async fn read_patiently(&mut self, silence: Duration) -> Result<Frame, ConnectionError> {
        loop {
            match self.next(MAX_FETCHED_BYTES)? {
                Some(Frame::Receipt { .. }) => continue,
                Some(frame) => return Ok(frame),
                None => {}
            }
            if self.has_partial_frame() && self.told.elapsed() >= silence / 6 {
                self.told = Instant::now();
                let bytes = self.inbound.len() as u64;
                self.write(&Frame::Receipt { bytes }).await?;
            }
            timeout(silence, self.fill()).await??;
        }
    }

    pub(super) fn is_plaintext(&self) -> bool {
        is_plaintext(&self.stream)
    }

    /// A frame that has arrived already. `None` if none is complete.
    pub(super) fn next(&mut self, max_body: usize) -> Result<Option<Frame>, ConnectionError> {
        Ok(frame::decode(&mut self.inbound, max_body)?)
    }

    /// True if a part of a frame has arrived, after all complete ones were taken.
    pub(super) fn has_partial_frame(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// Sets `TCP_USER_TIMEOUT` for this kind of stream. That timeout also ends a connection whose other end is alive
    /// and reads slowly, so it stays short only where nothing else watches the progress.
    fn fit_to(&self, kind: StreamKind) -> io::Result<()> {
        match kind {
            StreamKind::Signals => Ok(()),
            StreamKind::Messages | StreamKind::Bulk => set_write_timeout(socket_of(&self.stream), SLOW_PEER),
        }
    }

    /// The buffer for frames that [`Self::exchange`] is to write.
    pub(super) fn queue(&mut self) -> &mut BytesMut {
        self.is_writing = true;
        &mut self.outbound
    }

    /// True while queued frames are being written.
    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Writes the queued frames and reads at the same time, until either has a result. Can be cancelled without
    /// losing any bytes.
    pub(super) async fn exchange(&mut self) -> Result<Exchanged, ConnectionError> {
        let Self {
            stream,
            certificate,
            inbound,
            outbound,
            is_writing,
            ..
        } = self;
        let exchanged = poll_fn(|context| {
            if *is_writing && poll_write(stream, outbound, context)?.is_ready() {
                *is_writing = false;
                return Poll::Ready(Ok(Exchanged::Written));
            }
            inbound.reserve(MAX_HANDSHAKE_BYTES);
            Poll::Ready(match ready!(pin!(stream.read_buf(inbound)).poll(context))? {
                0 => Err(ConnectionError::Closed),
                _ => Ok(Exchanged::Read),
            })
        });
        tokio::select! {
            biased;
            error = lost(certificate) => Err(ConnectionError::NoLongerTrusted(error)),
            exchanged = exchanged => exchanged,
        }
    }

    /// Waits for bytes, and returns their number. Can be cancelled without losing any.
    pub(super) async fn fill(&mut self) -> Result<usize, ConnectionError> {
        self.inbound.reserve(READ_BYTES);
        let read = tokio::select! {
            // The certificate comes first: otherwise a peer that sends without a pause would never be cut off.
            biased;
            error = lost(&mut self.certificate) => return Err(ConnectionError::NoLongerTrusted(error)),
            read = self.stream.read_buf(&mut self.inbound) => read?,
        };
        match read {
            0 => Err(ConnectionError::Closed),
            bytes => Ok(bytes),
        }
    }

    fn certificate(&self) -> Option<&PeerCertificate> {
        self.certificate.as_ref().map(CertificateWatch::certificate)
    }
}

/// Writes all of `outbound`, and flushes it.
fn poll_write(
    stream: &mut Stream,
    outbound: &mut BytesMut,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !outbound.is_empty() {
        match ready!(Pin::new(&mut *stream).poll_write(context, outbound))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            bytes => outbound.advance(bytes),
        }
    }
    if outbound.try_reclaim(KEPT_BYTES) {
        *outbound = BytesMut::new();
    }
    Pin::new(stream).poll_flush(context)
}

/// Waits until the other end's certificate is no longer trusted. Waits forever if there is none to check.
async fn lost(certificate: &mut Option<CertificateWatch>) -> HandshakeError {
    match certificate {
        Some(certificate) => certificate.lost().await,
        None => std::future::pending().await,
    }
}

/// Ends the connection when written bytes stay unacknowledged for this long.
#[cfg(target_os = "linux")]
fn set_write_timeout(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(timeout))
}

/// Other systems have no `TCP_USER_TIMEOUT`.
#[cfg(not(target_os = "linux"))]
fn set_write_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

fn set_up(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    // Without this timeout, TCP would notice a cut link only by retransmissions that are minutes apart.
    set_write_timeout(socket, timeout)?;
    SockRef::from(socket).set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(KEEPALIVE)
            .with_interval(KEEPALIVE)
            .with_retries(3),
    )
}

/// The first bytes of a TLS connection: the kind of the record, and then its version.
const TLS_ALERT: u8 = 21;
const TLS_HANDSHAKE: u8 = 22;
const TLS_VERSION: u8 = 3;
/// The first bytes of requests by HTTP/2 and HTTP/1.1.
const HTTP: [&[u8; 4]; 5] = [b"PRI ", b"GET ", b"POST", b"HEAD", b"PUT "];
/// The first bytes of an answer by HTTP/1.1.
const HTTP_ANSWER: [u8; 4] = *b"HTTP";
const WRONG_PORT: &str = "HTTP/1.1 421 Misdirected Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This is the peer port. Clients must connect to ";
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The largest buffer that is kept for the next frames, in bytes.
const KEPT_BYTES: usize = 4 << 20;
/// The memory that is reserved for each read, in bytes.
const READ_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misconfigured_peer_is_not_treated_as_absent() {
        let refused = Unreached::Connect {
            address: std::net::SocketAddr::from(([127, 0, 0, 1], 2380)),
            error: io::ErrorKind::ConnectionRefused.into(),
        };
        assert!(ConnectionError::Unreached(refused).is_peer_absent());
        assert!(ConnectionError::Io(io::ErrorKind::ConnectionReset.into()).is_peer_absent());
        for error in [
            ConnectionError::UnexpectedTls,
            ConnectionError::AnswersHttp,
            ConnectionError::Untrusted("unknown common name".to_owned()),
            ConnectionError::Refused(Refusal::because("cluster ID mismatch")),
        ] {
            assert!(!error.is_peer_absent(), "{error}");
        }
    }
}
