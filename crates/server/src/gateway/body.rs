//! Reads request bodies, with limits on their size and on the time that the client takes.

use std::pin::Pin;
use std::time::Duration;

use axum::body::BodyDataStream;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The limits on a request body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimits {
    /// The maximum size of a message in bytes.
    pub(crate) max_bytes: usize,
    /// The time within which each further [`PACE_BYTES`] must arrive.
    pub(crate) patience: Duration,
}

/// The reason why a body could not be read.
#[derive(Debug)]
pub(crate) enum BodyError {
    /// The body exceeds the size limit.
    TooLong,
    /// Too little arrived within this time.
    Stalled(Duration),
    /// The connection broke.
    Broken(axum::Error),
}

impl From<BodyError> for Status {
    /// The status for a stream whose response has already begun.
    fn from(error: BodyError) -> Status {
        match error {
            BodyError::TooLong => Status::resource_exhausted("quorate: the request is too long"),
            BodyError::Stalled(patience) => Status::cancelled(stalled(patience)),
            BodyError::Broken(error) => {
                Status::invalid_argument(format!("quorate: the request broke off: {error}"))
            }
        }
    }
}

pub(super) fn stalled(patience: Duration) -> String {
    format!("quorate: the rest of the request did not come within {patience:?}")
}

/// The parts of a body. A part that belongs to an unfinished message must arrive within the deadline.
pub(super) struct Pieces {
    pieces: Pin<Box<BodyDataStream>>,
    patience: Duration,
    deadline: Instant,
    /// The number of bytes received since the deadline was set.
    unpaced: usize,
}

impl Pieces {
    pub(super) fn of(body: Incoming, patience: Duration) -> Pieces {
        Pieces {
            pieces: Box::pin(axum::body::Body::new(body).into_data_stream()),
            patience,
            deadline: Instant::now() + patience,
            unpaced: 0,
        }
    }

    /// Reads the next part of a message that has begun.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, BodyError>> {
        let Ok(piece) = timeout_at(self.deadline, self.pieces.next()).await else {
            return Some(Err(BodyError::Stalled(self.patience)));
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
        self.deadline = Instant::now() + self.patience;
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

    fn keep_pace(&mut self, bytes: usize) {
        self.unpaced += bytes;
        if self.unpaced >= PACE_BYTES {
            self.unpaced = 0;
            self.deadline = Instant::now() + self.patience;
        }
    }
}

/// Reads a body to its end. Even if it is too long, the rest is read up to a limit, because many clients read
/// no response before they have sent everything.
pub(crate) async fn read_whole(body: Incoming, limits: BodyLimits) -> Result<Bytes, BodyError> {
    let mut pieces = Pieces::of(body, limits.patience);
    let mut read = BytesMut::new();
    let mut length = 0_usize;
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        length = length.saturating_add(piece.len());
        if length <= limits.max_bytes {
            read.extend_from_slice(&piece);
        } else if length > limits.max_bytes.saturating_add(MAX_DISCARDED_BYTES) {
            break;
        }
    }
    if length > limits.max_bytes {
        return Err(BodyError::TooLong);
    }
    Ok(read.freeze())
}

/// The number of excess bytes to read, so that the client sees the error.
const MAX_DISCARDED_BYTES: usize = 64 << 20;
/// The minimum number of bytes per deadline.
const PACE_BYTES: usize = 64 << 10;
