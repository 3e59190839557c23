//! Opening a segment whose header, table, dictionary or trailer is damaged, or cannot be read.
//!
//! Each record has its own position, length and checksum, and the list names the positions. So all the rest follows
//! from the records, but for the dictionary. That may have a copy in another segment, or just one flipped bit.
//!
//! - The list has the checksum of the trailer, which stands for the whole file. It proves that the result is the
//!   segment that was written, and not another member's.
//! - No record is unpacked with a dictionary that may be another than its own.

use std::sync::Arc;

use quorate_wal::flipped::Bit;
use quorate_wal::numbers::{get_u32, get_u64};
use quorate_wal::salvage::readable;
use quorate_wal::{DiskFile, OpenMode};

use crate::dictionary::Dictionary;
use crate::directory::Directory;
use crate::layout::{
    BadHeader, HEADER, MAX_DICTIONARY, MAX_STORED, Packing, RECORD_HEADER, SegmentHeader, TRAILER, Trailer,
    decode_record, stored_crc,
};
use crate::list::ListedSegment;
use crate::position::Position;
use crate::state::Segment;
use crate::table::Table;

/// What is known of a rebuilt segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Certainty {
    /// It is the listed one, and each whole record can be read.
    Proven,
    /// Its whole records have the listed positions. Those that need the dictionary may be lost.
    Likely,
}

/// Rebuilds a segment in memory, and marks it to be written anew. `None` if its file is missing or another's.
pub(crate) fn rebuild(directory: &Directory, listed: &ListedSegment) -> Option<(Segment, Certainty)> {
    let (path, seal) = (directory.path_of(listed.number), listed.seal());
    let file = directory.disk.open(&path, OpenMode::Read).ok()?;
    let end = seal.length.checked_sub(TRAILER as u64)?;
    let (_, header_crc) = SegmentHeader {
        number: listed.number,
    }
    .encode();
    let trailer = Trailer::decode(header_crc, readable(&*file, end, TRAILER).first_chunk()?);
    let is_foreign = match SegmentHeader::decode(readable(&*file, 0, HEADER).first_chunk()?) {
        Ok((header, _)) => header.number != listed.number,
        Err(bad) => matches!(bad, BadHeader::Newer(_)),
    };
    if is_foreign || trailer.is_some_and(|(_, crc)| crc != seal.crc) {
        return None;
    }
    let records_end = trailer.map_or(end, |(trailer, _)| trailer.table_offset.min(end));
    // Nothing of a file that was cut is looked for behind its end.
    let found = Scan::of(&*file, listed, records_end.min(file.len().ok()?));

    let stored = |length: usize| readable(&*file, end.saturating_sub(length as u64), length);
    let proven = match trailer {
        Some((trailer, _)) => {
            let content = stored((trailer.dictionary_length as usize).min(MAX_DICTIONARY));
            with_checksum(directory, content, trailer.dictionary_crc)
        }
        None => found.dictionary_length(end).and_then(|length| {
            let fits = |dictionary: &Dictionary| found.trailer(dictionary).encode(header_crc).1 == seal.crc;
            let own = directory.dictionary(&stored(length)).filter(|own| fits(own));
            own.or_else(|| directory.find_dictionary(fits))
        }),
    };
    let certainty = proven.as_ref().map_or(Certainty::Likely, |_| Certainty::Proven);
    let dictionary = proven.or_else(|| directory.find_dictionary(|known| found.names(known)));
    let dictionary = dictionary.unwrap_or_else(|| directory.empty_dictionary());
    let file = directory.claim_file(listed.number, Some(file), dictionary);
    let mut segment = Segment::finished(file, Arc::new(found.table), seal);
    segment.worn = true;
    Some((segment, certainty))
}

/// The dictionary with this checksum, of which `content` is the stored copy.
fn with_checksum(directory: &Directory, mut content: Vec<u8>, crc: u32) -> Option<Arc<Dictionary>> {
    let known = directory.find_dictionary(|known| (known.crc, known.content.len()) == (crc, content.len()));
    known.or_else(|| {
        if crc32c::crc32c(&content) != crc {
            Bit::of(&content, crc)?.flip(&mut content);
        }
        directory.dictionary(&content)
    })
}

/// The records of a file, as they were found without its table.
struct Scan {
    table: Table,
    digest: u32,
    /// A record that is packed with the dictionary: its body, and its length when unpacked.
    packed: Option<(Vec<u8>, usize)>,
}

