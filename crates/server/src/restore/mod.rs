//! Creates the data directory of a member of a new cluster from a backup.
//!
//! - No node can start in the directory before it is complete and durable ([`Staging`]).
//! - All initial members must be restored from the same file with the same options. Their ids depend on both,
//!   so the members of the old cluster cannot be mistaken for those of the new one.

mod access;
mod archived;
mod bump;
mod salt;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use quorate::archive::{ArchiveConfig, ArchiveError, Scratch, Watch};
use quorate::backup::{Restoration, Staging, refuse_unless_empty};
use quorate::machine::segments::Segments;
use quorate::storage::ancestry::Ancestry;
use quorate::storage::{Beginning, OsDisk, StorageError};
use quorate::tuning::CHUNK_BYTES;
use quorate_backup::{
    Archived, Backup, BackupError, HashCheck, LatestAccess, OfflineState, Position, import,
};
use quorate_kv::{Import, Keyspace, RevisionBump, Storage};
use thiserror::Error;

pub use access::AccessRule;
pub use archived::{ArchiveRestore, Bump};
pub(crate) use salt::Salt;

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
    Archive(#[from] ArchiveError),
    /// The options are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory holds a data store already.
    #[error("data directory {} is not empty: it contains data from a member or another data store; move \
         the existing data away, or choose another directory with --data-dir", .0.display())]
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
    /// See [`RestoreError`]. If it fails, no restored data is left in the data directory.
    pub fn run(&self) -> Result<Restored, RestoreError> {
        let checked = self.check()?;
        if let Some(warning) = checked.warning() {
            tracing::warn!("{warning}");
        }
        checked.write(&AtomicBool::new(false))
    }

    /// Checks the options, and reads the backup. Only an empty temporary directory is created, which keeps a member
    /// from starting without data if this process is killed. Dropping the result removes it.
    ///
    /// # Errors
    /// If the options are invalid, the directory holds a data store, or the backup cannot be used.
    pub fn check(&self) -> Result<CheckedRestore, RestoreError> {
        self.member.check_members()?;
        // Checked first, because reading a large backup takes long.
        refuse_unless_empty(&self.member.data_dir).map_err(of_staging)?;
        let staging = stage(&self.member)?;
        let backup = Backup::open(&self.file, self.check)?;
        Ok(CheckedRestore {
            warning: backup.check_complete()?,
            keys: import::keys(&backup)?,
            ancestry: ancestry_after(backup.position().as_ref()),
            backup,
            staging,
            bump: RevisionBump {
                by: self.bump_revision,
                compact: self.mark_compacted,
            },
            member: self.member.clone(),
            access: AccessRule::restored(),
        })
    }
}

/// A restore whose backup has been read, and that has written no data yet.
pub struct CheckedRestore {
    backup: Backup,
    staging: Staging,
    keys: Import,
    bump: RevisionBump,
    member: ServerConfig,
    warning: Option<String>,
    access: AccessRule,
    ancestry: Ancestry,
}

impl CheckedRestore {
    /// What the user must know about a file that is no backup, but from etcd's data directory.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Selects the users and roles of the new cluster. By default, they are those in the file.
    #[doc(hidden)]
    pub fn set_access(&mut self, rule: AccessRule) {
        self.access = rule;
    }

    /// The snapshot file.
    #[doc(hidden)]
    #[must_use]
    pub fn file(&self) -> &Backup {
        &self.backup
    }

    /// Replays a continuous backup on the disk of the new data directory, and returns its newest users and roles.
    ///
    /// # Errors
    /// If the backup cannot be read, or `watch` stops the work.
    #[doc(hidden)]
    pub fn latest_access(
        &self,
        archive: &ArchiveConfig,
        watch: &mut Watch<'_>,
    ) -> Result<LatestAccess, ArchiveError> {
        let scratch =
            Scratch::within(&self.staging.path()).map_err(|error| ArchiveError::Local(error.to_string()))?;
        Archived::latest_access(&archive.open()?, None, &scratch, watch)
    }

    /// Replaces the requested bump with one that passes every revision that clients can have seen. The cluster is known
    /// to have reached `highest`.
    #[doc(hidden)]
    pub fn bump_beyond_clients(&mut self, highest: u64) {
        let is_single_member = self.member.initial_cluster.iter().count() < 2;
        let revision = self.keys.revision().0.unsigned_abs();
        self.bump = bump::for_file(revision, highest, is_single_member.then(SystemTime::now));
    }

    /// Raises the revision above `revision`, which clients may have seen, in addition to the requested bump.
    pub fn set_revision_floor(&mut self, revision: u64) {
        // The backup's own revision is known only after the import, and exceeding the floor does no harm.
        self.bump.by = self.bump.by.saturating_add(revision);
    }

