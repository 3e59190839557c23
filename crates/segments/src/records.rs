//! Reading records in order.

use std::sync::Arc;

use bytes::Bytes;
use quorate_wal::locks::Mutex;

use crate::error::ReadError;
use crate::place::Reading;
use crate::position::Position;
use crate::state::State;

/// The records from a position on, in order, up to the last one.
///
/// It can be used from any thread and holds up nobody: records are looked up a few at a time, and unpacked one by one.
/// One that is pushed or removed meanwhile is seen or not. A record that cannot be read is an error, after which the next
/// ones follow.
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
            let (places, next) = self.state.lock().places(self.next?, BATCH);
            (self.batch, self.next) = (Reading::of(places), next);
        }
    }
}

/// The bytes that are looked up and read at once.
const BATCH: usize = 256 << 10;
