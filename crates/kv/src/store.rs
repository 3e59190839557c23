//! The versions of all keys. Each is written once, and can be read at any revision that is not compacted.
//!
//! - Every record is in the index (by key) and in the log (by revision).
//! - The current revision is that of the last write that changed something.
//! - The result of a read depends on the compacted revision, never on how many versions were already removed.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::index::{Bookmark, Entry, KeyIndex};
use crate::log::RevisionLog;
use crate::record::{Position, Record};
use crate::response::Previous;
use crate::{Change, Error, KeyRanges, Revision};

/// The keys and their history. A clone is for reading: it keeps its index, and shares the log.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) index: KeyIndex,
    pub(crate) log: RevisionLog,
    /// A handle that all clones with this compacted revision share.
    readers: Arc<()>,
    /// The bytes of the large responses of all clones that are still in memory.
    pub(crate) response_bytes: Arc<AtomicUsize>,
    revision: Revision,
    compacted: Revision,
    size: StoreSize,
}

/// The number of keys and versions in a keyspace, and their bytes before they are packed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSize {
    /// The number of existing keys.
    pub keys: usize,
    /// The number of stored versions, those of deleted keys included.
    pub versions: usize,
    /// The bytes of all stored versions. Compacted ones count until they are removed.
    pub total_bytes: usize,
    /// The bytes of the newest versions of existing keys, which no compaction can free.
    pub live_bytes: usize,
}

/// The limits of one reading of history. A revision is never cut in two, so the last one may exceed them.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    /// The most revisions with a change of the wanted keys.
    pub revisions: usize,
    /// The most bytes of changes.
    pub bytes: usize,
    /// The most changes to examine, of the wanted keys or others.
    pub scanned: usize,
}

impl HistoryLimits {
    fn is_used_up(&self) -> bool {
        self.revisions == 0 || self.bytes == 0 || self.scanned == 0
    }
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self {
            revisions: 1000,
            bytes: 1 << 20,
            scanned: 10_000,
        }
    }
}

/// A batch of whole revisions from the history. See [`crate::Keyspace::history`].
#[derive(Clone, Debug)]
pub struct HistoryBatch {
    /// The last revision that the batch covers. It has every change of the wanted keys up to and including this
    /// one.
    pub through: Revision,
    /// The changes of the wanted keys, in order.
    pub changes: Vec<Change>,
}

impl Store {
    pub(crate) fn new(log: RevisionLog) -> Self {
        Self {
            index: KeyIndex::default(),
            log,
            readers: Arc::default(),
            response_bytes: Arc::default(),
            revision: Revision::FIRST,
            compacted: Revision::NOTHING_COMPACTED,
            size: StoreSize::default(),
        }
    }

    /// Builds a store from its parts. `size` must have [counted](StoreSize::count) all versions of the index.
    pub(crate) fn restored(
        (revision, compacted): (Revision, Revision),
        index: KeyIndex,
        size: StoreSize,
        log: RevisionLog,
    ) -> Self {
        Self {
            index,
            revision,
            compacted,
            size,
            ..Self::new(log)
        }
    }

    /// Raises the revision of a store that nobody reads, and perhaps the compacted one.
    pub(crate) fn jump(&mut self, revision: Revision, compacted: Option<Revision>) {
        self.revision = revision;
        if let Some(compacted) = compacted {
            self.compacted = compacted;
        }
    }

