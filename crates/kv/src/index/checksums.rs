//! The joined checksums of whole blocks, so that a hash visits only the versions in blocks that have changed.
//!
//! They are joined when a hash first needs them, and kept until the block or the one after it changes.

use std::sync::OnceLock;

use super::block::Row;
use super::{Address, Block, Entry, KeyIndex};
use crate::Revision;
use crate::crc::Crc;

/// The checksums of the records of one block, joined in the order of its rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checksums {
    /// Those of the versions that are the newest of an existing key.
    pub(crate) of_keys: Crc,
    /// Those of all versions.
    pub(crate) of_history: Crc,
    /// The oldest revision to which a compaction supersedes one of the versions.
    pub(crate) superseded_at: Revision,
}

/// The [`Checksums`] of a block, once they were asked for. Readers fill them in while they share the branch.
///
/// They are `None` if the index lacks the checksum of a version.
pub(super) type KeptChecksums = OnceLock<Option<Box<Checksums>>>;

impl KeyIndex {
    /// The checksums of a block, if they hold at the revision `at`.
    pub(super) fn checksums(&self, address: Address, at: Revision) -> Option<&Checksums> {
        let branch = self.branches.get(address.branch)?;
        // The last block is followed by one of another branch, whose changes this branch does not see.
        let [block, next] = branch.blocks().get(address.block..)?.first_chunk()?;
        if block.newest().max(next.newest()) > at {
            return None;
        }
        let kept = branch.kept_checksums(address.block);
        kept.get_or_init(|| join(block, next).map(Box::new)).as_deref()
    }
}

fn join(block: &Block, next_block: &Block) -> Option<Checksums> {
    let mut joined = Checksums {
        of_keys: Crc::EMPTY,
        of_history: Crc::EMPTY,
        superseded_at: Revision::NEWEST,
    };
    let (mut rows, mut key) = (block.bytes(), Vec::new());
    let mut ahead = Row::take(&mut rows);
    while let Some(row) = ahead {
        row.complete(&mut key);
        ahead = Row::take(&mut rows);
        let next = match &ahead {
            Some(next) => next.has_key_of_row_before().then(|| next.entry()),
            None => {
                Row::take(&mut next_block.bytes()).and_then(|next| next.repeats(&key).then(|| next.entry()))
            }
        };
        joined.add(&key, &row.entry(), next)?;
    }
    Some(joined)
}

impl Checksums {
    fn add(&mut self, key: &[u8], entry: &Entry, next: Option<Entry>) -> Option<()> {
        let checksum = entry.crc(key)?;
        let are_equal = self.of_keys == self.of_history;
        self.of_history = self.of_history.followed_by(checksum);
        match entry.superseded_at(next) {
            Some(revision) => self.superseded_at = self.superseded_at.min(revision),
            // Most blocks have no history, and then one product serves both.
            None if are_equal => self.of_keys = self.of_history,
            None => self.of_keys = self.of_keys.followed_by(checksum),
        }
        Some(())
    }
}
