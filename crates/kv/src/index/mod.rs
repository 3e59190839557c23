//! The keys in order, each with the numbers of all its versions. It takes some 24 bytes a version, and has no values.
//!
//! The index is a tree of three levels: a list of branches, each a list of [`Block`]s.
//!
//! - Versions are in order of key, then of position. Two versions of a key may have the same revision: a transaction
//!   may put a key in one nested transaction and delete it in a later one.
//! - No branch is empty.
//! - A clone shares everything. A change copies the shared part of the path to its block, so readers and snapshots
//!   keep what they saw.

mod block;
mod branch;
mod builder;
mod checksums;
mod count;
mod cursor;
mod entry;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use block::Block;
pub(crate) use branch::Branch;
pub(crate) use builder::{Builder, Flaw, MALFORMED, keep_all};
pub(crate) use checksums::Checksums;
pub(crate) use cursor::{Bookmark, Cursor, Keys};
pub(crate) use entry::Entry;

use crate::record::Position;
use crate::{KeyRange, Revision};

/// Every version of every key. A deleted key stays until a compaction removes its last version.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyIndex {
    branches: Arc<Vec<Arc<Branch>>>,
    memory: usize,
}

/// The location of a block in the tree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Address {
    branch: usize,
    block: usize,
}

impl Address {
    fn first_of(branch: usize) -> Self {
        Self { branch, block: 0 }
    }
}

impl KeyIndex {
    /// The last version of a key up to and including a position. It is a tombstone if the key was deleted.
    pub(crate) fn version_by(&self, key: &[u8], position: Position) -> Option<Entry> {
        self.block(self.locate(key, position))?
            .search(key, position)
            .before
    }

    /// The version that a read at a revision returns, or `None` if the key did not exist then.
    pub(crate) fn alive_at(&self, key: &[u8], revision: Revision) -> Option<Entry> {
        self.version_by(key, Position::end_of(revision))
            .filter(Entry::is_put)
    }

    /// Begins a walk through the keys of a range.
    pub(crate) fn keys<'a>(&'a self, keys: &'a KeyRange, at: Revision) -> Keys<'a> {
        self.keys_until(keys, Position::end_of(at))
    }

    /// As [`Self::keys`], with the changes up to and including a position.
    pub(crate) fn keys_until<'a>(&'a self, keys: &'a KeyRange, until: Position) -> Keys<'a> {
        Keys::new(self, keys, until)
    }