    /// A clone that only keeps its versions from being removed. It makes no later change copy the index.
    pub(crate) fn without_index(&self) -> Self {
        Self {
            index: KeyIndex::default(),
            ..self.clone()
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn compacted(&self) -> Revision {
        self.compacted
    }

    pub(crate) fn size(&self) -> StoreSize {
        self.size
    }

    /// The newest version of a key, or `None` if the key does not exist.
    pub(crate) fn latest(&self, key: &[u8]) -> Option<Entry> {
        self.index.alive_at(key, Revision::NEWEST)
    }

    /// Reads the value of a version.
    pub(crate) fn value(&self, entry: &Entry) -> Result<Bytes, Error> {
        Ok(self
            .log
            .read(self.log.find(entry.position)?)?
            .to_key_value()
            .value)
    }

    /// Refuses a revision that is compacted or does not exist yet.
    pub(crate) fn check_readable(&self, revision: Revision) -> Result<(), Error> {
        if revision > self.revision {
            Err(Error::FutureRevision {
                current: self.revision,
            })
        } else if revision < self.compacted {
            Err(Error::Compacted {
                compacted: self.compacted,
            })
        } else {
            Ok(())
        }
    }

    /// Makes a revision current, after all its versions were added.
    pub(crate) fn advance_to(&mut self, revision: Revision) {
        self.revision = revision;
    }

    /// Makes everything before a revision unreadable. Returns a handle that lives as long as a clone from before.
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<Weak<()>, Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted {
                compacted: self.compacted,
            });
        }
        self.check_readable(revision)?;
        self.compacted = revision;
        Ok(Arc::downgrade(&std::mem::take(&mut self.readers)))
    }

    /// Returns the changes of `keys` from a revision on: as many whole revisions as the limits allow.
    pub(crate) fn history(
        &self,
        keys: &KeyRanges,
        from: Revision,
        limits: &HistoryLimits,
    ) -> Result<HistoryBatch, Error> {
        if from < self.compacted {
            return Err(Error::Compacted {
                compacted: self.compacted,
            });
        }
        let mut batch = HistoryBatch {
            // A reader that starts in the future has missed nothing: its batch ends before its start.
            through: self.revision.max(from.prev()),
            changes: Vec::new(),
        };
        let mut budget = *limits;
        let mut counted = from.prev();
        for (position, record) in self.log.between(Position::start_of(from), self.revision)? {
            let revision = position.main;
            // The revisions before a damaged one are delivered. So an error always concerns `from` itself.
            if record.is_err() && revision > from {
                batch.changes.retain(|change| change.revision() < revision);
                batch.through = revision.prev();
                break;
            }
            let record = record?;
            // A revision counts from its first wanted change. Before that, the batch can still end in front
            // of it.
            let begins = revision > counted;
            // The revision `from` is read in any case, so that every batch leads further.
            if begins && revision > from && budget.is_used_up() {
                batch.through = revision.prev();
                break;
            }
            budget.scanned = budget.scanned.saturating_sub(1);
            if keys.contains(record.key()) {
                // The version before is left out if it is compacted.
                let before = Some(revision.prev()).filter(|before| *before >= self.compacted);
                let previous = before.and_then(|before| self.index.alive_at(record.key(), before));
                let change = self.change(record, previous)?;
                budget.bytes = budget.bytes.saturating_sub(change.size());
                budget.revisions = budget.revisions.saturating_sub(usize::from(begins));
                counted = revision;
                batch.changes.push(change);
            }
        }
        Ok(batch)
    }

    /// Returns a change with the version before it, which is looked up but not read.
    pub(crate) fn change(&self, record: Record, previous: Option<Entry>) -> Result<Change, Error> {
        let find = |Entry {
                        position,
                        value_bytes,
                        ..
                    }| {
            self.log
                .find(position)
                .map(|record| Previous { record, value_bytes })
        };
        Ok(Change {
            record,
            previous: previous.map(find).transpose()?,
        })
    }

    /// Adds the newest version of a key, which `make` builds from the put that it replaces. Returns both.
    pub(crate) fn add(
        &mut self,
        key: &[u8],
        position: Position,
        make: impl FnOnce(Option<Entry>) -> Record,
    ) -> Result<(Record, Option<Entry>), Error> {
        let mut added = None;
        self.index.insert_with(key, position, |last| {
            let replaced = last.filter(Entry::is_put);
            let record = make(replaced);
            let entry = Entry::of(&record);
            added = Some((record, entry, replaced));
            entry
        });
        let (record, entry, replaced) = added.expect("the index has asked for the version");
        self.size.add(key, &entry);
        if let Some(replaced) = &replaced {
            self.size.end(key, replaced);
        }
        self.log.push(&record)?;
        Ok((record, replaced))
    }

    /// Removes superseded versions, which are in the order of the index and have this many bytes together.
    pub(crate) fn remove(&mut self, versions: &[Bookmark], bytes: usize) {
        assert!(
            versions
                .iter()
                .all(|version| version.position.main <= self.compacted),
            "a version is removed that is newer than the compacted revision {:?}",
            self.compacted
        );
        assert!(
            self.size.total_bytes >= bytes + self.size.live_bytes,
            "removing {bytes} bytes of {:?} takes the newest version of a key",
            self.size
        );
        self.index.remove(versions);
        versions
            .iter()
            .for_each(|version| self.log.remove(version.position));
        self.size.versions -= versions.len();
        self.size.total_bytes -= bytes;
    }
}

impl StoreSize {
    /// Counts a version, of which `next` is the next one. Returns true if it is the newest version of an existing key.
    #[inline]
    pub(crate) fn count(&mut self, key: &[u8], entry: &Entry, next: Option<Entry>) -> bool {
        self.add(key, entry);
        if entry.is_put() && next.is_some() {
            self.end(key, entry);
        }
        entry.is_put() && next.is_none()
    }

    /// Counts a new version, which is the latest of its key.
    fn add(&mut self, key: &[u8], entry: &Entry) {
        self.versions += 1;
        self.total_bytes += entry.size(key);
        if entry.is_put() {
            self.keys += 1;
            self.live_bytes += entry.size(key);
        }
    }

    /// Subtracts a put that is no longer the latest version of its key.
    fn end(&mut self, key: &[u8], entry: &Entry) {
        self.keys -= 1;
        self.live_bytes -= entry.size(key);
    }
}
