//! Limits the rate at which queries make an embedded store commit.
//!
//! Each commit serializes the machine's whole in-memory state into the mark, on the thread that applies commands. If
//! that state is large, a commit per batch would slow writes down, so the queries wait and share a later commit.

use std::time::Duration;

use crate::clock::micros;

/// A budget of mark bytes. It may be overdrawn by one commit, so that a mark of any size is eventually committed.
#[derive(Debug, Default)]
pub(super) struct CommitBudget {
    spent: u64,
}

impl CommitBudget {
    /// Charges for a commit with a mark of this size. Returns false if the commit must wait.
    pub(super) fn try_spend(&mut self, mark_bytes: u64) -> bool {
        if mark_bytes <= FREE_MARK_BYTES {
            return true;
        }
        let is_available = self.spent < BURST_BYTES;
        if is_available {
            self.spent += mark_bytes;
        }
        is_available
    }

    pub(super) fn refill(&mut self, passed: Duration) {
        let earned = micros(passed).saturating_mul(BYTES_PER_MICROSECOND);
        self.spent = self.spent.saturating_sub(earned);
    }
}

/// A mark up to this size adds only a few database pages to a commit.
const FREE_MARK_BYTES: u64 = 32 << 10;
const BURST_BYTES: u64 = 1 << 20;
/// 8 MB/s.
const BYTES_PER_MICROSECOND: u64 = 8;
