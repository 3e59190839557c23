//! A few hundred neighbouring blocks of the index.
//!
//! Each block is an allocation of its own, so a search that looks into blocks misses the processor's cache at each
//! step. A branch therefore keeps eight bytes of each block's first key side by side.
//!
//! - The first keys of all blocks begin with `prefix`.
//! - `hints` has the [`hint`] of the rest of each first key, so it is in ascending order.
//! - `kept` has one slot for each block. A change of a block empties it, and those of both neighbours.

use std::ops::Range;

use super::block::{Block, Gap, common_prefix};
use super::builder::{Builder, keep_all};
use super::checksums::KeptChecksums;
use super::count::KeptSum;
use super::{Entry, KeyIndex};
use crate::Revision;
use crate::record::Position;

/// Blocks in order.
#[derive(Clone, Debug)]
pub(crate) struct Branch {
    blocks: Vec<Block>,
    prefix: Box<[u8]>,
    hints: Vec<u64>,
    kept: Vec<(KeptSum, KeptChecksums)>,
}

impl Branch {
    /// Builds a branch of at least one block.
    pub(super) fn new(mut blocks: Vec<Block>) -> Self {
        blocks.shrink_to_fit();
        let (first, last) = (blocks[0].first_key(), blocks[blocks.len() - 1].first_key());
        let shared = common_prefix(first, last);
        Self {
            prefix: first[..shared].into(),
            hints: blocks
                .iter()
                .map(|block| hint(&block.first_key()[shared..]))
                .collect(),
            kept: vec![Default::default(); blocks.len()],
            blocks,
        }
    }

    pub(crate) fn blocks(&self) -> &[Block] {
        &self.blocks
    }

    pub(super) fn kept_sum(&self, block: usize) -> &KeptSum {
        &self.kept[block].0
    }

    pub(super) fn kept_checksums(&self, block: usize) -> &KeptChecksums {
        &self.kept[block].1
    }

    /// An index of the versions whose revision is after `since`.
    pub(crate) fn versions_after(&self, since: Revision) -> KeyIndex {
        const IN_ORDER: &str = "the versions of a branch are in order";
        let (nothing, mut key) = (KeyIndex::default(), Vec::new());
        let mut builder = Builder::new(&nothing, keep_all);
        for block in &self.blocks {
            block.each_after(since, &mut key, |row| {
                let (row, checksum) = row.without_checksum();
                builder.push(row, checksum).expect(IN_ORDER);
            });
        }
        builder.finish().expect(IN_ORDER)
    }

    /// The number of blocks whose first row is not after this version.
    pub(super) fn count_beginning_by(&self, key: &[u8], position: Position) -> usize {
        let Some(wanted) = key.strip_prefix(&*self.prefix).map(hint) else {
            return if *key < *self.prefix { 0 } else { self.blocks.len() };
        };
        let less = self.hints.partition_point(|hint| *hint < wanted);
        let equal = self.hints[less..]
            .iter()
            .take_while(|hint| **hint == wanted)
            .count();
        less + self.blocks[less..less + equal].partition_point(|block| block.begins_by(key, position))
    }

    /// Adds a row to a block, in the gap that was found for it. Returns the block.
    pub(super) fn insert(&mut self, at: usize, gap: &Gap, key: &[u8], entry: &Entry) -> &Block {
        self.blocks[at].insert(gap, key, entry);
        self.forget_sums(at..at + 1);
        if gap.offset == 0 {
            // The block has another first key, and needs another hint.
            self.replace(at..at + 1, std::iter::once(self.blocks[at].clone()));
        }
        &self.blocks[at]
    }

    /// Sets the checksum of the row before a gap in a block.
    pub(super) fn set_checksum(&mut self, at: usize, gap: &Gap, checksum: u32) {
        self.blocks[at].set_checksum(gap, checksum);
        self.forget_sums(at..at + 1);
    }

    /// Replaces some blocks by others. The branch may be empty afterwards.
    pub(super) fn replace(&mut self, mut old: Range<usize>, new: impl Iterator<Item = Block>) {
        let (first, mut at, mut has_prefix) = (old.start, old.start, true);
        for block in new {
            let rest = block.first_key().strip_prefix(&*self.prefix);
            has_prefix &= rest.is_some();
            let hint = rest.map_or(0, hint);
            if old.next().is_some() {
                (self.blocks[at], self.hints[at]) = (block, hint);
            } else {
                self.blocks.insert(at, block);
                self.hints.insert(at, hint);
                self.kept.insert(at, Default::default());
            }
            at += 1;
        }
        if !old.is_empty() {
            self.blocks.drain(old.clone());
            self.hints.drain(old.clone());
            self.kept.drain(old);
        }
        self.forget_sums(first..at);
        if !has_prefix || (1..self.blocks.capacity() / 4).contains(&self.blocks.len()) {
            *self = Self::new(std::mem::take(&mut self.blocks));
        }
    }

    fn forget_sums(&mut self, changed: Range<usize>) {
        let end = self.kept.len().min(changed.end + 1);
        for (sum, checksums) in &mut self.kept[changed.start.saturating_sub(1)..end] {
            *sum = KeptSum::default();
            checksums.take();
        }
    }

    /// Takes the upper half of the blocks away.
    pub(super) fn split(&mut self) -> Self {
        let upper = self.blocks.split_off(self.blocks.len() / 2);
        *self = Self::new(std::mem::take(&mut self.blocks));
        Self::new(upper)
    }
}

/// The first eight bytes as a number. Of two byte strings, the greater never has the smaller hint.
fn hint(bytes: &[u8]) -> u64 {
    let mut first = [0; 8];
    first.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
    u64::from_be_bytes(first)
}
