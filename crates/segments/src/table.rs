//! The table of a segment: the position, offset and length of each record, in about four bytes a record.
//!
//! The table is a sequence of small numbers, each record described by its difference from the one before. It is the
//! same in memory and in the file. In memory, a [`Mark`] for every [`BLOCK`] records lets a search begin near its
//! end.
//!
//! - Positions are strictly ascending, and records follow each other in the file without a gap.
//! - Only [`Table::push`] and [`Table::decode`] add records, and both check that.

use crate::layout::{MAX_STORED, RECORD_HEADER};
use crate::position::Position;

/// The number of records between two marks. A search decodes at most that many.
const BLOCK: usize = 64;

/// The records of one segment.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    packed: Vec<u8>,
    marks: Vec<Mark>,
    count: usize,
    end: Mark,
}

/// A boundary between two records: everything that decoding has to know to go on from there.
#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The position of the record before.
    before: Position,
    /// The offset of the next record in the file.
    offset: u64,
    /// The offset of the next record's description in the table.
    at: usize,
}

/// One record of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The number of the record in its segment, from 0.
    pub(crate) number: usize,
    pub(crate) position: Position,
    pub(crate) offset: u64,
    /// The length of the record in the file.
    pub(crate) length: u32,
}

impl Table {
    /// Creates an empty table, for records from `offset` on.
    pub(crate) fn new(offset: u64) -> Table {
        Table {
            packed: Vec::new(),
            marks: Vec::new(),
            count: 0,
            end: Mark {
                before: Position::START,
                offset,
                at: 0,
            },
        }
    }

    /// Decodes a table. Returns `None` if the bytes are not `count` records in order.
    pub(crate) fn decode(offset: u64, packed: &[u8], count: usize) -> Option<Table> {
        let (mut marks, mut end) = (Vec::new(), Table::new(offset).end);
        for number in 0..count {
            if number.is_multiple_of(BLOCK) {
                marks.push(end);
            }
            let (position, length, at) = decode_entry(packed, end)?;
            (position > end.before && stored_length_is_sound(length)).then_some(())?;
            end = Mark {
                before: position,
                offset: end.offset + u64::from(length),
                at,
            };
        }
        (end.at == packed.len()).then(|| Table {
            packed: packed.to_vec(),
            marks,
            count,
            end,
        })
    }

    /// Adds a record after all others.
    pub(crate) fn push(&mut self, position: Position, length: u32) {
        assert!(
            position > self.end.before,
            "{position} does not follow {}",
            self.end.before
        );
        if self.count.is_multiple_of(BLOCK) {
            self.marks.push(self.end);
        }
        let before = self.end.before;
        let usual = usual_sub(before, position.main);
        let step = position.main - before.main;
        // This can have 65 bits, because the lowest one says if `sub` follows.
        put_number(
            &mut self.packed,
            u128::from(step) << 1 | u128::from(position.sub != usual),
        );
        if position.sub != usual {
            put_number(&mut self.packed, u128::from(position.sub));
        }
        put_number(&mut self.packed, u128::from(length));
        self.count += 1;
        self.end = Mark {
            before: position,
            offset: self.end.offset + u64::from(length),
            at: self.packed.len(),
        };
    }

    /// Gives back the memory for further records.
    pub(crate) fn shrink(&mut self) {
        self.packed.shrink_to_fit();
        self.marks.shrink_to_fit();
    }

    /// The table as it is written to a file.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.packed
    }

    /// The number of records.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The position of the last record, or [`Position::START`].
    pub(crate) fn last(&self) -> Position {
        self.end.before
    }

    /// The position of the first record.
    pub(crate) fn first(&self) -> Option<Position> {
        self.from(Position::START).next().map(|entry| entry.position)
    }

    /// The offset in the file after the last record.
    pub(crate) fn end(&self) -> u64 {
        self.end.offset
    }

    /// The memory that the table takes, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.packed.capacity() + self.marks.capacity() * size_of::<Mark>()
    }

    /// The record at a position.
    pub(crate) fn find(&self, position: Position) -> Option<Entry> {
        self.from(position)
            .next()
            .filter(|entry| entry.position == position)
    }

    /// The records at and after a position, in order.
    pub(crate) fn from(&self, position: Position) -> impl Iterator<Item = Entry> {
        let block = self
            .marks
            .partition_point(|mark| mark.before < position)
            .saturating_sub(1);
        let entries = Entries {
            table: self,
            number: block * BLOCK,
            // An empty table has no marks, and nothing follows its end.
            mark: self.marks.get(block).copied().unwrap_or(self.end),
        };
        entries.skip_while(move |entry| entry.position < position)
    }
}

struct Entries<'a> {
    table: &'a Table,
    number: usize,
    mark: Mark,
}

impl Iterator for Entries<'_> {
    type Item = Entry;

    #[inline]
    fn next(&mut self) -> Option<Entry> {
        let (position, length, at) = decode_entry(&self.table.packed, self.mark)?;
        let entry = Entry {
            number: self.number,
            position,
            offset: self.mark.offset,
            length,
        };
        self.number += 1;
        self.mark = Mark {
            before: position,
            offset: entry.offset + u64::from(length),
            at,
        };
        Some(entry)
    }
}

