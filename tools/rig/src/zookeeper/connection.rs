//! A pipelined connection to ZooKeeper. All waiting requests leave in one write. If it breaks, they fail, and a new
//! session begins at the next server.

use super::wire::{self, Request};
use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

pub(crate) struct Connection(mpsc::UnboundedSender<Call>);

struct Call {
    request: Request,
    reply: oneshot::Sender<Result<Bytes, String>>,
}

impl Connection {
    pub(crate) fn new(servers: Vec<String>, first: usize) -> Self {
        let (sender, mut calls) = mpsc::unbounded_channel();
        tokio::task::spawn_local(async move {
            for server in servers.iter().cycle().skip(first) {
                let Err(error) = serve(server, &mut calls).await else {
                    return;
                };
                while let Ok(call) = calls.try_recv() {
                    let _ = call.reply.send(Err(format!("{server}: {error}")));
                }
                sleep(RECONNECT_AFTER).await;
            }
        });
        Self(sender)
    }

    /// Queues a request at once. The future gives the body of its reply.
    pub(crate) fn send(&self, request: Request) -> impl Future<Output = Result<Bytes, String>> {
        let (reply, replied) = oneshot::channel();
        // A call that is not taken is dropped, and `replied` reports that.
        let _ = self.0.send(Call { request, reply });
        async { replied.await.unwrap_or_else(|_| Err(CLOSED.to_owned())) }
    }
}

async fn open_session(server: &str, input: &mut BytesMut) -> anyhow::Result<TcpStream> {
    let mut socket = TcpStream::connect(server).await?;
    socket.set_nodelay(true)?;
    socket.write_all(&wire::connect()).await?;
    while wire::frame(input).is_none() {
        ensure!(socket.read_buf(input).await? > 0, CLOSED);
    }
    Ok(socket)
}

async fn serve(server: &str, calls: &mut mpsc::UnboundedReceiver<Call>) -> anyhow::Result<()> {
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    let mut socket = timeout(CONNECT, open_session(server, &mut input)).await??;
    let (mut reader, mut writer) = socket.split();
    let (mut batch, mut waiting, mut xid) = (Vec::new(), VecDeque::new(), 0);
    loop {
        input.reserve(READ_BYTES);
        tokio::select! {
            biased;
            count = calls.recv_many(&mut batch, usize::MAX) => {
                if count == 0 {
                    return Ok(());
                }
                for call in batch.drain(..) {
                    // Negative ids are reserved.
                    xid = xid % i32::MAX + 1;
                    call.request.write(xid, &mut output);
                    waiting.push_back((xid, call.reply));
                }
            }
            written = writer.write_buf(&mut output), if !output.is_empty() => ensure!(written? > 0, CLOSED),
            read = reader.read_buf(&mut input) => {
                ensure!(read? > 0, CLOSED);
                while let Some(frame) = wire::frame(&mut input) {
                    let (xid, reply) = waiting.pop_front().context("a reply came without a request")?;
                    // Its client may have timed out.
                    let _ = reply.send(wire::reply(frame, xid));
                }
            }
        }
    }
}

const CLOSED: &str = "the connection was closed";
const CONNECT: Duration = Duration::from_secs(5);
const RECONNECT_AFTER: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 16 << 10;
