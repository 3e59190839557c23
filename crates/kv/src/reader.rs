//! Reading on other threads, so that no command waits for a disk or for a long range.

use std::sync::{Arc, Weak};

use crate::store::Store;
use crate::{Error, HistoryBatch, HistoryLimits, KeyRanges, Keyspace, Range, RangeResponse, Revision};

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

    /// True if a backup or a checksum with this handle was begun on the reader's keyspace.
    pub(crate) fn is_of(&self, handle: &Arc<()>) -> bool {
        self.keyspace.as_ptr() == Arc::as_ptr(handle)
    }
}

/// The reason why the methods of [`Keyspace`] that return no [`Error`] need not expect one.
pub(crate) const IN_MEMORY: &str =
    "a keyspace in memory can read every record; one on `Storage` is read by a `Reader`";
