//! gRPC directly on the `h2` crate: the client's cost bounds every figure that it measures on a shared machine.
//!
//! All frames of one poll of a connection leave in one write. Compression is left out: servers compress only the
//! answers to compressed requests.

use bytes::{Buf, Bytes};
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use http::HeaderMap;
use prost::Message;
use quorate_ctl::endpoint::{Socket, cause};
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufStream, ReadBuf};
use tokio::task::spawn_local;
use tonic::Status;

/// Begins HTTP/2 on a socket. A local task drives the connection until it breaks or is no longer used.
pub(crate) async fn handshake(socket: Box<dyn Socket>) -> Result<SendRequest<Bytes>, Status> {
    let socket = Rc::new(RefCell::new(BufStream::with_capacity(
        BUFFER_BYTES,
        BUFFER_BYTES,
        socket,
    )));
    let (sender, mut connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(4 * WINDOW_BYTES)
        // Requests wait for the server's limit, so that it refuses none.
        .initial_max_send_streams(1)
        // A fan-out is a flood of small frames.
        .data_frame_budget(1 << 30)
        .enable_push(false)
        .handshake(Corked(socket.clone()))
        .await
        .map_err(broken)?;
    spawn_local(poll_fn(move |context| {
        let ended = Pin::new(&mut connection).poll(context);
        match Pin::new(&mut *socket.borrow_mut()).poll_flush(context) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            Poll::Ready(Ok(())) | Poll::Pending => ended.map(drop),
        }
    }));
    Ok(sender)
}

/// A buffered socket that ignores flushes. `h2` flushes after each large DATA frame.
struct Corked(Rc<RefCell<BufStream<Box<dyn Socket>>>>);

impl AsyncRead for Corked {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_shutdown(context)
    }
}

/// A message behind gRPC's prefix.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.push(0);
    bytes.extend(
        u32::try_from(length)
            .expect("keys and values have 64 MiB at most")
            .to_be_bytes(),
    );
    message.encode_raw(&mut bytes);
    bytes.into()
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// The messages of a response.
pub(crate) struct Messages {
    body: RecvStream,
    deframer: Deframer,
}

impl Messages {
    pub(crate) async fn of(response: ResponseFuture) -> Result<Self, Status> {
        let (head, body) = response.await.map_err(broken)?.into_parts();
        if !head.status.is_success() {
            return Err(Status::unavailable(format!("HTTP status {}", head.status)));
        }
        if head.headers.contains_key(&STATUS) {
            check_status(&head.headers)?;
        }
        Ok(Self {
            body,
            deframer: Deframer::default(),
        })
    }

    /// The next message, or `None` if the call has ended without an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.deframer.next()? {
                return Ok(Some(message));
            }
            let Some(chunk) = self.body.data().await else {
                let trailers = self.body.trailers().await.map_err(broken)?;
                return check_status(&trailers.unwrap_or_default()).map(|()| None);
            };
            self.deframer.chunk = chunk.map_err(broken)?;
            self.body
                .flow_control()
                .release_capacity(self.deframer.chunk.len())
                .map_err(broken)?;
        }
    }
}

/// Cuts chunks into messages. Only a message that spans chunks is copied.
#[derive(Default)]
struct Deframer {
    chunk: Bytes,
    /// The length of the next message, once its prefix is read.
    length: Option<usize>,
    partial: Vec<u8>,
}

impl Deframer {
    /// The next message, or `None` if the chunk is used up.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(mut bytes) = self.take(self.length.unwrap_or(PREFIX_BYTES)) {
            if self.length.take().is_some() {
                return Ok(Some(bytes));
            }
            if bytes.get_u8() != 0 {
                return Err(Status::internal("compressed responses are not supported"));
            }
            self.length = Some(bytes.get_u32() as usize);
        }
        Ok(None)
    }

    fn take(&mut self, length: usize) -> Option<Bytes> {
        let part = self
            .chunk
            .split_to((length - self.partial.len()).min(self.chunk.len()));
        if part.len() == length {
            return Some(part);
        }
        // Growing by steps would copy a long message, and hold up the other calls of the thread meanwhile.
        let _ = self.partial.try_reserve_exact(length - self.partial.len());
        self.partial.extend_from_slice(&part);
        (self.partial.len() == length).then(|| std::mem::take(&mut self.partial).into())
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    if headers.get(&STATUS).is_some_and(|code| code == "0") {
        return Ok(());
    }
    Err(Status::from_header_map(headers)
        .unwrap_or_else(|| Status::internal("the response has no gRPC status")))
}

pub(crate) fn broken(error: impl std::error::Error) -> Status {
    Status::unavailable(cause(&error))
}

pub(crate) fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

static STATUS: http::HeaderName = http::HeaderName::from_static("grpc-status");
const PREFIX_BYTES: usize = 5;
const BUFFER_BYTES: usize = 64 << 10;
/// An HTTP/2 window that many small answers never fill.
const WINDOW_BYTES: u32 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn deframe(bytes: &[u8], chunk_size: usize) -> Option<Vec<Bytes>> {
        let (mut deframer, mut messages) = (Deframer::default(), Vec::new());
        for chunk in bytes.chunks(chunk_size) {
            deframer.chunk = Bytes::copy_from_slice(chunk);
            while let Some(message) = deframer.next().ok()? {
                messages.push(message);
            }
        }
        Some(messages)
    }

    #[test]
    fn messages_do_not_depend_on_the_chunks_even_if_they_are_damaged() {
        let texts = ["one", "", "a longer message", ""].map(str::to_owned);
        let bytes: Vec<u8> = texts.iter().flat_map(encode).collect();
        for size in 1..=bytes.len() {
            let messages = deframe(&bytes, size).unwrap().into_iter();
            assert!(
                messages
                    .map(|message| decode::<String>(message).unwrap())
                    .eq(texts.clone())
            );
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(deframe(&damaged, size), deframe(&damaged, bytes.len()));
            }
        }
    }
}
