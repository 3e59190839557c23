//! Prepares the data directory of a new cluster from a continuous backup. See docs/internals/design/backup.md.
//!
//! The backup is replayed in a [`Scratch`] directory, and the result is written to a *staging* directory, which
//! becomes the data directory in the last step. A *lineage* is one uninterrupted cluster history in the backup.
//!
//! - The backup is only read, and a data directory that contains node data is refused.
//! - After a crash before the last step has committed, the staging directory keeps a node from starting empty, and the
//!   next restore clears it. After that step, the data directory is complete and durable.
//! - This file deletes only scratch directories, and `set-aside` if it is empty.

use std::fs::{self, DirBuilder};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Sender;

use quorate_archive::{Archive, ArchiveError, Goal, Moment, Point, Replayed, Watch, Workspace};
use quorate_node::apply::CurrentCommand;
use quorate_node::codec::frame::ClusterId;
use quorate_node::contract::CommandId;
use quorate_node::storage::SET_ASIDE;
use quorate_wal::{Disk, OsDisk};

use super::ArchiveConfig;
use crate::backup::{Backup, BackupError, Succession, staging::remove};
use crate::config::Config;
use crate::hang;
use crate::machine::Machine;
use crate::recovery::Rebuild;

impl Config {
    /// Like [`Config::restore`], but restores from a continuous backup to the recovery target `goal`.
    ///
    /// `machine` must return the state machine in its initial state; for example, pass `Typed::<S>::default`.
    /// The restore replays the commands that follow the last full backup, so the state machine must support
    /// the version that wrote those commands. The disk needs enough free space for two copies of the state.
    ///
    /// Call this method on every member with the same `goal`. The result is a copy, which needs its own backup
    /// location. Only a [recovery](crate::recovery) takes over that of the original cluster.
    ///
    /// # Errors
    /// Returns an error if the data directory is in use, the recovery target cannot be restored, the
    /// configuration is invalid, or a write fails.
    pub fn restore_archive<M: Machine>(
        &self,
        archive: &ArchiveConfig,
        goal: impl Into<Goal>,
        machine: impl Fn() -> M,
    ) -> Result<Backup, BackupError> {
        let watch = &mut |_| ControlFlow::Continue(());
        let (backup, _) = self.restore_watched(archive, goal.into(), 0, machine, watch)?;
        Ok(backup)
    }

    /// Also returns the point that was restored, if its time is known.
    pub(crate) fn restore_watched<M: Machine>(
        &self,
        archive: &ArchiveConfig,
        goal: Goal,
        revision_floor: u64,
        machine: impl Fn() -> M,
        watch: &mut Watch<'_>,
    ) -> Result<(Backup, Option<Point>), BackupError> {
        let archive = archive.open()?;
        let staging = self.stage()?;

        let mut bytes = 0;
        let mut scratch =
            Scratch::within(&staging.path()).map_err(|error| BackupError::file(&self.data_dir, error))?;
        scratch.skipped_commands.clone_from(&self.skipped_commands);
        let machine = || self.for_replay(machine());
        let state = scratch.replay(&archive, goal, machine, &mut |progress| {
            bytes = progress.done;
            watch(progress)
        })?;

        let point = Some(state.point).filter(|point| point.index == state.last().index);
        let succession = Succession {
            inherited: archive.ancestry(state.lineage)?,
            revision_floor,
            ..succession_of(&state)
        };
        let backup = self.begin_with(&staging, state.replay, ClusterId(state.cluster), succession)?;

        // The scratch directory is inside the staging directory, and would otherwise move into the data directory.
        drop(scratch);
        staging.finish()?;
        Ok((Backup { bytes, ..backup }, point))
    }
}

/// Relates the new cluster to the one that wrote the backup.
///
/// The checksum determines the new cluster ID. Members that restore the same point get the same ID without
/// coordination. Members that restore different points reject each other, instead of forming a cluster with diverged
/// states. `later_lineages` distinguishes a repeated restore from one whose cluster has already continued the backup.
fn succession_of<M: Machine>(state: &Replayed<M>) -> Succession {
    let restore_point = [
        state.cluster,
        state.lineage,
        state.later_lineages,
        state.last().index.0,
    ];
    Succession {
        checksum: crc32c::crc32c(restore_point.map(u64::to_le_bytes).as_flattened()),
        skipped: state.later_lineages,
        ..Succession::default()
    }
}

