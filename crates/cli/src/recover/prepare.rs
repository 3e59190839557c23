//! Restores a backup, snapshot file or copied directory into the local member's `set-aside` directory.
//!
//! This happens before any member is stopped, so an unusable source or a full disk causes no downtime. The member
//! installs the result when the recovery instructs it to.
//!
//! - The result is deleted on drop, unless it has been handed over to the member.
//! - A command holds a shared lock on `set-aside` while it owns such a directory. That distinguishes its files from
//!   those of a command that was killed.

use super::sources::{BackupLocation, LocalCopy, Sources};
use crate::backup::watch;
use crate::privileges::read_as_operator;
use crate::snapshot::interruptible;
use anyhow::{Context, anyhow};
use quorate::archive::{ArchiveError, Goal, Moment, Point};
use quorate::recovery::{Attempt, Build, Fence, Rebuild, SourceId};
use quorate::storage::{SET_ASIDE, create_private};
use quorate_ctl::output;
use quorate_server::{
    AccessRule, ArchiveRestore, Bump, HashCheck, REVISION_BUMP, Restore, RestoreError, ServerConfig,
};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

/// The complete data directory of a new cluster.
pub(super) struct Prepared {
    /// The point that was restored from a continuous backup, if its time is known.
    pub(super) point: Option<Point>,
    owned_directory: Option<PathBuf>,
    /// `set-aside`, if this command has created it. It would make an empty data directory look used.
    created_parent: Option<PathBuf>,
    _lock: File,
}

enum Input {
    /// An earlier state in the continuous backup.
    Target(BackupLocation, Goal),
    /// The end of a lineage, and the revision that the survey found there.
    Latest(BackupLocation, Goal, u64),
    Copy(LocalCopy),
}

impl Prepared {
    /// Restores the source of `rebuild`, or `target` in a point-in-time recovery. The source is not on a member.
    pub(super) async fn restore(
        sources: &Sources,
        rebuild: &Rebuild,
        target: Option<Goal>,
        member: &ServerConfig,
        nonce: u64,
        access: AccessRule,
    ) -> anyhow::Result<Self> {
        let input = Input::of(sources, rebuild, target).context("the plan's source has not been examined")?;
        let (mut prepared, directory) = Self::create(&member.data_dir, nonce).with_context(|| {
            format!(
                "cannot write to {}; run this command as root or as the member's user, and check the \
                 free space",
                member.data_dir.display()
            )
        })?;
        let member = member.clone().new_cluster_in(&directory)?;
        let floor = rebuild.highest_revision;
        interruptible(move |stop| {
            prepared.point = input.restore(member, floor, &access, stop)?;
            Ok(prepared)
        })
        .await
    }

    /// Leaves the directory to the member. Deleting it while the member installs it could lose a part of the data.
    pub(super) fn hand_over(&mut self) {
        self.owned_directory = None;
    }

    /// Creates the empty directory, and also returns its path.
    pub(super) fn create(data_dir: &Path, nonce: u64) -> std::io::Result<(Self, PathBuf)> {
        let parent = data_dir.join(SET_ASIDE);
        let created_parent = (!parent.try_exists()?).then(|| parent.clone());
        create_private(&parent)?;
        let lock = File::open(parent)?;
        // If the file system has no locks, `remove_abandoned` cannot take one either.
        let _ = lock.lock_shared();
        // A restore fills an existing directory in place, and so writes nothing outside of it.
        let directory = directory_of(data_dir, nonce);
        create_private(&directory)?;
        let prepared = Self {
            point: None,
            owned_directory: Some(directory.clone()),
            created_parent,
            _lock: lock,
        };
        Ok((prepared, directory))
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        if let Some(directory) = &self.owned_directory {
            // The next command removes whatever remains.
            let _ = fs::remove_dir_all(directory);
            if let Some(parent) = &self.created_parent {
                // This fails unless it is empty.
                let _ = fs::remove_dir(parent);
            }
        }
    }
}

