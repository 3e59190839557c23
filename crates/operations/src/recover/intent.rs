//! Translates between the flags of `recover` and the planner's [`Intent`].

use super::options::{Options, flag};
use super::sources::{STDIN, is_backup_location};
use crate::privileges::read_as_operator;
use anyhow::{bail, ensure};
use quorate::archive::Moment;
use quorate::recovery::{Condition, Intent, Slot, SourceId, Survey};
use std::path::Path;

/// Returns what the flags ask for. `data_dir` is that of the local member.
pub(super) fn of(options: &Options, survey: &Survey, data_dir: &Path) -> anyhow::Result<Intent> {
    if let Some(name) = &options.replace {
        return Ok(Intent::Replace(name.clone()));
    }
    if let Some(name) = &options.switchover {
        return Ok(Intent::Switchover(name.clone()));
    }
    if options.goal().moment != Moment::Latest {
        return Ok(point_in_time(options));
    }
    if options.lineage.is_some() {
        ensure!(
            options.keep.as_deref().is_none_or(|name| name == BACKUP),
            "--lineage selects a part of the continuous backup, so --keep cannot name another source"
        );
        // The survey lists the requested lineage if its end is readable. Otherwise the restore finds that end.
        let id = SourceId::Backup(options.lineage);
        let is_listed = survey.external.iter().any(|source| source.id == id);
        return Ok(if is_listed {
            Intent::Keep(id)
        } else {
            point_in_time(options)
        });
    }
    match &options.keep {
        Some(name) => source_named(name, survey, data_dir).map(Intent::Keep),
        None => Ok(Intent::Repair),
    }
}

fn point_in_time(options: &Options) -> Intent {
    Intent::PointInTime(options.request())
}

/// Returns the flags that select a source.
pub(super) fn keep_flags(id: &SourceId) -> String {
    match id {
        SourceId::Member(name, slot) => flag("--keep", &slot_name(name, *slot)),
        SourceId::Backup(Some(lineage)) => format!("--keep {BACKUP} --lineage {lineage}"),
        SourceId::Path(path) => flag("--keep", path),
        SourceId::Backup(None) | _ => flag("--keep", BACKUP),
    }
}

fn slot_name(member: &str, slot: Slot) -> String {
    match slot {
        Slot::Current if member == BACKUP => MEMBER_NAMED_BACKUP.to_owned(),
        Slot::Current => member.to_owned(),
        Slot::SetAside(_) => format!("{member}:{}", slot.path().display()),
    }
}

/// A member's name takes precedence over a path, because data directories are often named after their members.
fn source_named(name: &str, survey: &Survey, data_dir: &Path) -> anyhow::Result<SourceId> {
    if let Some(member) = survey
        .peers
        .keys()
        .find(|member| slot_name(member, Slot::Current) == name)
    {
        return Ok(SourceId::Member(member.clone(), Slot::Current));
    }
    if name == BACKUP {
        return sole_lineage(survey);
    }

    let path = read_as_operator(|| Path::new(name).canonicalize().ok());
    for (member, report) in &survey.reports {
        for &slot in report.data.keys() {
            let is_local_path = *member == survey.local
                && path.is_some()
                && data_dir.join(slot.path()).canonicalize().ok() == path;
            if is_local_path || name == slot_name(member, slot) {
                return Ok(SourceId::Member(member.clone(), slot));
            }
        }
    }
    ensure!(
        !is_backup_location(name),
        "pass a backup location to --source, and select it with `--keep {BACKUP}`"
    );
    ensure!(
        path.is_some() || name == STDIN,
        "--keep {name:?} is neither a member ({}), nor an existing path, nor `{BACKUP}`",
        super::show::names(survey.peers.keys())
    );
    Ok(SourceId::Path(name.to_owned()))
}

fn sole_lineage(survey: &Survey) -> anyhow::Result<SourceId> {
    let restorable = survey
        .external
        .iter()
        .filter(|source| source.data.condition == Condition::Intact);
    let ids = restorable.map(|source| &source.id);
    let lineages = Vec::from_iter(ids.filter(|id| matches!(id, SourceId::Backup(_))));
    match lineages[..] {
        [] => Ok(SourceId::Backup(None)),
        [only] => Ok(only.clone()),
        _ => bail!(
            "several clusters have written to the backup; select a lineage from `quorate backup list` with --lineage"
        ),
    }
}

const BACKUP: &str = "backup";
/// `--keep backup` means the continuous backup in every cluster, so a member with that name needs a prefix.
const MEMBER_NAMED_BACKUP: &str = "member:backup";
