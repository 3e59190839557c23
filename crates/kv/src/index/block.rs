//! A few dozen neighbouring versions of the index, packed into bytes.
//!
//! Each version is a row:
//!
//! | field | |
//! |---|---|
//! | varint | the number of bytes that its key shares with the key before; 0 in the first row |
//! | varint, bytes | the rest of the key |
//! | 1 byte, bytes | the numbers of its [`Entry`], and its checksum |
//!
//! - A block has at least one row. Changing a block never changes its clones.
//! - Rows are in order of key, then of position, and each shares as many bytes as it can.
//! - A snapshot has the same rows without their checksums, which it keeps apart.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;

use super::Bookmark;
use super::entry::{CHECKSUM_BYTES, Entry, put_varint, take_varint};
use crate::Revision;
use crate::record::Position;

/// Packed versions. A clone shares the bytes.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// The rows, and some room for more.
    buffer: Arc<[u8]>,
    length: usize,
    /// No row has a later revision.
    newest: Revision,
}

/// The gap between two rows of a block, as [`Block::search`] finds it.
pub(super) struct Gap {
    /// The offset of the row after the gap.
    pub(super) offset: usize,
    /// The bytes that the wanted key shares with the row before the gap.
    shared: usize,
    /// The row before the gap, if it has the wanted key.
    pub(super) before: Option<Entry>,
}

impl Block {
    pub(super) fn new(rows: &[u8], newest: Revision) -> Self {
        Self::from_parts(&[rows], newest)
    }

    fn from_parts(parts: &[&[u8]], newest: Revision) -> Self {
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        let capacity = (length + COUNTER_BYTES).next_multiple_of(GROWTH_BYTES) - COUNTER_BYTES;
        let mut buffer: Arc<[u8]> = std::iter::repeat_n(0, capacity).collect();
        let mut rest = Arc::make_mut(&mut buffer);
        parts.iter().for_each(|part| rest.put_slice(part));
        Self {
            buffer,
            length,
            newest,
        }
    }

    /// Builds a block of one version.
    pub(super) fn single(key: &[u8], entry: &Entry) -> Self {
        let mut row = Vec::new();
        put_row(&mut row, 0, key, entry);
        Self::new(&row, entry.revision())
    }

