//! The slow part of a compaction: removing, in small steps, versions that no read or watch can see any more.
//!
//! A pass walks through the whole index, which is in memory. It reads no record.
//!
//! - No client can observe how far the removal has come.
//! - A pass keeps the revision with which it began. With a later one, it could remove a tombstone after it has kept
//!   the put before it, and the key would be back.
//! - Nothing is removed that a [`crate::Reader`] from before a compaction can see.

use std::sync::Weak;

use crate::index::Bookmark;
use crate::removals::Removals;
use crate::store::Store;
use crate::{Error, Keyspace, Revision};

/// The deletions at the compacted revision itself. They are kept because a watch may begin there, and only a
/// compaction to a later revision removes them. After a deletion of everything there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastDeletions {
    /// Their revision.
    pub revision: Revision,
    /// Their part of [`Keyspace::bytes`].
    pub bytes: usize,
    /// Their approximate part of [`Keyspace::index_bytes`].
    pub index_bytes: usize,
}

impl Default for LastDeletions {
    fn default() -> Self {
        Self {
            revision: Revision::NOTHING_COMPACTED,
            bytes: 0,
            index_bytes: 0,
        }
    }
}

impl Keyspace {
    /// The deletions that the last finished compaction had to keep.
    #[must_use]
    pub fn last_deletions(&self) -> LastDeletions {
        let (kept, all) = (self.sweep.kept, self.size().versions);
        let share = self.store.index.memory() as u128 * kept.versions as u128 / all.max(1) as u128;
        LastDeletions {
            revision: self.sweep.done_to,
            bytes: kept.bytes,
            index_bytes: usize::try_from(share).unwrap_or(0),
        }
    }
}

/// The tombstones of one revision.
#[derive(Clone, Copy, Debug, Default)]
struct Tombstones {
    versions: usize,
    bytes: usize,
}

/// The progress of removing versions.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// The revision of the pass that is under way, and the last version that it has examined.
    pass: Option<(Revision, Bookmark)>,
    /// Everything that was superseded at this revision has been removed.
    done_to: Revision,
    /// Earlier compacted revisions in order, each with a handle that lives as long as it has a reader.
    readers: Vec<(Revision, Weak<()>)>,
    /// What the last pass has kept at its own revision, as far as it is still there.
    kept: Tombstones,
    /// The same for the pass that is under way.
    keeping: Tombstones,
    /// `None` if the next snapshot must have the whole index.
    pub(crate) removals: Option<Removals>,
}

impl Sweep {
    pub(crate) fn done_to(compacted: Revision) -> Self {
        Self {
            pass: None,
            done_to: compacted,
            readers: Vec::new(),
            kept: Tombstones::default(),
            keeping: Tombstones::default(),
            removals: None,
        }
    }

    /// Compacts the store, and notes the readers that still see its older history.
    pub(crate) fn compact(&mut self, store: &mut Store, revision: Revision) -> Result<(), Error> {
        self.readers.push((store.compacted(), store.compact(revision)?));
        self.readers.retain(|(_, readers)| readers.strong_count() > 0);
        Ok(())
    }

    /// True if a compaction has left versions to remove.
    pub(crate) fn is_needed(&self, store: &Store) -> bool {
        self.done_to < store.compacted()
    }

    /// Examines up to `budget` versions, and removes the superseded ones. Returns true if it can go on at once.
    pub(crate) fn step(&mut self, store: &mut Store, budget: usize) -> bool {
        let next_pass = self.next_pass(store).map(|revision| (revision, Bookmark::START));
        let Some((compacted, last)) = self.pass.take().or(next_pass) else {
            return false;
        };
        assert!(
            self.done_to < compacted && compacted <= store.compacted(),
            "a pass for {compacted:?} follows one for {:?}, and the store is compacted to {:?}",
            self.done_to,
            store.compacted()
        );
        let mut cursor = store.index.after(last);
        let (mut superseded, mut bytes) = (Vec::new(), 0);
        for _ in 0..budget {
            let Some(entry) = cursor.advance() else {
                self.done_to = compacted;
                self.kept = std::mem::take(&mut self.keeping);
                break;
            };
            if !entry.is_put() {
                self.count_tombstone(entry.revision(), entry.size(cursor.key()), compacted);
            }
            if entry.is_superseded(cursor.successor(), compacted) {
                bytes += entry.size(cursor.key());
                superseded.push(cursor.bookmark());
                if let Some(removals) = &mut self.removals {
                    removals.note(cursor.key(), &entry);
                }
            }
        }
        self.pass = (self.done_to < compacted).then(|| (compacted, cursor.bookmark()));
        store.remove(&superseded, bytes);
        self.removals
            .take_if(|removals| removals.are_too_many(store.size().versions));
        self.next_pass(store).is_some()
    }

