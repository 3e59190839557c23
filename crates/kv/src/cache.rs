//! The records that clients have lately read from files, so that a key which is read often costs no disk.
//!
//! There are two generations. A record that is used moves to the young one. When that is full it becomes the old
//! one, and records that nobody has used for a whole generation are gone. A record never changes, so none goes stale.

use std::collections::BTreeMap;

use crate::record::{Position, Record};

/// Records by position, within a bound of bytes.
pub(crate) struct Cache {
    young: BTreeMap<Position, Record>,
    old: BTreeMap<Position, Record>,
    young_bytes: usize,
    old_bytes: usize,
    generation_bytes: usize,
}

impl Cache {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            young: BTreeMap::new(),
            old: BTreeMap::new(),
            young_bytes: 0,
            old_bytes: 0,
            generation_bytes: bytes / 2,
        }
    }

    pub(crate) fn get(&mut self, position: Position) -> Option<Record> {
        if let Some(record) = self.young.get(&position) {
            return Some(record.clone());
        }
        let record = self.old.remove(&position)?;
        self.old_bytes -= record.size();
        self.insert(record.clone());
        Some(record)
    }

    pub(crate) fn insert(&mut self, record: Record) {
        if record.size() > self.generation_bytes {
            return;
        }
        // The old generation goes bit by bit, because freeing all of it at once would hold up commands.
        if self.young_bytes + record.size() > self.generation_bytes {
            if (0..FREED_AT_ONCE).all(|_| self.free_one()) {
                return;
            }
            self.old = std::mem::take(&mut self.young);
            self.old_bytes = std::mem::take(&mut self.young_bytes);
        }
        self.young_bytes += record.size();
        self.young.insert(record.position(), record);
    }

    /// The bytes of the records.
    pub(crate) fn bytes(&self) -> usize {
        self.young_bytes + self.old_bytes
    }

    /// Drops a record of the old generation. Returns false if that is empty.
    fn free_one(&mut self) -> bool {
        let freed = self.old.pop_first().map(|(_, record)| record.size());
        self.old_bytes -= freed.unwrap_or(0);
        freed.is_some()
    }
}

const FREED_AT_ONCE: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;

    #[test]
    fn a_record_in_use_stays_and_the_bound_holds() {
        let record = |number| Record::tombstone(Position::start_of(Revision(number)), b"key");
        let mut cache = Cache::new(10 * record(2).size());
        for number in 2..100 {
            cache.insert(record(number));
            assert_eq!(cache.get(record(2).position()), Some(record(2)));
            assert!(cache.young.len() + cache.old.len() <= 10);
        }
        assert_eq!(cache.get(record(3).position()), None);
    }
}
