//! The front of the engine: pushing, finding and removing records.
//!
//! No call here writes a file, and only `append` may be held back. All can come from any thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_wal::locks::Mutex;

use crate::directory::Directory;
use crate::error::{Damage, SegmentsError};
use crate::layout::{HEADER, MAX_DICTIONARY, MAX_RECORD};
use crate::place::Place;
use crate::position::Position;
use crate::records::Records;
use crate::state::State;
use crate::tail::Tail;

/// The sizes of an engine. They can be different at each opening.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size at which a segment is finished, in bytes. The records that are written last, which is the budget of a
    /// step, may exceed it. Each segment is an open file.
    pub segment_bytes: u64,
    /// The memory for the newest records, which are read without a file, in bytes. What waits to be written can take
    /// more.
    pub tail_bytes: usize,
    /// The most memory for records that are not written yet, in bytes. Pushing more is refused.
    pub waiting_limit: usize,
    /// The most bytes of a dictionary. It is trained on fifty times as many.
    pub dictionary_bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options::DEFAULT
    }
}

impl Options {
    /// The default sizes, for use in constants.
    pub const DEFAULT: Options = Options {
        segment_bytes: 32 << 20,
        tail_bytes: 16 << 20,
        waiting_limit: 64 << 20,
        dictionary_bytes: 32 << 10,
    };

    /// The memory of waiting records at which they are written. So a list has little left to write.
    pub(crate) fn write_at(&self) -> usize {
        (self.tail_bytes / 4).min(256 << 10)
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if !(4096..=1 << 30).contains(&self.segment_bytes) {
            return Err("a segment must have between 4 KiB and 1 GiB");
        }
        if !(256..=MAX_DICTIONARY).contains(&self.dictionary_bytes) {
            return Err("a dictionary must have between 256 bytes and 1 MiB");
        }
        Ok(())
    }
}

/// The records, to everybody but the one thread that does the background work. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("Segments {{ last: {:?}, .. }}", self.last())]
pub struct Segments {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: Options,
}

/// The number of records, and the room that they take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The records in segments that were not removed.
    pub live_records: usize,
    /// Their bytes, as they are stored.
    pub live_bytes: u64,
    /// The bytes of removed records, as they are stored.
    pub dead_bytes: u64,
    /// The bytes of all segments, those included that only older lists need. One that is being written counts as far as
    /// it is filled, and a rewritten one when it takes its place.
    pub disk_bytes: u64,
    /// The number of segments.
    pub segments: usize,
    /// The memory of the newest records.
    pub tail_bytes: usize,
    /// The part of `tail_bytes` that is in no segment yet.
    pub waiting_bytes: usize,
    /// The memory of the segments' tables.
    pub table_bytes: usize,
    /// The records that are known to be damaged, and are not repaired yet.
    pub damaged_records: usize,
    /// The records that were repaired since the directory was opened.
    pub repaired_records: u64,
}

impl Segments {
    /// Adds a record after all others. It is kept in memory, and written by the background work.
    ///
    /// # Errors
    ///
    /// [`SegmentsError::Behind`] if too many records wait to be written: the caller has to hold back.
    /// [`SegmentsError::OutOfOrder`], [`SegmentsError::TooLarge`] and [`SegmentsError::Stopped`].
    pub fn push(&self, position: Position, record: Bytes) -> Result<(), SegmentsError> {
        self.push_within(position, &record, self.options.waiting_limit)
    }

    /// As [`Segments::push`], but never [`SegmentsError::Behind`]: [`Owner::hold_back`](crate::Owner::hold_back) makes the
    /// caller wait. Without an owner, or on a full disk, the record is accepted beyond the limit.
    pub fn append(&self, position: Position, record: Bytes) -> Result<(), SegmentsError> {
        let mut limit = self.options.waiting_limit;
        loop {
            match self.push_within(position, &record, limit) {
                Err(SegmentsError::Behind { .. }) if self.hold_back() => {}
                Err(SegmentsError::Behind { .. }) => limit = usize::MAX,
                pushed => return pushed,
            }
        }
    }

    fn hold_back(&self) -> bool {
        let repairer = &self.directory.repairer;
        // Nobody writes the records of a view or of a replaced engine.
        let is_current = repairer
            .current()
            .is_some_and(|current| Arc::ptr_eq(&current, &self.state));
        is_current && repairer.owner().is_some_and(|owner| owner.hold_back())
    }