impl Scan {
    /// Looks for the listed records before `end`. Those that are not whole share the bytes between the others.
    fn of(file: &dyn DiskFile, listed: &ListedSegment, end: u64) -> Scan {
        let positions: Vec<Position> = listed.positions.iter().collect();
        let mut scan = Scan {
            table: Table::new(HEADER as u64),
            digest: 0,
            packed: None,
        };
        let mut window = Window {
            file,
            start: 0,
            bytes: Vec::new(),
        };
        let mut offset = HEADER as u64;
        while scan.table.len() < positions.len() && offset + RECORD_HEADER as u64 <= end {
            let wanted = &positions[scan.table.len()..];
            let header = window.get(offset, RECORD_HEADER);
            let position = Position::new(get_u64(header, 8), get_u32(header, 16));
            let length = get_u32(header, 4) as usize;
            if length <= MAX_STORED
                && offset + length as u64 <= end
                && let Ok(missing) = wanted.binary_search(&position)
                && scan.take(&wanted[..missing], position, offset, window.get(offset, length))
            {
                offset = scan.table.end();
            } else {
                offset += 1;
            }
        }
        for position in &positions[scan.table.len()..] {
            scan.table.push(*position, LEAST_LENGTH);
        }
        scan
    }

    /// Takes a record if it is whole, and if the `missing` ones fit before it.
    fn take(&mut self, missing: &[Position], position: Position, offset: u64, record: &[u8]) -> bool {
        let (gap, count) = (offset - self.table.end(), missing.len() as u64);
        let fits = (count * RECORD_HEADER as u64..=count * MAX_STORED as u64).contains(&gap);
        let Some(header) = decode_record(position, record).filter(|_| fits) else {
            return false;
        };
        for (left, position) in (1..=count).rev().zip(missing) {
            let share = (offset - self.table.end()) / left;
            self.table
                .push(*position, u32::try_from(share).expect("at most MAX_STORED"));
        }
        self.table
            .push(position, u32::try_from(record.len()).expect("at most MAX_STORED"));
        self.digest = crc32c::crc32c_append(self.digest, &stored_crc(record).to_le_bytes());
        if header.packing == Packing::Dictionary && self.packed.is_none() {
            self.packed = Some((record[RECORD_HEADER..].to_vec(), header.length as usize));
        }
        true
    }

    /// The bytes that are left for a dictionary between the table and a trailer at `end`.
    fn dictionary_length(&self, end: u64) -> Option<usize> {
        let left = end.checked_sub(self.table.end() + self.table.as_bytes().len() as u64)?;
        usize::try_from(left).ok().filter(|left| *left <= MAX_DICTIONARY)
    }

    fn trailer(&self, dictionary: &Dictionary) -> Trailer {
        Trailer::of(&self.table, self.digest, dictionary)
    }

    /// True if the records name this dictionary. Those of a trained one carry its id, which zstd compares.
    fn names(&self, dictionary: &Dictionary) -> bool {
        self.packed.as_ref().is_some_and(|(body, length)| {
            let has_id = body
                .get(ZSTD_DESCRIPTOR)
                .is_some_and(|flags| flags & ZSTD_ID_FLAG != 0);
            has_id
                && dictionary
                    .unpacker
                    .unpack(Packing::Dictionary, body, *length)
                    .is_ok()
        })
    }
}

/// Reads a file forwards, in large pieces.
struct Window<'a> {
    file: &'a dyn DiskFile,
    start: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    fn get(&mut self, offset: u64, length: usize) -> &[u8] {
        if offset + length as u64 > self.start + self.bytes.len() as u64 {
            (self.start, self.bytes) = (offset, readable(self.file, offset, length.max(PIECE)));
        }
        let at = usize::try_from(offset - self.start).expect("it is within the bytes");
        &self.bytes[at..at + length]
    }
}

const PIECE: usize = 1 << 20;
#[expect(clippy::cast_possible_truncation, reason = "it is small")]
const LEAST_LENGTH: u32 = RECORD_HEADER as u32;
/// The offset of the flags in a frame of zstd, and those that say that it has a dictionary's id (RFC 8878).
const ZSTD_DESCRIPTOR: usize = 4;
const ZSTD_ID_FLAG: u8 = 0b11;
