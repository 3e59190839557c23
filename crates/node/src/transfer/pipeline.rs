//! Tracks the requests that a sender answers before they arrive (docs/internals/adr/0043-transfers.md).
//!
//! - The receiver takes each answer as the answer to its latest request. The answers on a stream must therefore be
//!   exactly those that it would get one round trip at a time, and in the same order.
//! - A request that was answered in advance only acknowledges the preceding answer.
//! - At most [`MAX_ANSWERS_AHEAD`] requests are outstanding. They always fit into the socket buffers, so the receiver
//!   does not block on a write while the sender does.

use std::collections::VecDeque;

use super::TransferError;
use crate::codec::Fetch;

/// The sender's state for one stream of a listed snapshot.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The requests that were answered but have not arrived yet, oldest first.
    answered: VecDeque<Fetch>,
    /// The request that follows the last answer, if it can be predicted.
    predicted: Option<Fetch>,
    /// The total size of all answers.
    sent_bytes: usize,
}

impl Pipeline {
    /// Takes a request from the receiver, and returns it if it still needs an answer.
    pub(super) fn on_request(&mut self, fetch: Fetch) -> Result<Option<Fetch>, TransferError> {
        match self.answered.pop_front() {
            None => Ok(Some(fetch)),
            Some(answered) if answered == fetch => Ok(None),
            Some(_) => Err(TransferError::Unexpected("out-of-sequence fetch")),
        }
    }

    /// Returns a request that the caller must answer in advance, unless the window is full or none is predicted.
    pub(super) fn take_predicted(&mut self) -> Option<Fetch> {
        if self.answered.len() >= MAX_ANSWERS_AHEAD {
            return None;
        }
        let fetch = self.predicted.take()?;
        self.answered.push_back(fetch.clone());
        Some(fetch)
    }

    /// Records an answer of `bytes`, and the request that will follow it.
    pub(super) fn on_answer(&mut self, bytes: usize, predicted: Option<Fetch>) {
        self.sent_bytes = self.sent_bytes.saturating_add(bytes);
        self.predicted = predicted;
    }

    /// The size limit of the next answer. A truncated answer is lost, so each one is small compared with the data that
    /// precedes it. A slow link then makes progress even if its streams keep breaking.
    pub(super) fn budget(&self) -> usize {
        FIRST_ANSWER_BYTES.max(self.sent_bytes / 4)
    }
}

/// With answers of 4 MiB, the window exceeds the usual socket buffers, so TCP limits the throughput.
const MAX_ANSWERS_AHEAD: usize = 15;
const FIRST_ANSWER_BYTES: usize = 256 << 10;
