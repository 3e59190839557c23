//! The encoding of a segment: headers, records and footers. The order of writes is decided elsewhere.
//!
//! A segment is a block of [`DATA_START`] bytes with the segment header, then frames. Each append writes one
//! frame. Frames begin and end at the borders of sectors, so that writing one never touches the sectors of
//! another:
//!
//! ```text
//! | frame header 64 | record header 40, body | ... | zeros | run 32 | ... | footer 48 |
//! ^ n * 512                                                                 m * 512  ^
//! ```
//!
//! - Numbers are little-endian. Checksums are CRC-32C.
//! - The checksum of every header and footer also covers the log's random id, the segment's number and the offset
//!   in the file. So the same bytes are invalid at any other position, in another log, or in a later use of a
//!   recycled file.
//! - The identity of each record is stored twice: in its own header, and in the runs at the end of the frame.
//!
//! `docs/internals/formats/wal.md` lists the fields byte by byte.

use crate::numbers::{get_u32, get_u64, put_u32, put_u64};
use crate::record::Record;

/// The format version that this release writes, and the highest that it reads.
pub(crate) const VERSION: u32 = 1;
/// The unit in which a disk writes, as a whole or not at all.
pub(crate) const SECTOR: usize = 512;
/// The offset of the first frame in a segment.
pub(crate) const DATA_START: u64 = 4096;
/// The largest body of a record, in bytes.
pub(crate) const MAX_BODY: u64 = 64 << 20;
pub(crate) const MIN_SEGMENT: u64 = 8 << 10;
/// The index has 32 bits for an offset in a segment.
pub(crate) const MAX_SEGMENT: u64 = 1 << 30;

pub(crate) const SEGMENT_HEADER: usize = 128;
pub(crate) const FRAME_HEADER: usize = 64;
pub(crate) const RECORD_HEADER: usize = 40;
pub(crate) const RUN: usize = 32;
pub(crate) const FOOTER: usize = 48;

const SEGMENT_MAGIC: &[u8; 8] = b"QUORWAL\n";
const FRAME_MAGIC: &[u8; 4] = b"QFRM";
const RECORD_MAGIC: &[u8; 3] = b"QRE";
const FOOTER_MAGIC: &[u8; 4] = b"QEND";

/// The number of a segment. Later segments have higher numbers, and none is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId(pub(crate) u32);

impl SegmentId {
    pub(crate) const FIRST: SegmentId = SegmentId(1);

    /// The next number, or `None` if all have been used.
    pub(crate) fn next(self) -> Option<SegmentId> {
        self.0.checked_add(1).map(SegmentId)
    }
}

/// A position in a log: the log's id, the segment, and the offset in the segment's file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FilePosition {
    pub(crate) wal_id: u128,
    pub(crate) segment: SegmentId,
    pub(crate) offset: u64,
}

impl FilePosition {
    pub(crate) fn plus(self, bytes: usize) -> FilePosition {
        FilePosition {
            offset: self.offset + bytes as u64,
            ..self
        }
    }

    /// The checksum of `bytes` at this position.
    /// `bytes` are a header or a footer, and so at most [`FRAME_HEADER`].
    fn header_crc(self, bytes: &[u8]) -> u32 {
        // One buffer, because starting a checksum costs more than a header's bytes.
        let mut input = [0; 32 + FRAME_HEADER];
        input[..16].copy_from_slice(&self.wal_id.to_le_bytes());
        put_u64(&mut input, 16, u64::from(self.segment.0));
        put_u64(&mut input, 24, self.offset);
        let end = 32 + bytes.len();
        input[32..end].copy_from_slice(bytes);
        crc32c::crc32c(&input[..end])
    }
}

/// The header at the beginning of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) wal_id: u128,
    pub(crate) segment: SegmentId,
    /// The length that the file was given when it was created.
    pub(crate) length: u64,
    /// The number of the segment's first frame. All earlier frames were durable when the header was written.
    pub(crate) first_frame: u64,
    /// The chain value for the first frame, which depends on the whole frame before it.
    pub(crate) chain: u32,
    /// The lowest segment that was needed when the header was written.
    pub(crate) floor: SegmentId,
}

