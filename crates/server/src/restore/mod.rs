//! Creates the data directory of a member of a new cluster from a backup.
//!
//! - No node can start in the directory before it is complete and durable (`staging`).
//! - All initial members must be restored from the same file with the same options. Their ids depend on both,
//!   so the members of the old cluster cannot be mistaken for those of the new one.

mod archived;
mod salt;
mod staging;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use quorate::storage::predecessor::{self, Predecessor};
use quorate::tuning::CHUNK_BYTES;
use quorate_backup::{Backup, BackupError, HashCheck, import};
use quorate_kv::{Import, Keyspace, RevisionBump, Snapshot, Storage};
use thiserror::Error;

pub use archived::{ArchiveRestore, Bump};
pub(crate) use salt::Salt;
use staging::Staging;

use crate::config::{ConfigError, Identity, ServerConfig};
use crate::keyspace::memory::Memory;
use crate::server::group_config;

/// The options of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The path of the backup.
    pub file: PathBuf,
    /// The rule for the hash of the backup.
    pub check: HashCheck,
    /// The number to add to the latest revision.
    pub bump_revision: u64,
    /// True if all revisions before the resulting one are marked as compacted, which makes clients with older
    /// watches start anew.
    pub mark_compacted: bool,
    /// The configuration of the member. Only the name, the data directory and the initial cluster are used.
    pub member: ServerConfig,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The ids of the member and its cluster.
    pub identity: Identity,
    /// The latest revision.
    pub revision: i64,
    /// The number of keys.
    pub keys: usize,
    /// The number of keys whose lease is missing from the backup. They are restored without a lease.
    pub orphans: usize,
}

/// The reason why a restore failed, in one line that says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The continuous backup cannot be read, or does not have what was asked for.
    #[error(transparent)]
    Archive(#[from] quorate::archive::ArchiveError),
    /// The options are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is not empty.
    #[error("{} is not empty: name an empty or a new directory with --data-dir", .0.display())]
    NotEmpty(PathBuf),
    /// The data directory cannot be created.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The member's data cannot be written.
    #[error(transparent)]
    Write(quorate::StartError),
}

impl Restore {
    /// Creates the data directory: [`Restore::check`], then [`CheckedRestore::write`]. A warning goes to the log.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, the data directory is missing or empty, as it was.
    pub fn run(&self) -> Result<Restored, RestoreError> {
        let checked = self.check()?;
        if let Some(warning) = checked.warning() {
            tracing::warn!("{warning}");
        }
        checked.write(&AtomicBool::new(false))
    }

    /// Checks the options, and reads the backup. Nothing is written.
    ///
    /// # Errors
    /// If the options are invalid, the directory is not empty, or the backup cannot be used.
    pub fn check(&self) -> Result<CheckedRestore, RestoreError> {
        self.member.check_members()?;
        // Checked first, because reading a large backup takes long.
        staging::refuse_unless_empty(&self.member.data_dir)?;
        self.read()
    }

    fn read(&self) -> Result<CheckedRestore, RestoreError> {
        let backup = Backup::open(&self.file, self.check)?;
        Ok(CheckedRestore {
            warning: backup.check_complete()?,
            keys: import::keys(&backup)?,
            backup,
            bump: RevisionBump {
                by: self.bump_revision,
                compact: self.mark_compacted,
            },
            member: self.member.clone(),
            predecessor: None,
        })
    }
}

/// A restore whose backup has been read, and that has written nothing yet.
pub struct CheckedRestore {
    backup: Backup,
    keys: Import,
    bump: RevisionBump,
    member: ServerConfig,
    warning: Option<String>,
    predecessor: Option<Predecessor>,
}

impl CheckedRestore {
    /// What the user must know about a file that is no backup, but from etcd's data directory.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Lets the new cluster continue the continuous backup of this one.
    pub(crate) fn after(self, predecessor: Option<Predecessor>) -> CheckedRestore {
        CheckedRestore { predecessor, ..self }
    }

    /// Creates the data directory. Another thread can make it give up by setting `stop`.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, the data directory is missing or empty, as it was.
    pub fn write(self, stop: &AtomicBool) -> Result<Restored, RestoreError> {
        let staging = Staging::begin(&self.member.data_dir)?;
        let restored = self.write_to(&staging, stop)?;
        staging.finish()?;
        Ok(restored)
    }

    fn write_to(self, staging: &Staging, stop: &AtomicBool) -> Result<Restored, RestoreError> {
        let (backup, keys, bump) = (self.backup, self.keys, self.bump);
        let salt = Salt::of(backup.digest(), bump);
        let identity = self.member.identity(Some(&salt));
        let member = ServerConfig {
            data_dir: staging.path(),
            ..self.member
        };
        let (salt, predecessor) = (salt.to_file(), self.predecessor.map(|it| it.format()));
        let mut files = vec![
            (salt::FILE, &salt[..]),
            (crate::etcd_guard::FILE, crate::etcd_guard::TEXT.as_bytes()),
        ];
        files.extend(
            predecessor
                .iter()
                .map(|text| (predecessor::FILE, text.as_bytes())),
        );
        let (config, options) = (
            group_config(&member, &identity),
            Memory::of(&member.limits).segment_options(),
        );
        let mut restored = Restored {
            identity,
            revision: 0,
            keys: 0,
            orphans: 0,
        };
        let mut refusal = None;
        let written = quorate::bootstrap_with_segments(&config, &files, options, |segments| {
            let imported = import::store(&backup, keys, bump, Storage::new(segments), stop);
            let imported = imported.map_err(|error| io::Error::other(refusal.insert(error).to_string()))?;
            restored.revision = imported.keyspace.revision().0;
            restored.keys = imported.keyspace.size().keys;
            restored.orphans = imported.orphans;
            Ok(Box::new(State::of(imported.keyspace)))
        });
        written.map_err(|error| refusal.map_or(RestoreError::Write(error), RestoreError::Backup))?;
        Ok(restored)
    }
}

/// An iterator over the chunks of a snapshot, which owns the keyspace.
struct State {
    keyspace: Keyspace,
    snapshot: Snapshot,
}

impl State {
    fn of(mut keyspace: Keyspace) -> State {
        let snapshot = keyspace.begin_index_snapshot();
        State { keyspace, snapshot }
    }
}

impl Iterator for State {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let chunk = self.keyspace.snapshot_chunk(&mut self.snapshot, CHUNK_BYTES);
        chunk.map(Ok)
    }
}
