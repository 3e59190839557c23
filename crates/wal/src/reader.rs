//! Reading entries from any thread, while the log is being written.
//!
//! - Locations are looked up under a lock. The lock is released before any I/O.
//! - The bytes are checked against the record's checksums and against the index. So group, index, term and body
//!   are those that were appended, or there is an error.
//! - During the read, the entry may have been replaced or its segment recycled. So after an error the locations
//!   are looked up again, and only an error at a location that is still valid is reported.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{DiskFile, read_exact_at};
use crate::error::ReadError;
use crate::index::{Group, Index, Location};
use crate::layout::{FilePosition, Kind, RECORD_HEADER, RecordHeader, SegmentId, size};
use crate::locks::RwLock;
use crate::record::LogId;
use crate::segment::file_name;

/// One entry of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadEntry {
    /// The index.
    pub index: u64,
    /// The term.
    pub term: u64,
    /// The body.
    pub body: Bytes,
}

/// The entries of a group that are in one file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogFile {
    /// The index of the last of them.
    pub last: u64,
    /// The bytes from the first to the end of the last.
    pub bytes: u64,
}

/// Reads the entries of the [`crate::Wal`] that created it. It is cheap to clone, and can be used from any thread.
#[derive(Clone)]
pub struct Reader {
    index: Arc<RwLock<Index>>,
    dir: PathBuf,
    wal_id: u128,
}

impl Reader {
    pub(crate) fn new(index: Arc<RwLock<Index>>, dir: PathBuf, wal_id: u128) -> Reader {
        Reader { index, dir, wal_id }
    }

    /// Returns the entries of `group` from `from` to `to_inclusive`, or to the last one if that comes first,
    /// without gaps. The result has at least one entry, and further ones as long as all bodies together have at
    /// most `max_bytes`.
    ///
    /// Appended entries can be read before they are durable.
    ///
    /// # Errors
    ///
    /// [`ReadError::Compacted`] if `from` is at or before the base; [`ReadError::NotFound`] if it is after the
    /// last entry or after `to_inclusive`; [`ReadError::Damaged`] and [`ReadError::Io`], which name the file.
    pub fn read(
        &self,
        group: u64,
        from: u64,
        to_inclusive: u64,
        max_bytes: u64,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        loop {
            let plan = Plan::make(&self.index.read(), group, from, to_inclusive, max_bytes)?;
            match self.carry_out(group, &plan) {
                // The entry was replaced or its segment recycled during the read, so the error says nothing about
                // damage.
                Err(_) if !plan.holds(&self.index.read(), group) => {}
                done => return done,
            }
        }
    }

    /// The group's base and last entry. Both are zero for a group without records.
    pub fn bounds(&self, group: u64) -> (LogId, LogId) {
        let index = self.index.read();
        index
            .groups
            .get(&group)
            .map_or_else(Default::default, |group| (group.base(), group.last()))
    }

    /// The files before the one that is being written, oldest first, as far as they have entries of `group`. A file
    /// is freed once its last entry is compacted.
    pub fn finished_files(&self, group: u64) -> Vec<LogFile> {
        let index = self.index.read();
        let Some(group) = index.groups.get(&group) else {
            return Vec::new();
        };
        let finished = index.segments.keys().take(index.segments.len().saturating_sub(1));
        let file = |segment: &SegmentId| {
            let (last, first_location, last_location) = group.entries_in(*segment)?;
            let bytes = last_location.end().1 - first_location.start().1;
            Some(LogFile { last, bytes })
        };
        finished.filter_map(file).collect()
    }

    fn carry_out(&self, group: u64, plan: &Plan) -> Result<Vec<ReadEntry>, ReadError> {
        let mut entries = Vec::with_capacity(plan.wanted.len());
        for stretch in plan
            .wanted
            .chunk_by(|a, b| a.location.end() == b.location.start())
        {
            self.read_stretch(group, plan, stretch, &mut entries)?;
        }
        Ok(entries)
    }

