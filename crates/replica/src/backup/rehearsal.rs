//! Runs an application's migrations against a backup file, in a temporary directory.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_node::application::supervisor::Notices;
use quorate_raft::EntryId;
use quorate_wal::{Disk, OsDisk};
use tempfile::TempDir;

use super::{BackupError, read_stopped};
use crate::{Config, Machine, Setup, store};

/// The result of a successful [`Setup::rehearse_migration`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rehearsal {
    /// The state machine version of the backup, or `None` if its cluster had no active version yet.
    pub from: Option<u32>,
    /// The state machine's `VERSION`. If it equals `from`, there was nothing to migrate.
    pub to: u32,
    /// The time that the migrations took, excluding the time to load the backup.
    pub duration: Duration,
}

/// An error returned by [`Setup::rehearse_migration`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RehearsalError {
    /// A migration returned an error or panicked.
    #[error("the migration to state machine version {version} failed: {error}")]
    Migration {
        /// The state machine's `VERSION`.
        version: u32,
        /// The error or panic message.
        error: String,
    },
    /// The backup could not be loaded into this state machine.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The temporary copy of the data could not be used. This says nothing about the migration.
    #[error(
        "failed to use a temporary copy of the backup: {0}. Set `TMPDIR` to a writable directory with enough \
         free space"
    )]
    Scratch(#[from] io::Error),
    /// The state machine is a low-level [`Machine`].
    #[error("only a `StateMachine` or a `LargeStateMachine` has migrations")]
    Unsupported,
}

impl<M: Machine> Setup<M> {
    /// Runs the migrations from a backup's state machine version to this build's `VERSION`, and discards the result.
    /// This method blocks until the migrations have finished.
    ///
    /// The backup is loaded into the system's temporary directory (`TMPDIR`), which needs free space for two copies
    /// of the data and is cleaned up afterwards. The node's configuration and data directory are not used.
    ///
    /// # Errors
    /// Returns an error if a migration fails or panics, or if the backup cannot be loaded.
    pub fn rehearse_migration(self, file: impl AsRef<Path>) -> Result<Rehearsal, RehearsalError> {
        let scratch = TempDir::with_prefix("quorate-rehearsal-")?;
        check_space(file.as_ref(), OsDisk::open(scratch.path())?.free()?)?;
        rehearse(self.machine, file.as_ref(), &scratch.path().join("data"))
    }
}

fn rehearse<M: Machine>(mut machine: M, file: &Path, directory: &Path) -> Result<Rehearsal, RehearsalError> {
    let notices = machine.supervisor().and_then(|it| Notices::of(it));
    let notices = notices.ok_or(RehearsalError::Unsupported)?;
    // The node is never started, so nothing listens on this address or connects to it.
    let config = Config::new(1).peers([(1, "localhost:1")]).data_dir(directory);
    config.restore(file)?;
    store::open(&mut machine, directory)?;
    let (mut replay, _cluster) =
        read_stopped(directory, machine, &[]).map_err(|error| explain(file, error))?;

    let last = replay.last();
    let id = EntryId::new(last.index.next(), last.term);
    let from = notices.version();
    let to = notices.program().version;
    let supervisor = replay.machine_mut().supervisor().expect("it has notices");
    let begun = Instant::now();
    let failure = supervisor.rehearse_migration(id, UNIX_EPOCH.elapsed().unwrap_or_default())?;
    let duration = begun.elapsed();
    match failure {
        Some(error) => Err(RehearsalError::Migration { version: to, error }),
        None => Ok(Rehearsal { from, to, duration }),
    }
}

/// Refuses a backup that would fill the temporary directory, which other processes share.
///
/// This is a lower bound. A store that compresses its image checks the uncompressed size when it installs the image.
fn check_space(file: &Path, free: u64) -> Result<(), RehearsalError> {
    let metadata = file.metadata().map_err(|error| BackupError::file(file, error))?;
    let needed = metadata.len().saturating_mul(2);
    if free < needed {
        let problem = format!("at least {needed} bytes are needed, but only {free} are free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, problem).into());
    }
    Ok(())
}

/// Explains an error in the temporary directory. The backup has passed its checksum, so it is not reported as invalid.
fn explain(file: &Path, error: BackupError) -> BackupError {
    let BackupError::Directory { path, problem } = error else {
        return error;
    };
    let problem = format!(
        "failed to load a temporary copy of {} in `TMPDIR`: {problem}",
        file.display()
    );
    BackupError::Directory { path, problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_requires_space_for_two_copies() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(100).unwrap();
        assert!(matches!(
            check_space(file.path(), 199),
            Err(RehearsalError::Scratch(_))
        ));
        check_space(file.path(), 200).unwrap();
    }
}
