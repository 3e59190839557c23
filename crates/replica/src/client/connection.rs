//! A client's connection to one member, which carries many requests at once.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::timeouts::HANDSHAKE;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::liveness::Liveness;
use super::wire::{self, Answer, Call, Frame, MAX_QUERIES, Query, Request, Welcome};
use crate::sessions::Reply;
use crate::tls::{ClientSecurity, Stream};
use crate::transport::roster::host_of;
use crate::{Consistency, Overview};

/// An open connection. Dropping it closes it, after the requests that are queued.
pub(super) struct Connection {
    pub(super) address: String,
    /// The member's first message, by which the client checks the cluster's id and the size of each request.
    pub(super) welcome: Welcome,
    liveness: Liveness,
    /// Keeps excess queries out of the socket, where commands and cancellations would wait behind them.
    query_slots: Semaphore,
    unsent: mpsc::Sender<Bytes>,
    waiting: Arc<Waiting>,
    next_id: AtomicU64,
}

/// The callers that wait for answers. `None` once the connection has ended.
type Waiting = Mutex<Option<HashMap<u64, oneshot::Sender<Answer>>>>;

impl Connection {
    /// Connects to a member that is ready to serve. It has no time limit of its own.
    pub(super) async fn open(address: &str, security: Option<&ClientSecurity>) -> io::Result<Self> {
        let mut stream = greet(address, security).await?;
        let welcome = match read_answer(&mut stream).await?.message {
            Answer::Welcome(welcome) => welcome,
            Answer::Later(why) | Answer::Never(why) => return Err(io::Error::other(why)),
            Answer::Reply(_) | Answer::Unknown | Answer::Heartbeat => {
                return Err(wire::invalid("unexpected handshake response from the member"));
            }
        };
        // Each query in flight reserves a slot for its cancellation.
        let (unsent, queued) = mpsc::channel(MAX_UNSENT + MAX_QUERIES);
        let liveness = Liveness::new();
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        tokio::spawn(run(stream, queued, Arc::clone(&waiting), liveness.clone()));
        Ok(Self {
            address: address.to_owned(),
            welcome,
            liveness,
            query_slots: Semaphore::new(MAX_QUERIES),
            unsent,
            waiting,
            next_id: AtomicU64::new(1),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.unsent.is_closed()
    }

    /// Sends a request and waits for its answer. Returns [`Answer::Unknown`] after the timeout, or if the connection
    /// breaks when the request may have been sent.
    pub(super) async fn call(&self, call: Call, timeout: Duration) -> Answer {
        let answer = tokio::time::timeout(timeout, self.exchange(call, timeout, None)).await;
        answer.unwrap_or(Answer::Unknown)
    }

    /// Sends a query, which the member must start within `timeout`. Waits until `deadline`, unless the member sends
    /// nothing for `timeout`. The query is cancelled if this future finishes without its answer or is dropped.
    pub(super) async fn query(
        &self,
        consistency: Consistency,
        body: Bytes,
        timeout: Duration,
        deadline: Instant,
    ) -> Answer {
        let reserve = async { (self.query_slots.acquire().await, self.unsent.reserve().await) };
        let (_slot, cancellation) = match tokio::time::timeout(timeout, reserve).await {
            Ok((slot, Ok(cancellation))) => (slot, cancellation),
            Ok((_, Err(_closed))) => return Answer::Later(CLOSED.to_owned()),
            Err(_elapsed) => return Answer::Later("too many requests are in flight".to_owned()),
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        // The margin keeps a member with a faster clock from timing out first, which would cause a retry elsewhere.
        let call = Call::Query(Query {
            consistency,
            deadline_millis: Some(millis(remaining + remaining / 100)),
            body,
        });
        tokio::select! {
            biased;
            answer = self.exchange(call, timeout, Some(cancellation)) => answer,
            () = tokio::time::sleep_until(deadline) => Answer::Later(PAST_DEADLINE.to_owned()),
            () = self.liveness.lost(timeout) => Answer::Unknown,
        }
    }

    async fn exchange(
        &self,
        call: Call,
        timeout: Duration,
        cancellation: Option<mpsc::Permit<'_, Bytes>>,
    ) -> Answer {
        let (id, frame) = self.encode(call, timeout);
        let (sender, receiver) = oneshot::channel();
        let _entry = Entry {
            connection: self,
            id,
            cancellation,
        };
        if let Some(waiting) = self.waiting.lock().as_mut() {
            waiting.insert(id, sender);
        }
        match self.unsent.send(frame).await {
            Ok(()) => receiver.await.unwrap_or(Answer::Unknown),
            Err(_closed) => Answer::Later(CLOSED.to_owned()),
        }
    }

    /// Queues a request if there is room, and ignores its answer.
    pub(super) fn send_and_forget(&self, call: Call) {
        let _ = self.unsent.try_send(self.encode(call, STALL).1);
    }

    fn encode(&self, call: Call, timeout: Duration) -> (u64, Bytes) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        (id, encode_request(id, call, timeout))
    }
}

fn encode_request(id: u64, call: Call, timeout: Duration) -> Bytes {
    let timeout_millis = millis(timeout);
    let message = Request { timeout_millis, call };
    Frame { id, message }.encode()
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

async fn greet(address: &str, security: Option<&ClientSecurity>) -> io::Result<Stream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let mut stream = match security {
        None => Stream::from(socket),
        Some(security) => {
            let connected = security.connect(host_of(address), socket, STALL).await;
            connected.map_err(io::Error::other)?.0
        }
    };
    let greeted = async {
        stream.write_all(wire::GREETING).await?;
        stream.flush().await?;
        wire::read_greeting(&mut stream).await
    };
    greeted
        .await
        .map_err(|error| io::Error::other(format!("{NOT_GREETED} ({error})")))?;
    Ok(stream)
}

/// Asks a member for its overview, whether or not it is ready to serve. It has no time limit of its own.
pub(super) async fn overview(address: &str, security: Option<&ClientSecurity>) -> io::Result<Overview> {
    let mut stream = greet(address, security).await?;
    read_answer(&mut stream).await?;
    let request = encode_request(1, Call::Overview, Duration::ZERO);
    wire::write_all(&mut stream, [request].iter()).await?;
    match read_answer(&mut stream).await.map(|frame| frame.message) {
        Ok(Answer::Reply(Reply::Applied(body))) => rmp_serde::from_slice(&body).map_err(io::Error::other),
        _ => Err(io::Error::other(
            "no cluster overview received; the member has stopped",
        )),
    }
}

/// A caller's entry among those that wait. It is removed if the caller gives up.
struct Entry<'a> {
    connection: &'a Connection,
    id: u64,
    /// The queue slot for cancelling the request, if the member supports that.
    cancellation: Option<mpsc::Permit<'a, Bytes>>,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let is_unanswered = take_caller(&self.connection.waiting, self.id).is_some();
        if is_unanswered && let Some(slot) = self.cancellation.take() {
            slot.send(encode_request(self.id, Call::Cancel, Duration::ZERO));
        }
    }
}

