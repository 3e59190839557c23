//! Reads the users and roles in one source.

use crate::privileges::read_as_operator;
use anyhow::{Context, bail, ensure};
use quorate::archive::{ArchiveConfig, ArchiveError, Scratch};
use quorate::recovery::{Activity, RestoreDirectory, Slot, SourceId, Survey};
use quorate_kv::AccessList;
use quorate_operations::recover::{LocalCopy, Sources};
use quorate_operations::terminal::interruptible;
use quorate_operations::terminal::watch;
use quorate_server::offline::Entries;
use quorate_server::{Archived, Backup, HashCheck, Losses, OfflineState, current_access};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::atomic::Ordering;
use tokio::task::block_in_place;

/// Returns the list, and the corruption that hides any later changes to it.
pub(super) async fn read(
    id: &SourceId,
    survey: &Survey,
    sources: &Sources,
    own_backup: Option<&ArchiveConfig>,
) -> anyhow::Result<(AccessList, Option<ArchiveError>)> {
    let list = match id {
        SourceId::Member(name, _) if runs_node(id, survey) => {
            let peer = survey.peers.get(name).context("its address is unknown")?;
            match current_access(&sources.client, name, &peer.address).await {
                Ok(list) => list,
                Err(reason) if *name == survey.local => bail!(reason),
                Err(reason) => bail!("{reason}; {RUN_THERE}"),
            }
        }
        SourceId::Member(name, slot) if *name == survey.local => {
            block_in_place(|| of_directory(&sources.client.data_dir.join(slot.path())))?
        }
        SourceId::Backup(lineage) => return of_backup(sources, own_backup.cloned(), *lineage).await,
        SourceId::Path(name) => {
            let copy = sources.paths.get(name).context("it was not examined")?;
            block_in_place(|| read_as_operator(|| of_copy(copy)))?
        }
        SourceId::Member(..) | _ => bail!(RUN_THERE),
    };
    Ok((list, None))
}

/// Returns what the member is doing, if `id` is a member's current data.
pub(super) fn activity(id: &SourceId, survey: &Survey) -> Option<Activity> {
    let SourceId::Member(name, Slot::Current) = id else {
        return None;
    };
    survey.reports.get(name).map(|report| report.activity)
}

pub(super) fn runs_node(id: &SourceId, survey: &Survey) -> bool {
    matches!(
        activity(id, survey),
        Some(Activity::Serving | Activity::Leaderless)
    )
}

fn of_directory(path: &Path) -> anyhow::Result<AccessList> {
    Ok(OfflineState::load(path, Entries::All, Losses::Refused)?.access())
}

fn of_copy(copy: &LocalCopy) -> anyhow::Result<AccessList> {
    if let LocalCopy::Directory(path) = copy {
        return of_directory(path);
    }
    Ok(Backup::open(&copy.path()?, HashCheck::Required)?.head()?.into())
}

/// A source without a lineage stands for the member's `own` location, while `--source` names another one.
async fn of_backup(
    sources: &Sources,
    own: Option<ArchiveConfig>,
    lineage: Option<u64>,
) -> anyhow::Result<(AccessList, Option<ArchiveError>)> {
    let backup = sources.backup.clone().context("it was not examined")?;
    // The plan has checked the free space of this disk, and the next command removes what a killed one leaves there.
    let directory = RestoreDirectory::create(&sources.client.data_dir, RandomState::new().hash_one(()))?;
    interruptible(move |stop| {
        let scratch = Scratch::within(directory.path())?;
        let replay = |config: &ArchiveConfig| {
            Archived::latest_access(&config.open()?, lineage, &scratch, &mut watch(stop))
        };
        let latest = match own.filter(|_| lineage.is_none()) {
            Some(own) => replay(&own)?,
            None => backup.read(replay)?,
        };
        ensure!(!stop.load(Ordering::Relaxed), "the recovery was canceled");
        Ok((latest.list, latest.corruption))
    })
    .await
}

const RUN_THERE: &str = "to read them, run this command on that member's machine";
