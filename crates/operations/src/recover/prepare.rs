//! Restores a backup, snapshot file or copied directory into the [`RestoreDirectory`] of a recovery.

use super::Restorer;
use super::sources::{BackupLocation, LocalCopy, Sources};
use crate::privileges::read_as_operator;
use crate::terminal::{interruptible, output};
use anyhow::{Context, anyhow};
use quorate::archive::{ArchiveError, Goal, Point, planned_end};
use quorate::recovery::{Rebuild, RestoreDirectory, SourceId};
use std::sync::atomic::AtomicBool;

enum Input {
    /// An earlier state in the continuous backup.
    Target(BackupLocation, Goal),
    /// The end of a lineage.
    Latest(BackupLocation, Goal),
    Copy(LocalCopy),
}

/// Restores the source of `rebuild`, or `target` in a point-in-time recovery. Also returns the point that was restored
/// from a continuous backup, if its time is known.
pub(super) async fn restore(
    sources: &Sources,
    rebuild: &Rebuild,
    target: Option<Goal>,
    restorer: impl Restorer,
    directory: RestoreDirectory,
) -> anyhow::Result<(RestoreDirectory, Option<Point>)> {
    let input = Input::of(sources, rebuild, target).context("the plan's source has not been examined")?;
    let rebuild = rebuild.clone();
    interruptible(move |stop| {
        let point = input.restore(&restorer, &rebuild, stop)?;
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
                Some(Self::Latest(sources.backup.clone()?, goal))
            }
            (SourceId::Path(name), None) => Some(Self::Copy(sources.paths.get(name)?.clone())),
            (_, None) => None,
        }
    }

    fn restore(
        self,
        restorer: &impl Restorer,
        rebuild: &Rebuild,
        stop: &AtomicBool,
    ) -> anyhow::Result<Option<Point>> {
        let replay =
            |backup: &BackupLocation, goal| backup.read(|config| restorer.backup(config, goal, stop));
        match self {
            Self::Target(backup, goal) => replay(&backup, goal),
            Self::Latest(backup, mut goal) => replay(&backup, goal).or_else(|error| {
                let Some(cause @ (ArchiveError::Broken { .. } | ArchiveError::Damaged(_))) =
                    error.downcast_ref()
                else {
                    return Err(error);
                };
                let (end, warning) = planned_end(cause, rebuild).ok_or_else(|| {
                    anyhow!(
                        "{error}. Use --revision to restore an earlier state, or --ignore-backup to use the \
                         other sources"
                    )
                })?;
                output::print_error(&format!("warning: {warning}"));
                goal.moment = end;
                replay(&backup, goal)
            }),
            Self::Copy(LocalCopy::Directory(from)) => {
                read_as_operator(|| restorer.directory(&from)).map(|()| None)
            }
            Self::Copy(copy) => read_as_operator(|| restorer.file(&copy.path()?, stop)).map(|()| None),
        }
    }
}
