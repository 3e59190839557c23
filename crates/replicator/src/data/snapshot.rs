//! Fetches a cluster's snapshot. The program that runs the replicator stores and parses it.

use crate::{Cluster, Error, Pair, Result, staggered};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_kv::{BackupHead, Version};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Streaming;

/// Receives and verifies the snapshots that members send. It must not block the thread, and must leave no file behind.
pub trait SnapshotStore {
    /// Returns the users that have a password, each with its hash.
    fn password_hashes(
        &self,
        stream: Streaming<SnapshotResponse>,
    ) -> LocalBoxFuture<'_, io::Result<Vec<(String, String)>>>;

    /// Returns the bytes received so far, over all snapshots.
    fn received_bytes(&self) -> u64;

    /// Stores the snapshot until the result is dropped.
    fn download(
        &self,
        stream: Streaming<SnapshotResponse>,
    ) -> LocalBoxFuture<'_, io::Result<Arc<dyn Snapshot>>>;
}

/// A verified snapshot.
pub trait Snapshot: Send + Sync {
    /// Returns everything but the keys.
    fn head(&self) -> &BackupHead;

    /// Reads the key versions in order of revision. This blocks.
    ///
    /// # Errors
    /// If the file cannot be read.
    fn versions(&self) -> io::Result<Box<dyn Iterator<Item = io::Result<Version>> + '_>>;
}

impl Pair {
    /// Sets the store for snapshots, which a pair needs in order to replicate.
    #[must_use]
    pub fn with_snapshots(mut self, store: Rc<dyn SnapshotStore>) -> Pair {
        self.snapshots = Some(store);
        self
    }

    /// Passes a snapshot to `read`. It has every write that the cluster acknowledged before this call.
    pub(super) async fn fetch_snapshot<T>(
        &self,
        cluster: &Cluster,
        read: impl FnOnce(&dyn SnapshotStore, Streaming<SnapshotResponse>) -> LocalBoxFuture<'_, io::Result<T>>,
    ) -> Result<T> {
        let store = self.snapshots.as_deref().ok_or_else(|| {
            Error::Configuration("this binary does not support reading snapshots".to_owned())
        })?;
        // A new connection does not delay other requests. It begins with a linearizable read, which shows that the
        // member is up to date and belongs to the right cluster.
        let member = cluster.preferring_follower().await;
        let connection = member.connection().await?;
        let mut client = MaintenanceClient::new(connection.service.clone());
        let response = member
            .wait(&connection, client.snapshot(SnapshotRequest {}))
            .await?;
        let outcome = timeout(DOWNLOAD_TIMEOUT, read(store, response.into_inner())).await;
        outcome
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| Error::Failed(format!("cannot read a snapshot of {cluster}: {error}")))
    }
}

impl Cluster {
    /// Returns a client that tries a follower first, because every write waits for the leader.
    async fn preferring_follower(&self) -> Cluster {
        let mut addresses = self.addresses();
        let probes = addresses
            .iter()
            .cloned()
            .enumerate()
            .map(async |(index, address)| {
                let status = self.member(address).status().await.ok()?;
                let has_other_leader = status.leader != 0 && status.leader != status.header?.member_id;
                (has_other_leader && !status.is_learner).then_some(index)
            });
        let follower = staggered(probes).filter_map(std::future::ready).next().await;
        addresses.rotate_left(follower.unwrap_or(0));
        self.at(addresses)
    }
}

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
