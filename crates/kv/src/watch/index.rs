//! Finding the watchers of a key, without looking at all others.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::WatcherKey;
use super::interval::IntervalTree;
use crate::KeyRange;

/// Watchers by their keys: those of single keys in a map, those of ranges in a tree.
#[derive(Debug, Default)]
pub(super) struct WatchIndex {
    keys: BTreeMap<Bytes, BTreeSet<WatcherKey>>,
    ranges: IntervalTree,
}

impl WatchIndex {
    pub(super) fn insert(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        match keys {
            KeyRange::Single(key) => {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
            KeyRange::Span { .. } | KeyRange::From(_) => self.ranges.insert(keys, watcher),
        }
    }

    pub(super) fn remove(&mut self, keys: &KeyRange, watcher: WatcherKey) {
        match keys {
            KeyRange::Single(key) => self.remove_key(key, watcher),
            KeyRange::Span { .. } | KeyRange::From(_) => self.ranges.remove(keys, watcher),
        }
    }

    /// The watchers of a key, in no particular order.
    pub(super) fn matching(&self, key: &[u8]) -> Vec<WatcherKey> {
        let mut found = self
            .keys
            .get(key)
            .map_or_else(Vec::new, |all| all.iter().copied().collect());
        self.ranges.matching(key, &mut found);
        found
    }

    fn remove_key(&mut self, key: &Bytes, watcher: WatcherKey) {
        let Some(watchers) = self.keys.get_mut(key) else {
            return;
        };
        watchers.remove(&watcher);
        if watchers.is_empty() {
            self.keys.remove(key);
        }
    }
}
