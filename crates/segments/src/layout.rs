//! The bytes of segments: headers, records and trailers.
//!
//! ```text
//! | header 64 | record header 25, body | ... | table | dictionary | trailer 64 |
//! ```
//!
//! - Numbers are little-endian. Checksums are CRC-32C.
//! - All headers have magic bytes, the version and their checksum at the same offsets, and the checksum is verified
//!   first. So damage is never taken for a newer version.
//!
//! `docs/internals/formats/segments.md` lists the fields byte by byte.

use quorate_wal::flipped::Bit;
use quorate_wal::numbers::{get_u32, get_u64, put_u32, put_u64};

use crate::dictionary::Dictionary;
use crate::position::Position;
use crate::table::Table;

/// The format version that this release writes, and the highest that it reads.
pub(crate) const VERSION: u32 = 1;
/// The length of each header.
pub(crate) const HEADER: usize = 64;
/// The length of a segment's trailer.
pub(crate) const TRAILER: usize = 64;
/// The length of a record before its body.
pub(crate) const RECORD_HEADER: usize = 25;
/// The maximum size of a record in bytes, before compression.
pub const MAX_RECORD: usize = 64 << 20;
/// The most bytes of a record in a file. Packing never makes one longer.
pub(crate) const MAX_STORED: usize = MAX_RECORD + RECORD_HEADER;
/// The most bytes of a segment.
pub(crate) const MAX_SEGMENT: u64 = u32::MAX as u64;
/// The most bytes of a dictionary.
pub(crate) const MAX_DICTIONARY: usize = 1 << 20;

pub(crate) const SEGMENT_MAGIC: &[u8; 8] = b"QUORSEG\n";
pub(crate) const LIST_MAGIC: &[u8; 8] = b"QUORLST\n";
const TRAILER_MAGIC: &[u8; 8] = b"QUORSGE\n";

/// The reason why bytes do not begin with a header of this format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Damaged(&'static str),
    Newer(u32),
}

/// Fills in magic bytes, version and checksum. The rest of the header is there already.
pub(crate) fn finish_header(header: &mut [u8; HEADER], magic: &[u8; 8]) -> u32 {
    header[..8].copy_from_slice(magic);
    put_u32(header, 8, VERSION);
    let crc = crc32c::crc32c(&header[..HEADER - 4]);
    put_u32(header, HEADER - 4, crc);
    crc
}

/// Checks magic bytes, checksum and version, in this order. Returns the checksum.
pub(crate) fn check_header(header: &[u8; HEADER], magic: &[u8; 8]) -> Result<u32, BadHeader> {
    if &header[..8] != magic {
        return Err(BadHeader::Damaged("invalid magic number"));
    }
    let crc = get_u32(header, HEADER - 4);
    if crc != crc32c::crc32c(&header[..HEADER - 4]) {
        return Err(BadHeader::Damaged("header checksum mismatch"));
    }
    match get_u32(header, 8) {
        VERSION => Ok(crc),
        0 => Err(BadHeader::Damaged("invalid format version 0")),
        newer => Err(BadHeader::Newer(newer)),
    }
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) number: u64,
}

impl SegmentHeader {
    /// Returns the header and its checksum.
    pub(crate) fn encode(&self) -> ([u8; HEADER], u32) {
        let mut buf = [0; HEADER];
        put_u64(&mut buf, 16, self.number);
        let crc = finish_header(&mut buf, SEGMENT_MAGIC);
        (buf, crc)
    }

    pub(crate) fn decode(buf: &[u8; HEADER]) -> Result<(SegmentHeader, u32), BadHeader> {
        let crc = check_header(buf, SEGMENT_MAGIC)?;
        let header = SegmentHeader {
            number: get_u64(buf, 16),
        };
        Ok((header, crc))
    }
}

/// The end of a segment. Its checksum stands for the whole segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) records: u32,
    /// The checksum of the checksums of all records, in order.
    pub(crate) digest: u32,
    pub(crate) table_offset: u64,
    pub(crate) table_length: u32,
    pub(crate) table_crc: u32,
    pub(crate) dictionary_length: u32,
    pub(crate) dictionary_crc: u32,
}

impl Trailer {
    pub(crate) fn of(table: &Table, digest: u32, dictionary: &Dictionary) -> Trailer {
        Trailer {
            records: u32::try_from(table.len()).expect("a segment has less than 2^32 bytes"),
            digest,
            table_offset: table.end(),
            table_length: u32::try_from(table.as_bytes().len()).expect("a segment has less than 2^32 bytes"),
            table_crc: crc32c::crc32c(table.as_bytes()),
            dictionary_length: u32::try_from(dictionary.content.len()).expect("at most MAX_DICTIONARY"),
            dictionary_crc: dictionary.crc,
        }
    }

    /// Returns the trailer and its checksum, which covers the header's.
    pub(crate) fn encode(&self, header_crc: u32) -> ([u8; TRAILER], u32) {
        let mut buf = [0; TRAILER];
        buf[..8].copy_from_slice(TRAILER_MAGIC);
        put_u32(&mut buf, 8, self.records);
        put_u32(&mut buf, 12, self.digest);
        put_u64(&mut buf, 16, self.table_offset);
        put_u32(&mut buf, 24, self.table_length);
        put_u32(&mut buf, 28, self.table_crc);
        put_u32(&mut buf, 32, self.dictionary_length);
        put_u32(&mut buf, 36, self.dictionary_crc);
        let crc = crc32c::crc32c_append(header_crc, &buf[..TRAILER - 4]);
        put_u32(&mut buf, TRAILER - 4, crc);
        (buf, crc)
    }

