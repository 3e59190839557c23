//! The latest changes that a machine has published. They are numbered from 1, alike on all members.
//!
//! After a restore from a backup the numbers jump, as the indexes of the log do. So a number that only the old cluster
//! has reached is never taken for one of the new cluster.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_raft::Index;

use crate::tuning::RESTORE_GAP;

#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// The number of the last change that is no longer kept.
    pub(super) forgotten: u64,
    pub(super) kept: VecDeque<Change>,
    bytes: usize,
    /// The number and the weight of the kept changes of each entry. Those of a snapshot count one by one.
    entries: VecDeque<EntryChanges>,
    /// The entry that has published the last change.
    last_entry: Option<Index>,
}

/// The changes of one log entry, which are forgotten together.
#[derive(Debug)]
struct EntryChanges {
    count: usize,
    bytes: usize,
}

impl EntryChanges {
    fn of(change: &Change) -> Self {
        Self {
            count: 1,
            bytes: change.weight(),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Change {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// The change after which a subscriber wants to go on is no longer kept, or was lost in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forgotten;

impl ChangeLog {
    pub(super) fn new(forgotten: u64, kept: Vec<Change>) -> Self {
        Self {
            forgotten,
            bytes: kept.iter().map(Change::weight).sum(),
            entries: kept.iter().map(EntryChanges::of).collect(),
            last_entry: None,
            kept: kept.into(),
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.kept.back().map_or(self.forgotten, |change| change.number)
    }

    /// The number that the next change gets, if the entry `index` publishes it.
    pub(super) fn next_number(&self, index: Index) -> u64 {
        self.last().max(index.0 - index.0 % RESTORE_GAP).saturating_add(1)
    }

    /// Adds a change of the entry `index`. The changes of an entry stay until later ones weigh `max_bytes`, so that a
    /// subscriber that is up to date gets them however many they are.
    pub(super) fn push(&mut self, value: Bytes, index: Index, max_bytes: usize) {
        let number = self.next_number(index);
        let change = Change { number, value };
        self.bytes += change.weight();
        let is_same_entry = self.last_entry.replace(index) == Some(index);
        if is_same_entry && let Some(entry) = self.entries.back_mut() {
            entry.count += 1;
            entry.bytes += change.weight();
        } else {
            self.entries.push_back(EntryChanges::of(&change));
        }
        self.kept.push_back(change);

        let max_bytes = max_bytes.max(1);
        while let Some(oldest) = self.entries.pop_front_if(|it| self.bytes - it.bytes >= max_bytes) {
            self.bytes -= oldest.bytes;
            if let Some(last) = self.kept.drain(..oldest.count).next_back() {
                self.forgotten = last.number;
            }
        }
    }

    /// The change that follows the one numbered `number`, with its own number, if there is one yet.
    pub(super) fn after(&self, number: u64) -> Result<Option<(u64, Bytes)>, Forgotten> {
        let position = self.kept.partition_point(|change| change.number <= number);
        let Some(next) = self.kept.get(position) else {
            return Ok(None);
        };
        let before = position
            .checked_sub(1)
            .map_or(self.forgotten, |at| self.kept[at].number);
        if before == number {
            Ok(Some((next.number, next.value.clone())))
        } else {
            Err(Forgotten)
        }
    }
}

impl Change {
    fn weight(&self) -> usize {
        self.value.len() + 64
    }
}