    /// Reads records that lie one after the other in a single call.
    fn read_stretch(
        &self,
        group: u64,
        plan: &Plan,
        stretch: &[Wanted],
        entries: &mut Vec<ReadEntry>,
    ) -> Result<(), ReadError> {
        // `chunk_by` never returns an empty stretch.
        let (Some(first), Some(last)) = (stretch.first(), stretch.last()) else {
            return Ok(());
        };
        let (segment, start) = first.location.start();
        let mut bytes = vec![0; size(last.location.end().1 - start)];
        let read = read_exact_at(&*plan.files[&segment], start, &mut bytes);
        read.map_err(|source| ReadError::Io {
            file: self.file_of(segment),
            source,
        })?;
        // The bodies are views of this memory, not copies.
        let mut rest = Bytes::from(bytes);
        for wanted in stretch {
            let record = rest.split_to(RECORD_HEADER + size(u64::from(wanted.location.length)));
            let entry = wanted.open(self.wal_id, group, record);
            entries.push(entry.ok_or_else(|| ReadError::Damaged {
                file: self.file_of(segment),
                offset: u64::from(wanted.location.offset),
            })?);
        }
        Ok(())
    }

    fn file_of(&self, segment: SegmentId) -> PathBuf {
        self.dir.join(file_name(segment))
    }
}

impl Location {
    fn start(&self) -> (SegmentId, u64) {
        (self.segment, u64::from(self.offset))
    }

    fn end(&self) -> (SegmentId, u64) {
        (
            self.segment,
            u64::from(self.offset) + RECORD_HEADER as u64 + u64::from(self.length),
        )
    }
}

/// An entry to read, with its location when the index was consulted.
#[derive(Clone, Copy)]
struct Wanted {
    id: LogId,
    location: Location,
}

impl Wanted {
    /// Decodes and checks the record. Returns `None` if it is not this entry.
    fn open(&self, wal_id: u128, group: u64, record: Bytes) -> Option<ReadEntry> {
        let (segment, offset) = self.location.start();
        let header = RecordHeader::decode(
            FilePosition {
                wal_id,
                segment,
                offset,
            },
            &record[..RECORD_HEADER],
        )?;
        let LogId { index, term } = self.id;
        let Location { length, body_crc, .. } = self.location;
        let expected = RecordHeader {
            kind: Kind::Entry,
            length,
            group,
            index,
            term,
            body_crc,
        };
        let body = record.slice(RECORD_HEADER..);
        let sound = header == expected && crc32c::crc32c(&body) == body_crc;
        sound.then_some(ReadEntry { index, term, body })
    }
}

/// The entries to read, with the files that hold them.
struct Plan {
    wanted: Vec<Wanted>,
    files: BTreeMap<SegmentId, Arc<dyn DiskFile>>,
}

impl Plan {
    fn make(index: &Index, group: u64, from: u64, to: u64, max_bytes: u64) -> Result<Plan, ReadError> {
        // A group without records is an empty log, not an error of its own.
        let nothing = Group::default();
        let group = index.groups.get(&group).unwrap_or(&nothing);
        if from <= group.base().index {
            return Err(ReadError::Compacted { base: group.base() });
        }
        let mut plan = Plan {
            wanted: Vec::new(),
            files: BTreeMap::new(),
        };
        let mut bytes = 0;
        for at in from..=to {
            let Some((term, location)) = group.entry(at) else {
                break;
            };
            bytes += u64::from(location.length);
            // The first entry is returned whatever its size, or nobody could read past it.
            if bytes > max_bytes && !plan.wanted.is_empty() {
                break;
            }
            plan.wanted.push(Wanted {
                id: LogId::new(at, term),
                location,
            });
            plan.files
                .entry(location.segment)
                .or_insert_with(|| index.segments[&location.segment].clone());
        }
        if plan.wanted.is_empty() {
            return Err(ReadError::NotFound {
                index: from,
                last: group.last(),
            });
        }
        Ok(plan)
    }

    /// True if every entry is still at the same location.
    fn holds(&self, index: &Index, group: u64) -> bool {
        let Some(group) = index.groups.get(&group) else {
            return false;
        };
        self.wanted
            .iter()
            .all(|wanted| group.entry(wanted.id.index) == Some((wanted.id.term, wanted.location)))
    }
}
