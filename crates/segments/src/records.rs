//! Reading records in order.

use std::sync::Arc;

use bytes::Bytes;
use quorate_wal::locks::Mutex;

use crate::error::ReadError;
use crate::place::Reading;
use crate::position::Position;
use crate::state::State;

/// An iterator over the records from a starting position onward, in position order.
///
/// The iterator can be used from any thread. It looks up records in small batches and decompresses them one at a
/// time, so it does not stall other operations. Records that are added or removed during iteration may or may not
/// be returned. An unreadable record yields an error, and iteration continues with the next record.
pub struct Records {
    state: Arc<Mutex<State>>,
    /// The next position to look up. `None` after the last record.
    next: Option<Position>,
    batch: Reading,
}

impl Records {
    pub(crate) fn new(state: Arc<Mutex<State>>, from: Position) -> Records {
        Records {
            state,
            next: Some(from),
            batch: Reading::of(Vec::new()),
        }
    }
}

impl Iterator for Records {
    type Item = (Position, Result<Bytes, ReadError>);

    fn next(&mut self) -> Option<Self::Item> {
        // A batch before the end can be empty too, if all its records were removed.
        loop {
            // The lock is free here, because reading files may take long.
            if let Some(record) = self.batch.next() {
                return Some(record);
            }
            let (handles, next) = self.state.lock().handles(self.next?, BATCH);
            self.batch = Reading::of(handles);
            self.next = next;
        }
    }
}

/// The bytes that are looked up and read at once.
const BATCH: usize = 256 << 10;
