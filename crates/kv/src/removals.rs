//! What compactions have removed since the index was last saved whole. A snapshot of changes needs to know it.
//!
//! Such a snapshot has the versions after a revision, and the snapshots before it still have those that were removed
//! since. A restore leaves these out because a later version supersedes them. So the deletions must be saved even
//! if they were removed too: without them, their keys would come back.

use crate::Revision;
use crate::index::{Entry, KeyIndex};

/// The removals since a snapshot of the whole index.
#[derive(Debug)]
pub(crate) struct Removals {
    /// The revision of that snapshot.
    pub(crate) since: Revision,
    /// The removed deletions that came after it.
    pub(crate) deletions: KeyIndex,
    versions: usize,
}

impl Removals {
    pub(crate) fn since(since: Revision) -> Self {
        Self {
            since,
            deletions: KeyIndex::default(),
            versions: 0,
        }
    }

    pub(crate) fn note(&mut self, key: &[u8], entry: &Entry) {
        self.versions += 1;
        if !entry.is_put() && entry.revision() > self.since {
            self.deletions.insert(key, *entry);
        }
    }

    /// True if it is time for the whole index, which has `versions` left. This bounds the memory for deletions, and the
    /// work of a restore.
    pub(crate) fn are_too_many(&self, versions: usize) -> bool {
        self.versions > versions / 4
    }
}
