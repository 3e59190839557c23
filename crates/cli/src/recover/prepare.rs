//! Restores a backup, snapshot file or copied directory of the server into the [`RestoreDirectory`] of a recovery.

use super::sources::{BackupLocation, LocalCopy, Sources};
use crate::backup::watch;
use crate::privileges::read_as_operator;
use crate::snapshot::interruptible;
use anyhow::{Context, anyhow};
use quorate::archive::{ArchiveError, Goal, Moment, Point};
use quorate::recovery::{Rebuild, RestoreDirectory, SourceId};
use quorate_ctl::output;
use quorate_server::{
    AccessRule, ArchiveRestore, Bump, HashCheck, REVISION_BUMP, Restore, RestoreError, ServerConfig,
};
use std::sync::atomic::AtomicBool;

enum Input {
    /// An earlier state in the continuous backup.
    Target(BackupLocation, Goal),
    /// The end of a lineage, and the revision that the survey found there.
    Latest(BackupLocation, Goal, u64),
    Copy(LocalCopy),
}

/// Restores the source of `rebuild`, or `target` in a point-in-time recovery. Also returns the point that was restored
/// from a continuous backup, if its time is known.
pub(super) async fn restore(
    sources: &Sources,
    rebuild: &Rebuild,
    target: Option<Goal>,
    member: &ServerConfig,
    directory: RestoreDirectory,
    access: AccessRule,
) -> anyhow::Result<(RestoreDirectory, Option<Point>)> {
    let input = Input::of(sources, rebuild, target).context("the plan's source has not been examined")?;
    let member = member.clone().new_cluster_in(directory.path())?;
    let floor = rebuild.highest_revision;
    interruptible(move |stop| {
        let point = input.restore(member, floor, &access, stop)?;
        Ok((directory, point))
    })
    .await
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
            (SourceId::Path(name), None) => Some(Self::Copy(sources.paths.get(name)?.clone())),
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
