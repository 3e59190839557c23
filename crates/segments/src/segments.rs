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

/// Size limits for the storage engine. They may be changed each time the engine is opened.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The target size of a segment file, in bytes. A file can exceed this size by the budget of one background
    /// write. Each segment is held as an open file.
    pub segment_bytes: u64,
    /// The size of the in-memory cache of recent records, in bytes. Records that have not yet been written to disk
    /// can make the cache exceed this size.
    pub tail_bytes: usize,
    /// The maximum memory for unwritten records, in bytes. [`Segments::push`] fails if this limit would be
    /// exceeded.
    pub waiting_limit: usize,
    /// The maximum size of a compression dictionary, in bytes. The training sample is 50 times this size.
    pub dictionary_bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options::DEFAULT
    }
}

impl Options {
    /// The default options, for use in `const` contexts.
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
            return Err("segment_bytes must be between 4 KiB and 1 GiB");
        }
        if !(256..=MAX_DICTIONARY).contains(&self.dictionary_bytes) {
            return Err("dictionary_bytes must be between 256 bytes and 1 MiB");
        }
        Ok(())
    }
}

/// A handle for adding, removing and reading records. Clones refer to the same storage engine. Disk writes are
/// performed separately, by [`crate::Background`].
#[derive(Clone, derive_more::Debug)]
#[debug("Segments {{ last: {:?}, .. }}", self.last())]
pub struct Segments {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: Options,
}

/// Record counts, disk usage and memory usage of the storage engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of live (not removed) records in segment files.
    pub live_records: usize,
    /// The on-disk size of live records, in bytes.
    pub live_bytes: u64,
    /// The on-disk size of removed records, in bytes.
    pub dead_bytes: u64,
    /// The total size of all segment files, in bytes, including files referenced only by older segment lists. The
    /// active segment contributes the bytes written so far. A rewritten segment is counted once it replaces the
    /// original.
    pub disk_bytes: u64,
    /// The number of segments.
    pub segments: usize,
    /// The memory used by recent records, in bytes.
    pub tail_bytes: usize,
    /// The portion of `tail_bytes` that has not yet been written to a segment file.
    pub waiting_bytes: usize,
    /// The memory used by the segments' record tables, in bytes.
    pub table_bytes: usize,
    /// The number of known corrupt records that have not yet been repaired.
    pub damaged_records: usize,
    /// The number of records repaired since the directory was opened.
    pub repaired_records: u64,
}

impl Segments {
    /// Appends a record. The record is buffered in memory until the background task writes it to disk.
    ///
    /// # Errors
    ///
    /// - [`SegmentsError::Behind`] if the write buffer is full. Wait and retry.
    /// - [`SegmentsError::OutOfOrder`] if `position` is not greater than the last position.
    /// - [`SegmentsError::TooLarge`] if the record exceeds the size limit.
    /// - [`SegmentsError::Stopped`] if the engine has stopped.
    pub fn push(&self, position: Position, record: Bytes) -> Result<(), SegmentsError> {
        self.push_within(position, &record, self.options.waiting_limit)
    }

    /// Like [`Segments::push`], but blocks in [`Owner::hold_back`](crate::Owner::hold_back) instead of returning
    /// [`SegmentsError::Behind`]. If no owner is set or the disk is full, the record is accepted even though it
    /// exceeds the write buffer limit.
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

    /// Removes a record. Returns `false` if there is no record at `position`. Disk space is reclaimed in the
    /// background.
    pub fn remove(&self, position: Position) -> Result<bool, SegmentsError> {
        let mut state = self.state.lock();
        state.check()?;
        Ok(state.remove(position))
    }

    /// Looks up a record and returns a handle to it, without reading from disk.
    pub fn place(&self, position: Position) -> Result<Option<Place>, SegmentsError> {
        let state = self.state.lock();
        state.check()?;
        Ok(state.handle(position))
    }

    /// Returns an iterator over the records at or after `position`.
    pub fn from(&self, position: Position) -> Result<Records, SegmentsError> {
        self.state.lock().check()?;
        Ok(Records::new(Arc::clone(&self.state), position))
    }

    /// Returns the start of the next batch for a scan whose current batch starts at `position`. A batch ends after
    /// approximately `bytes` of stored data or a thousand records, whichever comes first. Returns `None` if no
    /// records follow the batch.
    pub fn position_after(&self, position: Position, bytes: usize) -> Option<Position> {
        self.state.lock().handles(position, bytes).1
    }

    /// Returns the position of the last record added, even if that record has been removed.
    pub fn last(&self) -> Position {
        self.state.lock().tail.last()
    }

    /// Returns the number of records added since the engine was opened.
    pub fn pushed(&self) -> u64 {
        self.state.lock().pushed
    }

    /// Starts a segment list that captures the current set of records. Call [`crate::Background::list`] to complete
    /// it. Records added or removed after this call do not affect the list.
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

    /// Stops the engine. Later operations fail with an error that includes `why`.
    pub fn stop(&self, why: &dyn std::fmt::Display) {
        self.state.lock().stopped.get_or_insert_with(|| why.to_string());
    }

    /// Cancels the pending segment list, if any. Must not be called while [`crate::Background::list`] is running.
    pub fn abandon_cut(&self) {
        let mut state = self.state.lock();
        if state.cut.take().is_some() {
            state.tail.unlist();
        }
    }

    /// Returns `true` if a corrupt file has been replaced since the last segment list was started. The application
    /// should then create a new list.
    pub fn has_unlisted_repair(&self) -> bool {
        self.state.lock().has_unlisted_repair
    }

    /// Replaces a corrupt record with an intact copy from another member. The copy is served from memory
    /// immediately, and the segment file is rewritten in the background. Returns `false` if no segment contains a
    /// record at `position`.
    ///
    /// `record` is not verified, because the engine stores no checksum of the uncompressed record. Segment lists
    /// completed before the rewrite still reference the corrupt file.
    ///
    /// # Errors
    ///
    /// Returns [`SegmentsError::Behind`] if too many repaired records are waiting for their segments to be
    /// rewritten, or [`SegmentsError::TooLarge`] if the record exceeds the size limit.
    pub fn repair(&self, position: Position, record: Bytes) -> Result<bool, SegmentsError> {
        check_size(&record)?;
        self.directory.repairer.repair(&self.state, position, record)
    }

    /// Returns the first 1,000 known corrupt records, in position order.
    pub fn damages(&self) -> Vec<Damage> {
        self.state.lock().damages(Position::START, 1000)
    }

    /// Returns the current record counts, disk usage and memory usage.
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
