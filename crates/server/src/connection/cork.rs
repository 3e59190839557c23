//! A connection that collects small writes, so that many answers leave in one system call and one TLS record.
//!
//! The HTTP/2 library flushes after every body of some hundred bytes. So its flushes are ignored here, and the
//! owner of the [`Cork`] sends the bytes when the library has no more. A write that is larger than the buffer gains
//! nothing from being collected, so it goes directly to the stream once all earlier bytes have been written.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A handle of a connection whose small writes wait for [`Cork::poll_send`]. All handles belong to one task.
pub(super) struct Cork<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    bytes: Vec<u8>,
    /// The number of these bytes that the stream has taken.
    written: usize,
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    pub(super) fn new(stream: S) -> Self {
        let bytes = Vec::new();
        Self(Arc::new(Mutex::new(Buffered {
            stream,
            bytes,
            written: 0,
        })))
    }

    /// Sends everything that was written.
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_drain(context))?;
        // An idle connection keeps little memory.
        if buffered.bytes.capacity() > KEPT_BYTES {
            buffered.bytes = Vec::new();
        }
        Pin::new(&mut buffered.stream).poll_flush(context)
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.bytes[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        self.bytes.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S> Clone for Cork<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Cork<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Cork<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        if buffered.bytes.len() == MAX_BYTES {
            ready!(buffered.poll_drain(context))?;
        }
        let before = buffered.bytes.len();
        for slice in slices {
            let count = slice.len().min(MAX_BYTES - buffered.bytes.len());
            if count > KEPT_BYTES {
                // An empty buffer also means that this call has not accepted any bytes of an earlier slice.
                if slice.len() > MAX_BYTES && buffered.bytes.is_empty() {
                    return Pin::new(&mut buffered.stream).poll_write(context, slice);
                }
                // More large frames usually follow, and growing by steps would copy them.
                let room = MAX_BYTES - buffered.bytes.len();
                buffered.bytes.reserve_exact(room);
            }
            buffered.bytes.extend_from_slice(&slice[..count]);
        }
        Poll::Ready(Ok(buffered.bytes.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}

/// Further writes wait for the client.
const MAX_BYTES: usize = crate::budget::WRITE_BUFFER_BYTES;
const KEPT_BYTES: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn writes_leave_together_when_they_are_sent() {
        let mut cork = Cork::new(Vec::new());
        for word in ["one", "two"] {
            cork.write_all(word.as_bytes()).await.unwrap();
            cork.flush().await.unwrap();
        }
        assert!(cork.0.lock().stream.is_empty());
        poll_fn(|context| cork.poll_send(context)).await.unwrap();
        assert_eq!(cork.0.lock().stream, b"onetwo");
    }

    #[tokio::test]
    async fn a_large_write_bypasses_the_buffer() {
        let mut cork = Cork::new(Vec::new());
        let payload = vec![7; 2 * MAX_BYTES];
        cork.write_all(&payload).await.unwrap();
        let buffered = cork.0.lock();
        assert!(buffered.stream == payload);
        assert_eq!(buffered.bytes.capacity(), 0);
    }

    #[tokio::test]
    async fn a_large_write_does_not_overtake_buffered_bytes() {
        let mut cork = Cork::new(Vec::new());
        let frame: Vec<u8> = (0..251).cycle().take(3 * MAX_BYTES).collect();
        let (header, payload) = frame.split_at(9);
        let slices = [IoSlice::new(header), IoSlice::new(payload)];
        let accepted = cork.write_vectored(&slices).await.unwrap();
        cork.write_all(&frame[accepted..]).await.unwrap();
        assert!(cork.0.lock().stream == frame);
    }

    #[tokio::test]
    async fn a_slow_client_holds_up_the_writer_and_gets_every_byte() {
        let (near, mut far) = duplex(1000);
        let mut cork = Cork::new(near);
        let sent: Vec<u8> = (0..251).cycle().take(3 * MAX_BYTES + 7).collect();
        assert_eq!(cork.write(&sent[..MAX_BYTES]).await.unwrap(), MAX_BYTES);
        assert!(cork.write(&sent[MAX_BYTES..]).now_or_never().is_none());
        let write = async {
            cork.write_all(&sent[MAX_BYTES..]).await?;
            cork.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(write, far.read_to_end(&mut received)).unwrap();
        assert!(received == sent);
    }
}