impl ArchiveConfig {
    /// Restores the latest state for a managed member. `progress` gets the bytes read so far, and the total.
    pub(crate) fn restore_latest<M: Machine>(
        &self,
        config: &Config,
        machine: impl Fn() -> M,
        progress: &dyn Fn(u64, u64) -> ControlFlow<()>,
    ) -> Result<(), BackupError> {
        let restored = config.restore_watched(self, Goal::default(), 0, machine, &mut |it| {
            progress(it.done, it.total)
        });
        restored.map(drop)
    }

    /// Restores the end of the lineage that a recovery has selected.
    pub(crate) fn restore_for<M: Machine>(
        &self,
        rebuild: &Rebuild,
        lineage: Option<u64>,
        config: &Config,
        machine: impl Fn() -> M,
    ) -> Result<(), BackupError> {
        let restore = |moment| {
            let mut goal = Goal::from(moment);
            goal.lineage = lineage;
            let watch = &mut |_| ControlFlow::Continue(());
            config.restore_watched(self, goal, rebuild.highest_revision, &machine, watch)
        };
        let restored = match restore(Moment::Latest) {
            Err(BackupError::Archive(error)) => {
                let (end, warning) = planned_end(&error, rebuild).ok_or(error)?;
                tracing::warn!("{warning}");
                restore(end)
            }
            restored => restored,
        };
        restored.map(drop)
    }
}

/// Returns the last readable state and a warning, if `error` is a break in the backup that the plan's survey has seen
/// too. The plan has then promised nothing beyond it.
#[must_use]
pub fn planned_end(error: &ArchiveError, rebuild: &Rebuild) -> Option<(Moment, String)> {
    let ArchiveError::Broken { damage, reached } = error else {
        return None;
    };
    if reached.revision < rebuild.source.data.revision? {
        return None;
    }
    let warning = format!("backup object {damage}, so any writes after {reached} are lost");
    Some((Moment::Revision(reached.revision), warning))
}

/// The working directory of a restore, which is deleted on drop. It is private, because it holds decrypted data.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    skipped_commands: Vec<CommandId>,
}

impl Scratch {
    /// Creates the directory. Deletes whatever is at `path`, such as the files of a restore that crashed.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn at(path: PathBuf) -> io::Result<Self> {
        remove(&path)?;
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self {
            path,
            skipped_commands: Vec::new(),
        })
    }

    /// Creates the directory in a data directory that is about to be filled.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn within(data_dir: &Path) -> io::Result<Self> {
        let parent = data_dir.join(SET_ASIDE);
        DirBuilder::new().recursive(true).mode(0o700).create(&parent)?;
        Self::at(parent.join("replay"))
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Restores a state, whose segments are in this directory.
    ///
    /// # Errors
    /// If the goal cannot be restored, the directory cannot be written, or `watch` stops the work.
    pub fn replay<M: Machine>(
        &self,
        archive: &Archive,
        goal: Goal,
        machine: impl Fn() -> M,
        watch: &mut Watch<'_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let mut workspace = ReplayDirectory {
            folder: self.path.join("state"),
            machine,
            skipped_commands: &self.skipped_commands,
            hang_watch: None,
        };
        let state = archive.replay(goal, &mut workspace, watch)?;
        if state.skips_writes {
            tracing::warn!("{SKIPS_WRITES}");
        }
        Ok(state)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Errors are ignored. Leftover files hold decrypted data, but only the owner can access the directory.
        let _ = remove(&self.path);
        if let Some(parent) = self.path.parent().filter(|parent| parent.ends_with(SET_ASIDE)) {
            // Not recursive, because `set-aside` may also hold a member's earlier data.
            let _ = fs::remove_dir(parent);
        }
    }
}

struct ReplayDirectory<'a, F> {
    folder: PathBuf,
    machine: F,
    skipped_commands: &'a [CommandId],
    hang_watch: Option<Sender<!>>,
}

impl<M: Machine, F: Fn() -> M> Workspace<M> for ReplayDirectory<'_, F> {
    fn skipped_commands(&self) -> &[CommandId] {
        self.skipped_commands
    }

    fn watch(&mut self, current: CurrentCommand) {
        self.hang_watch = Some(hang::watch_replay(current));
    }

    fn machine(&mut self) -> M {
        (self.machine)()
    }

    fn open_store(&mut self, machine: &mut M) -> io::Result<()> {
        crate::store::open(machine, &self.folder)
    }

    fn disk(&mut self) -> io::Result<Arc<dyn Disk>> {
        // An earlier replay attempt may have left files, which must not mix with the new ones.
        remove(&self.folder)?;
        Ok(Arc::new(OsDisk::open(&self.folder)?))
    }
}

/// The warning for [`Replayed::skips_writes`].
pub const SKIPS_WRITES: &str = "the backup contains writes newer than the restored state, but they cannot \
    be restored because their backup lineage (timeline) has no full backup";