/// The reason why a file does not begin with a segment header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    NotASegment,
    Checksum,
    Newer(u32),
    Nonsense,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER] {
        let mut buf = [0; SEGMENT_HEADER];
        buf[..8].copy_from_slice(SEGMENT_MAGIC);
        put_u32(&mut buf, 8, VERSION);
        buf[16..32].copy_from_slice(&self.wal_id.to_le_bytes());
        put_u64(&mut buf, 32, u64::from(self.segment.0));
        put_u64(&mut buf, 40, self.length);
        put_u64(&mut buf, 48, self.first_frame);
        put_u32(&mut buf, 56, self.chain);
        put_u64(&mut buf, 64, u64::from(self.floor.0));
        let crc = crc32c::crc32c(&buf[..SEGMENT_HEADER - 4]);
        put_u32(&mut buf, SEGMENT_HEADER - 4, crc);
        buf
    }

    /// Decodes a segment header. The checksum has the same position in every version and is checked first, so that
    /// damage is never taken for a newer version.
    pub(crate) fn decode(buf: &[u8; SEGMENT_HEADER]) -> Result<SegmentHeader, BadHeader> {
        if &buf[..8] != SEGMENT_MAGIC {
            return Err(BadHeader::NotASegment);
        }
        if get_u32(buf, SEGMENT_HEADER - 4) != crc32c::crc32c(&buf[..SEGMENT_HEADER - 4]) {
            return Err(BadHeader::Checksum);
        }
        match get_u32(buf, 8) {
            VERSION => SegmentHeader::decode_fields(buf).ok_or(BadHeader::Nonsense),
            // Versions begin with 1.
            0 => Err(BadHeader::Nonsense),
            newer => Err(BadHeader::Newer(newer)),
        }
    }

    fn decode_fields(buf: &[u8; SEGMENT_HEADER]) -> Option<SegmentHeader> {
        let mut wal_id = [0; 16];
        wal_id.copy_from_slice(&buf[16..32]);
        let header = SegmentHeader {
            wal_id: u128::from_le_bytes(wal_id),
            segment: segment_id(get_u64(buf, 32))?,
            length: get_u64(buf, 40),
            first_frame: get_u64(buf, 48),
            chain: get_u32(buf, 56),
            floor: segment_id(get_u64(buf, 64))?,
        };
        // The checksum excludes damage, not a faulty writer, and later calculations rely on these bounds.
        let sane = (MIN_SEGMENT..=MAX_SEGMENT).contains(&header.length) && header.first_frame > 0;
        sane.then_some(header)
    }
}

/// The header at the beginning of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The length of the whole frame in bytes, a multiple of [`SECTOR`].
    pub(crate) length: u32,
    /// The number of the frame, counted from 1 over all segments.
    pub(crate) frame: u64,
    /// The number of the last frame that was durable before this one was written.
    pub(crate) synced: u64,
    /// The lowest segment that was needed when the frame was written.
    pub(crate) floor: SegmentId,
    pub(crate) records: u32,
    /// The chain value, which depends on the whole frame before this one.
    pub(crate) chain: u32,
    /// The checksum of this header.
    pub(crate) crc: u32,
}

impl FrameHeader {
    /// Encodes the header, and fills in its checksum.
    pub(crate) fn encode(&mut self, position: FilePosition, buf: &mut [u8]) {
        buf[..4].copy_from_slice(FRAME_MAGIC);
        put_u32(buf, 4, self.length);
        put_u64(buf, 8, u64::from(position.segment.0));
        put_u64(buf, 16, position.offset);
        put_u64(buf, 24, self.frame);
        put_u64(buf, 32, self.synced);
        put_u64(buf, 40, u64::from(self.floor.0));
        put_u32(buf, 48, self.records);
        put_u32(buf, 52, self.chain);
        put_u32(buf, 56, 0);
        self.crc = position.header_crc(&buf[..FRAME_HEADER - 4]);
        put_u32(buf, FRAME_HEADER - 4, self.crc);
    }

    /// Decodes a header. Returns `None` if the bytes are not a frame header of this log, segment and offset.
    pub(crate) fn decode(position: FilePosition, buf: &[u8]) -> Option<FrameHeader> {
        let crc = get_u32(buf, FRAME_HEADER - 4);
        if &buf[..4] != FRAME_MAGIC || position.header_crc(&buf[..FRAME_HEADER - 4]) != crc {
            return None;
        }
        Some(FrameHeader {
            length: get_u32(buf, 4),
            frame: get_u64(buf, 24),
            synced: get_u64(buf, 32),
            floor: segment_id(get_u64(buf, 40))?,
            records: get_u32(buf, 48),
            chain: get_u32(buf, 52),
            crc,
        })
    }
}

/// The kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Entry = 1,
    State = 2,
    Reset = 3,
    Compact = 4,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        [Kind::Entry, Kind::State, Kind::Reset, Kind::Compact]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// The identity of a record, with the length and checksum of its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: Kind,
    pub(crate) length: u32,
    pub(crate) group: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) body_crc: u32,
}

impl RecordHeader {
    pub(crate) fn of(record: &Record) -> RecordHeader {
        let (kind, group, index, term) = match *record {
            Record::Entry {
                group, index, term, ..
            } => (Kind::Entry, group, index, term),
            Record::State { group, .. } => (Kind::State, group, 0, 0),
            Record::Reset { group, index, term } => (Kind::Reset, group, index, term),
            Record::Compact { group, index, term } => (Kind::Compact, group, index, term),
        };
        let body = body(record);
        let length = u32::try_from(body.len()).expect("append refuses bodies over MAX_BODY");
        RecordHeader {
            kind,
            length,
            group,
            index,
            term,
            body_crc: crc32c::crc32c(body),
        }
    }

