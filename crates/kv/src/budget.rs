//! The memory of responses that are returned whole. A [`crate::Listing`] needs no such bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::{Error, KeyValue};

/// The memory that one response may still take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseBudget {
    limit: usize,
    spent: usize,
}

impl ResponseBudget {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, spent: 0 }
    }

    pub(crate) fn left(&self) -> usize {
        self.limit.saturating_sub(self.spent)
    }

    /// Spends an amount on the thread that applies commands, unless the response would become long.
    pub(crate) fn spend_at_once(&mut self, bytes: usize) -> Option<()> {
        let is_short = self.is_small(bytes) && self.spent + bytes <= AT_ONCE_BYTES;
        is_short.then(|| self.spend(bytes).ok())?
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.spent = self.spent.saturating_add(bytes);
        match self.spent <= self.limit {
            true => Ok(()),
            false => Err(Error::ResponseTooLarge { limit: self.limit }),
        }
    }

    /// True if this amount needs no [`Reservation`].
    fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.limit / SMALL_PART
    }

    /// As [`Self::spend`]. Large amounts also count in `all`, which holds two of the largest responses.
    pub(crate) fn reserve(
        &mut self,
        bytes: usize,
        all: &Arc<AtomicUsize>,
    ) -> Result<Option<Reservation>, Error> {
        self.spend(bytes)?;
        if self.is_small(bytes) {
            return Ok(None);
        }
        let before = all.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation {
            all: Arc::clone(all),
            bytes,
            key: Bytes::new(),
        };
        match (before + bytes) / 2 <= self.limit {
            true => Ok(Some(reservation)),
            false => Err(Error::TooManyResponses),
        }
    }
}

/// A share of the memory of all responses. It is given back when it is dropped.
pub(crate) struct Reservation {
    all: Arc<AtomicUsize>,
    bytes: usize,
    key: Bytes,
}

impl Reservation {
    /// Makes the share last as long as a key of the response, whichever types the response passes through.
    pub(crate) fn tie_to(mut self, kv: &mut KeyValue) {
        self.key = std::mem::take(&mut kv.key);
        kv.key = Bytes::from_owner(self);
    }
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A response of at most this part of the limit is never refused because of others.
const SMALL_PART: usize = 64;
/// The most bytes of a response that is made at once.
const AT_ONCE_BYTES: usize = 1 << 20;
