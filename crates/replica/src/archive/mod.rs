//! Continuous backup to a folder or a bucket, from which any kept moment can be restored. It needs the feature `archive`.
//!
//! The leader copies snapshots and, every two seconds, the new entries of its log. A slow or dead bucket stops no
//! command: [`Replica::health`](crate::Replica::health) reports it, and has the age of the oldest write that is not safe.
//!
//! ```no_run
//! # use quorate::{Config, StateMachine, Typed};
//! # use quorate::archive::{ArchiveConfig, Moment};
//! # fn example<S: StateMachine>(config: Config, new: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let archive = ArchiveConfig::new("s3://backups/seats")?.key_file("/etc/seats/backup.key");
//! let node = config.archive(archive.clone()).start::<S>()?;
//! // After the loss of the cluster, on each machine of the new one:
//! new.restore_archive(&archive, Moment::Latest, Typed::<S>::default)?;
//! let node = new.archive(archive).start::<S>()?;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/3-run/backups.md` explains the credentials, the retention and the lineages.

mod archiving;
mod restore;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[doc(hidden)]
pub use quorate_archive::Replayed;
#[doc(hidden)]
pub use quorate_archive::rfc3339;
pub use quorate_archive::{
    Archive, ArchiveError, BucketError, Damage, Goal, Loss, Moment, Point, Progress, Span, Survey, Watch,
};
use quorate_archive::{Keys, KeysError};
use quorate_bucket::{Location, Store};
use quorate_node::managed::Backup;

pub(crate) use archiving::Archiving;
#[doc(hidden)]
pub use restore::{SKIPS_WRITES, Scratch};

use crate::config::Config;

/// The place and the settings of a continuous backup. All members need the same.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    location: Location,
    key_file: Option<PathBuf>,
    retention: Duration,
    auto_restore: bool,
}

impl ArchiveConfig {
    /// The backup at the path of a folder, or at `s3://BUCKET/FOLDER`, `gs://BUCKET/FOLDER` or `az://CONTAINER/FOLDER`.
    /// The folder or the bucket must exist. The credentials come from the environment, as for the clouds' own tools.
    ///
    /// # Errors
    /// If the text has none of these forms.
    pub fn new(url: &str) -> Result<Self, ArchiveError> {
        Ok(Self {
            location: url
                .parse()
                .map_err(|problem: &str| ArchiveError::Setting(problem.to_owned()))?,
            key_file: None,
            retention: Duration::from_secs(7 * 86_400),
            auto_restore: false,
        })
    }

    /// Encrypts the backup with the first key in this file. The keys in further lines only decrypt.
    #[must_use]
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key_file = Some(file.into());
        self
    }

    /// Sets the time for which every moment can be restored: 7 days by default, and 2 seconds at least. The latest state
    /// never expires, and nothing expires while the members' settings differ.
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.retention = retention.max(Duration::from_secs(2));
        self
    }

    /// Lets a [managed](crate::managed) cluster restore the latest state by itself when no member has any data.
    #[must_use]
    pub fn auto_restore(mut self, is_allowed: bool) -> Self {
        self.auto_restore = is_allowed;
        self
    }

    /// The folder or the URL, for messages.
    #[must_use]
    pub fn url(&self) -> String {
        self.location.to_string()
    }

    /// Opens the backup for listing and verifying. No request is made yet. Once the bucket has answered, a request that
    /// fails is repeated for ten minutes.
    ///
    /// # Errors
    /// If the key file or the settings in the environment cannot be used.
    pub fn open(&self) -> Result<Archive, ArchiveError> {
        let store = Store::open(self.location.clone())?.repeating();
        Ok(Archive::new(Arc::new(store), self.keys(Keys::parse)?))
    }

    /// Checks the settings as a member does when it starts. No request is made.
    ///
    /// # Errors
    /// As [`Self::open`], and if the key file has nothing that is fit to encrypt.
    pub fn check(&self) -> Result<(), ArchiveError> {
        self.keys_for_writing().and(self.open()).map(drop)
    }

    fn keys_for_writing(&self) -> Result<Keys, ArchiveError> {
        self.keys(Keys::for_writing)
    }

    fn keys(&self, parse: ParseKeys) -> Result<Keys, ArchiveError> {
        self.key_file
            .as_deref()
            .map_or(Ok(Keys::default()), |file| read_keys(file, parse))
    }

    /// Returns the function by which a process without data learns whether a backup exists, and whether it may restore
    /// it by itself. That function blocks.
    pub(crate) fn lookup(&self) -> Result<impl Fn() -> Backup + Send + 'static + use<>, ArchiveError> {
        let store = Arc::new(Store::open(self.location.clone())?);
        let (archive, may_restore) = (Archive::new(store, self.keys_for_writing()?), self.auto_restore);
        Ok(move || archive.look(may_restore))
    }
}

impl Config {
    /// Turns the continuous backup on.
    #[must_use]
    pub fn archive(mut self, archive: ArchiveConfig) -> Self {
        self.archive = Some(archive);
        self
    }
}

type ParseKeys = fn(&[u8]) -> Result<Keys, KeysError>;

fn read_keys(file: &Path, parse: ParseKeys) -> Result<Keys, ArchiveError> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|opened| opened.take(MOST_KEY_BYTES).read_to_end(&mut bytes));
    let keys = match read {
        Ok(length) if length as u64 == MOST_KEY_BYTES => {
            Err("it is too long for a file with keys".to_owned())
        }
        Ok(_) => parse(&bytes).map_err(|error| error.to_string()),
        Err(error) => Err(format!("{error}; give the path of a file with the key")),
    };
    // The error omits the file's name if that name may be the key itself.
    let name = match file.exists() || file.extension().is_some() {
        true => format!("the key file {}", file.display()),
        false => "the key file".to_owned(),
    };
    keys.map_err(|problem| ArchiveError::Setting(format!("{name} cannot be used: {problem}")))
}

const MOST_KEY_BYTES: u64 = 64 << 10;
