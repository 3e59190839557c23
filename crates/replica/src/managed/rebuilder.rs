//! Builds the data directory of a new single-member cluster from an application's data, for a recovery.
//!
//! # Invariants
//!
//! - The source is only read.
//! - The application's state machine has loaded the data before a result is returned, so no member gives up its data
//!   for a copy that cannot be started.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use quorate_node::storage::ancestry::Ancestry;
use quorate_wal::OsDisk;

#[cfg(feature = "archive")]
use crate::archive::{ArchiveConfig, Goal, Point, Watch};
use crate::backup::{BackupError, Succession, read_stopped};
use crate::config::Config;
use crate::machine::Machine;
use crate::recovery::{Builder, CorruptSource, Rebuild, SourceId};

/// The steps of a recovery that need an application's state machine. All of them block.
///
/// Each writes the directory `into`, whose log indexes start far above `floor`. A recovery uses only one result, so all
/// have the same random IDs.
pub struct Rebuilder<M> {
    /// The settings of the new cluster's only member.
    config: Config,
    machine: Arc<dyn Fn() -> M + Send + Sync>,
}

type BoxError = Box<dyn Error + Send + Sync>;

impl<M: Machine> Rebuilder<M> {
    pub(super) fn new(config: Config, machine: impl Fn() -> M + Send + Sync + 'static) -> Self {
        let machine = Arc::new(machine);
        Self { config, machine }
    }

    /// Returns the function that builds a cluster from the data of the stopped local member.
    #[must_use]
    pub fn builder(&self) -> Builder {
        let rebuilder = self.clone();
        Arc::new(move |job| rebuilder.restore_directory(&job.from, &job.into, job.highest_revision))
    }

    /// Restores the data directory of a stopped node.
    pub fn restore_directory(&self, from: &Path, into: &Path, floor: u64) -> Result<(), BoxError> {
        recover_from_directory(&self.config_in(into), (self.machine)(), from, floor)
    }

    /// Restores a backup file.
    pub fn restore_file(&self, file: &Path, into: &Path, floor: u64) -> Result<(), BoxError> {
        let config = self.config_in(into);
        config.restore_above(file, floor)?;

        // That has only copied the bytes, which another application may have written.
        let mut machine = config.for_replay((self.machine)());
        let _copy = crate::store::open_copy(&mut machine, into, into)?;
        match read_stopped(into, machine, &[]) {
            Ok(_) => Ok(()),
            Err(BackupError::Directory { problem, .. }) => {
                Err(format!("this application cannot load the file: {problem}").into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Restores a state in a continuous backup. Returns its point, if its time is known.
    #[cfg(feature = "archive")]
    pub fn restore_backup(
        &self,
        archive: &ArchiveConfig,
        goal: Goal,
        into: &Path,
        floor: u64,
        watch: &mut Watch<'_>,
    ) -> Result<Option<Point>, BackupError> {
        let config = self.config_in(into);
        let (_, point) = config.restore_watched(archive, goal, floor, &*self.machine, watch)?;
        Ok(point)
    }

    /// Restores the end of the member's own continuous backup, which is the only external source of
    /// [`Managed::plan_recovery`](super::Managed::plan_recovery).
    pub(super) fn restore_planned(&self, rebuild: &Rebuild, into: &Path) -> Result<(), BoxError> {
        let (SourceId::Backup(lineage @ Some(_)), Some(archive)) = (&rebuild.source.id, &self.config.archive)
        else {
            return Err(
                "only the `recover` command of `quorate-operations` restores a file or an earlier state"
                    .into(),
            );
        };
        Ok(archive.restore_for(rebuild, *lineage, &self.config_in(into), &*self.machine)?)
    }

    fn config_in(&self, directory: &Path) -> Config {
        self.config.clone().data_dir(directory)
    }
}

impl<M> Clone for Rebuilder<M> {
    fn clone(&self) -> Self {
        Self {
            config: self.config.clone(),
            machine: Arc::clone(&self.machine),
        }
    }
}

/// Writes the data directory that `config` describes, with the state of the stopped node in `from`.
///
/// The whole log is replayed. Entries beyond the known commit index may have been acknowledged by the lost quorum.
pub(super) fn recover_from_directory<M: Machine>(
    config: &Config,
    machine: M,
    from: &Path,
    revision_floor: u64,
) -> Result<(), BoxError> {
    let mut machine = config.for_replay(machine);
    // The replay writes to an embedded store. It gets a copy, so that the original survives a discarded recovery.
    let _copy = crate::store::open_copy(&mut machine, from, &config.data_dir)?;
    let (replay, old_cluster) = match read_stopped(from, machine, &config.skipped_commands) {
        Err(error @ BackupError::Directory { .. }) => return Err(CorruptSource(error.to_string()).into()),
        replayed => replayed?,
    };

    let staging = config.stage()?;
    let succession = Succession {
        revision_floor,
        inherited: Ancestry::read(&OsDisk::open(from)?)?,
        ..Succession::default()
    };
    config.begin_with(&staging, replay, old_cluster, succession)?;
    Ok(staging.finish()?)
}