    /// Shows `each` the rows whose revision is after `since`, each with its whole key. `key` is only a buffer.
    pub(super) fn each_after(&self, since: Revision, key: &mut Vec<u8>, mut each: impl FnMut(Row<'_>)) {
        let mut rest = if self.newest > since { self.bytes() } else { &[] };
        while let Some(row) = Row::take(&mut rest) {
            row.complete(key);
            if Entry::decode_revision(row.numbers) > Some(since) {
                each(Row {
                    shared: 0,
                    suffix: key,
                    ..row
                });
            }
        }
    }

    /// Appends the rows as a snapshot has them to `rows`, and their checksums to `checksums`.
    pub(crate) fn save(&self, rows: &mut Vec<u8>, checksums: &mut Vec<u8>) {
        let mut rest = self.bytes();
        while let Some(row) = Row::take(&mut rest) {
            let (row, checksum) = row.without_checksum();
            row.put(rows);
            checksums.extend_from_slice(&checksum);
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.length]
    }

    pub(super) fn newest(&self) -> Revision {
        self.newest
    }

    pub(super) fn first_key(&self) -> &[u8] {
        Row::take(&mut self.bytes()).expect("a block has a row").suffix
    }

    /// True if the first row is not after this version.
    pub(super) fn begins_by(&self, key: &[u8], position: Position) -> bool {
        let first = Row::take(&mut self.bytes()).expect("a block has a row");
        let by_position = || first.entry().position.cmp(&position);
        first.suffix.cmp(key).then_with(by_position).is_le()
    }

    /// Finds the gap after all rows up to and including this version. No key is put together for that.
    pub(super) fn search(&self, key: &[u8], position: Position) -> Gap {
        let (mut rest, mut after) = (self.bytes(), self.length);
        let (mut shared, mut before) = (0, None);
        while let Some(row) = Row::take(&mut rest) {
            // The row differs from the one before in a byte which that one shares with the key: it is greater.
            if row.shared < shared {
                break;
            }
            // A row that shares more has the very byte that made the one before less than the key.
            if row.shared == shared {
                let wanted = &key[shared..];
                let common = common_prefix(row.suffix, wanted);
                match row.suffix.get(common).cmp(&wanted.get(common)) {
                    Ordering::Greater => break,
                    Ordering::Equal if is_after(row.numbers, position) => break,
                    Ordering::Equal => before = Some(row.numbers),
                    Ordering::Less => {}
                }
                shared += common;
            }
            after = rest.len();
        }
        Gap {
            offset: self.length - after,
            shared,
            before: before.map(entry_of),
        }
    }

    /// Adds a row in the gap that was found for it.
    pub(super) fn insert(&mut self, gap: &Gap, key: &[u8], entry: &Entry) {
        let mut after = self.after(gap);
        let mut bytes = Vec::with_capacity(key.len() + MOST_BESIDE_KEY);
        put_row(&mut bytes, gap.shared, &key[gap.shared..], entry);
        if let Some(next) = Row::take(&mut after) {
            // The next row shares at least as much with the new one as with the one before.
            let more = common_prefix(next.suffix, &key[next.shared..]);
            Row {
                shared: next.shared + more,
                suffix: &next.suffix[more..],
                ..next
            }
            .put(&mut bytes);
        }
        self.splice(gap.offset..self.length - after.len(), &bytes);
        self.newest = self.newest.max(entry.revision());
    }

    /// Sets the checksum of the row before a gap.
    pub(super) fn set_checksum(&mut self, gap: &Gap, checksum: u32) {
        self.splice(gap.offset - CHECKSUM_BYTES..gap.offset, &checksum.to_le_bytes());
    }

    /// Replaces some bytes: in place, if there is room and the buffer is not shared.
    fn splice(&mut self, old: Range<usize>, new: &[u8]) {
        let length = self.length - old.len() + new.len();
        match Arc::get_mut(&mut self.buffer).filter(|buffer| length <= buffer.len()) {
            Some(buffer) => {
                buffer.copy_within(old.end..self.length, old.start + new.len());
                buffer[old.start..][..new.len()].copy_from_slice(new);
                self.length = length;
            }
            None => {
                *self = Self::from_parts(
                    &[&self.bytes()[..old.start], new, &self.bytes()[old.end..]],
                    self.newest,
                )
            }
        }
    }

    /// Takes its own versions from the front of `removed`. Returns the other rows, or `None` if there are none.
    pub(super) fn without(&self, removed: &mut &[Bookmark]) -> Option<Self> {
        let (mut rest, mut kept) = (self.bytes(), Vec::with_capacity(self.length));
        let (mut key, mut shared) = (Vec::new(), 0);
        while let Some(row) = Row::take(&mut rest) {
            row.complete(&mut key);
            // The common prefix of two keys is the shortest one of the adjacent pairs between them.
            shared = row.shared.min(shared);
            if let [next, later @ ..] = *removed
                && next.key == key
                && next.position == row.entry().position
            {
                *removed = later;
            } else {
                Row {
                    shared,
                    suffix: &key[shared..],
                    ..row
                }
                .put(&mut kept);
                shared = key.len();
            }
        }
        (!kept.is_empty()).then(|| Self::new(&kept, self.newest))
    }

    /// Returns the two halves of a block that has grown too long.
    pub(super) fn split(&self) -> Option<(Self, Self)> {
        let mut rest = self.bytes();
        // The first row does not count: it has a whole key, of any length, and so would that of each half.
        Row::take(&mut rest).filter(|_| rest.len() > SPLIT_BYTES)?;
        let rows = 1 + std::iter::from_fn(|| Row::take(&mut rest)).count();
        let (mut rest, mut key) = (self.bytes(), Vec::new());
        for _ in 0..rows / 2 {
            Row::take(&mut rest)?.complete(&mut key);
        }
        let left = &self.bytes()[..self.length - rest.len()];
        let first = Row::take(&mut rest)?;
        first.complete(&mut key);
        let mut right = Vec::with_capacity(key.len() + MOST_BESIDE_KEY + rest.len());
        Row {
            shared: 0,
            suffix: &key,
            ..first
        }
        .put(&mut right);
        right.extend_from_slice(rest);
        Some((Self::new(left, self.newest), Self::new(&right, self.newest)))
    }

    /// Returns this block and the next as one, if both are short.
    pub(super) fn join(&self, next: &Self) -> Option<Self> {
        if self.length + next.length > FILLED_BYTES {
            return None;
        }
        let (mut rest, mut key) = (self.bytes(), Vec::new());
        while let Some(row) = Row::take(&mut rest) {
            row.complete(&mut key);
        }
        let mut rest = next.bytes();
        let first = Row::take(&mut rest)?;
        let shared = common_prefix(&key, first.suffix);
        let mut both = Vec::with_capacity(SPLIT_BYTES);
        both.extend_from_slice(self.bytes());
        Row {
            shared,
            suffix: &first.suffix[shared..],
            ..first
        }
        .put(&mut both);
        both.extend_from_slice(rest);
        Some(Self::new(&both, self.newest.max(next.newest)))
    }

    /// The rows after a gap. The key that was searched for has all that the first of them shares.
    pub(super) fn after(&self, gap: &Gap) -> &[u8] {
        &self.bytes()[gap.offset..]
    }
}

/// One version, as it is packed.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) shared: usize,
    pub(super) suffix: &'a [u8],
    pub(super) numbers: &'a [u8],
}

