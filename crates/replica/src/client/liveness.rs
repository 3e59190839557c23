//! Distinguishes a member that executes a slow query from one that is frozen or unreachable.
//!
//! Any received bytes count, because a heartbeat can be stuck behind a large answer on a slow link.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, sleep};

/// The time at which a connection last received bytes.
#[derive(Clone)]
pub(super) struct Liveness(Arc<Mutex<Instant>>);

impl Liveness {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Wraps the input of the connection.
    pub(super) fn watch<R: AsyncRead + Unpin>(self, input: R) -> impl AsyncRead + Unpin {
        Watched {
            input,
            liveness: self,
        }
    }

    /// Waits until nothing has been received for `limit`, counted from this call at the earliest.
    pub(super) async fn lost(&self, limit: Duration) {
        let mut remaining = limit;
        while !remaining.is_zero() {
            sleep(remaining).await;
            remaining = limit.saturating_sub(self.0.lock().elapsed());
        }
    }
}

struct Watched<R> {
    input: R,
    liveness: Liveness,
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.input).poll_read(context, buffer));
        *self.liveness.0.lock() = Instant::now();
        Poll::Ready(result)
    }
}
