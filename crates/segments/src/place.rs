//! [`Place`], the handle for reading one record.
//!
//! A handle holds what it needs: the record itself, or the open file. So it can be read by any thread, at any time
//! after, even if the record was removed or its segment rewritten meanwhile.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate_wal::DiskFile;
use quorate_wal::disk_error::{DiskContext, DiskError, Operation};

use crate::dictionary::Dictionary;
use crate::directory::Claim;
use crate::error::{Damage, ReadError};
use crate::layout::{RECORD_HEADER, corrected_record, decode_record};
use crate::packing::UnpackError;
use crate::position::Position;
use crate::repair::Repairer;
use crate::table::Entry;

/// An open segment file, with what is needed to read its records.
pub(crate) struct SegmentFile {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    /// `None` if the file is lost: it is missing, or not the one that was written.
    pub(crate) file: Option<Arc<dyn DiskFile>>,
    pub(crate) dictionary: Arc<Dictionary>,
    pub(crate) repairer: Arc<Repairer>,
    /// True if a record with one flipped bit is corrected: see [`crate::Segments::salvage`].
    pub(crate) is_last_copy: bool,
    /// Dropped after `file`, so that the background frees the room, and never a reader who closes the file.
    pub(crate) claim: Arc<Claim>,
}

impl SegmentFile {
    pub(crate) fn is_lost(&self) -> bool {
        self.file.is_none()
    }

    /// Reads bytes that one or several records take.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; length];
        let Some(file) = &self.file else { return Ok(bytes) };
        let read = file
            .read_at(offset, &mut bytes)
            .while_trying(Operation::Read, &self.path)?;
        // A file that was cut is damaged: what is missing stays zero, which is no record.
        bytes[read..].fill(0);
        Ok(bytes)
    }

    /// Checks and unpacks a record that was read from `offset`.
    pub(crate) fn unpack(&self, position: Position, offset: u64, record: &[u8]) -> Result<Bytes, ReadError> {
        let damaged = || ReadError::Damaged(self.damage(position, offset));
        let mut corrected = None;
        let header = decode_record(position, record).or_else(|| {
            self.is_last_copy.then_some(())?;
            decode_record(position, corrected.insert(corrected_record(record)?))
        });
        let (header, record) = (
            header.ok_or_else(damaged)?,
            corrected.as_deref().unwrap_or(record),
        );
        let body = &record[RECORD_HEADER..];
        let unpacked = self
            .dictionary
            .unpacker
            .unpack(header.packing, body, header.length as usize);
        unpacked.map_err(|error| match error {
            UnpackError::Damaged => damaged(),
            UnpackError::NotSupported => ReadError::NotSupported {
                file: self.path.clone(),
            },
        })
    }

    pub(crate) fn damage(&self, position: Position, offset: u64) -> Damage {
        Damage {
            file: self.path.clone(),
            offset,
            position,
        }
    }
}

/// A handle for reading one record. It is cheap to clone, and remains readable even if the record is removed, its
/// segment is rewritten or the engine stops.
#[derive(Clone)]
pub struct Place {
    position: Position,
    location: Location,
}

#[derive(Clone)]
enum Location {
    Memory(Bytes),
    File {
        segment: Arc<SegmentFile>,
        offset: u64,
        length: u32,
    },
}

impl Place {
    pub(crate) fn of_record(position: Position, record: Bytes) -> Place {
        let location = Location::Memory(record);
        Place { position, location }
    }

    pub(crate) fn in_file(segment: Arc<SegmentFile>, entry: Entry) -> Place {
        let location = Location::File {
            segment,
            offset: entry.offset,
            length: entry.length,
        };
        Place {
            position: entry.position,
            location,
        }
    }

    /// Returns the record's position.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the record if it is available in memory, without disk I/O.
    pub fn in_memory(&self) -> Option<&Bytes> {
        match &self.location {
            Location::Memory(record) => Some(record),
            Location::File { .. } => None,
        }
    }

    /// Hints to the operating system to prefetch the record. To read many records efficiently, call this method on
    /// all of them before reading the first.
    pub fn will_need(&self) {
        self.will_need_bytes(self.stored_length());
    }

    /// Has the disk fetch this many bytes from the beginning of the record on.
    fn will_need_bytes(&self, length: usize) {
        if let Location::File { segment, offset, .. } = &self.location
            && let Some(file) = &segment.file
        {
            file.will_need(*offset, length as u64);
        }
    }

    /// Reads the record and verifies its checksum. If the record is corrupt, this method blocks while
    /// [`Owner::fetch`](crate::Owner::fetch) requests a copy from other members.
    pub fn read(&self) -> Result<Bytes, ReadError> {
        self.read_here().or_else(|error| match &self.location {
            Location::File { segment, offset, .. } if !matches!(error, ReadError::NotSupported { .. }) => {
                segment
                    .repairer
                    .recover(&segment.damage(self.position, *offset))
                    .ok_or(error)
            }
            Location::File { .. } | Location::Memory(_) => Err(error),
        })
    }

    /// As [`Place::read`], without any repair.
    pub(crate) fn read_here(&self) -> Result<Bytes, ReadError> {
        match &self.location {
            Location::Memory(record) => Ok(record.clone()),
            Location::File {
                segment,
                offset,
                length,
            } => {
                let record = segment.read(*offset, *length as usize)?;
                segment.unpack(self.position, *offset, &record)
            }
        }
    }

