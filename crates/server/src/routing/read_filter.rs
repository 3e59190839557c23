//! A wrapper around connections that inspects the bytes from a client before the HTTP library reads them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The connection preface with which an HTTP/2 client begins (RFC 9113, section 3.4).
pub(crate) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A filter for the bytes that arrive on a connection.
pub(crate) trait ReadFilter: Unpin {
    /// Fills `buffer` with filtered bytes from `inner`, and otherwise behaves like [`AsyncRead::poll_read`].
    fn poll_read(
        &mut self,
        inner: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;

    /// Notes the outcome of a write to the connection.
    fn note_written(&mut self, _written: &io::Result<usize>) {}
}

/// A connection whose incoming bytes pass through `reader`. Outgoing bytes are unchanged.
pub(crate) struct FilteredStream<R, S> {
    reader: R,
    inner: S,
}

impl<R, S> FilteredStream<R, S> {
    pub(crate) fn new(reader: R, inner: S) -> FilteredStream<R, S> {
        FilteredStream { reader, inner }
    }
}

impl<R: ReadFilter, S: AsyncRead + Unpin> AsyncRead for FilteredStream<R, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.reader.poll_read(Pin::new(&mut this.inner), context, buffer)
    }
}

impl<R: ReadFilter, S: AsyncWrite + Unpin> AsyncWrite for FilteredStream<R, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write(context, bytes));
        self.reader.note_written(&written);
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write_vectored(context, slices));
        self.reader.note_written(&written);
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
