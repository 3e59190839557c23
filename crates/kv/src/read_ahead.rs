//! Reading the values that a command compares or keeps before it is proposed.
//!
//! Applying it then finds them cached, or else reads them again. And a value that is lost is noticed while the command
//! can still be refused.

use bytes::Bytes;

use crate::log::Found;
use crate::store::Store;
use crate::{Assign, Command, Compare, Error, KeyRange, Keyspace, Op, Operand, Put, Revision, Txn};

/// Values that are in files, and that a command will probably need.
#[derive(Debug)]
pub struct ReadAhead {
    /// It has an index only if there are ranges.
    store: Store,
    records: Vec<Found>,
    ranges: Vec<Compare>,
}

/// The values that a command may need.
#[derive(Default)]
struct Needed<'a> {
    keys: Vec<Bytes>,
    /// The comparisons of the values of a range of keys.
    ranges: Vec<&'a Compare>,
}

impl Command {
    /// True if the command may compare or keep any value.
    #[must_use]
    pub fn needs_values(&self) -> bool {
        let needed = Needed::by(self);
        !(needed.keys.is_empty() && needed.ranges.is_empty())
    }

    /// The single keys whose values the command may compare or keep.
    #[must_use]
    pub fn needed_values(&self) -> Vec<Bytes> {
        Needed::by(self).keys
    }
}

impl Keyspace {
    /// Looks up the values that a command needs. Returns `None` if none of them can need a disk.
    #[must_use]
    pub fn read_ahead(&self, command: &Command) -> Option<ReadAhead> {
        let Needed { keys, ranges } = Needed::by(command);
        let found = keys
            .iter()
            .filter_map(|key| self.store.log.find(self.store.latest(key)?.position).ok());
        let records: Vec<Found> = found.filter(|found| found.in_memory().is_none()).collect();
        let store = match (records.is_empty(), ranges.is_empty()) {
            (true, true) => return None,
            (false, true) => self.store.without_index(),
            (_, false) => self.store.clone(),
        };
        let ranges = ranges.into_iter().cloned().collect();
        Some(ReadAhead {
            store,
            records,
            ranges,
        })
    }
}

impl ReadAhead {
    /// Brings the values into the cache. This waits for a disk, and any thread can do it.
    pub fn read(self) {
        // The command reports the error, if it needs this value after all.
        let _ = self.try_read();
    }

    /// As [`Self::read`].
    ///
    /// # Errors
    /// [`Error::Unreadable`]. Do not propose the command then: a member that lacks the value cannot apply it.
    pub fn try_read(self) -> Result<(), Error> {
        let read = |found| self.store.log.read(found).map(drop);
        self.records.into_iter().try_for_each(read)?;
        for range in &self.ranges {
            // A comparison ends at the first key that fails it. But another write may change that key before this
            // command is applied, so the values after it must be readable too.
            let mut keys = self.store.index.keys(&range.keys, Revision::NEWEST);
            while let Some(entry) = keys.next_alive() {
                range.holds_for(&self.store, &entry)?;
            }
        }
        Ok(())
    }
}

impl<'a> Needed<'a> {
    fn by(command: &'a Command) -> Self {
        let mut needed = Self::default();
        if let Command::Put(put) = command {
            needed.add_put(put);
        } else if let Command::Txn(txn) = command {
            needed.add_txn(txn);
        }
        needed
    }

    fn add_txn(&mut self, txn: &'a Txn) {
        let is_of_value = |compare: &&Compare| matches!(compare.operand, Operand::Value(_));
        for compare in txn.compares.iter().filter(is_of_value) {
            if let KeyRange::Single(key) = &compare.keys {
                self.keys.push(key.clone());
            } else {
                self.ranges.push(compare);
            }
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.add_put(put),
                Op::Txn(nested) => self.add_txn(nested),
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }

    fn add_put(&mut self, put: &Put) {
        if put.value == Assign::Keep {
            self.keys.push(put.key.clone());
        }
    }
}
