//! Collects the changes that the dry run of a migration makes to [`Values`](super::Values). Segments cannot roll back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_segments::MAX_RECORD;

#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// The number of the last value in the segments.
    base: u64,
    insertions: u64,
    /// The most recently inserted values. A migration may rewrite more values than fit in memory.
    recent: BTreeMap<u64, Bytes>,
    recent_bytes: usize,
    removed: BTreeSet<u64>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum OverlayError {
    #[error("a value of {0} bytes exceeds the limit of {MAX_RECORD} bytes")]
    TooLarge(usize),
    #[error("{}", super::REMOVED)]
    Removed,
    #[error(
        "a migration can read back only the last {} MiB of the values that it has inserted; split it into \
         several versions, and deploy them one at a time",
        KEPT_BYTES >> 20
    )]
    NotKept,
}

impl Overlay {
    pub(super) fn after(base: u64) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    /// Returns the number that the segments would give the value.
    pub(super) fn insert(&mut self, value: Bytes) -> Result<u64, OverlayError> {
        if value.len() > MAX_RECORD {
            return Err(OverlayError::TooLarge(value.len()));
        }
        self.insertions += 1;
        let number = self.base + self.insertions;
        self.recent_bytes += value.len();
        self.recent.insert(number, value);
        while self.recent_bytes > KEPT_BYTES
            && let Some((_, oldest)) = self.recent.pop_first()
        {
            self.recent_bytes -= oldest.len();
        }
        Ok(number)
    }

    /// Returns `None` if the value must be read from the segments.
    pub(super) fn get(&self, number: u64) -> Result<Option<&Bytes>, OverlayError> {
        if self.removed.contains(&number) {
            return Err(OverlayError::Removed);
        }
        if number <= self.base {
            return Ok(None);
        }
        self.recent.get(&number).map(Some).ok_or(OverlayError::NotKept)
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.removed.insert(number);
    }
}

const KEPT_BYTES: usize = 128 << 20;