impl<'a> Row<'a> {
    /// Takes a row from the front of `bytes`. Returns `None` at their end.
    #[inline(always)]
    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let shared = usize::try_from(take_varint(bytes)?).ok()?;
        let length = usize::try_from(take_varint(bytes)?).ok()?;
        let suffix = bytes.split_off(..length)?;
        let length = usize::from(*bytes.split_off_first()?);
        let numbers = bytes.split_off(..length)?;
        Some(Self {
            shared,
            suffix,
            numbers,
        })
    }

    /// The row as a snapshot has it, and its checksum.
    pub(super) fn without_checksum(self) -> (Self, [u8; CHECKSUM_BYTES]) {
        let (numbers, checksum) = self
            .numbers
            .split_last_chunk()
            .expect("a block was checked or built here");
        (Self { numbers, ..self }, *checksum)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, self.shared, self.suffix);
        out.push(u8::try_from(self.numbers.len()).expect("the length was read from one byte"));
        out.extend_from_slice(self.numbers);
    }

    /// Turns the key of the row before into the key of this one.
    #[inline(always)]
    pub(super) fn complete(&self, key: &mut Vec<u8>) {
        key.truncate(self.shared);
        key.extend_from_slice(self.suffix);
    }

    /// True if this row has `key`, which is the key of the row before.
    pub(super) fn repeats(&self, key: &[u8]) -> bool {
        key[self.shared..] == *self.suffix
    }

    /// As [`Self::repeats`], for any row but the first of a block.
    pub(super) fn has_key_of_row_before(&self) -> bool {
        self.suffix.is_empty()
    }

    pub(super) fn entry(&self) -> Entry {
        entry_of(self.numbers)
    }
}

fn entry_of(numbers: &[u8]) -> Entry {
    Entry::decode(numbers).expect("a block was checked or built here")
}

/// True if the version with these numbers is newer than `position`. Mostly the revision decides, and the rest is not decoded.
fn is_after(numbers: &[u8], position: Position) -> bool {
    Entry::decode_revision(numbers) >= Some(position.main) && entry_of(numbers).position > position
}

fn put_row(out: &mut Vec<u8>, shared: usize, suffix: &[u8], entry: &Entry) {
    put_key(out, shared, suffix);
    entry.encode(out);
}

#[inline(always)]
pub(super) fn put_key(out: &mut Vec<u8>, shared: usize, suffix: &[u8]) {
    put_varint(out, shared as u64);
    put_varint(out, suffix.len() as u64);
    out.extend_from_slice(suffix);
}

#[inline]
pub(super) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The length above which a block is split. A search reads half a block, and a put moves the other half.
const SPLIT_BYTES: usize = if cfg!(test) { 64 } else { 768 };
/// The length up to which a new block is filled, so that it has room for some puts.
pub(super) const FILLED_BYTES: usize = SPLIT_BYTES * 3 / 4;
/// More than a row takes besides its key.
const MOST_BESIDE_KEY: usize = 84;
/// The step in which the allocation of a block grows. Allocators round about as much anyway.
const GROWTH_BYTES: usize = 64;
/// The reference counts at the front of that allocation.
const COUNTER_BYTES: usize = 16;
