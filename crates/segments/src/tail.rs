//! The newest records, in memory.
//!
//! - Records are in strictly ascending order of position. The first [`Tail::written`] of them are in segments too, and
//!   stay here only to be read quickly.
//! - Records after [`Tail::floor`] are looked up here alone, and those up to there in segments.
//! - A record that is removed before it was written is never written, unless a pending list needs it.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::position::Position;

/// The memory of a record in the tail besides its bytes, roughly.
const OVERHEAD: usize = 64;

/// The newest records.
pub(crate) struct Tail {
    records: VecDeque<TailRecord>,
    written: usize,
    bytes: usize,
    waiting_bytes: usize,
    floor: Position,
    last: Position,
}

struct TailRecord {
    position: Position,
    content: Content,
}

enum Content {
    Alive(Bytes),
    /// Removed, but a pending list needs it.
    Listed(Bytes),
    Removed,
}

impl Content {
    fn living(&self) -> Option<&Bytes> {
        match self {
            Content::Alive(record) => Some(record),
            Content::Listed(_) | Content::Removed => None,
        }
    }

    fn bytes(&self) -> Option<&Bytes> {
        match self {
            Content::Alive(record) | Content::Listed(record) => Some(record),
            Content::Removed => None,
        }
    }

    /// The memory that it takes. A removed record has its slot until [`Tail::trim`].
    fn size(&self) -> usize {
        Tail::size_of(self.bytes().map_or(0, Bytes::len))
    }
}

/// A record that is to be written.
pub(crate) struct Waiting {
    pub(crate) position: Position,
    pub(crate) record: Bytes,
}

/// Records that were removed while they were being written. Some may not have been written at all.
#[derive(Default)]
pub(crate) struct RemovedMeanwhile {
    /// No pending list has them.
    pub(crate) before_cut: Vec<Position>,
    /// They are in the pending list.
    pub(crate) after_cut: Vec<Position>,
}

impl Tail {
    /// Creates an empty tail for records after `last`.
    pub(crate) fn after(last: Position) -> Tail {
        Tail {
            records: VecDeque::new(),
            written: 0,
            bytes: 0,
            waiting_bytes: 0,
            floor: last,
            last,
        }
    }

    /// The last position that was ever pushed.
    pub(crate) fn last(&self) -> Position {
        self.last
    }

    /// Records after this position are here, or nowhere.
    pub(crate) fn floor(&self) -> Position {
        self.floor
    }

    /// The memory of all records, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory of the records that are not written yet, in bytes.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// The memory that a record of this many bytes would take.
    pub(crate) fn size_of(length: usize) -> usize {
        length + OVERHEAD
    }

    pub(crate) fn push(&mut self, position: Position, record: Bytes) {
        assert!(position > self.last, "{position} does not follow {}", self.last);
        let content = Content::Alive(record);
        self.bytes += content.size();
        self.waiting_bytes += content.size();
        self.last = position;
        self.records.push_back(TailRecord { position, content });
    }

    /// The living record at a position.
    pub(crate) fn get(&self, position: Position) -> Option<&Bytes> {
        self.records[self.find(position)?].content.living()
    }

    /// The records at and after a position, with `None` for removed ones.
    pub(crate) fn from(&self, position: Position) -> impl Iterator<Item = (Position, Option<&Bytes>)> {
        let first = self.records.partition_point(|record| record.position < position);
        self.records
            .range(first..)
            .map(|record| (record.position, record.content.living()))
    }

    /// The beginnings of the newest records: `total` bytes, and at most `each` of one.
    pub(crate) fn samples(&self, total: usize, each: usize) -> Vec<Bytes> {
        let mut bytes = 0;
        let living = self
            .records
            .iter()
            .rev()
            .filter_map(|record| record.content.living());
        let samples = living
            .map(|record| record.slice(..record.len().min(each)))
            .take_while(|sample| {
                bytes += sample.len().max(OVERHEAD);
                bytes <= total
            });
        samples.collect()
    }

    /// Lets go of the removed records that only a pending list needed.
    pub(crate) fn unlist(&mut self) {
        for record in self.records.range_mut(self.written..) {
            if let Content::Listed(bytes) = &record.content {
                self.bytes -= bytes.len();
                self.waiting_bytes -= bytes.len();
                record.content = Content::Removed;
            }
        }
    }