    /// Begins a walk through the versions after a bookmark.
    pub(crate) fn after(&self, bookmark: Bookmark) -> Cursor<'_> {
        Cursor::after(self, bookmark)
    }

    /// The memory that the index takes, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    /// Adds a version that the index does not have.
    pub(crate) fn insert(&mut self, key: &[u8], entry: Entry) {
        self.insert_with(key, entry.position, |_| entry);
    }

    /// Adds the version at `position`, which `make` builds from the version before it. One search serves both.
    pub(crate) fn insert_with(
        &mut self,
        key: &[u8],
        position: Position,
        make: impl FnOnce(Option<Entry>) -> Entry,
    ) {
        let address = self.locate(key, position);
        let Some(block) = self.block(address) else {
            return self.push(Block::single(key, &make(None)));
        };
        let (gap, memory_before) = (block.search(key, position), memory_of(block));
        let branch = Arc::make_mut(&mut Arc::make_mut(&mut self.branches)[address.branch]);
        let longer = branch.insert(address.block, &gap, key, &make(gap.before));
        self.memory += memory_of(longer) - memory_before;
        if let Some(halves) = longer.split() {
            self.replace(address, 1, <[Block; 2]>::from(halves));
        }
    }

    /// Removes versions that the index has. They must be in order, so that each block is rebuilt once.
    pub(crate) fn remove(&mut self, mut versions: &[Bookmark]) {
        while let Some(first) = versions.first() {
            let (address, before) = (self.locate(&first.key, first.position), versions.len());
            let block = self.block(address).expect("the index has the version");
            let kept = block.without(&mut versions);
            assert!(
                versions.len() < before,
                "the index lacks the version at {:?}",
                first.position
            );
            self.shorten(address, kept);
        }
    }

    /// The branches as they are now, for a snapshot.
    pub(crate) fn branches(&self) -> Vec<Arc<Branch>> {
        self.branches.to_vec()
    }

    /// Gives a version the checksum that it lacks. Returns false if there is no such version.
    pub(crate) fn set_checksum(&mut self, Bookmark { key, position }: &Bookmark, checksum: u32) -> bool {
        let address = self.locate(key, *position);
        let lacks_it = |entry: Entry| entry.position == *position && entry.checksum.is_none();
        let gap = self.block(address).map(|block| block.search(key, *position));
        let Some(gap) = gap.filter(|gap| gap.before.is_some_and(lacks_it)) else {
            return false;
        };
        let branch = Arc::make_mut(&mut Arc::make_mut(&mut self.branches)[address.branch]);
        branch.set_checksum(address.block, &gap, checksum);
        true
    }

    /// The memory of the blocks, counted anew.
    pub(crate) fn recount_memory(&self) -> usize {
        let blocks = self.branches.iter().flat_map(|branch| branch.blocks());
        blocks.map(memory_of).sum()
    }

    /// Adds a block after all others.
    fn push(&mut self, block: Block) {
        self.memory += memory_of(&block);
        let branches = Arc::make_mut(&mut self.branches);
        match branches.last_mut() {
            Some(last) if last.blocks().len() < BRANCH_BLOCKS / 2 => {
                let end = last.blocks().len();
                Arc::make_mut(last).replace(end..end, std::iter::once(block));
            }
            Some(_) | None => branches.push(Arc::new(Branch::new(vec![block]))),
        }
    }

    /// Replaces a block by what is left of it. Short neighbours become one, so that memory follows the versions.
    fn shorten(&mut self, address: Address, left: Option<Block>) {
        let before = address
            .block
            .checked_sub(1)
            .map(|block| Address { block, ..address });
        let joined = before.and_then(|before| self.block(before)?.join(left.as_ref()?));
        match before.zip(joined) {
            Some((before, joined)) => self.replace(before, 2, [joined]),
            None => self.replace(address, 1, left),
        }
    }

    /// Replaces `count` blocks of one branch, and keeps the branch within its bounds.
    fn replace(&mut self, address: Address, count: usize, new: impl IntoIterator<Item = Block>) {
        let branches = Arc::make_mut(&mut self.branches);
        let branch = Arc::make_mut(&mut branches[address.branch]);
        let old = address.block..address.block + count;
        self.memory -= branch.blocks()[old.clone()].iter().map(memory_of).sum::<usize>();
        branch.replace(
            old,
            new.into_iter().inspect(|block| self.memory += memory_of(block)),
        );
        if branch.blocks().is_empty() {
            branches.remove(address.branch);
        } else if branch.blocks().len() >= BRANCH_BLOCKS {
            let upper = branch.split();
            branches.insert(address.branch + 1, Arc::new(upper));
        }
    }

    /// The only block that can hold a version: the last that begins by it, or else the first.
    fn locate(&self, key: &[u8], position: Position) -> Address {
        let begins = |branch: &Arc<Branch>| branch.blocks()[0].begins_by(key, position);
        let branch = self.branches.partition_point(begins).saturating_sub(1);
        let blocks = self
            .branches
            .get(branch)
            .map_or(0, |branch| branch.count_beginning_by(key, position));
        Address {
            branch,
            block: blocks.saturating_sub(1),
        }
    }

    fn block(&self, address: Address) -> Option<&Block> {
        self.branches.get(address.branch)?.blocks().get(address.block)
    }

    fn following(&self, Address { branch, block }: Address) -> Address {
        let beside = Address {
            branch,
            block: block + 1,
        };
        match self.block(beside) {
            Some(_) => beside,
            None => Address::first_of(branch + 1),
        }
    }
}

fn memory_of(block: &Block) -> usize {
    block.bytes().len() + BLOCK_OVERHEAD
}

/// The number of blocks at which a branch is split.
const BRANCH_BLOCKS: usize = if cfg!(test) { 4 } else { 256 };
/// The memory of a block besides its bytes: its handle, hint, sums and counters, and the allocator's rounding.
const BLOCK_OVERHEAD: usize = 144;