    /// Returns `None` if the bytes are not the trailer of the segment with this header.
    pub(crate) fn decode(header_crc: u32, buf: &[u8; TRAILER]) -> Option<(Trailer, u32)> {
        let crc = get_u32(buf, TRAILER - 4);
        let sound =
            &buf[..8] == TRAILER_MAGIC && crc == crc32c::crc32c_append(header_crc, &buf[..TRAILER - 4]);
        let trailer = Trailer {
            records: get_u32(buf, 8),
            digest: get_u32(buf, 12),
            table_offset: get_u64(buf, 16),
            table_length: get_u32(buf, 24),
            table_crc: get_u32(buf, 28),
            dictionary_length: get_u32(buf, 32),
            dictionary_crc: get_u32(buf, 36),
        };
        sound.then_some((trailer, crc))
    }
}

/// The way in which the body of a record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// As it was pushed.
    Plain = 0,
    /// By zstd, without a dictionary.
    Zstd = 1,
    /// By zstd, with the dictionary of the segment.
    Dictionary = 2,
}

impl Packing {
    fn from_byte(byte: u8) -> Option<Packing> {
        [Packing::Plain, Packing::Zstd, Packing::Dictionary]
            .into_iter()
            .find(|packing| *packing as u8 == byte)
    }
}

/// The description of a record's body in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) packing: Packing,
    /// The length of the record as it was pushed.
    pub(crate) length: u32,
}

/// Appends a record to `buf`. `pack` appends its body and says how it is packed. Returns the length of the whole.
pub(crate) fn encode_record(
    position: Position,
    record: &[u8],
    buf: &mut Vec<u8>,
    pack: impl FnOnce(&[u8], &mut Vec<u8>) -> Packing,
) -> u32 {
    let start = buf.len();
    buf.resize(start + RECORD_HEADER, 0);
    let packing = pack(record, buf);
    let stored = &mut buf[start..];
    let length = u32::try_from(stored.len()).expect("at most MAX_STORED");
    put_u32(stored, 4, length);
    put_u64(stored, 8, position.main);
    put_u32(stored, 16, position.sub);
    put_u32(
        stored,
        20,
        u32::try_from(record.len()).expect("at most MAX_RECORD"),
    );
    stored[24] = packing as u8;
    let crc = crc32c::crc32c(&stored[4..]);
    put_u32(stored, 0, crc);
    length
}

/// Appends a record to `buf` without packing it.
pub(crate) fn encode_plain(position: Position, record: &[u8], buf: &mut Vec<u8>) {
    encode_record(position, record, buf, |record, buf| {
        buf.extend_from_slice(record);
        Packing::Plain
    });
}

/// Checks the record with which `bytes` begin, and returns it as it is stored.
pub(crate) fn split_record(bytes: &[u8]) -> Option<(Position, RecordHeader, &[u8])> {
    let (position, stored) = split_unverified_record(bytes)?;
    Some((position, decode_record(position, stored)?, stored))
}

/// Like [`split_record`], but does not verify the checksum.
pub(crate) fn split_unverified_record(bytes: &[u8]) -> Option<(Position, &[u8])> {
    let header = bytes.first_chunk::<RECORD_HEADER>()?;
    let position = Position::new(get_u64(header, 8), get_u32(header, 16));
    let stored = bytes
        .get(..get_u32(header, 4) as usize)
        .filter(|stored| (RECORD_HEADER..=MAX_STORED).contains(&stored.len()))?;
    Some((position, stored))
}

/// Checks a record that should be the one at `position`. Returns `None` if any byte of it has changed.
pub(crate) fn decode_record(position: Position, record: &[u8]) -> Option<RecordHeader> {
    let whole = record.len() >= RECORD_HEADER && get_u32(record, 4) as usize == record.len();
    if !whole || stored_crc(record) != crc32c::crc32c(&record[4..]) {
        return None;
    }
    let stored_position = Position::new(get_u64(record, 8), get_u32(record, 16));
    let header = RecordHeader {
        length: get_u32(record, 20),
        packing: Packing::from_byte(record[24])?,
    };
    // A disk that mixes up its writes can leave a sound record of another position here. The length is
    // bounded because unpacking takes that much memory.
    (stored_position == position && header.length as usize <= MAX_RECORD).then_some(header)
}

/// The record with its one flipped bit corrected, if that is all that is wrong with it.
pub(crate) fn corrected_record(record: &[u8]) -> Option<Vec<u8>> {
    let (stored, rest) = record.split_at_checked(4)?;
    let right = crc32c::crc32c(rest).to_le_bytes();
    let bit = Bit::by_trial(stored, |stored| stored == right)
        .or_else(|| Some(Bit::of(rest, stored_crc(record))?.after(stored.len())))?;
    let mut record = record.to_vec();
    bit.flip(&mut record);
    Some(record)
}

/// The checksum that a record claims to have.
pub(crate) fn stored_crc(record: &[u8]) -> u32 {
    get_u32(record, 0)
}
