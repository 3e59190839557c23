//! A filter that tells a connection's account what passes the connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Sleep;

use crate::budget::Account;
use crate::routing::read_filter::ReadFilter;

/// Counts the bytes of a connection.
pub(super) struct Metered {
    account: Arc<Account>,
    /// Over HTTP/1.1, the time from the first byte of a request to the end of its header. The HTTP library's own
    /// deadline would also close idle connections.
    timeout: Option<Duration>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Metered {
    pub(super) fn new(account: &Arc<Account>, timeout: Option<Duration>) -> Self {
        Self {
            account: Arc::clone(account),
            timeout,
            deadline: None,
        }
    }

    fn is_overdue(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline.take_if(|_| self.account.is_busy());
        let deadline = self.deadline.as_mut();
        deadline.is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }
}

impl ReadFilter for Metered {
    fn poll_read(
        &mut self,
        inner: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_overdue(context) {
            let problem = "timed out reading request headers from the client";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, problem)));
        }
        let before = buffer.filled().len();
        if self.timeout.is_some() {
            let mut part =
                ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(HTTP1_READ_BYTES)));
            ready!(inner.poll_read(context, &mut part))?;
            let length = part.filled().len();
            buffer.advance(length);
        } else {
            ready!(inner.poll_read(context, buffer))?;
        }
        self.account.note_received(buffer.filled().len() - before);
        if let (Some(timeout), None) = (self.timeout, &self.deadline) {
            self.deadline = Some(Box::pin(tokio::time::sleep(timeout)));
        }
        Poll::Ready(Ok(()))
    }

    fn note_written(&mut self, written: &io::Result<usize>) {
        // A response shows that the header was complete.
        self.deadline = None;
        if let Ok(bytes) = written {
            self.account.note_sent(*bytes);
        }
    }
}

/// The library for HTTP/1.1 doubles its buffer whenever a read fills it, up to 400 KiB that no account knows of.
const HTTP1_READ_BYTES: usize = (16 << 10) - 1;
