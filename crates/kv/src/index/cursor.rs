//! Walking through the index in order of key, then of position.

use std::ops::{Bound, RangeBounds};

use super::block::Row;
use super::{Address, Checksums, Entry, KeyIndex};
use crate::record::Position;
use crate::{KeyRange, Revision};

/// The version after which a walk goes on. It stays valid whatever happens to the index.
#[derive(Clone, Debug)]
pub(crate) struct Bookmark {
    pub(crate) key: Vec<u8>,
    pub(crate) position: Position,
}

impl Bookmark {
    /// The position before all versions.
    pub(crate) const START: Self = Self {
        key: Vec::new(),
        position: Position::FIRST,
    };
}

/// A walk through all versions.
pub(crate) struct Cursor<'a> {
    index: &'a KeyIndex,
    address: Address,
    /// The rows of the current block after `ahead`.
    rest: &'a [u8],
    /// The next row.
    ahead: Option<Row<'a>>,
    /// True if that is the first row of its block.
    is_before_block: bool,
    /// The version that was returned last.
    last: Bookmark,
}

impl<'a> Cursor<'a> {
    pub(super) fn after(index: &'a KeyIndex, last: Bookmark) -> Self {
        let address = index.locate(&last.key, last.position);
        let block = index.block(address);
        let rest = block.map_or(&[][..], |block| {
            block.after(&block.search(&last.key, last.position))
        });
        let mut cursor = Self {
            index,
            address,
            rest,
            ahead: None,
            is_before_block: false,
            last,
        };
        cursor.look_ahead();
        cursor
    }

    /// Moves on to the next version.
    pub(crate) fn advance(&mut self) -> Option<Entry> {
        let row = self.ahead.take()?;
        let entry = row.entry();
        row.complete(&mut self.last.key);
        self.last.position = entry.position;
        self.look_ahead();
        Some(entry)
    }

    /// Moves past the next block if the cursor stands right before it, it has checksums that hold at `at`, and `choose`
    /// takes one of them. Another version follows then, and [`Self::advance`] must be called before anything else.
    pub(crate) fn skip_block<T>(
        &mut self,
        at: Revision,
        choose: impl FnOnce(&Checksums) -> Option<T>,
    ) -> Option<T> {
        self.is_before_block.then_some(())?;
        let chosen = choose(self.index.checksums(self.address, at)?)?;
        self.rest = &[];
        self.look_ahead();
        Some(chosen)
    }

    /// The key of the current version.
    pub(crate) fn key(&self) -> &[u8] {
        &self.last.key
    }

    /// The version after the current one, if it has the same key.
    pub(crate) fn successor(&self) -> Option<Entry> {
        self.ahead
            .as_ref()
            .filter(|row| row.repeats(self.key()))
            .map(Row::entry)
    }

    /// The current version.
    pub(crate) fn bookmark(&self) -> Bookmark {
        self.last.clone()
    }

    fn look_ahead(&mut self) {
        self.is_before_block = self.rest.is_empty();
        if self.is_before_block {
            self.address = self.index.following(self.address);
            self.rest = self.index.block(self.address).map_or(&[], |block| block.bytes());
        }
        self.ahead = Row::take(&mut self.rest);
    }
}

/// A walk through the keys of a range, as they were at one revision.
pub(crate) struct Keys<'a> {
    cursor: Cursor<'a>,
    end: Bound<&'a [u8]>,
    until: Position,
}

impl<'a> Keys<'a> {
    pub(super) fn new(index: &'a KeyIndex, keys: &'a KeyRange, until: Position) -> Self {
        let start = Bookmark {
            key: keys.start().to_vec(),
            position: Position::FIRST,
        };
        Self {
            cursor: Cursor::after(index, start),
            end: keys.bounds().1,
            until,
        }
    }

    /// Moves on to the next key that existed at the revision.
    pub(crate) fn next_alive(&mut self) -> Option<Entry> {
        std::iter::from_fn(|| self.next_key()).flatten().next()
    }

    /// Moves on to the next key that has any version. Returns `Some(None)` if it did not exist at the revision.
    pub(crate) fn next_key(&mut self) -> Option<Option<Entry>> {
        let mut entry = self.cursor.advance()?;
        if !RangeBounds::<[u8]>::contains(&(Bound::Unbounded, self.end), self.key()) {
            return None;
        }
        let mut seen = None;
        for _ in 0..LONG_HISTORY {
            if entry.position <= self.until {
                seen = Some(entry);
            }
            if self.cursor.successor().is_none() {
                return Some(seen.filter(Entry::is_put));
            }
            entry = self.cursor.advance()?;
        }
        // Two searches instead of a walk, so that a key costs the same however often it was written.
        let (index, key) = (self.cursor.index, self.key().to_vec());
        let seen = index.version_by(&key, self.until).filter(Entry::is_put);
        self.cursor = Cursor::after(
            index,
            Bookmark {
                key,
                position: Position::end_of(Revision::NEWEST),
            },
        );
        Some(seen)
    }

    /// The current key.
    pub(crate) fn key(&self) -> &[u8] {
        self.cursor.key()
    }
}

/// The number of versions of a key from which searching is quicker than walking.
const LONG_HISTORY: usize = if cfg!(test) { 3 } else { 32 };
