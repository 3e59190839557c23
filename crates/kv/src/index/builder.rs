//! Building an index from rows that come in order, as those of a snapshot do. No search is needed for that.
//!
//! A start passes every version through here, so rows stay packed, and keys are compared only where they differ.

use super::block::{Block, FILLED_BYTES, Row, common_prefix, put_key};
use super::entry::CHECKSUM_BYTES;
use super::{Address, Entry, KeyIndex};
use crate::Revision;

/// Merges the rows that it is given with those of another index.
///
/// `keeps` sees each version once and in order, with the next version of its key, and decides whether it is left out.
pub(crate) struct Builder<'a, F> {
    other: Other<'a>,
    /// The bytes that the key of `other` shares with that of `output`.
    common: usize,
    output: Output<F>,
}

/// The reason why versions make no index.
pub(crate) type Flaw = &'static str;

/// The flaw of bytes that are no version.
pub(crate) const MALFORMED: Flaw = "a key version is malformed";

/// A walk through the rows of an index.
struct Other<'a> {
    index: &'a KeyIndex,
    next_block: Address,
    rest: &'a [u8],
    /// The row that is to be added next, and its key.
    row: Option<Row<'a>>,
    key: Vec<u8>,
}

struct Output<F> {
    keeps: F,
    index: KeyIndex,
    /// The rows of the block that is being filled, the length at which it is full, and its newest revision.
    rows: Vec<u8>,
    full_at: usize,
    newest: Revision,
    /// The key of the last version.
    key: Vec<u8>,
    /// That version, the offset of its row, and the bytes that it shares. The next version decides whether it stays.
    last: Option<(Entry, usize, usize)>,
}

impl<'a, F: FnMut(&[u8], &Entry, Option<Entry>) -> Result<bool, Flaw>> Builder<'a, F> {
    pub(crate) fn new(other: &'a KeyIndex, keeps: F) -> Self {
        let mut other = Other {
            index: other,
            next_block: Address::first_of(0),
            rest: &[],
            row: None,
            key: Vec::new(),
        };
        other.advance();
        let output = Output {
            keeps,
            index: KeyIndex::default(),
            rows: Vec::new(),
            full_at: 0,
            newest: Revision::FIRST,
            key: Vec::new(),
            last: None,
        };
        Self {
            other,
            common: 0,
            output,
        }
    }

    /// Adds a block as [`Block::save`] has written it. Each row takes its checksum from the front of `checksums`, if
    /// there are any.
    pub(crate) fn push_saved(&mut self, mut block: &[u8], checksums: &mut Option<&[u8]>) -> Result<(), Flaw> {
        while !block.is_empty() {
            let checksum = match checksums {
                Some(checksums) => checksums
                    .split_off(..CHECKSUM_BYTES)
                    .and_then(<[u8]>::first_chunk),
                None => Some(&[0; CHECKSUM_BYTES]),
            };
            let (row, checksum) = Row::take(&mut block).zip(checksum).ok_or(MALFORMED)?;
            self.push(row, *checksum)?;
        }
        Ok(())
    }

    /// Adds a row whose numbers lack their checksum. It must come after all that were added.
    #[inline(always)]
    pub(super) fn push(&mut self, row: Row<'_>, checksum: [u8; CHECKSUM_BYTES]) -> Result<(), Flaw> {
        let entry = Entry::decode_parts(row.numbers, checksum).ok_or(MALFORMED)?;
        // The last key is less than the other one in the byte after `common`. So is a row that shares that byte.
        while row.shared <= self.common
            && let Some(other) = self.other.row
        {
            let rest = &self.other.key[row.shared..];
            let equal = common_prefix(rest, row.suffix);
            let by_key = rest.get(equal).cmp(&row.suffix.get(equal));
            if by_key
                .then_with(|| other.entry().position.cmp(&entry.position))
                .is_ge()
            {
                self.common = row.shared + equal;
                break;
            }
            self.push_other(other)?;
        }
        self.output.push(row, checksum, entry)
    }

    pub(crate) fn finish(mut self) -> Result<KeyIndex, Flaw> {
        while let Some(other) = self.other.row {
            self.push_other(other)?;
        }
        self.output.settle(None)?;
        self.output.close_block();
        Ok(self.output.index)
    }

    fn push_other(&mut self, other: Row<'_>) -> Result<(), Flaw> {
        let (row, checksum) = other.without_checksum();
        let (shared, suffix) = (self.common, &self.other.key[self.common..]);
        self.output.push(
            Row {
                shared,
                suffix,
                ..row
            },
            checksum,
            other.entry(),
        )?;
        self.other.advance();
        if let Some(next) = self.other.row {
            self.common = next.shared + common_prefix(&self.output.key[next.shared..], next.suffix);
        }
        Ok(())
    }
}

/// The `keeps` of a [`Builder`] that leaves nothing out.
pub(crate) fn keep_all(_key: &[u8], _entry: &Entry, _next: Option<Entry>) -> Result<bool, Flaw> {
    Ok(true)
}

impl Other<'_> {
    fn advance(&mut self) {
        if self.rest.is_empty()
            && let Some(block) = self.index.block(self.next_block)
        {
            (self.rest, self.next_block) = (block.bytes(), self.index.following(self.next_block));
        }
        self.row = Row::take(&mut self.rest).inspect(|row| row.complete(&mut self.key));
    }
}

impl<F: FnMut(&[u8], &Entry, Option<Entry>) -> Result<bool, Flaw>> Output<F> {
    #[inline(always)]
    fn push(&mut self, row: Row<'_>, checksum: [u8; CHECKSUM_BYTES], entry: Entry) -> Result<(), Flaw> {
        let rest = self.key.get(row.shared..).ok_or(MALFORMED)?;
        let equal = common_prefix(rest, row.suffix);
        let (before, after) = (rest.get(equal), row.suffix.get(equal));
        let is_next_version =
            before == after && self.last.is_some_and(|(last, ..)| last.position < entry.position);
        if !is_next_version && before >= after {
            return Err("key versions are out of order");
        }
        let mut shared = self
            .settle(is_next_version.then_some(entry))?
            .min(row.shared + equal);
        row.complete(&mut self.key);
        if self.rows.len() >= self.full_at || self.rows.is_empty() {
            self.close_block();
            (shared, self.full_at) = (0, self.key.len() + FILLED_BYTES);
        }
        (self.last, self.newest) = (
            Some((entry, self.rows.len(), shared)),
            self.newest.max(entry.revision()),
        );
        put_key(&mut self.rows, shared, &self.key[shared..]);
        self.rows
            .push(u8::try_from(row.numbers.len() + CHECKSUM_BYTES).map_err(|_| MALFORMED)?);
        self.rows.extend_from_slice(row.numbers);
        self.rows.extend_from_slice(&checksum);
        Ok(())
    }

    /// Takes the last row back if it is left out. Returns the bytes that its key shares with the row that is last then.
    #[inline(always)]
    fn settle(&mut self, next: Option<Entry>) -> Result<usize, Flaw> {
        match &self.last {
            Some((entry, offset, shared)) if !(self.keeps)(&self.key, entry, next)? => {
                self.rows.truncate(*offset);
                Ok(*shared)
            }
            Some(_) | None => Ok(self.key.len()),
        }
    }

    fn close_block(&mut self) {
        if !self.rows.is_empty() {
            let newest = std::mem::replace(&mut self.newest, Revision::FIRST);
            self.index.push(Block::new(&self.rows, newest));
            self.rows.clear();
        }
    }
}
