//! A bounded table of the clients that are connected or were connected recently.

use std::collections::BTreeMap;

/// Connection counts by client. Times are in seconds since the Unix epoch.
pub(super) struct RecentClients<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    /// The open connections that did not fit into the table.
    untracked: usize,
}

pub(super) struct Entry<V> {
    /// Describes the latest connection.
    pub(super) latest: V,
    pub(super) connections: usize,
    /// The last time at which a connection was opened or closed.
    pub(super) last_seen: i64,
}

impl<K, V> Default for RecentClients<K, V> {
    fn default() -> Self {
        RecentClients {
            entries: BTreeMap::new(),
            untracked: 0,
        }
    }
}

impl<K: Ord + Clone, V> RecentClients<K, V> {
    /// Counts a connection, and returns the argument for [`Self::disconnect`].
    pub(super) fn connect(&mut self, key: K, latest: V, now: i64) -> Option<K> {
        if self.entries.len() >= CAPACITY && !self.entries.contains_key(&key) && !self.evict() {
            self.untracked += 1;
            return None;
        }
        let entry = Entry {
            latest,
            connections: self.entries.get(&key).map_or(0, |entry| entry.connections) + 1,
            last_seen: now,
        };
        self.entries.insert(key.clone(), entry);
        Some(key)
    }

    pub(super) fn disconnect(&mut self, key: Option<&K>, now: i64) {
        // An entry with a connection is never removed, so only an untracked connection has none.
        match key.and_then(|key| self.entries.get_mut(key)) {
            Some(entry) => {
                entry.connections -= 1;
                entry.last_seen = now;
            }
            None => self.untracked -= 1,
        }
    }

    /// Records a client without counting a connection.
    pub(super) fn note(&mut self, key: K, latest: V, last_seen: i64) {
        let key = self.connect(key, latest, last_seen);
        self.disconnect(key.as_ref(), last_seen);
    }

    pub(super) fn get(&self, key: &K) -> Option<&Entry<V>> {
        self.entries.get(key)
    }

    /// Removes the disconnected clients that match.
    pub(super) fn forget(&mut self, is_obsolete: impl Fn(&K, &Entry<V>) -> bool) {
        self.entries
            .retain(|key, entry| entry.connections > 0 || !is_obsolete(key, entry));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &Entry<V>)> {
        self.entries.iter()
    }

    /// True if connected clients may be missing from the table.
    pub(super) fn is_truncated(&self) -> bool {
        self.untracked > 0
    }

    /// Removes the client that has been disconnected for longest. Returns false if all are connected.
    fn evict(&mut self) -> bool {
        let idle = self.iter().filter(|(_, entry)| entry.connections == 0);
        let oldest = idle
            .min_by_key(|(_, entry)| entry.last_seen)
            .map(|(key, _)| key.clone());
        oldest.and_then(|key| self.entries.remove(&key)).is_some()
    }
}

const CAPACITY: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_kept_until_its_last_connection_closes() {
        let mut table = RecentClients::default();
        let connections = [table.connect(7, (), 0), table.connect(7, (), 0)];
        for (key, remaining) in connections.iter().zip([1, 0]) {
            table.disconnect(key.as_ref(), 1);
            table.forget(|_, _| true);
            assert_eq!(table.iter().count(), remaining);
        }
    }

    #[test]
    fn full_table_evicts_only_disconnected_clients() {
        let mut table = RecentClients::default();
        for key in 0..CAPACITY {
            table.connect(key, (), 0);
        }
        assert_eq!(table.connect(CAPACITY, (), 1), None);
        assert!(table.is_truncated());
        table.disconnect(None, 2);
        assert!(!table.is_truncated());

        table.disconnect(Some(&5), 3);
        table.disconnect(Some(&4), 4);
        assert_eq!(table.connect(CAPACITY, (), 5), Some(CAPACITY));
        assert_eq!(table.iter().count(), CAPACITY);
        assert!(!table.entries.contains_key(&5));
    }
}
