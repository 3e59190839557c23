//! Lists of segments: what a snapshot stores to find its records again.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_wal::numbers::{get_u32, get_u64, put_u32, put_u64};

use crate::dead::DeadSet;
use crate::directory::MAX_NUMBER;
use crate::error::ListError;
use crate::layout::{
    BadHeader, HEADER, LIST_MAGIC, MAX_SEGMENT, RECORD_HEADER, VERSION, check_header, finish_header,
};
use crate::position::Position;
use crate::positions::{self, Positions};
use crate::state::Seal;

/// A manifest of the storage engine's contents at one position: the segment files, their checksums, and the records
/// that have been removed from them. All referenced data is durable before the list is returned.
///
/// Store the output of [`SegmentList::encode`], usually in a snapshot. To reopen the engine, pass the decoded list
/// to [`crate::Segments::open`].
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("list {number} through {through}, {} segments", segments.len())]
pub struct SegmentList {
    pub(crate) number: u64,
    pub(crate) through: Position,
    pub(crate) segments: Vec<ListedSegment>,
}

/// A segment in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub(crate) number: u64,
    /// The length of its file.
    pub(crate) length: u64,
    /// The checksum of its trailer.
    pub(crate) crc: u32,
    pub(crate) dead: Arc<DeadSet>,
    /// The positions of all its records, removed or not.
    pub(crate) positions: Positions,
}

impl ListedSegment {
    pub(crate) fn seal(&self) -> Seal {
        Seal {
            length: self.length,
            crc: self.crc,
        }
    }
}

/// The positions of a list's living records, in order.
#[derive(Clone)]
pub(crate) struct Living {
    segments: Arc<[ListedSegment]>,
    /// The number of segments that were begun.
    begun: usize,
    positions: std::iter::Enumerate<positions::Iter>,
}

impl Iterator for Living {
    type Item = Position;

    fn next(&mut self) -> Option<Position> {
        loop {
            let alive = self
                .positions
                .find(|(number, _)| !self.segments[self.begun - 1].dead.contains(*number));
            if let Some((_, position)) = alive {
                return Some(position);
            }
            self.positions = self.segments.get(self.begun)?.positions.iter().enumerate();
            self.begun += 1;
        }
    }
}

impl SegmentList {
    /// Returns the list's sequence number, which is greater than that of every list retained when this list was
    /// created. The number of a list that was not retained may be reused after a restart.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the last position covered by the list. After opening the list, the application must add any later
    /// records again.
    pub fn through(&self) -> Position {
        self.through
    }

    /// Returns the number of segment files in the list.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Returns the total size of the files in the list, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.length).sum()
    }

    /// Serializes the list, with a trailing checksum.
    pub fn encode(&self) -> Vec<u8> {
        let mut header = [0; HEADER];
        put_u32(
            &mut header,
            12,
            u32::try_from(self.segments.len()).expect("files are far fewer"),
        );
        put_u64(&mut header, 16, self.number);
        put_u64(&mut header, 24, self.through.main);
        put_u32(&mut header, 32, self.through.sub);
        finish_header(&mut header, LIST_MAGIC);
        let mut bytes = header.to_vec();
        for segment in &self.segments {
            let dead = segment.dead.as_bytes();
            let mut entry = [0; SEGMENT];
            put_u64(&mut entry, 0, segment.number);
            put_u64(&mut entry, 8, segment.length);
            put_u32(&mut entry, 16, segment.crc);
            put_u32(
                &mut entry,
                20,
                u32::try_from(dead.len()).expect("a bit for each of 2^32 records"),
            );
            let positions = &segment.positions.bytes;
            put_u32(
                &mut entry,
                24,
                u32::try_from(positions.len()).expect("they are shorter than their segment"),
            );
            bytes.extend_from_slice(&entry);
            bytes.extend_from_slice(dead);
            bytes.extend_from_slice(positions);
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Deserializes a list produced by [`SegmentList::encode`].
    pub fn decode(bytes: &[u8]) -> Result<SegmentList, ListError> {
        let damaged = ListError::Damaged;
        let (header, _) = bytes
            .split_first_chunk::<HEADER>()
            .ok_or(damaged("the data is truncated"))?;
        check_header(header, LIST_MAGIC).map_err(|error| match error {
            BadHeader::Damaged(what) => damaged(what),
            BadHeader::Newer(found) => ListError::NewerVersion {
                found,
                supported: VERSION,
            },
        })?;
        let (content, crc) = bytes
            .split_last_chunk::<4>()
            .ok_or(damaged("the data is truncated"))?;
        if u32::from_le_bytes(*crc) != crc32c::crc32c(content) {
            return Err(damaged("checksum mismatch"));
        }
        // In a made-up list of 64 to 67 bytes, the last checksum is a part of the header.
        let mut rest = content.get(HEADER..).ok_or(damaged("the data is truncated"))?;
        // Without a capacity, because the count may be made up.
        let mut segments = Vec::new();
        for _ in 0..get_u32(header, 12) {
            let (segment, after) = decode_segment(rest).ok_or(damaged("invalid segment entry"))?;
            segments.push(segment);
            rest = after;
        }
        let list = SegmentList {
            number: get_u64(header, 16),
            through: Position::new(get_u64(header, 24), get_u32(header, 32)),
            segments,
        };
        if !list.is_possible() {
            return Err(damaged("invalid or inconsistent field values"));
        }
        rest.is_empty()
            .then_some(list)
            .ok_or(damaged("unexpected trailing data"))
    }

    fn is_possible(&self) -> bool {
        let numbers: BTreeSet<u64> = self.segments.iter().map(|segment| segment.number).collect();
        // New numbers are counted on from these, and must not overflow.
        numbers
            .iter()
            .chain([&self.number])
            .all(|number| *number <= MAX_NUMBER)
            && numbers.len() == self.segments.len()
            && self
                .segments
                .is_sorted_by(|a, b| a.positions.last < b.positions.first)
            && self
                .segments
                .last()
                .is_none_or(|last| last.positions.last <= self.through)
    }

    pub(crate) fn living(&self) -> Living {
        Living {
            segments: self.segments.as_slice().into(),
            begun: 0,
            positions: positions::Iter::default().enumerate(),
        }
    }
}

fn decode_segment(bytes: &[u8]) -> Option<(ListedSegment, &[u8])> {
    let (entry, rest) = bytes.split_first_chunk::<SEGMENT>()?;
    let (dead, rest) = rest.split_at_checked(get_u32(entry, 20) as usize)?;
    let (positions, rest) = rest.split_at_checked(get_u32(entry, 24) as usize)?;
    let length = get_u64(entry, 8);
    let segment = ListedSegment {
        number: get_u64(entry, 0),
        length: (length <= MAX_SEGMENT).then_some(length)?,
        crc: get_u32(entry, 16),
        dead: Arc::new(DeadSet::from_bytes(dead)),
        positions: Positions::decode(positions)?,
    };
    let count = segment.positions.count;
    let fits = count as u64 <= length / RECORD_HEADER as u64
        && segment.dead.highest().is_none_or(|number| number < count);
    fits.then_some((segment, rest))
}

/// The bytes of a segment in a list, before its removed records.
const SEGMENT: usize = 28;
