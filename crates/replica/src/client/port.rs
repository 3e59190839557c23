//! A member's port for clients: its settings, its connections and their bounds.
//!
//! - Connections are limited in all, and for each address.
//! - A connection has a limited number of queries and, separately, of other requests under way. Further ones wait in
//!   the socket. Closing the connection cancels its queries.
//! - Requests and answers beyond a small size share one budget of memory.
//! - A connection that stalls in the middle of a frame, reads no answers, or stays silent is closed.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_connections::{ConnectionLimiter, ConnectionLimits, ConnectionPermit, LogThrottle, SharedLimit};
use quorate_node::timeouts::{ACCEPT_PAUSE, HANDSHAKE, LOG_PERIOD};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::calls;
use super::query_tasks::QueryTasks;
use super::wire::{self, Answer, Call, Frame, MAX_QUERIES, Request, Welcome};
use crate::error::StartError;
use crate::machine::Repeatable;
use crate::replica::Replica;
use crate::sessions::Sessions;
use crate::sessions::retrying::WINDOW;
use crate::threads::Running;
use crate::tls::{PortSecurity, PortTls, Stream};

/// The configuration of a member's client port. See [`Replica::serve_clients`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientPort {
    /// The address (`host:port`) to listen on for client connections.
    pub listen: String,
    /// The TLS configuration. If `None`, connections use plain TCP, and anyone who can reach the port can
    /// read and modify the state.
    pub tls: Option<PortTls>,
    /// The maximum number of client connections. Excess connections are closed. Defaults to 512.
    pub max_connections: usize,
    /// The maximum number of client connections from one IPv4 address or IPv6 /64 network. Defaults to 128.
    pub max_connections_per_address: usize,
    /// The maximum size in bytes of an encoded command or query. Defaults to 2 MiB.
    pub max_request_bytes: u32,
    /// The memory budget in bytes for buffered requests and responses across all connections, which is also
    /// the maximum response size. Messages of up to 1 KiB do not count toward the budget. Defaults to 64 MiB.
    pub max_buffered_bytes: u32,
}

impl ClientPort {
    /// Creates a configuration with the given listen address and default settings.
    #[must_use]
    pub fn new(listen: impl Into<String>) -> Self {
        Self {
            listen: listen.into(),
            tls: None,
            max_connections: 512,
            max_connections_per_address: 128,
            max_request_bytes: 2 << 20,
            max_buffered_bytes: 64 << 20,
        }
    }

    fn check(&self) -> Result<(), StartError> {
        let (setting, problem) = if self.max_connections == 0 {
            ("max_connections", "must be greater than 0")
        } else if self.max_connections_per_address == 0 {
            ("max_connections_per_address", "must be greater than 0")
        } else if self.max_request_bytes < SMALL_BYTES {
            ("max_request_bytes", "must be at least 1 KiB")
        } else if self.max_buffered_bytes / 2 < self.max_request_bytes {
            ("max_buffered_bytes", "must be at least twice max_request_bytes")
        } else {
            return Ok(());
        };
        Err(StartError::config(setting, problem))
    }
}

impl<M> Replica<Sessions<M>>
where
    M: Repeatable<
            Command: Serialize + DeserializeOwned,
            Query: Serialize + DeserializeOwned,
            Answer: Serialize,
        >,
{
    /// Starts listening for [`Client`](crate::Client) connections and returns the bound address. Connections
    /// are served on the current Tokio runtime until the node stops.
    ///
    /// A connected client can propose any command and run any query. Requests that the member cannot fully
    /// decode are rejected before they reach the Raft log.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, the TLS certificates cannot be loaded, or the listen
    /// address is already in use.
    pub async fn serve_clients(&self, settings: ClientPort) -> Result<SocketAddr, StartError> {
        settings.check()?;
        let security = settings.tls.as_ref().map(PortSecurity::of_port).transpose();
        let security = security.map_err(|error| StartError::config("tls", error))?;
        let listener = TcpListener::bind(&settings.listen).await.map_err(|error| {
            let problem = format!("cannot listen for clients on {}: {error}", settings.listen);
            StartError::config("listen", problem)
        })?;
        let address = listener.local_addr().map_err(StartError::System)?;
        let port = Arc::new(Port {
            node: Arc::downgrade(&self.shared),
            label: self.node().0.to_string(),
            budget: Arc::new(Semaphore::new(settings.max_buffered_bytes as usize)),
            complaints: LogThrottle::once_in(LOG_PERIOD),
            security,
            settings,
        });
        let mut status = self.watch_status();
        tokio::spawn(async move {
            // The channel closes when the node has ended.
            let ended = async { while status.changed().await.is_ok() {} };
            tokio::select! {
                () = ended => {}
                () = port.accept(listener) => {}
                () = port.keep_certificates_fresh() => {}
                () = port.report_unusable_certificates() => {}
            }
        });
        Ok(address)
    }
}