    fn push_within(&self, position: Position, record: &Bytes, limit: usize) -> Result<(), SegmentsError> {
        check_size(record)?;
        let mut state = self.state.lock();
        state.check()?;
        let last = state.tail.last();
        if position <= last {
            return Err(SegmentsError::OutOfOrder { position, last });
        }
        let waiting = state.tail.waiting_bytes();
        // If nothing waits, any record is taken: one above the limit could never be pushed otherwise.
        if waiting > 0 && waiting + Tail::size_of(record.len()) > limit {
            // The limit can be lower than the amount at which writing begins. Then nothing would ever make
            // room.
            state.behind = true;
            return Err(SegmentsError::Behind { waiting, limit });
        }
        state.tail.push(position, record.clone());
        state.pushed += 1;
        let passed = waiting + 1..=state.tail.waiting_bytes();
        // A writer that lacks samples declines at the first mark.
        let becomes_due =
            passed.contains(&self.options.write_at()) || passed.contains(&self.options.least_samples());
        drop(state);
        if becomes_due && let Some(owner) = self.directory.repairer.owner() {
            owner.wake();
        }
        Ok(())
    }

    /// Removes a record. Returns false if there is none at this position. Its room is freed by the background work.
    pub fn remove(&self, position: Position) -> Result<bool, SegmentsError> {
        let mut state = self.state.lock();
        state.check()?;
        Ok(state.remove(position))
    }

    /// Finds a record. Nothing is read yet.
    pub fn place(&self, position: Position) -> Result<Option<Place>, SegmentsError> {
        let state = self.state.lock();
        state.check()?;
        Ok(state.place(position))
    }

    /// The records at and after a position.
    pub fn from(&self, position: Position) -> Result<Records, SegmentsError> {
        self.state.lock().check()?;
        Ok(Records::new(Arc::clone(&self.state), position))
    }

    /// The position from which to go on after about `bytes` of stored records from `position` on, or after a
    /// thousand records if that comes first. `None` if the records end before.
    pub fn position_after(&self, position: Position, bytes: usize) -> Option<Position> {
        self.state.lock().places(position, bytes).1
    }

    /// The last position that was pushed, even if that record was removed.
    pub fn last(&self) -> Position {
        self.state.lock().tail.last()
    }

    /// The number of records that were pushed since the engine was opened.
    pub fn pushed(&self) -> u64 {
        self.state.lock().pushed
    }

    /// Begins a list of everything that exists at this moment. [`crate::Background::list`] finishes it. What is pushed
    /// or removed meanwhile does not change it.
    pub fn cut(&self) -> Result<(), SegmentsError> {
        let mut state = self.state.lock();
        state.check()?;
        match &state.cut {
            Some(cut) => Err(SegmentsError::ListPending { through: cut.through }),
            None => {
                state.begin_cut();
                Ok(())
            }
        }
    }

    /// Stops the engine: all later calls fail with this reason.
    pub fn stop(&self, why: &dyn std::fmt::Display) {
        self.state.lock().stopped.get_or_insert_with(|| why.to_string());
    }

    /// Gives up the list that was begun, if there is one. [`crate::Background::list`] must not be running.
    pub fn abandon_cut(&self) {
        let mut state = self.state.lock();
        if state.cut.take().is_some() {
            state.tail.unlist();
        }
    }

    /// True if a damaged file was replaced since the last list was begun, so that a new list is due.
    pub fn has_unlisted_repair(&self) -> bool {
        self.state.lock().has_unlisted_repair
    }

    /// Replaces a damaged record by the same record of another member. It is served from memory at once, and its
    /// segment is rewritten. Returns false if there is no such record in a segment.
    ///
    /// The bytes are trusted: no checksum of the unpacked record exists here. Lists that were finished before the
    /// rewriting still name the damaged file.
    ///
    /// # Errors
    ///
    /// [`SegmentsError::Behind`] if too many repaired records wait for the rewriting of their segments, and
    /// [`SegmentsError::TooLarge`].
    pub fn repair(&self, position: Position, record: Bytes) -> Result<bool, SegmentsError> {
        check_size(&record)?;
        self.directory.repairer.repair(&self.state, position, record)
    }

    /// The first thousand records that are known to be damaged, in order of position.
    pub fn damages(&self) -> Vec<Damage> {
        self.state.lock().damages(Position::START, 1000)
    }

    /// The number of records, and the room that they take.
    pub fn usage(&self) -> Usage {
        let state = self.state.lock();
        let mut usage = Usage {
            segments: state.segments.len(),
            tail_bytes: state.tail.bytes(),
            waiting_bytes: state.tail.waiting_bytes(),
            disk_bytes: self.directory.bytes(),
            repaired_records: self.directory.repairer.repaired.load(Ordering::Relaxed),
            ..Usage::default()
        };
        for segment in &state.segments {
            usage.live_records += segment.live_records();
            usage.live_bytes += segment.live_bytes();
            usage.dead_bytes += segment.dead_bytes;
            usage.table_bytes += segment.table.memory() + segment.dead.as_bytes().len();
            usage.disk_bytes += segment.seal.map_or(HEADER as u64 + segment.record_bytes(), |_| 0);
            usage.damaged_records += segment.damaged_records;
        }
        usage
    }
}

fn check_size(record: &Bytes) -> Result<(), SegmentsError> {
    if record.len() > MAX_RECORD {
        return Err(SegmentsError::TooLarge {
            bytes: record.len(),
            limit: MAX_RECORD,
        });
    }
    Ok(())
}
