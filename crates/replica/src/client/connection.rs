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
use tokio::sync::{mpsc, oneshot};

use super::wire::{self, Answer, Call, Frame, Request, Welcome};
use crate::Overview;
use crate::sessions::Reply;
use crate::tls::{ClientSecurity, Stream};
use crate::transport::roster::host_of;

/// An open connection. Dropping it closes it, after the requests that are queued.
pub(super) struct Connection {
    pub(super) address: String,
    /// The member's first message, by which the client checks the cluster's id and the size of each request.
    pub(super) welcome: Welcome,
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
            Answer::Reply(_) | Answer::Unknown => {
                return Err(wire::invalid("unexpected handshake response from the member"));
            }
        };
        let (unsent, queued) = mpsc::channel(MAX_UNSENT);
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        tokio::spawn(run(stream, queued, Arc::clone(&waiting)));
        Ok(Self {
            address: address.to_owned(),
            welcome,
            unsent,
            waiting,
            next_id: AtomicU64::new(1),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.unsent.is_closed()
    }

    /// Sends a request and waits for its answer. A connection that breaks gives [`Answer::Unknown`] if the request may
    /// have been sent.
    pub(super) async fn call(&self, call: Call, timeout: Duration) -> Answer {
        let (id, frame) = self.encode(call, timeout);
        let (sender, receiver) = oneshot::channel();
        let _entry = Entry { connection: self, id };
        if let Some(waiting) = self.waiting.lock().as_mut() {
            waiting.insert(id, sender);
        }
        match self.unsent.send(frame).await {
            Ok(()) => receiver.await.unwrap_or(Answer::Unknown),
            Err(_closed) => Answer::Later("connection closed by the member".to_owned()),
        }
    }

    /// Queues a request if there is room, and ignores its answer.
    pub(super) fn send_and_forget(&self, call: Call) {
        let _ = self.unsent.try_send(self.encode(call, STALL).1);
    }

    fn encode(&self, call: Call, timeout: Duration) -> (u64, Bytes) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let message = Request { timeout_millis, call };
        (id, Frame { id, message }.encode())
    }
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
    let message = Request {
        timeout_millis: 0,
        call: Call::Overview,
    };
    wire::write_all(&mut stream, [Frame { id: 1, message }.encode()].iter()).await?;
    match read_answer(&mut stream).await.map(|frame| frame.message) {
        Ok(Answer::Reply(Reply::Applied(body))) => rmp_serde::from_slice(&body).map_err(io::Error::other),
        _ => Err(io::Error::other(
            "no cluster overview received; the member has stopped or runs Quorate 0.2.0, which does not \
             support this request",
        )),
    }
}

/// A caller's entry among those that wait. It is removed if the caller gives up.
struct Entry<'a> {
    connection: &'a Connection,
    id: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.connection.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

async fn run(stream: Stream, mut queued: mpsc::Receiver<Bytes>, waiting: Arc<Waiting>) {
    let (input, output) = tokio::io::split(stream);
    let ended = tokio::select! {
        ended = read_answers(BufReader::new(input), &waiting) => ended,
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
        if let Some(caller) = waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id)) {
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
const NOT_GREETED: &str = "handshake failed; check the member's logs, and verify that the address is the \
    port opened by `Replica::serve_clients` and that TLS is enabled on both sides or on neither";