    /// The position of the first record that is not written.
    pub(crate) fn first_waiting(&self) -> Option<Position> {
        self.records.get(self.written).map(|record| record.position)
    }

    /// Removes a record. `listed` is the last position of a pending list. Returns `None` if there
    /// is no such record, and true if it is in a segment too.
    pub(crate) fn remove(&mut self, position: Position, listed: Option<Position>) -> Option<bool> {
        let at = self.find(position)?;
        let written = at < self.written;
        let content = &mut self.records[at].content;
        let Content::Alive(record) = content else {
            return None;
        };
        // A written record is in a segment, from which the list will take it.
        if !written && listed.is_some_and(|through| position <= through) {
            *content = Content::Listed(record.clone());
        } else {
            self.bytes -= record.len();
            self.waiting_bytes -= if written { 0 } else { record.len() };
            *content = Content::Removed;
        }
        Some(written)
    }

    /// The records that wait to be written, up to and including `through`: as many as have `budget` bytes, and at
    /// least one. Returns them with the number of slots that they and removed ones take.
    pub(crate) fn waiting(&self, through: Position, budget: usize) -> (Vec<Waiting>, usize) {
        let mut waiting = Vec::new();
        let mut slots = 0;
        let mut bytes = 0;
        for record in self.records.range(self.written..) {
            if record.position > through || bytes >= budget.max(1) {
                break;
            }
            slots += 1;
            // Removed records count too, so that a long row of them is not walked through under the lock.
            bytes += record.content.size();
            waiting.extend(record.content.bytes().map(|bytes| Waiting {
                position: record.position,
                record: bytes.clone(),
            }));
        }
        (waiting, slots)
    }

    /// Notes that the next `slots` are in a segment. Returns those that were removed since [`Tail::waiting`].
    pub(crate) fn set_written(&mut self, slots: usize) -> RemovedMeanwhile {
        let mut removed = RemovedMeanwhile::default();
        for record in self.records.range_mut(self.written..self.written + slots) {
            self.waiting_bytes -= record.content.size();
            match &record.content {
                Content::Alive(_) => {}
                Content::Listed(bytes) => {
                    removed.after_cut.push(record.position);
                    self.bytes -= bytes.len();
                    record.content = Content::Removed;
                }
                Content::Removed => removed.before_cut.push(record.position),
            }
        }
        self.written += slots;
        removed
    }

    /// Lets go of written records, the oldest first, until the tail has at most `limit` bytes. Returns them, so that
    /// they can be freed without the lock.
    pub(crate) fn trim(&mut self, limit: usize) -> Vec<Bytes> {
        let mut freed = Vec::new();
        // A removed record at the front goes even if there is room, because it is of no use to readers.
        while self.written > 0
            && (self.bytes > limit || self.records.front().is_some_and(|r| r.content.bytes().is_none()))
        {
            let Some(record) = self.records.pop_front() else {
                break;
            };
            self.written -= 1;
            self.bytes -= record.content.size();
            self.floor = record.position;
            if let Content::Alive(bytes) | Content::Listed(bytes) = record.content {
                freed.push(bytes);
            }
        }
        freed
    }

    /// The part of [`crate::invariants::check`] that needs the private fields.
    pub(crate) fn check_counts(&self) {
        let positions = std::iter::once(self.floor).chain(self.records.iter().map(|record| record.position));
        assert!(positions.is_sorted_by(|a, b| a < b), "the tail is out of order");
        let size = |from: usize| {
            self.records
                .range(from..)
                .map(|record| record.content.size())
                .sum::<usize>()
        };
        assert_eq!(
            (size(0), size(self.written)),
            (self.bytes, self.waiting_bytes),
            "the memory of the tail"
        );
    }

    fn find(&self, position: Position) -> Option<usize> {
        // Most revisions have one record. A guess then saves a search that misses the processor's cache at each step.
        let age = usize::try_from(self.last.main.saturating_sub(position.main)).unwrap_or(usize::MAX);
        let guess = self.records.len().checked_sub(1)?.saturating_sub(age);
        if self.records[guess].position == position {
            return Some(guess);
        }
        self.records
            .binary_search_by_key(&position, |record| record.position)
            .ok()
    }
}