/// The state that the connections of a port share.
struct Port<M: Repeatable> {
    /// Weak, so that the node still ends with its last handle.
    node: Weak<Running<Sessions<M>>>,
    /// The node's label in metrics.
    label: String,
    settings: ClientPort,
    security: Option<PortSecurity>,
    /// One permit for each byte.
    budget: Arc<Semaphore>,
    complaints: LogThrottle<String>,
}

/// The permits that count a connection against the per-address and total limits.
struct Admission {
    of_address: ConnectionPermit,
    _of_all: OwnedSemaphorePermit,
}

/// An answer that waits to be written. It holds its memory and its request slot until then.
struct Unsent {
    frame: Bytes,
    _memory: Option<OwnedSemaphorePermit>,
    /// `None` for a heartbeat.
    _turn: Option<OwnedSemaphorePermit>,
}

impl<M> Port<M>
where
    M: Repeatable<
            Command: Serialize + DeserializeOwned,
            Query: Serialize + DeserializeOwned,
            Answer: Serialize,
        >,
{
    /// Accepts connections. Dropping the future closes them all.
    async fn accept(self: &Arc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(
            self.settings.max_connections.min(Semaphore::MAX_PERMITS),
        ));
        let limiter = Arc::new(ConnectionLimiter::new(ConnectionLimits {
            per_address: self.settings.max_connections_per_address,
            pending: SharedLimit::NONE,
            handshakes: SharedLimit::in_parts(MAX_HANDSHAKES, 4),
        }));
        let mut connections = JoinSet::new();
        loop {
            metrics::gauge!("quorate_client_connections", "node" => self.label.clone())
                .set(connections.len() as f64);
            let accepted = tokio::select! {
                biased;
                Some(_) = connections.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            let (socket, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // For example too many open files.
                    self.complain(None, format!("failed to accept client connection: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let setting = match (
                limiter.enter(address.ip()),
                Arc::clone(&permits).try_acquire_owned(),
            ) {
                (Ok(of_address), Ok(_of_all)) => {
                    let permit = Arc::new(Admission { of_address, _of_all });
                    connections.spawn(Arc::clone(self).serve(socket, address, permit));
                    continue;
                }
                (_, Err(_)) => "max_connections",
                (Err(_), _) => "max_connections_per_address",
            };
            metrics::counter!("quorate_client_refused_connections_total", "node" => self.label.clone())
                .increment(1);
            let why = format!("rejected client connection: `ClientPort::{setting}` limit reached");
            self.complain(Some(address), why);
        }
    }

    async fn keep_certificates_fresh(&self) {
        match &self.security {
            Some(security) => security.keep_fresh().await,
            None => std::future::pending().await,
        }
    }

    /// Reports TLS files that would fail at the next start. Never returns.
    async fn report_unusable_certificates(&self) {
        const FILES: &str = "TLS files for clients";
        let Some(security) = &self.security else {
            return std::future::pending().await;
        };
        let mut was_unusable = false;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let problem = security.file_problem();
            // A port with valid files must not clear the finding of another port.
            if (was_unusable || problem.is_some())
                && let Some(node) = self.node.upgrade()
            {
                was_unusable = problem.is_some();
                node.health
                    .set(FILES, crate::health::unusable_files(node.node, FILES, problem));
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: TcpStream, address: SocketAddr, permit: Arc<Admission>) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match self.converse(socket, &permit).await {
            Err(error) if ![UnexpectedEof, ConnectionReset, BrokenPipe].contains(&error.kind()) => {
                self.complain(Some(address), format!("closed client connection: {error}"));
            }
            Ok(()) | Err(_) => {}
        }
    }

    async fn converse(self: &Arc<Self>, socket: TcpStream, permit: &Arc<Admission>) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let greeted = async {
            let (mut stream, certificate) = match &self.security {
                None => (Stream::from(socket), None),
                Some(security) => {
                    let _turn = permit.of_address.handshake().await;
                    security.accept(socket, STALL).await.map_err(io::Error::other)?
                }
            };
            wire::read_greeting(&mut stream).await?;
            Ok((stream, certificate))
        };
        let (stream, certificate) = within(STALL, "handshake timed out", greeted).await?;
        let (input, output) = tokio::io::split(stream);
        let mut output = BufWriter::new(output);
        let message = self.welcome();
        let first = [
            Bytes::from_static(wire::GREETING),
            Frame { id: 0, message }.encode(),
        ];
        within(STALL, NOT_READING, wire::write_all(&mut output, first.iter())).await?;
        let distrusted = async {
            match certificate {
                Some(mut certificate) => io::Error::other(certificate.lost().await),
                None => std::future::pending().await,
            }
        };
        // The channel is bounded in effect: each answer holds one of the connection's request slots (`_turn`), and
        // heartbeats accumulate only until a stalled write closes the connection.
        let (answers, unsent) = mpsc::unbounded_channel();
        tokio::select! {
            ended = self.read_requests(BufReader::new(input), answers, permit) => ended,
            ended = write_answers(output, unsent) => ended,
            error = distrusted => Err(error),
        }
    }

    /// The first message. A member that cannot serve says so, and the client turns to another or asks for the overview.
    fn welcome(&self) -> Answer {
        let Some(node) = self
            .node
            .upgrade()
            .filter(|node| node.stop_signal.reason().is_none())
        else {
            return Answer::Later("the member has stopped".to_owned());
        };
        if let Some(pause) = node.supervision.as_ref().and_then(|own| own.notices.pause()) {
            return Answer::Later(format!("the member {}", pause.describe()));
        }
        if node.status.borrow().leader.is_none() {
            return Answer::Later("the member has no leader".to_owned());
        }
        Answer::Welcome(Welcome {
            cluster: node.cluster.0,
            alias: node.cluster_alias.map(|it| it.0),
            max_request_bytes: self.settings.max_request_bytes.into(),
        })
    }

    async fn read_requests(
        self: &Arc<Self>,
        mut input: impl AsyncRead + Unpin,
        answers: mpsc::UnboundedSender<Unsent>,
        permit: &Arc<Admission>,
    ) -> io::Result<()> {
        let turns = Arc::new(Semaphore::new(MAX_REQUESTS));
        let query_turns = Arc::new(Semaphore::new(MAX_QUERIES));
        let mut queries = QueryTasks::default();
        while let Some(length) = next_length(&mut input, &mut queries).await? {
            if length > self.settings.max_request_bytes + FRAME_OVERHEAD_BYTES {
                return Err(wire::invalid(
                    "request size exceeds `ClientPort::max_request_bytes`",
                ));
            }
            let memory = self.reserve(length).await?;
            let body = within(
                STALL,
                "timed out reading the request body",
                wire::read_body(&mut input, length),
            )
            .await?;
            let request = Frame::<Request>::decode(body)?;
            let id = request.id;
            if request.message.call == Call::Cancel {
                queries.cancel(id);
                continue;
            }
            let is_query = matches!(request.message.call, Call::Query(_));
            let turns = Arc::clone(if is_query { &query_turns } else { &turns });
            let turn = turns.acquire_owned().await.map_err(io::Error::other)?;
            let port = Arc::clone(self);
            let answers = answers.clone();
            // The task of a command may outlive the connection, until the request's deadline at most: a client asks to
            // close its session and disconnects without waiting.
            let permit = Arc::clone(permit);
            let task = tokio::spawn(async move {
                let wants_heartbeats = request.message.call.has_deadline();
                let (frame, _memory) = tokio::select! {
                    biased;
                    answer = port.answer(request, memory) => answer,
                    () = send_heartbeats(id, &answers), if wants_heartbeats => return,
                };
                let _ = answers.send(Unsent {
                    frame,
                    _memory,
                    _turn: Some(turn),
                });
                // The connection counts against the limits until its last request has ended.
                drop(permit);
            });
            if is_query {
                queries.insert(id, task);
            }
        }
        Ok(())
    }

    /// Waits for the memory of a request.
    async fn reserve(&self, bytes: u32) -> io::Result<Option<OwnedSemaphorePermit>> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let reserved = async { Ok(Arc::clone(&self.budget).acquire_many_owned(bytes).await.ok()) };
        within(STALL, NO_MEMORY, reserved).await
    }

    async fn answer(
        &self,
        Frame { id, message }: Frame<Request>,
        memory: Option<OwnedSemaphorePermit>,
    ) -> (Bytes, Option<OwnedSemaphorePermit>) {
        let encode = |message: Answer| Frame { id, message }.encode();
        let is_query = matches!(message.call, Call::Query(..));
        let frame = encode(match self.node.upgrade() {
            Some(shared) => calls::answer(&Replica { shared }, message).await,
            None => Answer::Later("the member has stopped".to_owned()),
        });
        drop(memory);
        let (bytes, most) = (frame.len(), self.settings.max_buffered_bytes);
        let Some(bytes) = u32::try_from(bytes).ok().filter(|bytes| *bytes <= most) else {
            return (encode(calls::too_large(is_query, bytes)), None);
        };
        if bytes <= SMALL_BYTES {
            return (frame, None);
        }
        // An answer does not wait for the budget, because it would occupy uncounted memory meanwhile.
        match Arc::clone(&self.budget).try_acquire_many_owned(bytes) {
            Ok(memory) => (frame, Some(memory)),
            Err(_) if is_query => (encode(Answer::Later(NO_MEMORY.to_owned())), None),
            // The client repeats the command, and gets the response that its session has kept.
            Err(_) => (encode(Answer::Unknown), None),
        }
    }

    fn complain(&self, address: Option<SocketAddr>, text: String) {
        if self.complaints.is_due(text.clone(), Instant::now()) {
            tracing::warn!(address = address.map(tracing::field::display), "{text}");
        }
    }
}

