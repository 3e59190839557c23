//! A TCP connection, plain or with TLS: frames in both directions, and the handshake of either end.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use quorate_raft::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::TransportContext;
use super::roster::host_of;
use crate::codec::frame::{self, MAX_BODY_BYTES, MAX_HANDSHAKE_BYTES};
use crate::codec::{DecodeError, Frame, Hello, Refusal, StreamKind, Welcome};
use crate::storage::Identity;
use crate::tls::{CertificateWatch, HandshakeError, PeerCertificate, Stream};

/// The reason why a connection was not established, or ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    #[error("the other end speaks TLS, and this node does not: all members must be set up alike")]
    UnexpectedTls,
    #[error(
        "a client has come to the port for members: clients are served at other URLs (--listen-client-urls)"
    )]
    UnexpectedHttp,
    #[error("bad frame: {0}")]
    Decode(DecodeError),
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("the other end is not trusted: {0}")]
    Untrusted(String),
    #[error("no longer trusted: {0}")]
    NoLongerTrusted(HandshakeError),
    #[error("the peer is no longer a member")]
    Left,
    #[error("unexpected {0} frame")]
    Unexpected(&'static str),
    #[error("the peer sent a message from {from} to {to}, which does not belong on its connection")]
    Misaddressed { from: NodeId, to: NodeId },
    #[error("the snapshot's file cannot be read: {0}")]
    SnapshotDamaged(io::Error),
    #[error("no answer in time")]
    TimedOut,
    #[error("closed by the other end")]
    Closed,
}

impl ConnectionError {
    /// True if the host answers but nothing listens on the port: the peer's process is gone.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// The peer's reason, if it says that this node's data directory is an older copy.
    pub(super) fn says_outdated(&self) -> Option<&str> {
        match self {
            Self::Refused(refusal) if refusal.outdated => Some(&refusal.reason),
            _ => None,
        }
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
            // With TLS, a peer that closes its connection without a farewell is reported as an error.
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
            other => Self::Decode(other),
        }
    }
}

pub(super) struct Connection {
    stream: Stream,
    /// The certificate that the other end showed, and whose key it has. It is checked again when files change.
    certificate: Option<CertificateWatch>,
    /// The protocol version, as agreed in the handshake.
    version: u32,
    inbound: BytesMut,
    outbound: BytesMut,
}

impl Connection {
    fn new((stream, certificate): (Stream, Option<CertificateWatch>)) -> Self {
        Self {
            stream,
            certificate,
            version: frame::OLDEST_VERSION,
            inbound: BytesMut::new(),
            outbound: BytesMut::new(),
        }
    }

    /// Accepts a connection, with a TLS handshake if the node uses TLS.
    pub(super) async fn accept(
        shared: &TransportContext,
        socket: TcpStream,
    ) -> Result<Self, ConnectionError> {
        set_up(&socket, shared.patience)?;
        let stream = match &shared.security {
            None => (Stream::from(socket), None),
            Some(security) => security.accept(socket, HANDSHAKE).await?,
        };
        Ok(Self::new(stream))
    }

    /// Connects to a peer, and completes the handshake.
    pub(super) async fn dial(
        shared: &TransportContext,
        to: NodeId,
        address: &str,
        kind: StreamKind,
    ) -> Result<Self, ConnectionError> {
        let connected = timeout(shared.patience, TcpStream::connect(address)).await;
        let socket = connected.map_err(|_elapsed| ConnectionError::TimedOut)??;
        set_up(&socket, shared.patience)?;
        let stream = match &shared.security {
            None => (Stream::from(socket), None),
            Some(security) => security.connect(host_of(address), socket, HANDSHAKE).await?,
        };
        let mut connection = Self::new(stream);
        let admitted = shared.check_stranger(connection.certificate());
        admitted.map_err(|Refusal { reason, .. }| ConnectionError::Untrusted(reason))?;
        connection.write(&Frame::Hello(shared.hello(to, kind))).await?;
        let answer = timeout(HANDSHAKE, connection.read(MAX_HANDSHAKE_BYTES)).await;
        match answer.map_err(|_elapsed| ConnectionError::TimedOut)?? {
            Frame::Welcome(welcome) => {
                shared.check_welcome(to, &welcome)?;
                connection.version = welcome.version;
            }
            Frame::Refusal(refusal) => return Err(refusal.into()),
            other => return Err(ConnectionError::Unexpected(other.name())),
        }
        Ok(connection)
    }