/// The position and length of the record after a mark, and where the next description begins.
#[inline(always)]
fn decode_entry(packed: &[u8], mark: Mark) -> Option<(Position, u32, usize)> {
    // Nearly every record closely follows the one before, and has less than 16 KiB.
    let (step, length, bytes) = match *packed.get(mark.at..)? {
        [step, low @ ..0x80, ..] if step & 0x81 == 0 => (step, u32::from(low), 2),
        [step, low, high @ ..0x80, ..] if step & 0x81 == 0 => {
            (step, u32::from(low & 0x7f) | u32::from(high) << 7, 3)
        }
        _ => return decode_any_entry(packed, mark),
    };
    let main = mark.before.main.checked_add(u64::from(step >> 1))?;
    let sub = usual_sub(mark.before, main);
    Some((Position { main, sub }, length, mark.at + bytes))
}

#[inline(never)]
fn decode_any_entry(packed: &[u8], mark: Mark) -> Option<(Position, u32, usize)> {
    let mut at = mark.at;
    let step = get_number(packed, &mut at)?;
    let main = mark.before.main.checked_add(u64::try_from(step >> 1).ok()?)?;
    let sub = match step & 1 {
        0 => usual_sub(mark.before, main),
        _ => u32::try_from(get_number(packed, &mut at)?).ok()?,
    };
    let length = u32::try_from(get_number(packed, &mut at)?).ok()?;
    Some((Position { main, sub }, length, at))
}

/// The `sub` that takes no room: the next one of the same revision, or the first of a later one.
pub(crate) fn usual_sub(before: Position, main: u64) -> u32 {
    if main == before.main {
        before.sub.saturating_add(1)
    } else {
        0
    }
}

fn stored_length_is_sound(length: u32) -> bool {
    (RECORD_HEADER..=MAX_STORED).contains(&(length as usize))
}

/// Appends a number, seven bits a byte, the lowest first. The highest bit says that another byte follows.
pub(crate) fn put_number(buf: &mut Vec<u8>, mut number: u128) {
    loop {
        let low = number.to_le_bytes()[0] & 0x7f;
        number >>= 7;
        if number == 0 {
            return buf.push(low);
        }
        buf.push(low | 0x80);
    }
}

pub(crate) fn get_number(buf: &[u8], at: &mut usize) -> Option<u128> {
    let mut number = 0;
    // 66 bits are the most that a table or a list needs.
    for shift in (0..70).step_by(7) {
        let byte = *buf.get(*at)?;
        *at += 1;
        number |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const START: u64 = 64;

    fn table_of(records: &BTreeMap<Position, u32>) -> Table {
        let mut table = Table::new(START);
        records
            .iter()
            .for_each(|(position, length)| table.push(*position, *length));
        table
    }

    fn positions() -> impl Strategy<Value = Position> {
        let main = prop_oneof![1u64..40, 1u64..2000, Just(u64::MAX), any::<u64>()];
        let sub = prop_oneof![0u32..4, Just(u32::MAX), any::<u32>()];
        (main, sub)
            .prop_map(|(main, sub)| Position { main, sub })
            .prop_filter("before all records", |position| *position > Position::START)
    }

    proptest! {
        /// Compares a table with a plain map.
        #[test]
        fn records_are_found_as_in_a_map(
            records in proptest::collection::btree_map(positions(), 25u32..5000, 0..300),
            asked in proptest::collection::vec(positions(), 20),
        ) {
            let table = table_of(&records);
            prop_assert_eq!(table.len(), records.len());
            for position in asked.iter().chain(records.keys()) {
                let found = table.find(*position).map(|entry| entry.length);
                prop_assert_eq!(found, records.get(position).copied());
                let after: Vec<_> = table.from(*position).map(|e| (e.position, e.length)).collect();
                let expected: Vec<_> = records.range(position..).map(|(p, l)| (*p, *l)).collect();
                prop_assert_eq!(after, expected);
            }
            let mut end = START;
            for (number, entry) in table.from(Position::START).enumerate() {
                prop_assert_eq!((entry.number, entry.offset), (number, end));
                end += u64::from(entry.length);
            }
            prop_assert_eq!(end, table.end());
            let again = Table::decode(START, table.as_bytes(), table.len()).unwrap();
            prop_assert_eq!(again.as_bytes(), table.as_bytes());
        }

        #[test]
        fn any_bytes_are_a_table_or_refused(
            bytes in proptest::collection::vec(any::<u8>(), 0..60),
            count in 0usize..20,
        ) {
            if let Some(table) = Table::decode(START, &bytes, count) {
                prop_assert_eq!(table.from(Position::START).count(), count);
            }
        }
    }

    #[test]
    fn a_record_takes_a_few_bytes() {
        let records = (1..=100_000).map(|main| (Position::new(main, 0), 1700)).collect();
        let table = table_of(&records);
        let bytes = table.memory() as f64 / 100_000.0;
        assert!(bytes < 8.0, "{bytes} bytes a record");
    }
}