    /// Creates the data directory. Another thread can make it give up by setting `stop`.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, no restored data is left in the data directory.
    pub fn write(self, stop: &AtomicBool) -> Result<Restored, RestoreError> {
        let backup = &self.backup;
        let mut salt = Salt::of(backup.digest(), self.bump);
        let staging = self.staging;

        // The users can change between two members' restores. Those members must then refuse each other.
        let restored_access = backup.access()?;
        let access = self.access.apply(restored_access.clone());
        if access != restored_access {
            salt = salt.with_access(&access);
        }

        // The callback can only return an `io::Error`, so the typed error is kept here.
        let mut refusal = None;
        let restored = begin_cluster(&staging, &self.member, &salt, self.ancestry, |segments| {
            let imported = import::store(backup, self.keys, self.bump, Storage::new(segments), stop);
            let mut imported =
                imported.map_err(|error| io::Error::other(refusal.insert(error).to_string()))?;
            imported.keyspace.set_access(access);
            Ok(StoredKeyspace {
                keyspace: imported.keyspace,
                orphans: imported.orphans,
            })
        });
        let restored = restored.map_err(|error| refusal.map_or(error, RestoreError::Backup));
        conclude(staging, restored, stop)
    }
}

/// Makes a cluster of one from the `state` of a surviving member. Clients may have seen later revisions, so the
/// revision jumps far above both that of the state and `revision_floor`.
pub(crate) fn recover(
    state: OfflineState,
    member: &ServerConfig,
    revision_floor: u64,
) -> Result<(), RestoreError> {
    let ancestry = ancestry_after(state.position());
    let staging = stage(member)?;
    let ahead = revision_floor.saturating_sub(state.revision().unsigned_abs());
    let bump = RevisionBump {
        by: crate::remedy::REVISION_BUMP.saturating_add(ahead),
        compact: true,
    };
    let salt = Salt::of_state([0; 2], &state, bump);

    begin_cluster(&staging, member, &salt, ancestry, |segments| {
        let keyspace = state.store(bump, &segments, &AtomicBool::new(false))?;
        Ok(StoredKeyspace { keyspace, orphans: 0 })
    })?;
    staging.finish().map_err(of_staging)
}

/// Returns the ancestry of a cluster that starts with the state at `position`.
fn ancestry_after(position: Option<&Position>) -> Ancestry {
    position.map_or_else(Ancestry::default, |source| {
        source.ancestry.of_successor(source.cluster, source.last)
    })
}

/// Moves the staged data into the data directory if it was written completely. If `stop` interrupted the write, no
/// member starts there without data.
fn conclude<T>(
    staging: Staging,
    written: Result<T, RestoreError>,
    stop: &AtomicBool,
) -> Result<T, RestoreError> {
    if written.is_ok() {
        staging.finish().map_err(of_staging)?;
    } else if stop.load(Ordering::Relaxed) {
        staging.interrupt();
    }
    written
}

fn stage(member: &ServerConfig) -> Result<Staging, RestoreError> {
    member.check_members()?;
    Staging::begin(&member.data_dir, refuse_unless_empty).map_err(of_staging)
}

/// A keyspace whose values have been written to segment files.
struct StoredKeyspace {
    keyspace: Keyspace,
    /// The number of keys whose lease is missing from the source.
    orphans: usize,
}

/// Writes a member's directory, from any source. `fill` stores the values.
fn begin_cluster(
    staging: &Staging,
    member: &ServerConfig,
    salt: &Salt,
    ancestry: Ancestry,
    fill: impl FnOnce(Segments) -> io::Result<StoredKeyspace>,
) -> Result<Restored, RestoreError> {
    let identity = member.identity(Some(salt));
    let config = group_config(member, &identity);
    let salt = salt.to_file();
    let restoration = Restoration {
        beginning: Beginning::restored(Some(Memory::of(&member.limits).segment_options())),
        ancestry,
        files: &[(salt::FILE, &salt[..])],
    };
    let mut restored = Restored {
        identity,
        revision: 0,
        keys: 0,
        orphans: 0,
    };
    let written = staging.install(&config, restoration, |segments, ancestry| {
        let StoredKeyspace { keyspace, orphans } = fill(segments)?;
        restored.revision = keyspace.revision().0;
        ancestry.first_revision = restored.revision.unsigned_abs();
        restored.keys = keyspace.size().keys;
        restored.orphans = orphans;
        Ok(Box::new(snapshot_chunks(keyspace)))
    });
    written.map_err(RestoreError::Write)?;

    write_markers(&staging.path()).map_err(|error| RestoreError::Write(error.into()))?;
    Ok(restored)
}

fn write_markers(data_dir: &Path) -> Result<(), StorageError> {
    let directory = OsDisk::open(data_dir).map_err(io_error_at(data_dir))?;
    crate::etcd_guard::write_markers(&directory).map_err(io_error_at(data_dir))?;
    Ok(())
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.display().to_string();
    |source| StorageError::Io { path, source }
}

fn of_staging(error: quorate::backup::BackupError) -> RestoreError {
    let quorate::backup::BackupError::File { path, source } = error else {
        return RestoreError::Write(quorate::StartError::System(io::Error::other(error)));
    };
    if source.kind() == io::ErrorKind::DirectoryNotEmpty {
        RestoreError::NotEmpty(path)
    } else {
        RestoreError::Io { path, source }
    }
}

/// An iterator over the chunks of a snapshot, which owns the keyspace.
fn snapshot_chunks(mut keyspace: Keyspace) -> impl Iterator<Item = io::Result<Bytes>> {
    let mut snapshot = keyspace.begin_index_snapshot();
    std::iter::from_fn(move || keyspace.snapshot_chunk(&mut snapshot, CHUNK_BYTES).map(Ok))
}
