//! Reading on other threads, so that no command waits for a disk or for a long range.

use std::sync::{Arc, Weak};

use crate::range::KEY_OVERHEAD;
use crate::store::Store;
use crate::{
    DeleteRange, Error, HistoryBatch, HistoryLimits, KeyRanges, Keyspace, Range, RangeResponse, Revision,
};

/// The keys and their history as they were at one moment. It costs the same at any size, and any thread can use it.
///
/// Later commands do not change it, and compactions remove nothing that it can see. So keep it for one read only.
/// It checks no rights: call [`Keyspace::permit`] on the state that it is taken from.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) store: Store,
    /// Tells the keyspace that the reader is of from all others.
    keyspace: Weak<()>,
}

/// The memory that deleting keys takes, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeletionCost {
    /// The number of keys.
    pub keys: usize,
    /// The memory of their tombstones and changes, until the watchers have them.
    pub revision_bytes: usize,
    /// The memory of the previous values that the client has asked for.
    pub response_bytes: usize,
}

impl Keyspace {
    /// Returns a reader of the current state.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader {
            store: self.store.clone(),
            keyspace: Arc::downgrade(&self.snapshots),
        }
    }
}

impl Reader {
    /// The newest revision that the reader sees.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.store.revision()
    }

    /// Reads keys.
    ///
    /// # Errors
    /// As [`Keyspace::range`].
    pub fn range(&self, range: &Range) -> Result<RangeResponse, Error> {
        range.check(&self.store)?;
        range.read(&self.store, self.revision(), &mut self.store.response_budget())
    }

    /// As [`Keyspace::history`].
    ///
    /// # Errors
    /// [`Error::Compacted`] and [`Error::Unreadable`].
    pub fn history(
        &self,
        keys: &KeyRanges,
        from: Revision,
        limits: &HistoryLimits,
    ) -> Result<HistoryBatch, Error> {
        self.store.history(keys, from, limits)
    }

    /// Empties the keyspace's cache, and gives it a new [`crate::Storage::cache_bytes`].
    pub fn resize_cache(&self, bytes: usize) {
        self.store.log.resize_cache(bytes);
    }

    /// The bytes of the values in the keyspace's cache.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.store.log.cached_bytes()
    }

    /// Adds up the cost of deletions. No file is read.
    #[must_use]
    pub fn deletion_cost(&self, deletions: &[&DeleteRange]) -> DeletionCost {
        let mut cost = DeletionCost::default();
        for delete in deletions {
            let mut keys = self.store.index.keys(&delete.keys, Revision::NEWEST);
            while let Some(entry) = keys.next_alive() {
                cost.keys += 1;
                cost.revision_bytes += DELETION_OVERHEAD + 2 * keys.key().len();
                if delete.prev_kv {
                    cost.response_bytes += KEY_OVERHEAD + keys.key().len() + entry.value_bytes;
                }
            }
        }
        cost
    }

    /// True if a backup or a checksum with this handle was begun on the reader's keyspace.
    pub(crate) fn is_of(&self, handle: &Arc<()>) -> bool {
        self.keyspace.as_ptr() == Arc::as_ptr(handle)
    }
}

/// The memory that the deletion of a key takes besides two copies of the key.
const DELETION_OVERHEAD: usize = 440;
/// The reason why the methods of [`Keyspace`] that return no [`Error`] need not expect one.
pub(crate) const IN_MEMORY: &str =
    "a keyspace in memory can read every record; one on `Storage` is read by a `Reader`";
