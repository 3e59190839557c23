//! Reading records in order.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_wal::locks::Mutex;

use crate::error::ReadError;
use crate::place::Reading;
use crate::position::Position;
use crate::state::State;

/// The records from a position on, in order, up to the last one.
///
/// It can be used from any thread and holds up nobody: records are looked up a few at a time. One that is pushed or
/// removed meanwhile is seen or not. A record that cannot be read is an error, after which the next ones follow.
pub struct Records {
    state: Arc<Mutex<State>>,
    /// The next position to look up. `None` after the last record.
    next: Option<Position>,
    read: VecDeque<(Position, Result<Bytes, ReadError>)>,
}

impl Records {
    pub(crate) fn new(state: Arc<Mutex<State>>, from: Position) -> Records {
        Records {
            state,
            next: Some(from),
            read: VecDeque::new(),
        }
    }
}

impl Iterator for Records {
    type Item = (Position, Result<Bytes, ReadError>);

    fn next(&mut self) -> Option<Self::Item> {
        // A batch before the end can be empty too, if all its records were removed.
        while self.read.is_empty() {
            let (places, next) = self.state.lock().places(self.next?, BATCH);
            self.next = next;
            // The lock is free again here, because reading files may take long.
            let mut bytes = 0;
            for (position, record) in Reading::of(&places) {
                // Few stored bytes can be many unpacked ones, and each error may have waited for other members.
                bytes += record.as_ref().map_or(MAX_UNPACKED, Bytes::len);
                self.read.push_back((position, record));
                if bytes >= MAX_UNPACKED {
                    self.next = position.next();
                    break;
                }
            }
        }
        self.read.pop_front()
    }
}

/// The bytes that are looked up and read at once.
const BATCH: usize = 256 << 10;
/// The bytes of unpacked records at which a batch ends early.
const MAX_UNPACKED: usize = 4 << 20;
