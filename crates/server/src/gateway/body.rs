//! Reads request bodies, with limits on their size and on the time that the client takes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::BodyDataStream;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use hyper::body::{Body as _, Incoming};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::budget::{Account, Charge};

/// The limits on a request body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimits {
    /// The maximum size of a message in bytes.
    pub(crate) max_bytes: usize,
    /// The time within which each further [`PACE_BYTES`] must arrive.
    pub(crate) timeout: Duration,
}

/// The reason why a body could not be read.
#[derive(Debug)]
pub(crate) enum BodyError {
    /// The body exceeds the size limit.
    TooLong,
    /// Too little arrived within this time.
    Stalled(Duration),
    /// The member has no memory for it or is stopping, or its message is malformed.
    Refused(Status),
    /// The connection broke: the body is malformed or was cut off.
    Broken(axum::Error),
}

impl From<BodyError> for Status {
    /// The status for a stream whose response has already begun.
    fn from(error: BodyError) -> Status {
        match error {
            BodyError::TooLong => Status::out_of_range("quorate: request body is too large"),
            BodyError::Stalled(timeout) => Status::cancelled(stalled(timeout)),
            BodyError::Refused(status) => status,
            BodyError::Broken(error) => {
                Status::invalid_argument(format!("quorate: failed to read the request body: {error}"))
            }
        }
    }
}

pub(super) fn stalled(timeout: Duration) -> String {
    format!("quorate: timed out after {timeout:?} waiting for the rest of the request body")
}

/// The parts of a body. A part that belongs to an unfinished message must arrive within the deadline.
pub(super) struct Pieces {
    pieces: Pin<Box<BodyDataStream>>,
    timeout: Duration,
    deadline: Instant,
    /// The number of bytes received since the deadline was set.
    unpaced: usize,
}

impl Pieces {
    pub(super) fn of(body: Incoming, timeout: Duration) -> Pieces {
        Pieces {
            pieces: Box::pin(axum::body::Body::new(body).into_data_stream()),
            timeout,
            deadline: Instant::now() + timeout,
            unpaced: 0,
        }
    }

    /// Reads the next part of a message that has begun.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, BodyError>> {
        let Ok(piece) = timeout_at(self.deadline, self.pieces.next()).await else {
            return Some(Err(BodyError::Stalled(self.timeout)));
        };
        let piece = piece?.map_err(BodyError::Broken);
        if let Ok(piece) = &piece {
            self.keep_pace(piece.len());
        }
        Some(piece)
    }

    /// Waits without a deadline for the first part of the next message.
    pub(super) async fn next_message(&mut self) -> Option<Result<Bytes, BodyError>> {
        let piece = self.pieces.next().await?;
        self.deadline = Instant::now() + self.timeout;
        self.unpaced = 0;
        Some(piece.map_err(BodyError::Broken))
    }

    /// Reads and discards the rest of the body, up to a limit.
    pub(super) async fn discard(mut self) {
        let mut length = 0_usize;
        while let Some(Ok(piece)) = self.next().await {
            length = length.saturating_add(piece.len());
            if length > MAX_DISCARDED_BYTES {
                return;
            }
        }
    }

    /// Reads all parts. `charge` is for the `announced` bytes, and grows if there are more.
    async fn read(
        &mut self,
        announced: usize,
        max_bytes: usize,
        mut charge: Charge,
    ) -> Result<(Bytes, Charge), BodyError> {
        let mut read = BytesMut::with_capacity(announced);
        charge.set_owed(announced);
        while let Some(piece) = self.next().await {
            read.extend_from_slice(&piece?);
            if read.len() > max_bytes {
                return Err(BodyError::TooLong);
            }
            if read.len() > announced {
                let more = COPIES * read.len() - charge.bytes();
                charge.grow_or_refuse(more).map_err(BodyError::Refused)?;
            }
            charge.set_owed(announced.saturating_sub(read.len()));
        }
        Ok((read.freeze(), charge))
    }

    fn keep_pace(&mut self, bytes: usize) {
        self.unpaced += bytes;
        if self.unpaced >= PACE_BYTES {
            self.unpaced = 0;
            self.deadline = Instant::now() + self.timeout;
        }
    }
}

/// Reads and discards the body of a request that is refused, so that the client sees the response.
pub(crate) async fn discard(body: Incoming, timeout: Duration) {
    Pieces::of(body, timeout).discard().await;
}

/// Reads a body to its end, and returns it with the charge for parsing it. Even if it is refused, the rest is read up
/// to a limit, because many clients read no response before they have sent everything.
pub(crate) async fn read_whole(
    body: Incoming,
    limits: BodyLimits,
    account: &Arc<Account>,
) -> Result<(Bytes, Charge), BodyError> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let reserved = match announced <= limits.max_bytes {
        true => {
            let early_bytes = announced.min(account.budget().stream_window());
            let reserved = Arc::clone(account).reserve_request(COPIES * announced, early_bytes);
            reserved.await.map_err(BodyError::Refused)
        }
        false => Err(BodyError::TooLong),
    };
    let mut pieces = Pieces::of(body, limits.timeout);
    let outcome = async { pieces.read(announced, limits.max_bytes, reserved?).await }.await;
    if let Err(BodyError::TooLong | BodyError::Refused(_)) = outcome {
        pieces.discard().await;
    }
    outcome
}

/// The copies of a request while it is parsed: the text, its strings, and their bytes.
const COPIES: usize = 3;
/// The number of excess bytes to read, so that the client sees the error.
const MAX_DISCARDED_BYTES: usize = 64 << 20;
/// The minimum number of bytes per deadline.
const PACE_BYTES: usize = 64 << 10;