fn take_caller(waiting: &Waiting, id: u64) -> Option<oneshot::Sender<Answer>> {
    waiting.lock().as_mut()?.remove(&id)
}

async fn run(stream: Stream, mut queued: mpsc::Receiver<Bytes>, waiting: Arc<Waiting>, liveness: Liveness) {
    let (input, output) = tokio::io::split(stream);
    let ended = tokio::select! {
        ended = read_answers(BufReader::new(liveness.watch(input)), &waiting) => ended,
        ended = write_requests(BufWriter::new(output), &mut queued) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection to member closed");
    }
    // The queue is closed first, so that a caller that finds `waiting` to be `None` cannot queue its request.
    queued.close();
    *waiting.lock() = None;
}

async fn read_answers(mut input: impl AsyncRead + Unpin, waiting: &Waiting) -> io::Result<()> {
    loop {
        let Frame { id, message } = read_answer(&mut input).await?;
        if message != Answer::Heartbeat
            && let Some(caller) = take_caller(waiting, id)
        {
            let _ = caller.send(message);
        }
    }
}

async fn read_answer(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame<Answer>> {
    let length = input.read_u32_le().await?;
    Frame::<Answer>::decode(wire::read_body(input, length).await?)
}

async fn write_requests(
    mut output: impl AsyncWrite + Unpin,
    queued: &mut mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while queued.recv_many(&mut batch, MAX_UNSENT).await > 0 {
        for frame in batch.drain(..) {
            tokio::time::timeout(STALL, output.write_all(&frame)).await??;
        }
        tokio::time::timeout(STALL, output.flush()).await??;
    }
    Ok(())
}

const MAX_UNSENT: usize = 128;
/// The time for a handshake, and for writing one request.
const STALL: Duration = HANDSHAKE.saturating_mul(2);
const CLOSED: &str = "connection closed by the member";
const PAST_DEADLINE: &str =
    "the query did not finish before its deadline; use `Client::read_until` to allow more time";
const NOT_GREETED: &str = "handshake failed; check the member's logs, and verify that the address is the \
    port opened by `Replica::serve_clients` and that TLS is enabled on both sides or on neither";
