//! A connection that tells its account what passes it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::budget::Account;

/// A connection whose bytes are counted.
pub(super) struct Metered<S> {
    stream: S,
    account: Arc<Account>,
    /// Over HTTP/1.1, the time from the first byte of a request to the end of its header. The HTTP library's own
    /// deadline would also close idle connections.
    patience: Option<Duration>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> Metered<S> {
    pub(super) fn new(stream: S, account: &Arc<Account>, patience: Option<Duration>) -> Self {
        Self {
            stream,
            account: Arc::clone(account),
            patience,
            deadline: None,
        }
    }

    fn is_overdue(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline.take_if(|_| self.account.is_busy());
        let deadline = self.deadline.as_mut();
        deadline.is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }

    fn sent(&mut self, written: io::Result<usize>) -> Poll<io::Result<usize>> {
        // A response shows that the header was complete.
        self.deadline = None;
        Poll::Ready(written.inspect(|bytes| self.account.note_sent(*bytes)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_overdue(context) {
            let problem = "the client did not complete the header of a request in time";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, problem)));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.account.note_received(buffer.filled().len() - before);
        if let (Some(patience), None) = (self.patience, &self.deadline) {
            self.deadline = Some(Box::pin(tokio::time::sleep(patience)));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
