//! Getting the most out of a damaged log: its flipped bits, and all of its records that are whole.
//!
//! Nothing here changes a file.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{Disk, DiskFile, OpenMode, read_exact_at};
use crate::error::OpenError;
use crate::flipped::{Bit, CorrectedDisk, FlippedBit};
use crate::index::{Index, IndexUpdate, Location};
use crate::layout::{
    DATA_START, FOOTER, FRAME_HEADER, FilePosition, Footer, FrameHeader, Kind, RECORD_HEADER, RUN,
    RecordHeader, SECTOR, SEGMENT_HEADER, SegmentHeader, SegmentId, size,
};
use crate::locks::RwLock;
use crate::read_only::{ReadOnlyDisk, StoredLog, read_log};
use crate::reader::Reader;
use crate::record::{LogId, Recovered};
use crate::recovery;
use crate::segment::SegmentDir;

/// The flipped bits that keep the log in `dir` from being whole. There are none if it is whole, if more is wrong
/// with it, or if one is in a record of more than `largest` bytes.
pub fn flipped_bits(disk: &Arc<dyn Disk>, dir: &Path, largest: usize) -> Vec<FlippedBit> {
    let mut bits = Vec::new();
    while bits.len() <= MOST_BITS {
        let corrected = Arc::new(CorrectedDisk::new(Arc::clone(disk), bits.clone()));
        let Ok(dir) = SegmentDir::open(Arc::new(ReadOnlyDisk::new(corrected)), dir, 0, 0) else {
            break;
        };
        let Ok(listing) = dir.list() else { break };
        match recovery::read(&dir, &listing) {
            Ok(_) => return bits,
            Err(OpenError::Damaged { file, offset, .. }) => match suspect(&dir, &file, offset, largest) {
                Some(bit) => bits.push(bit),
                None => break,
            },
            Err(_) => break,
        }
    }
    Vec::new()
}

/// The bit that explains the damage of the part that begins at `offset`.
fn suspect(dir: &SegmentDir, path: &Path, offset: u64, largest: usize) -> Option<FlippedBit> {
    let file = dir.disk.open(path, OpenMode::Read).ok()?;
    let read = |offset, length| {
        let mut bytes = vec![0; length];
        read_exact_at(&*file, offset, &mut bytes).ok().map(|()| bytes)
    };
    let bytes = read(0, SEGMENT_HEADER)?;
    let Some(header) = segment_header(&bytes) else {
        return Some(Bit::by_trial(&bytes, |bytes| segment_header(bytes).is_some())?.in_file(path, 0));
    };
    let position_at = |offset| FilePosition {
        wal_id: header.wal_id,
        segment: header.segment,
        offset,
    };
    let here = position_at(offset);
    let in_body = || {
        let start = offset.checked_sub(RECORD_HEADER as u64)?;
        let record = RecordHeader::decode(position_at(start), &read(start, RECORD_HEADER)?)?;
        let length = Some(record.length as usize).filter(|length| *length <= largest)?;
        Bit::of(&read(offset, length)?, record.body_crc)
    };
    let in_runs = || {
        (RUN..=MOST_RUNS * RUN).step_by(RUN).find_map(|length| {
            let footer = Footer::decode(here.plus(length), &read(offset + length as u64, FOOTER)?)?;
            Bit::of(&read(offset, length)?, footer.runs_crc)
        })
    };
    let by_trial = |length, is_whole: &dyn Fn(&[u8]) -> bool| Bit::by_trial(&read(offset, length)?, is_whole);
    let bit = by_trial(FRAME_HEADER, &|bytes| FrameHeader::decode(here, bytes).is_some())
        .or_else(|| {
            by_trial(RECORD_HEADER, &|bytes| {
                RecordHeader::decode(here, bytes).is_some()
            })
        })
        .or_else(|| by_trial(FOOTER, &|bytes| Footer::decode(here, bytes).is_some()))
        .or_else(in_body)
        .or_else(in_runs)?;
    Some(bit.in_file(path, offset))
}

fn segment_header(bytes: &[u8]) -> Option<SegmentHeader> {
    SegmentHeader::decode(bytes.first_chunk()?).ok()
}