    /// The bytes that the record takes in its file, or in memory.
    pub(crate) fn stored_length(&self) -> usize {
        match &self.location {
            Location::Memory(record) => record.len(),
            Location::File { length, .. } => *length as usize,
        }
    }

    /// True if both records are in a file, the other one right after this one.
    fn touches(&self, next: &Place) -> bool {
        match (&self.location, &next.location) {
            (
                Location::File {
                    segment,
                    offset,
                    length,
                },
                Location::File {
                    segment: next_segment,
                    offset: next_offset,
                    ..
                },
            ) => Arc::ptr_eq(segment, next_segment) && offset + u64::from(*length) == *next_offset,
            (Location::Memory(_), _) | (_, Location::Memory(_)) => false,
        }
    }
}

/// Reads records from arbitrary locations and returns them in the order of `handles`. As soon as one record is not
/// in the page cache, the remaining ones are prefetched in file order, so that the disk can read them concurrently.
///
/// Records are decompressed lazily as the iterator advances.
pub fn read_scattered(handles: &[Place]) -> impl Iterator<Item = (Position, Result<Bytes, ReadError>)> {
    let mut reading = Reading::of(handles.to_vec());
    // A single one is read at once anyway.
    reading.prefetches_on_miss = reading.runs.len() > 1;
    reading
}

/// Many records that are being read, in any order. Those that lie side by side are read at once.
pub(crate) struct Reading {
    /// The handles that are left, each with the number of its run and its offset in that.
    handles: std::vec::IntoIter<(Place, usize, usize)>,
    runs: Vec<Run>,
    /// True until the first cache miss. Hints for cached records would double the number of system calls.
    prefetches_on_miss: bool,
}

/// Records that lie side by side.
struct Run {
    first: Place,
    length: usize,
    /// Their stored bytes, once they were read. `Some(None)` if that has failed.
    bytes: Option<Option<Vec<u8>>>,
    /// The number of its records that have not been returned yet.
    remaining: usize,
}

impl Reading {
    pub(crate) fn of(handles: Vec<Place>) -> Reading {
        // The order of positions is that of the files.
        let mut order = Vec::from_iter(0..handles.len());
        order.sort_unstable_by_key(|at| handles[*at].position);
        let mut located = Vec::from_iter(handles.into_iter().map(|handle| (handle, 0, 0)));
        let mut runs: Vec<Run> = Vec::new();
        let mut before: Option<usize> = None;
        for at in order {
            let handle = &located[at].0;
            if !before
                .replace(at)
                .is_some_and(|before| located[before].0.touches(handle))
            {
                runs.push(Run {
                    first: handle.clone(),
                    length: 0,
                    bytes: None,
                    remaining: 0,
                });
            }
            let run = runs.len() - 1;
            let length = handle.stored_length();
            (located[at].1, located[at].2) = (run, runs[run].length);
            runs[run].length += length;
            runs[run].remaining += 1;
        }
        Reading {
            handles: located.into_iter(),
            runs,
            prefetches_on_miss: false,
        }
    }

    fn prefetch_remaining(&mut self) {
        self.prefetches_on_miss = false;
        for run in self.runs.iter().filter(|run| run.remaining > 0) {
            run.first.will_need_bytes(run.length);
        }
    }
}

impl Iterator for Reading {
    type Item = (Position, Result<Bytes, ReadError>);

    fn next(&mut self) -> Option<Self::Item> {
        let (handle, run, start) = self.handles.next()?;
        if self.prefetches_on_miss && !self.runs[run].load_from_cache() {
            self.prefetch_remaining();
        }
        let record = match (&handle.location, self.runs[run].bytes()) {
            (Location::File { segment, offset, .. }, Some(bytes)) => segment
                .unpack(
                    handle.position,
                    *offset,
                    &bytes[start..start + handle.stored_length()],
                )
                .or_else(|_| handle.read()),
            // Alone, or after an error, which may be that of another record.
            (Location::File { .. } | Location::Memory(_), _) => handle.read(),
        };
        self.runs[run].finish_record();
        Some((handle.position, record))
    }
}

impl Run {
    /// Loads the stored bytes from the page cache. Returns false if reading the records would wait for the disk.
    fn load_from_cache(&mut self) -> bool {
        if self.bytes.is_none()
            && let Location::File { segment, offset, .. } = &self.first.location
            && let Some(file) = &segment.file
        {
            let mut bytes = vec![0; self.length];
            if !file.read_cached(*offset, &mut bytes) {
                return false;
            }
            self.bytes = Some(Some(bytes));
        }
        true
    }

    /// Frees the stored bytes after the last record.
    fn finish_record(&mut self) {
        self.remaining -= 1;
        if self.remaining == 0 {
            self.bytes = None;
        }
    }

    /// The stored bytes, if they were cached, or if there are several records and the disk can read them.
    fn bytes(&mut self) -> Option<&[u8]> {
        let read = || match &self.first.location {
            Location::File {
                segment,
                offset,
                length,
            } if self.length > *length as usize => segment.read(*offset, self.length).ok(),
            Location::File { .. } | Location::Memory(_) => None,
        };
        self.bytes.get_or_insert_with(read).as_deref()
    }
}
