//! Counting the keys of a range without visiting them, so that each page of a long list costs the same.
//!
//! A put adds one key unless it follows a put of its key, and a tombstone that follows one takes it away. The keys of
//! a range at a position are the sum of these changes up to it. The sum of a block is computed when a count first needs
//! it, and kept until the block or the one before it changes.

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use super::block::Row;
use super::{Address, Block, KeyIndex};
use crate::record::Position;
use crate::{KeyRange, Revision};

/// The change in the number of keys that some rows make.
#[derive(Clone, Copy)]
struct Sum {
    keys: i64,
    /// The newest revision that has added a key or taken one away. The sum holds for all later ones.
    since: Revision,
}

/// The [`Sum`] of all rows of a block, if it is known. Readers fill it in while they share the branch.
#[derive(Debug, Default)]
pub(super) struct KeptSum(AtomicU64);

impl KeyIndex {
    /// The number of keys of a range that exist after the changes up to and including a position.
    pub(crate) fn count(&self, keys: &KeyRange, until: Position) -> usize {
        let (start, start_offset) = self.location_after(keys.start(), Position::FIRST);
        let (end, end_offset) = match keys.bounds().1 {
            Bound::Excluded(key) => self.location_after(key, Position::FIRST),
            Bound::Included(key) => self.location_after(key, Position::end_of(Revision::NEWEST)),
            Bound::Unbounded => (Address::first_of(self.branches.len()), 0),
        };
        if (end, end_offset) <= (start, start_offset) {
            return 0;
        }
        let mut count = self.sum(end, end_offset, until).keys - self.sum(start, start_offset, until).keys;
        let mut address = start;
        while address < end {
            count += self.sum_of_block(address, until);
            address = self.following(address);
        }
        usize::try_from(count).expect("a tombstone takes away only a key that a put has added")
    }

    /// The block and the offset in it at which the versions after this one begin.
    fn location_after(&self, key: &[u8], position: Position) -> (Address, usize) {
        let address = self.locate(key, position);
        let gap = self.block(address).map(|block| block.search(key, position));
        (address, gap.map_or(0, |gap| gap.offset))
    }

    fn sum_of_block(&self, address: Address, until: Position) -> i64 {
        let branch = &self.branches[address.branch];
        let length = || branch.blocks()[address.block].bytes().len();
        // The first block follows one of another branch, whose changes this branch does not see.
        if address.block > 0 {
            let newest = || self.sum(address, length(), Position::end_of(Revision::NEWEST));
            let sum = branch.kept_sum(address.block).get_or_keep(newest);
            if Position::end_of(sum.since) <= until {
                return sum.keys;
            }
        }
        self.sum(address, length(), until).keys
    }

    /// Adds up the rows of a block that come before `offset` and are not after `until`.
    fn sum(&self, address: Address, offset: usize, until: Position) -> Sum {
        let (mut keys, mut since) = (0, Revision::FIRST);
        let mut rows = self
            .block(address)
            .map_or(&[][..], |block| &block.bytes()[..offset]);
        let mut before = None;
        while let Some(row) = Row::take(&mut rows) {
            let entry = row.entry();
            let existed = match before.replace(entry) {
                Some(before) => before.is_put() && row.has_key_of_row_before(),
                None => self.follows_put(address, entry.position),
            };
            if entry.position <= until && entry.is_put() != existed {
                keys += if existed { -1 } else { 1 };
                since = since.max(entry.revision());
            }
        }
        Sum { keys, since }
    }

    /// True if the first row of a block, which has this position, follows a put of its key.
    fn follows_put(&self, address: Address, position: Position) -> bool {
        let blocks = self.branches[address.branch].blocks();
        let of_branch_before = || self.branches[..address.branch].last()?.blocks().last();
        let before: Option<&Block> = blocks[..address.block].last().or_else(of_branch_before);
        let version =
            before.and_then(|block| block.search(blocks[address.block].first_key(), position).before);
        version.is_some_and(|version| version.is_put())
    }
}

impl KeptSum {
    /// The upper bits hold the revision, which is never 0, and the lowest 16 the keys.
    fn get_or_keep(&self, compute: impl FnOnce() -> Sum) -> Sum {
        let packed = self.0.load(Ordering::Relaxed).cast_signed();
        if packed != 0 {
            let (keys, since) = ((packed << 48) >> 48, Revision(packed >> 16));
            return Sum { keys, since };
        }
        let sum = compute();
        if let (Some(upper), Ok(_)) = (sum.since.0.checked_mul(1 << 16), i16::try_from(sum.keys)) {
            let packed = upper | (sum.keys & 0xffff);
            self.0.store(packed.cast_unsigned(), Ordering::Relaxed);
        }
        sum
    }
}

impl Clone for KeptSum {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Ordering::Relaxed)))
    }
}
