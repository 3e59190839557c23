//! Runs a recovery's takeover of the backup location with a real bucket and clock.
//!
//! Each access runs on a detached thread, because a request to a network file system cannot be interrupted, and must
//! keep neither the members fenced nor the process alive.

use std::sync::Arc;
use std::time::Duration;

use quorate_bucket::Store;
use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{FirstBackup, Successor, TakeoverFailure, TakeoverOrder, TakeoverTerms};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Archive, ArchiveConfig, ArchiveError, BucketError};

/// A takeover to which no owner has objected in time.
pub(crate) struct Claimed {
    takeover: Arc<quorate_archive::Takeover>,
    limit: Duration,
}

impl ArchiveConfig {
    /// Performs all steps of a takeover. `nonce` must be random.
    pub(crate) async fn take_over(self, order: TakeoverOrder, nonce: u64) -> Result<(), TakeoverFailure> {
        let claimed = self.claim(order.terms, nonce).await?;
        claimed.complete(order.successor, order.revision).await
    }

    /// Claims the location, and waits for an objection.
    pub(crate) async fn claim(&self, terms: TakeoverTerms, nonce: u64) -> Result<Claimed, TakeoverFailure> {
        let archive = self.open_for_writing()?;
        let limit = if terms.covers_any_owner {
            EXAMINED_TIMEOUT
        } else {
            ACCESS_TIMEOUT
        };
        let takeover = Arc::new(detached(limit, move || archive.claim(&terms, nonce)).await?);
        sleep(takeover.objection_window()).await;
        let checked = Arc::clone(&takeover);
        detached(limit, move || checked.check()).await?;
        Ok(Claimed { takeover, limit })
    }

    /// Reports how far `cluster` is from having a backup here, unless the location fails.
    pub(crate) async fn first_backup_of(&self, cluster: ClusterId) -> Option<FirstBackup> {
        let archive = self.open_for_writing().ok()?;
        detached(ACCESS_TIMEOUT, move || archive.first_backup_of(cluster))
            .await
            .ok()
    }

    pub(super) fn open_for_writing(&self) -> Result<Archive, ArchiveError> {
        let store = Arc::new(Store::open(self.location.clone())?);
        Ok(Archive::new(store, self.keys_for_writing()?))
    }
}

impl Claimed {
    /// Gives the location to `successor`, whose revisions start at or above `revision`.
    pub(crate) async fn complete(self, successor: Successor, revision: u64) -> Result<(), TakeoverFailure> {
        Ok(detached(self.limit, move || self.takeover.complete(successor, revision)).await?)
    }
}

async fn detached<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("backup".to_owned())
        .spawn(move || drop(sender.send(work())))
        .map_err(|error| ArchiveError::Local(error.to_string()))?;
    let answer = timeout(limit, receiver).await.map_err(|_| BucketError {
        problem: format!("the backup location did not respond within {limit:?}"),
        is_lasting: false,
    })?;
    answer.map_err(|_| ArchiveError::Stopped)?
}

/// Enough for a few dozen requests to a remote bucket. A location that hangs prolongs the outage by this much.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for a location that has answered before. A recovery cannot continue without it.
const EXAMINED_TIMEOUT: Duration = Duration::from_secs(120);
