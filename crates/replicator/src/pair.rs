//! The two clusters of a migration.

use crate::data::load::Loader;
use crate::{Cluster, Error, Result, SnapshotStore};
use quorate_migration::{Pairing, Side};
use std::rc::Rc;
use tokio::sync::Mutex;

/// The clients for both clusters.
pub struct Pair {
    /// The cluster that clients used first.
    pub old: Cluster,
    /// The Quorate cluster that stores the pairing.
    pub new: Cluster,
    pub(crate) snapshots: Option<Rc<dyn SnapshotStore>>,
    pub(crate) loader: Mutex<Loader>,
}

impl Pair {
    /// Combines two clients.
    pub fn new(old: Cluster, new: Cluster) -> Pair {
        Pair {
            old,
            new,
            snapshots: None,
            loader: Mutex::default(),
        }
    }

    /// Returns a number that grows while data is compared or downloaded.
    pub(crate) fn work_done(&self) -> u64 {
        let downloaded = self.snapshots.as_ref().map_or(0, |store| store.received_bytes());
        self.old.steps.get() + self.new.steps.get() + downloaded
    }

    /// Returns the source and the replica.
    pub fn source_and_replica(&self, source: Side) -> (&Cluster, &Cluster) {
        match source {
            Side::Old => (&self.old, &self.new),
            Side::New => (&self.new, &self.old),
        }
    }

    /// Reads the pairing. While it is active, both clusters must be the ones that it names.
    /// Later requests reach the old cluster through its proxies.
    ///
    /// # Errors
    /// If the request fails, or a cluster has another ID.
    pub async fn pairing(&self) -> Result<Pairing> {
        let pairing = self.new.pairing().await?;
        if pairing.is_active() {
            self.new.expect_id(pairing.new_id)?;
            // The ID changes when the replicator accepts a restored etcd.
            self.old.adopt_id(pairing.old_id);
            self.old.expect_id(pairing.old_id)?;
            self.old.route_by(&pairing);
        }
        Ok(pairing)
    }

    /// Checks that etcd's data fits into the quota of the new cluster.
    pub(crate) async fn check_quota(&self) -> Result<()> {
        let cluster = &self.new;
        let bytes = self.old.status().await?.db_size_in_use.unsigned_abs();
        match cluster.quota().await? {
            Some(quota) if bytes > quota => {
                return Err(Error::Configuration(format!(
                    "the data to replicate ({bytes} bytes) exceeds the storage quota of {cluster} ({quota} bytes); \
                     raise its --quota-backend-bytes"
                )));
            }
            Some(_) => {}
            None => {
                tracing::warn!("cannot determine the storage quota of {cluster}; skipping the quota check")
            }
        }
        Ok(())
    }
}