    /// Waits for the dialer's [`Hello`]. Answers its inquiries before that.
    pub(super) async fn hello(&mut self, shared: &TransportContext) -> Result<Hello, ConnectionError> {
        loop {
            let frame = timeout(HANDSHAKE, self.read(MAX_HANDSHAKE_BYTES)).await;
            let frame = frame.map_err(|_elapsed| ConnectionError::TimedOut)?;
            if let Err(ConnectionError::UnexpectedHttp) = frame {
                self.stream.write_all(WRONG_PORT).await?;
                self.stream.flush().await?;
            }
            match frame? {
                Frame::Hello(hello) => return Ok(hello),
                Frame::Inquiry(inquiry) => {
                    let admitted = shared.check_stranger(self.certificate());
                    self.refuse_unless(admitted).await?;
                    let answer = Frame::Introduction(shared.introduce(&inquiry));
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
    ) -> Result<(), ConnectionError> {
        // The certificate comes first: `check_hello` records the directory of whoever claims to be that node.
        let checked = shared
            .check_certificate(hello.from, self.certificate())
            .and_then(|()| shared.check_hello(hello));
        let welcome = self.refuse_unless(checked).await?;
        self.version = welcome.version;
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

    /// Waits for a frame, at most for `patience`.
    pub(super) async fn read_soon(&mut self, patience: Duration) -> Result<Frame, ConnectionError> {
        let frame = timeout(patience, self.read(MAX_BODY_BYTES)).await;
        frame.map_err(|_elapsed| ConnectionError::TimedOut)?
    }

    /// A frame that has arrived already. `None` if none is complete.
    pub(super) fn next(&mut self, max_body: usize) -> Result<Option<Frame>, ConnectionError> {
        Ok(frame::decode(&mut self.inbound, max_body)?)
    }

    /// True if both ends support pings. Valid after the handshake.
    pub(super) fn has_pings(&self) -> bool {
        self.version >= frame::PINGS_SINCE
    }

    /// True if both ends support lists of segments. Valid after the handshake.
    pub(super) fn has_lists(&self) -> bool {
        self.version >= frame::LISTS_SINCE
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

    /// The stream, for frames that were encoded elsewhere.
    pub(super) fn writer(&mut self) -> &mut Stream {
        &mut self.stream
    }
}

/// Waits until the other end's certificate is no longer trusted. Waits forever if there is none to check.
async fn lost(certificate: &mut Option<CertificateWatch>) -> HandshakeError {
    match certificate {
        Some(certificate) => certificate.lost().await,
        None => std::future::pending().await,
    }
}

fn set_up(socket: &TcpStream, patience: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    // Without this timeout, TCP would notice a cut link only by retransmissions that are minutes apart.
    socket.set_tcp_user_timeout(Some(patience))?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(KEEPALIVE)
            .with_interval(KEEPALIVE)
            .with_retries(3),
    )
}

impl TransportContext {
    /// Checks whether the owner of this certificate may speak for `node`.
    fn check_certificate(&self, node: NodeId, certificate: Option<&PeerCertificate>) -> Result<(), Refusal> {
        match &self.security {
            None => Ok(()),
            Some(security) => security.admit_as(node, certificate, &self.roster()),
        }
    }

    /// Checks whether the owner of this certificate may ask for the members.
    fn check_stranger(&self, certificate: Option<&PeerCertificate>) -> Result<(), Refusal> {
        match &self.security {
            None => Ok(()),
            Some(security) => security.admit(certificate),
        }
    }

    fn check_hello(&self, hello: &Hello) -> Result<Welcome, Refusal> {
        let refuse = |reason: String| Err(Refusal::because(reason));
        let Identity {
            cluster,
            node,
            incarnation,
        } = self.identity;
        if hello.oldest_version > frame::VERSION || hello.version < frame::OLDEST_VERSION {
            let (theirs, oldest) = (hello.version, hello.oldest_version);
            let (ours, our_oldest) = (frame::VERSION, frame::OLDEST_VERSION);
            return refuse(format!(
                "you speak protocol versions {oldest} to {theirs}, this node {our_oldest} to {ours}"
            ));
        }
        if hello.cluster != cluster {
            return refuse(format!(
                "you are of cluster {}, this node of {cluster}",
                hello.cluster
            ));
        }
        if hello.to != node {
            return refuse(format!(
                "you want node {:016x}, this is node {:016x}",
                hello.to.0, node.0
            ));
        }
        if !self.roster().admits(hello.from) {
            let from = hello.from.0;
            let removed = self.known.lock().is_known(hello.from, hello.incarnation);
            let why = match removed {
                true => "it was removed",
                false => "it was removed, or must be added first",
            };
            let reason = format!("node {from:016x} is not a member of this cluster: {why}");
            return Err(Refusal {
                removed,
                ..Refusal::because(reason)
            });
        }
        // Only now: strangers must not fill the list of known peers.
        self.check_incarnation(hello.from, hello.incarnation)?;
        self.meet(hello.from, hello.start.as_ref())?;
        Ok(Welcome {
            version: hello.version.min(frame::VERSION),
            incarnation,
            start: self.start_checks.own_start(),
        })
    }

    fn check_welcome(&self, to: NodeId, welcome: &Welcome) -> Result<(), Refusal> {
        if !(frame::OLDEST_VERSION..=frame::VERSION).contains(&welcome.version) {
            return Err(Refusal::because(format!(
                "it wants to speak protocol version {}, this node speaks {} to {}",
                welcome.version,
                frame::OLDEST_VERSION,
                frame::VERSION
            )));
        }
        self.check_incarnation(to, welcome.incarnation)?;
        let met = self.meet(to, welcome.start.as_ref());
        // The outdated directory is the peer's, not this node's.
        met.map_err(|refusal| Refusal::because(refusal.reason))
    }
}

const HANDSHAKE: Duration = Duration::from_secs(5);
/// The first bytes of a TLS connection: the kind of the record, and then its version.
const TLS_ALERT: u8 = 21;
const TLS_HANDSHAKE: u8 = 22;
const TLS_VERSION: u8 = 3;
/// The first bytes of requests by HTTP/2 and HTTP/1.1.
const HTTP: [&[u8; 4]; 5] = [b"PRI ", b"GET ", b"POST", b"HEAD", b"PUT "];
const WRONG_PORT: &[u8] =
    b"HTTP/1.1 421 Misdirected Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This port is for members of the cluster. Clients are served at the URLs of --listen-client-urls.\n";
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The memory that is reserved for each read, in bytes.
const READ_BYTES: usize = 64 << 10;