/// As [`read_log`], but damage does not end the reading: each record that is whole is taken, wherever it is. Reading
/// an entry that is missing between them fails. `wal_id` is tried if no file names the log.
///
/// # Errors
/// As [`read_log`].
pub fn salvage_log(disk: Arc<dyn Disk>, dir: &Path, wal_id: u128) -> Result<StoredLog, OpenError> {
    let log = read_log(Arc::clone(&disk), dir)?;
    if log.damage.is_none() {
        return Ok(log);
    }
    let dir = SegmentDir::open(Arc::new(ReadOnlyDisk::new(disk)), dir, 0, 0)?;
    let open = |id: SegmentId| Some((id, dir.disk.open(&dir.file_of(id), OpenMode::Read).ok()?));
    let files: Vec<_> = dir.list()?.segments.into_iter().filter_map(open).collect();
    let header = |(_, file): &(_, Arc<dyn DiskFile>)| segment_header(&readable(&**file, 0, SEGMENT_HEADER));
    let wal_id = files
        .iter()
        .find_map(header)
        .map_or(wal_id, |header| header.wal_id);
    let mut index = Index::default();
    for (segment, file) in files {
        let start = FilePosition {
            wal_id,
            segment,
            offset: DATA_START,
        };
        take_records(&*file, start, &mut index);
        index.segments.insert(segment, file);
    }
    Ok(StoredLog {
        recovered: Recovered {
            groups: index.recovered(),
            cut: None,
        },
        reader: Reader::new(Arc::new(RwLock::new(index)), dir.path, wal_id),
        damage: log.damage,
    })
}

/// Finds records by their headers alone, which are valid at one position only.
fn take_records(file: &dyn DiskFile, mut position: FilePosition, index: &mut Index) {
    let end = file.len().unwrap_or(0).min(crate::layout::MAX_SEGMENT);
    while position.offset < end {
        let piece = readable(file, position.offset, PIECE + RECORD_HEADER);
        let mut at = 0;
        while at < PIECE {
            // Most of a preallocated file is blank, and no header begins with a zero.
            if piece[at..].starts_with(&[0; SECTOR]) {
                at += SECTOR;
                continue;
            }
            match RecordHeader::decode(position.plus(at), &piece[at..]) {
                Some(header) if position.offset + at as u64 + u64::from(header.length) < end => {
                    take_record(file, position.plus(at), &header, index);
                    at += RECORD_HEADER + header.length as usize;
                }
                Some(_) | None => at += 1,
            }
        }
        position = position.plus(at);
    }
}

fn take_record(file: &dyn DiskFile, position: FilePosition, header: &RecordHeader, index: &mut Index) {
    let body = || {
        readable(
            file,
            position.offset + RECORD_HEADER as u64,
            header.length as usize,
        )
    };
    let state = (header.kind == Kind::State).then(body);
    if state
        .as_ref()
        .is_some_and(|body| crc32c::crc32c(body) != header.body_crc)
    {
        return;
    }
    let update = IndexUpdate::new(header, position.segment, position.offset, state.map(Bytes::from));
    let Err(gap) = index.apply(update.clone()) else {
        return;
    };
    if gap.index - gap.last.index > MOST_MISSING {
        // The record that began the log anew is lost, so the entries before it mean nothing.
        let reset = IndexUpdate {
            kind: Kind::Reset,
            id: LogId::new(gap.index - 1, header.term),
            ..update.clone()
        };
        let _ = index.apply(reset);
    } else {
        // No record is at the beginning of a file, so reading these entries reports damage.
        let location = Location {
            offset: 0,
            length: 0,
            ..update.location
        };
        for missing in gap.last.index + 1..gap.index {
            let id = LogId::new(missing, gap.last.term);
            let _ = index.apply(IndexUpdate {
                id,
                location,
                ..update.clone()
            });
        }
    }
    // No gap is left before it.
    let _ = index.apply(update);
}

/// Reads `length` bytes. Those that the file lacks, or that the disk cannot read, are zero.
pub fn readable(file: &dyn DiskFile, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    if file.read_at(offset, &mut bytes).is_ok() {
        return bytes;
    }
    let mut at = 0;
    while at < length {
        let start = offset + at as u64;
        let end = length.min(at + SECTOR - size(start % SECTOR as u64));
        if file.read_at(start, &mut bytes[at..end]).is_err() {
            bytes[at..end].fill(0);
        }
        at = end;
    }
    bytes
}

/// Each bit costs another reading of the log, and a disk that flips more is not to be trusted.
const MOST_BITS: usize = 8;
const MOST_RUNS: usize = 4096;
/// More entries than the largest file holds.
const MOST_MISSING: u64 = 1 << 25;
const PIECE: usize = 1 << 16;
