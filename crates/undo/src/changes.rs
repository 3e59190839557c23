//! The changes that turn the keys of one revision into those of an earlier one, in key order.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use tonic::Status;

use crate::changed_in::ChangedIn;
use crate::kubernetes::Object;
use crate::store::{Cursor, Store, get};
use crate::{Selection, Undo};

/// One key to write or delete.
#[derive(Clone, Debug)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The key as it is. Its value is there only while the change is shown.
    pub now: Option<KeyValue>,
    /// The key as it is to be; `None` deletes it.
    pub then: Option<KeyValue>,
    /// The object of Kubernetes as it is to be, or else as it is. `None` for an ordinary key.
    pub object: Option<Object>,
}

/// The effect of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// A deleted key comes back.
    Restore,
    /// A key gets its earlier value.
    Revert,
    /// A key that was created since is deleted.
    Delete,
}

impl Verb {
    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            Verb::Restore => "restore",
            Verb::Revert => "revert",
            Verb::Delete => "delete",
        }
    }
}

impl Change {
    /// Copies what is kept, so that it does not hold the whole part of a scan in memory.
    pub(crate) fn new(key: &Bytes, now: Option<KeyValue>, then: Option<KeyValue>) -> Change {
        let key = Bytes::copy_from_slice(key);
        let now = now.map(|kv| KeyValue {
            key: key.clone(),
            ..kv
        });
        let then = then.map(|kv| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&kv.value),
            ..kv
        });
        let object = then
            .as_ref()
            .or(now.as_ref())
            .and_then(|kv| Object::read(&key, &kv.value));
        Change {
            key,
            now,
            then,
            object,
        }
    }

    /// The effect.
    pub fn verb(&self) -> Verb {
        match (&self.now, &self.then) {
            (None, _) => Verb::Restore,
            (_, None) => Verb::Delete,
            _ => Verb::Revert,
        }
    }

    /// The bytes that are written.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.then.as_ref().map_or(0, |kv| kv.value.len())
    }

    /// True if Kubernetes has begun to delete the object, and had not at the earlier revision.
    pub(crate) fn stops_deletion(&self) -> bool {
        let now = self
            .now
            .as_ref()
            .and_then(|kv| Object::read(&self.key, &kv.value));
        now.is_some_and(|now| now.is_being_deleted())
            && self.object.as_ref().is_some_and(|then| !then.is_being_deleted())
    }

    pub(crate) fn drop_present_value(&mut self) {
        self.now.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
}

/// True if both are missing, or have the same value and lease.
pub(crate) fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|kv| (&kv.value, kv.lease)) == other.map(|kv| (&kv.value, kv.lease))
}

/// A comparison of two revisions that is under way.
pub(crate) struct Changes<'a, S: Store> {
    store: &'a S,
    undo: &'a Undo,
    new: Cursor<S::Scan>,
    old: Cursor<S::Scan>,
    changed_in: Option<ChangedIn<S::Scan>>,
    /// True if the scans omit values, because most of the keys in their range are not selected.
    keys_only: bool,
    is_alive: BTreeMap<i64, bool>,
    /// The number of keys so far whose lease has ended.
    pub(crate) lease_ended: usize,
}

impl<'a, S: Store> Changes<'a, S> {
    pub(crate) async fn open(store: &'a S, undo: &'a Undo) -> Result<Self, Status> {
        let changed_in = match undo.changed_in {
            Some(revision) => Some(ChangedIn::open(store, &undo.selection, revision).await?),
            None => None,
        };
        // Omitting values costs one read per change. That pays off for one revision among all keys, but not for a
        // deleted folder, where every key is a change.
        let is_whole_keyspace = undo.selection == Selection::Prefix(Bytes::new());
        let filters_whole_keyspace = is_whole_keyspace && changed_in.is_some();
        let keys_only = undo.selection.is_sparse() || filters_whole_keyspace;
        let at = |revision| RangeRequest {
            revision,
            keys_only,
            ..undo.selection.range()
        };
        Ok(Changes {
            store,
            undo,
            new: Cursor::new(store.scan(at(undo.revisions.current)).await?),
            old: match &undo.past {
                Some(keys) => Cursor::over(keys),
                None => Cursor::new(store.scan(at(undo.revisions.target)).await?),
            },
            changed_in,
            keys_only,
            is_alive: BTreeMap::new(),
            lease_ended: 0,
        })
    }

    /// The next change, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Change>, Status> {
        loop {
            let (new, old) = (self.new.peek().await?, self.old.peek().await?);
            let Some(key) = new.into_iter().chain(old).min() else {
                return Ok(None);
            };
            let (now, then) = (self.new.take(&key), self.old.take(&key));
            // A backup may have another history, in which the same revision means another write.
            let is_unwritten = self.undo.past.is_none()
                && now.as_ref().map(|kv| kv.mod_revision) == then.as_ref().map(|kv| kv.mod_revision);
            if is_unwritten || !self.undo.selection.contains(&key) || self.undo.except.contains(&key) {
                continue;
            }
            if let Some(changed_in) = &mut self.changed_in
                && !changed_in.contains(&key).await?
            {
                continue;
            }
            let now = self.with_value(now, self.undo.revisions.current).await?;
            let then = match self.undo.past {
                Some(_) => then,
                None => self.with_value(then, self.undo.revisions.target).await?,
            };
            if let Some(change) = self.if_wanted(Change::new(&key, now, then)).await? {
                return Ok(Some(change));
            }
        }
    }

    async fn with_value(&mut self, kv: Option<KeyValue>, revision: i64) -> Result<Option<KeyValue>, Status> {
        match kv {
            Some(kv) if self.keys_only => get(self.store, &kv.key, revision).await,
            kv => Ok(kv),
        }
    }

    async fn if_wanted(&mut self, mut change: Change) -> Result<Option<Change>, Status> {
        let is_unwanted =
            self.undo.deleted_only && change.verb() != Verb::Restore && !change.stops_deletion();
        if is_unwanted || is_same(change.now.as_ref(), change.then.as_ref()) {
            return Ok(None);
        }
        if let Some(then) = &mut change.then
            && then.lease != 0
            && !self.is_alive(then.lease).await?
        {
            then.lease = 0;
            if is_same(change.now.as_ref(), Some(then)) {
                return Ok(None);
            }
            self.lease_ended += 1;
            return Ok(self.undo.detach.then_some(change));
        }
        Ok(Some(change))
    }

    async fn is_alive(&mut self, id: i64) -> Result<bool, Status> {
        if let Some(is_alive) = self.is_alive.get(&id) {
            return Ok(*is_alive);
        }
        let is_alive = self.store.is_lease_alive(id).await?;
        self.is_alive.insert(id, is_alive);
        Ok(is_alive)
    }
}
