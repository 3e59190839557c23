//! Finds the keys that one revision wrote or deleted, so that a single transaction can be undone.

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use tonic::Status;

use crate::store::{Cursor, Scan, Store};
use crate::{Selection, Target};

/// The selected keys just before and just after a revision. Memory holds one part of each scan.
pub(crate) struct ChangedIn<S> {
    before: Cursor<S>,
    after: Cursor<S>,
}

impl<S: Scan> ChangedIn<S> {
    pub(crate) async fn open(
        store: &impl Store<Scan = S>,
        selection: &Selection,
        revision: i64,
    ) -> Result<Self, Status> {
        // A read at revision 0 would return the current state, not the one before revision 1.
        if revision < 2 {
            return Err(Status::invalid_argument(format!(
                "revision {revision} did not change any keys; the first write to a cluster creates \
                 revision 2"
            )));
        }
        // This reports a future or compacted revision by its number.
        Target::Revision(revision).resolve(store, selection, None).await?;
        Target::Revision(revision - 1)
            .resolve(store, selection, None)
            .await?;
        let keys_at = |revision| RangeRequest {
            revision,
            keys_only: true,
            ..selection.range()
        };
        Ok(ChangedIn {
            before: Cursor::new(store.scan(keys_at(revision - 1)).await?),
            after: Cursor::new(store.scan(keys_at(revision)).await?),
        })
    }

    /// True if the revision created, modified or deleted `key`. Keys must be passed in ascending order.
    pub(crate) async fn contains(&mut self, key: &Bytes) -> Result<bool, Status> {
        let before = self.before.seek(key).await?.map(|kv| kv.mod_revision);
        let after = self.after.seek(key).await?.map(|kv| kv.mod_revision);
        Ok(before != after)
    }
}