    fn count_tombstone(&mut self, revision: Revision, bytes: usize, compacted: Revision) {
        if revision == compacted {
            self.keeping.versions += 1;
            self.keeping.bytes += bytes;
        } else if revision == self.done_to && self.kept.versions > 0 {
            self.kept.versions -= 1;
            self.kept.bytes -= bytes;
        }
    }

    /// The oldest revision that anybody can still read, if a pass for it may find something.
    fn next_pass(&self, store: &Store) -> Option<Revision> {
        let oldest = self
            .readers
            .iter()
            .find(|(_, readers)| readers.strong_count() > 0);
        let compacted = oldest.map_or(store.compacted(), |(compacted, _)| *compacted);
        (compacted > self.done_to).then_some(compacted)
    }
}

#[cfg(test)]
mod tests {
    use crate::record::Position;
    use crate::{Command, DeleteRange, KeyRange, Keyspace, Put, Range, Revision};

    /// Puts each key in a revision of its own, from 2 on. `-a` deletes `a`.
    fn written(keys: &[&'static str]) -> Keyspace {
        let mut keyspace = Keyspace::new();
        for key in keys {
            keyspace.apply(match key.strip_prefix('-') {
                Some(key) => Command::DeleteRange(DeleteRange {
                    keys: KeyRange::Single(key.into()),
                    prev_kv: false,
                }),
                None => Command::Put(Put::new(*key, "value")),
            });
        }
        keyspace
    }

    fn compact(keyspace: &mut Keyspace, revision: i64) {
        let revision = Revision(revision);
        keyspace.apply(Command::Compact { revision }).result.unwrap();
    }

    /// Removes all that can be removed, and returns the revisions that are left.
    fn swept(keyspace: &mut Keyspace) -> Vec<i64> {
        while keyspace.compact_step(1) {
            crate::invariants::check(keyspace);
        }
        let left = keyspace
            .store
            .log
            .between(Position::FIRST, Revision::NEWEST)
            .unwrap();
        let left: Vec<i64> = left.map(|(_, record)| record.unwrap().revision().0).collect();
        assert_eq!(left.len(), keyspace.size().versions);
        left
    }

    #[test]
    fn superseded_versions_go_and_visible_ones_stay() {
        let mut keyspace = written(&["a", "b", "a", "a"]);
        compact(&mut keyspace, 4);
        assert_eq!(swept(&mut keyspace), [3, 4, 5]);
    }

    #[test]
    fn a_tombstone_goes_only_after_the_revision_it_is_at() {
        let mut keyspace = written(&["a", "-a", "b"]);
        compact(&mut keyspace, 3);
        assert_eq!(swept(&mut keyspace), [3, 4]);
        compact(&mut keyspace, 4);
        assert_eq!(swept(&mut keyspace), [4]);
    }

    #[test]
    fn a_compaction_in_the_middle_of_a_pass_brings_no_key_back() {
        for (first, budget) in [(2, 1), (2, 2), (3, 1), (3, 2), (3, 3)] {
            let mut keyspace = written(&["a", "-a", "b"]);
            compact(&mut keyspace, first);
            assert!(keyspace.compact_step(budget));
            compact(&mut keyspace, 4);
            assert_eq!(swept(&mut keyspace), [4]);
        }
    }

    #[test]
    fn a_long_history_goes_in_steps() {
        let mut keyspace = written(&["a"; 100]);
        compact(&mut keyspace, 101);
        assert!(keyspace.compact_step(10));
        assert_eq!(keyspace.size().versions, 90);
        assert_eq!(swept(&mut keyspace), [101]);
    }

    #[test]
    fn a_reader_keeps_what_it_can_see_and_no_more() {
        let mut keyspace = written(&["a"; 3]);
        compact(&mut keyspace, 3);
        let earlier = keyspace.reader();
        compact(&mut keyspace, 4);
        let _later = keyspace.reader();
        assert_eq!(swept(&mut keyspace), [3, 4]);
        let range = Range {
            at: Some(Revision(3)),
            ..Range::new(KeyRange::all())
        };
        assert_eq!(earlier.range(&range).unwrap().kvs[0].version, 2);
        drop(earlier);
        assert_eq!(swept(&mut keyspace), [4]);
    }
}
