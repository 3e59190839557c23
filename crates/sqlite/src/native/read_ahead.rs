//! Decides when to prefetch for a thread that reads a file backward.
//!
//! SQLite's integrity check visits each b-tree from right to left. The operating system reads ahead only forward, so
//! without prefetching, the check would wait for the disk at every page of a database that is larger than memory.

use std::cell::RefCell;
use std::ops::Range;

thread_local! {
    static CURRENT: RefCell<Option<ReadAhead>> = const { RefCell::new(None) };
}

/// Enables prefetching on this thread while `code` runs.
pub(crate) fn with_backward_read_ahead<T>(code: impl FnOnce() -> T) -> T {
    CURRENT.set(Some(ReadAhead::default()));
    let result = code();
    CURRENT.set(None);
    result
}

/// Records a read, and returns the byte range to load into the operating system's cache first.
pub(super) fn before_read(offset: i64) -> Option<Range<i64>> {
    CURRENT.with_borrow_mut(|current| current.as_mut()?.before_read(offset))
}

#[derive(Default)]
struct ReadAhead {
    previous_offset: i64,
    /// The number of consecutive reads that were each just below the previous one.
    run_length: u32,
    prefetched: Range<i64>,
}

impl ReadAhead {
    fn before_read(&mut self, offset: i64) -> Option<Range<i64>> {
        let is_just_below = (1..=MAX_STEP_BYTES).contains(&(self.previous_offset - offset));
        self.previous_offset = offset;
        self.run_length = if is_just_below {
            self.run_length.saturating_add(1)
        } else {
            0
        };
        if self.run_length < MIN_RUN_LENGTH || self.prefetched.contains(&offset) {
            return None;
        }
        self.prefetched = (offset - WINDOW_BYTES).max(0)..offset;
        Some(self.prefetched.clone())
    }
}

/// Allows for the pages of other tables and indexes in between.
const MAX_STEP_BYTES: i64 = 64 << 10;
/// Keeps the scattered pages of a fragmented index from causing useless reads.
const MIN_RUN_LENGTH: u32 = 8;
const WINDOW_BYTES: i64 = 2 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn prefetches(pages: impl Iterator<Item = i64>) -> usize {
        let mut read_ahead = ReadAhead::default();
        pages
            .filter_map(|page| read_ahead.before_read(page * 4096))
            .count()
    }

    #[test]
    fn only_a_backward_scan_prefetches() {
        assert_eq!(prefetches((0..2048).rev()), 4);
        assert_eq!(prefetches(0..2048), 0);
        assert_eq!(prefetches((0..2048).map(|page| page * 769 % 2048)), 0);
    }
}