fn directory_of(data_dir: &Path, nonce: u64) -> PathBuf {
    // The name depends only on the nonce. The attempt's number is chosen after the last survey.
    data_dir.join(Build::directory(Attempt { number: 0, nonce }))
}

/// Deletes what killed commands have prepared, because it may occupy the space that this one needs.
pub(super) fn remove_abandoned(data_dir: &Path) -> std::io::Result<()> {
    let parent = data_dir.join(SET_ASIDE);
    // Root must not follow a link that the member's user has created.
    if !fs::symlink_metadata(&parent)?.is_dir() {
        return Ok(());
    }
    let lock = File::open(&parent)?;
    lock.try_lock()?;
    // The member builds and installs only while it is fenced. Listing first excludes a build that starts later.
    let entries = Vec::from_iter(fs::read_dir(&parent)?.flatten());
    if data_dir.join(Fence::FILE).try_exists()? {
        return Ok(());
    }
    for entry in entries {
        if entry.file_name().to_string_lossy().starts_with(Build::PREFIX) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

impl Input {
    fn of(sources: &Sources, rebuild: &Rebuild, target: Option<Goal>) -> Option<Self> {
        match (&rebuild.source.id, target) {
            (_, Some(goal)) => Some(Self::Target(sources.backup.clone()?, goal)),
            (SourceId::Backup(lineage), None) => {
                let mut goal = Goal::default();
                goal.lineage = *lineage;
                Some(Self::Latest(
                    sources.backup.clone()?,
                    goal,
                    rebuild.source.data.revision?,
                ))
            }
            (SourceId::Path(name), None) => Some(Self::Copy(sources.paths.get(name)?.0.clone())),
            (_, None) => None,
        }
    }

    /// Writes the data directory of `member`, with a revision far above `floor`.
    fn restore(
        self,
        member: ServerConfig,
        floor: u64,
        access: &AccessRule,
        stop: &AtomicBool,
    ) -> anyhow::Result<Option<Point>> {
        let replay = |backup: &BackupLocation, goal| {
            backup.read(|config| {
                let restore = ArchiveRestore::new(config.clone(), goal, Bump::BeyondClients, member.clone());
                let (_, origin) = restore
                    .revision_floor(floor)
                    .access(Some(access.clone()))
                    .run(&mut watch(stop), stop)?;
                Ok::<_, RestoreError>(origin.point)
            })
        };
        match self {
            Self::Target(backup, goal) => Ok(replay(&backup, goal)?),
            Self::Latest(backup, mut goal, planned) => match replay(&backup, goal) {
                // The survey has seen this break too, so the plan promised nothing beyond it.
                Err(RestoreError::Archive(ArchiveError::Broken { damage, reached }))
                    if reached.revision >= planned =>
                {
                    output::print_error(&format!(
                        "warning: backup object {damage}, so any writes after {reached} are lost"
                    ));
                    goal.moment = Moment::Revision(reached.revision);
                    Ok(replay(&backup, goal)?)
                }
                Err(
                    error @ RestoreError::Archive(ArchiveError::Broken { .. } | ArchiveError::Damaged(_)),
                ) => Err(anyhow!(
                    "{error}. Use --revision to restore an earlier state, or --ignore-backup to use the other sources"
                )),
                restored => Ok(restored?),
            },
            Self::Copy(copy) => {
                read_as_operator(|| restore_copy(&copy, member, floor, access, stop)).map(|()| None)
            }
        }
    }
}

fn restore_copy(
    copy: &LocalCopy,
    member: ServerConfig,
    floor: u64,
    access: &AccessRule,
    stop: &AtomicBool,
) -> anyhow::Result<()> {
    if let LocalCopy::Directory(from) = copy {
        return quorate_server::rebuild(from, &member, None, floor, access).map_err(|error| anyhow!(error));
    }
    let restore = Restore {
        file: copy.path()?,
        check: HashCheck::Required,
        bump_revision: REVISION_BUMP,
        mark_compacted: true,
        member,
    };
    let mut checked = restore.check()?;
    checked.set_revision_floor(floor);
    checked.set_access(access.clone());
    checked.write(stop)?;
    Ok(())
}
