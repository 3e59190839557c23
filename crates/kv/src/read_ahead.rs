//! Reading the values that a command compares or keeps before it is proposed, so that applying it finds them cached.
//!
//! This only saves time. A value that is not cached by then is read while the command is applied.

use bytes::Bytes;

use crate::log::{Found, RevisionLog};
use crate::{Assign, Command, Error, KeyRange, Keyspace, Op, Operand, Put, Txn};

/// Values that are in files, and that a command will probably need.
#[derive(Debug)]
pub struct ReadAhead {
    log: RevisionLog,
    records: Vec<Found>,
}

impl Command {
    /// The single keys whose values the command may compare or keep.
    #[must_use]
    pub fn needed_values(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        if let Command::Put(put) = self {
            keys.extend(kept(put));
        } else if let Command::Txn(txn) = self {
            add_needed(txn, &mut keys);
        }
        keys
    }
}

impl Keyspace {
    /// Looks up the [`Command::needed_values`]. Returns `None` if none of them needs a disk.
    #[must_use]
    pub fn read_ahead(&self, command: &Command) -> Option<ReadAhead> {
        let (log, keys) = (self.store.log.clone(), command.needed_values());
        let found = keys
            .iter()
            .filter_map(|key| log.find(self.store.latest(key)?.position).ok());
        let records: Vec<Found> = found.filter(|found| found.in_memory().is_none()).collect();
        (!records.is_empty()).then_some(ReadAhead { log, records })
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
        let read = |found| self.log.read(found).map(drop);
        self.records.into_iter().try_for_each(read)
    }
}

fn add_needed(txn: &Txn, keys: &mut Vec<Bytes>) {
    for compare in &txn.compares {
        if let (KeyRange::Single(key), Operand::Value(_)) = (&compare.keys, &compare.operand) {
            keys.push(key.clone());
        }
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put(put) => keys.extend(kept(put)),
            Op::Txn(nested) => add_needed(nested, keys),
            Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
}

fn kept(put: &Put) -> Option<Bytes> {
    (put.value == Assign::Keep).then(|| put.key.clone())
}