/// Reads the length of the next request. Returns `None` if the connection has been idle for too long.
async fn next_length(
    input: &mut (impl AsyncRead + Unpin),
    queries: &mut QueryTasks,
) -> io::Result<Option<u32>> {
    let mut length = pin!(input.read_u32_le());
    loop {
        // Checked before the wait, so that the answer to a long query has time to be written.
        let was_idle = queries.is_idle();
        match timeout(SILENCE, &mut length).await {
            Ok(length) => return length.map(Some),
            Err(_elapsed) if was_idle => return Ok(None),
            Err(_elapsed) => {}
        }
    }
}

/// Sends heartbeats for a query until the connection closes.
async fn send_heartbeats(id: u64, answers: &mpsc::UnboundedSender<Unsent>) {
    while !answers.is_closed() {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        let message = Answer::Heartbeat;
        let _ = answers.send(Unsent {
            frame: Frame { id, message }.encode(),
            _memory: None,
            _turn: None,
        });
    }
}

async fn write_answers(
    mut output: impl AsyncWrite + Unpin,
    mut unsent: mpsc::UnboundedReceiver<Unsent>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while unsent.recv_many(&mut batch, MAX_REQUESTS).await > 0 {
        let frames = Vec::from_iter(batch.iter().map(|unsent| unsent.frame.clone()));
        within(STALL, NOT_READING, wire::write_all(&mut output, frames.iter())).await?;
        batch.clear();
    }
    Ok(())
}

async fn within<T>(
    limit: Duration,
    otherwise: &str,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_elapsed| Err(io::Error::new(io::ErrorKind::TimedOut, otherwise));
    timeout(limit, work).await.unwrap_or_else(timed_out)
}

/// The requests of one connection, other than queries, that are under way, or whose answers are not written yet.
#[allow(clippy::cast_possible_truncation, reason = "the window is small")]
const MAX_REQUESTS: usize = WINDOW as usize;
const MAX_HANDSHAKES: usize = 64;
/// The size up to which a frame needs no memory from the budget.
const SMALL_BYTES: u32 = 1 << 10;
/// An upper bound on the bytes in a frame other than its command or query.
const FRAME_OVERHEAD_BYTES: u32 = 64;
/// The time for a greeting, for one request, and for the answers that wait.
const STALL: Duration = HANDSHAKE.saturating_mul(2);
/// The time after which a connection without requests is closed. Its client connects again when it needs to.
const SILENCE: Duration = Duration::from_secs(120);
/// Well below the half second or more for which a client waits before it fails over.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
const NOT_READING: &str = "timed out waiting for the client to read responses";
const NO_MEMORY: &str = "the request memory budget (`ClientPort::max_buffered_bytes`) is exhausted";