    pub(crate) fn encode(&self, position: FilePosition) -> [u8; RECORD_HEADER] {
        let mut buf = [0; RECORD_HEADER];
        buf[..3].copy_from_slice(RECORD_MAGIC);
        buf[3] = self.kind as u8;
        put_u32(&mut buf, 4, self.length);
        put_u64(&mut buf, 8, self.group);
        put_u64(&mut buf, 16, self.index);
        put_u64(&mut buf, 24, self.term);
        put_u32(&mut buf, 32, self.body_crc);
        let crc = position.header_crc(&buf[..RECORD_HEADER - 4]);
        put_u32(&mut buf, RECORD_HEADER - 4, crc);
        buf
    }

    /// Decodes a header. Returns `None` if the bytes are not a record header of this log, segment and offset.
    pub(crate) fn decode(position: FilePosition, buf: &[u8]) -> Option<RecordHeader> {
        let crc = get_u32(buf, RECORD_HEADER - 4);
        if &buf[..3] != RECORD_MAGIC || position.header_crc(&buf[..RECORD_HEADER - 4]) != crc {
            return None;
        }
        Some(RecordHeader {
            kind: Kind::from_byte(buf[3])?,
            length: get_u32(buf, 4),
            group: get_u64(buf, 8),
            index: get_u64(buf, 16),
            term: get_u64(buf, 24),
            body_crc: get_u32(buf, 32),
        })
    }
}

/// The body of a record, which is empty for `Reset` and `Compact`.
pub(crate) fn body(record: &Record) -> &[u8] {
    match record {
        Record::Entry { body, .. } | Record::State { body, .. } => body,
        Record::Reset { .. } | Record::Compact { .. } => &[],
    }
}

/// The second copy of records' identities. A run stands for `count` entries of one group and term with consecutive
/// indexes, or for one record of another kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) kind: Kind,
    pub(crate) count: u32,
    pub(crate) group: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl Run {
    pub(crate) fn starting(header: &RecordHeader) -> Run {
        let RecordHeader {
            kind,
            group,
            index,
            term,
            ..
        } = *header;
        Run {
            kind,
            count: 1,
            group,
            index,
            term,
        }
    }

    /// Adds a record to this run if it continues it. Returns true if it did.
    pub(crate) fn extend(&mut self, header: &RecordHeader) -> bool {
        let continues = self.kind == Kind::Entry
            && header.kind == Kind::Entry
            && (header.group, header.term) == (self.group, self.term)
            && self.index.checked_add(u64::from(self.count)) == Some(header.index);
        self.count += u32::from(continues);
        continues
    }

    pub(crate) fn encode(&self, buf: &mut [u8]) {
        put_u32(buf, 0, self.kind as u32);
        put_u32(buf, 4, self.count);
        put_u64(buf, 8, self.group);
        put_u64(buf, 16, self.index);
        put_u64(buf, 24, self.term);
    }
}

/// The footer at the end of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Footer {
    /// The same as in the frame's header.
    pub(crate) length: u32,
    /// The same as in the frame's header.
    pub(crate) frame: u64,
    /// The same as in the frame's header.
    pub(crate) synced: u64,
    /// The same as in the frame's header.
    pub(crate) records: u32,
    pub(crate) runs: u32,
    /// The checksum of all record headers together, without their own checksums.
    pub(crate) digest: u32,
    pub(crate) runs_crc: u32,
}

impl Footer {
    pub(crate) fn encode(&self, position: FilePosition, buf: &mut [u8]) {
        buf[..4].copy_from_slice(FOOTER_MAGIC);
        put_u32(buf, 4, self.length);
        put_u64(buf, 8, self.frame);
        put_u64(buf, 16, self.synced);
        put_u32(buf, 24, self.records);
        put_u32(buf, 28, self.runs);
        put_u32(buf, 32, self.digest);
        put_u32(buf, 36, self.runs_crc);
        put_u32(buf, 40, 0);
        let crc = position.header_crc(&buf[..FOOTER - 4]);
        put_u32(buf, FOOTER - 4, crc);
    }

    /// Decodes a footer. Returns `None` if the bytes are not a footer of this log, segment and offset.
    pub(crate) fn decode(position: FilePosition, buf: &[u8]) -> Option<Footer> {
        let crc = get_u32(buf, FOOTER - 4);
        if &buf[..4] != FOOTER_MAGIC || position.header_crc(&buf[..FOOTER - 4]) != crc {
            return None;
        }
        Some(Footer {
            length: get_u32(buf, 4),
            frame: get_u64(buf, 8),
            synced: get_u64(buf, 16),
            records: get_u32(buf, 24),
            runs: get_u32(buf, 28),
            digest: get_u32(buf, 32),
            runs_crc: get_u32(buf, 36),
        })
    }
}

fn segment_id(number: u64) -> Option<SegmentId> {
    u32::try_from(number).ok().map(SegmentId)
}

/// Converts a size to `usize`. All callers have checked that it is at most [`MAX_SEGMENT`].
pub(crate) fn size(value: u64) -> usize {
    usize::try_from(value).expect("sizes are bounded by MAX_SEGMENT")
}
