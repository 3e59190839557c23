//! Reading neighbouring records for the background work.
//!
//! A disk with a few unreadable sectors does not stop the engine. The records on them are reported as damaged, and are
//! [`State::unreadable`] until they are repaired, removed, or read after all. Until then their segment is not rewritten,
//! because the disk may still give them back.

use quorate_wal::disk_error::DiskError;

use crate::background::Background;
use crate::place::SegmentFile;
use crate::state::State;
use crate::table::Entry;

/// The bytes from the first of some records of a file to the end of the last.
pub(crate) struct Stretch {
    offset: u64,
    bytes: Vec<u8>,
}

impl Stretch {
    /// The bytes of a record, as they are stored. Those of an unreadable one are zero, which is no record.
    pub(crate) fn record(&self, entry: &Entry) -> &[u8] {
        let start = index(entry.offset - self.offset);
        &self.bytes[start..start + entry.length as usize]
    }
}

impl Background {
    /// Reads records of a finished segment at once, or one by one if that fails. At least one is given.
    pub(crate) fn read_stretch(&self, file: &SegmentFile, entries: &[Entry]) -> Result<Stretch, DiskError> {
        if let Ok(stretch) = file.read_stretch(entries) {
            return Ok(stretch);
        }
        // One bad sector makes the whole reading fail, although the records around it are fine.
        let (offset, length) = extent(entries);
        let mut bytes = vec![0; length];
        for entry in entries {
            match file.read(entry.offset, entry.length as usize) {
                Ok(record) => {
                    let start = index(entry.offset - offset);
                    bytes[start..start + record.len()].copy_from_slice(&record);
                }
                Err(failure) => {
                    let mut state = self.state.lock();
                    state.note_unreadable(entry);
                    if state.unreadable.len() > MAX_UNREADABLE {
                        return Err(failure);
                    }
                }
            }
        }
        Ok(Stretch { offset, bytes })
    }
}

impl State {
    fn note_unreadable(&mut self, entry: &Entry) {
        if self.needs_stored(entry.position) {
            self.unreadable.insert(entry.position);
            self.note_damage(entry.position);
        }
    }
}

impl SegmentFile {
    /// Reads records at once. At least one is given.
    pub(crate) fn read_stretch(&self, entries: &[Entry]) -> Result<Stretch, DiskError> {
        let (offset, length) = extent(entries);
        self.read(offset, length).map(|bytes| Stretch { offset, bytes })
    }
}

fn extent(entries: &[Entry]) -> (u64, usize) {
    let (first, last) = (entries[0], entries[entries.len() - 1]);
    (
        first.offset,
        index(last.offset + u64::from(last.length) - first.offset),
    )
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("budgets and records are in memory")
}

/// A disk with more unreadable records has failed.
const MAX_UNREADABLE: usize = 10_000;
