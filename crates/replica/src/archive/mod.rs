//! Continuous backup to a directory or to object storage, with point-in-time recovery. Requires the `archive`
//! feature.
//!
//! The leader uploads snapshots as full backups and uploads new Raft log entries every two seconds. A slow or
//! unavailable backup location does not block writes. [`Replica::health`](crate::Replica::health) reports
//! backup failures and the backup lag, which is the age of the oldest write that has not been backed up.
//!
//! ```no_run
//! # use quorate::{Config, StateMachine, Typed};
//! # use quorate::archive::{ArchiveConfig, Moment};
//! # fn example<S: StateMachine>(config: Config, copy: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let archive = ArchiveConfig::new("s3://backups/seats")?.key_file("/etc/seats/backup.key");
//! let node = config.archive(archive.clone()).start::<S>()?;
//! // A separate copy. To replace a lost cluster, use `quorate::recovery` instead.
//! copy.restore_archive(&archive, Moment::Latest, Typed::<S>::default)?;
//! let node = copy.start::<S>()?;
//! # Ok(())
//! # }
//! ```
//!
//! See the [backup guide](https://github.com/quorate/quorate/blob/main/docs/3-run/backups.md) for
//! credentials, retention and backup lineages (timelines).

mod archiving;
mod comparing;
mod key_file;
mod location;
mod lookup;
mod mounts;
mod restore;
mod takeover;

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

#[doc(hidden)]
pub use quorate_archive::Replayed;
#[doc(hidden)]
pub use quorate_archive::rfc3339;
pub use quorate_archive::{
    Archive, ArchiveError, BucketError, Damage, Goal, Loss, Moment, Point, Progress, Span, Survey, Watch,
};
use quorate_bucket::{Location, Store};
use quorate_node::recovery::Source;

pub(crate) use archiving::Archiving;
#[doc(hidden)]
pub use restore::{SKIPS_WRITES, Scratch, planned_end};
pub(crate) use takeover::Claimed;

use crate::config::Config;

/// The location and settings of a continuous backup. All members must use the same configuration.
#[derive(Clone, derive_more::Debug)]
pub struct ArchiveConfig {
    location: Location,
    key_file: Option<PathBuf>,
    /// The contents of the key file, if they were read in advance.
    #[debug(skip)]
    key_bytes: Option<Arc<[u8]>>,
    retention: Duration,
    auto_restore: bool,
}

impl ArchiveConfig {
    /// Creates a configuration for the given backup location: a directory path, `s3://BUCKET/PREFIX`,
    /// `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
    ///
    /// The directory or bucket must already exist. Credentials are read from the environment, following the
    /// conventions of each cloud provider's tools.
    ///
    /// # Errors
    /// Returns an error if `url` is not in one of the supported formats.
    pub fn new(url: &str) -> Result<Self, ArchiveError> {
        Ok(Self {
            location: url
                .parse()
                .map_err(|problem: &str| ArchiveError::Setting(problem.to_owned()))?,
            key_file: None,
            key_bytes: None,
            retention: Duration::from_secs(7 * 86_400),
            auto_restore: false,
        })
    }

    /// Encrypts the backup with the first key in the given file. Keys on subsequent lines are used only for
    /// decryption.
    ///
    /// The file can instead contain a cluster secret, which includes backup keys. If the node also uses that file for
    /// peer TLS, the backup follows a rotation of the secret without a restart.
    #[must_use]
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key_file = Some(file.into());
        self.key_bytes = None;
        self
    }

    /// Sets the retention period for point-in-time recovery. The default is 7 days and the minimum is 2
    /// seconds.
    ///
    /// The latest state is always retained. No backup data is deleted while members have different backup
    /// settings.
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.retention = retention.max(Duration::from_secs(2));
        self
    }

    /// Sets whether a [managed](crate::managed) cluster automatically restores the latest backup when no
    /// member has any data. The restore takes over the backup location, and is refused if the original cluster is still
    /// running.
    #[must_use]
    pub fn auto_restore(mut self, is_allowed: bool) -> Self {
        self.auto_restore = is_allowed;
        self
    }

    /// Returns the path or URL of the backup location, for display.
    #[must_use]
    pub fn url(&self) -> String {
        self.location.to_string()
    }

    /// Opens the backup for listing and verification, without contacting the backup location yet. After the
    /// backup location has responded once, failed requests are retried for up to ten minutes.
    ///
    /// # Errors
    /// Returns an error if the key file cannot be loaded or the storage settings in the environment are
    /// invalid.
    pub fn open(&self) -> Result<Archive, ArchiveError> {
        let store = Store::open(self.location.clone())?.retrying();
        Ok(Archive::new(Arc::new(store), self.keys_for_reading()?))
    }

    /// Describes the backup for a recovery plan, without downloading a full backup. Blocks for at most `timeout`.
    ///
    /// Returns one source for each backup lineage (timeline) that has not been superseded, and for the newest
    /// restorable one, newest first. The result is empty if the location contains no backup.
    ///
    /// # Errors
    /// Returns [`ArchiveError::Bucket`] if the location fails or does not respond in time. Other errors mean that the
    /// key or the settings are wrong, or that the backup is corrupt.
    pub fn sources(&self, timeout: Duration) -> Result<Vec<Source>, ArchiveError> {
        self.read_within(timeout, Archive::sources)
    }

    fn read_within<T: Send + 'static>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&Archive) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let store = Arc::new(Store::open(self.location.clone())?);
        let archive = Archive::new(Arc::clone(&store) as _, self.keys_for_reading()?);
        let (sender, receiver) = mpsc::channel();
        // The thread is detached, because a read from a network file system cannot be interrupted.
        std::thread::Builder::new()
            .name("backup".to_owned())
            .spawn(move || drop(sender.send(read(&archive))))
            .map_err(|error| ArchiveError::Local(error.to_string()))?;

        let answer = receiver.recv_timeout(timeout);
        store.close();
        answer.map_err(|_| BucketError {
            problem: format!("the backup location did not respond within {timeout:?}"),
            is_lasting: false,
        })?
    }

    /// Runs the same configuration checks that a member runs at startup, without contacting the backup
    /// location.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::open`]. Also fails if the key file does not contain a key that is
    /// suitable for encryption.
    pub fn check(&self) -> Result<(), ArchiveError> {
        self.keys_for_writing().and(self.open()).map(drop)
    }
}

impl Config {
    /// Enables continuous backup.
    #[must_use]
    pub fn archive(mut self, archive: ArchiveConfig) -> Self {
        self.archive = Some(archive);
        self
    }
}
