//! Writing one revision: its puts and deletions, and the reads between them.
//!
//! - The keys of each lease stay in step with the versions that name the lease.
//! - No file is read for the response: such reads are [deferred](crate::DeferredReads).

use bytes::Bytes;

use crate::budget::ResponseBudget;
use crate::deferred::{DeferredRead, DeferredReads};
use crate::index::Entry;
use crate::lease::Leases;
use crate::range::Chosen;
use crate::record::{NewVersion, Position, Record};
use crate::store::Store;
use crate::{
    Assign, Change, DeleteRange, DeleteRangeResponse, Error, KeyRange, KeyValue, Listing, Put, PutResponse,
    Range, RangeResponse, Revision,
};

/// A revision that is being written. It exists only once it has a change. Every error of its methods is
/// [`Error::StorageFailed`].
pub(crate) struct Writer<'a> {
    store: &'a mut Store,
    leases: &'a mut Leases,
    position: Position,
    changes: &'a mut Vec<Change>,
    budget: ResponseBudget,
    /// The number of puts, deletions and ranges that have been answered.
    operation: usize,
    deferred: Vec<DeferredRead>,
}

impl<'a> Writer<'a> {
    /// Begins the next revision. Its changes go into `changes`, which is empty.
    pub(crate) fn new(store: &'a mut Store, leases: &'a mut Leases, changes: &'a mut Vec<Change>) -> Self {
        Self {
            position: Position::start_of(store.revision().next()),
            budget: store.response_budget(),
            store,
            leases,
            changes,
            operation: 0,
            deferred: Vec::new(),
        }
    }

    /// The newest revision that a read in this transaction reports: the one being written, once it has a change.
    pub(crate) fn visible_revision(&self) -> Revision {
        if self.changes.is_empty() {
            self.store.revision()
        } else {
            self.position.main
        }
    }

    /// Reads a range, or defers that and returns an empty response.
    pub(crate) fn range(&mut self, range: &Range) -> RangeResponse {
        let (revision, mut budget) = (self.visible_revision(), self.budget);
        let response = if let Some(response) = range.read_at_once(self.store, &mut budget) {
            self.budget = budget;
            RangeResponse { revision, ..response }
        } else {
            self.defer(range.clone(), self.position);
            RangeResponse::unread(revision)
        };
        self.operation += 1;
        response
    }

    /// Puts a key. [`crate::Keyspace::check_put`] must have allowed it.
    pub(crate) fn put(&mut self, put: &Put) -> Result<PutResponse, Error> {
        let value = match &put.value {
            Assign::Set(value) => value,
            Assign::Keep => &self.kept_value(&put.key).map_err(Error::while_applying)?,
        };
        let position = self.position;
        let replaced = self.add(&put.key, |replaced| {
            Record::put(&NewVersion {
                position,
                key: &put.key,
                value,
                create: replaced.map_or(position.main, |replaced| replaced.create),
                version: replaced.map_or(1, |replaced| replaced.version.saturating_add(1)),
                lease: match put.lease {
                    Assign::Set(lease) => lease,
                    Assign::Keep => replaced.and_then(|replaced| replaced.lease),
                },
            })
        })?;
        let wanted = replaced.filter(|_| put.prev_kv);
        let prev = wanted.and_then(|entry| {
            let keys = KeyRange::Single(put.key.clone());
            self.load(&[(put.key.clone(), entry)], &keys, position).pop()
        });
        self.operation += 1;
        Ok(PutResponse {
            revision: position.main,
            prev,
        })
    }

    pub(crate) fn delete_range(&mut self, delete: &DeleteRange) -> Result<DeleteRangeResponse, Error> {
        // Collected first, because deleting changes the index.
        let mut keys = self.store.index.keys(&delete.keys, Revision::NEWEST);
        let next = || {
            keys.next_alive()
                .map(|entry| (Bytes::copy_from_slice(keys.key()), entry))
        };
        let found: Vec<Chosen> = std::iter::from_fn(next).collect();
        let position = self.position;
        found.iter().try_for_each(|(key, _)| self.delete(key))?;
        let deleted = found.len();
        let prev = if delete.prev_kv {
            self.load(&found, &delete.keys, position)
        } else {
            Vec::new()
        };
        self.operation += 1;
        Ok(DeleteRangeResponse {
            revision: self.visible_revision(),
            deleted,
            prev,
        })
    }

    /// Deletes a key that exists.
    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<(), Error> {
        let position = self.position;
        self.add(key, |_| Record::tombstone(position, key)).map(drop)
    }

    /// Makes the revision current, if it has changes. Returns the reads that the response lacks.
    pub(crate) fn finish(self) -> Option<DeferredReads> {
        self.store.advance_to(self.visible_revision());
        (!self.deferred.is_empty()).then_some(DeferredReads {
            reads: self.deferred,
            budget: self.budget,
        })
    }

    /// Adds a version that `make` builds from the one it replaces, and returns the replaced one.
    fn add(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<Entry>) -> Record,
    ) -> Result<Option<Entry>, Error> {
        let (record, replaced) = self.store.add(key, self.position, make)?;
        self.leases
            .reattach(key, replaced.and_then(|entry| entry.lease), record.lease());
        let before = self.store.revision();
        let previous = match replaced {
            // The replaced version is of this same revision. Watchers see whole revisions, so they get the version
            // from before it.
            Some(last) if last.revision() > before => self.store.index.alive_at(key, before),
            Some(_) | None => replaced,
        };
        self.changes.push(
            self.store
                .change(record, previous)
                .map_err(Error::while_applying)?,
        );
        self.position = self.position.next();
        Ok(replaced)
    }

    fn kept_value(&self, key: &[u8]) -> Result<Bytes, Error> {
        // An earlier deletion in the same transaction can have removed the key, if its range has no end: see `check`.
        self.store
            .latest(key)
            .map_or(Ok(Bytes::new()), |entry| self.store.value(&entry))
    }

    /// Returns the versions that `keys` had before a position, or defers that and returns none.
    fn load(&mut self, chosen: &[Chosen], keys: &KeyRange, before: Position) -> Vec<KeyValue> {
        let mut budget = self.budget;
        if let Some(kvs) = self.store.load_at_once(chosen, &mut budget) {
            self.budget = budget;
            return kvs;
        }
        self.defer(Range::new(keys.clone()), before);
        Vec::new()
    }

    fn defer(&mut self, range: Range, before: Position) {
        self.deferred.push(DeferredRead {
            operation: self.operation,
            store: self.store.clone(),
            listing: Listing::new(range, self.store, before.prev()),
        });
    }
}
