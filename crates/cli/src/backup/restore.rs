//! `quorate backup restore`: a data directory, or a file in etcd's format, from a continuous backup.

use super::Source;
use crate::snapshot::{NewMember, Pipe, TemporaryFile, shown, verified};
use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate::backup::Freshness;
use quorate_operations::terminal::moment::Moment as Time;
use quorate_operations::terminal::{Output, interruptible, output, watch};
use quorate_server::archive::{ArchiveConfig, Goal, Moment, Scratch, rfc3339};
use quorate_server::{AccessRule, ArchiveRestore, Archived, Origin};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate backup restore --time 15m --file backup.db
  quorate backup restore --revision 1042 --data-dir restored

This command creates a separate copy of the data, and does not affect a running
cluster. To restore the cluster itself, use `quorate recover`.

To build a replacement cluster by hand instead, stop the old cluster first.
Restore each member on its own machine before you start any member. All flags,
including --revision and --initial-cluster, must be identical on every member,
except for --name, --initial-advertise-peer-urls and --data-dir.

In a managed cluster (--cluster-file or --members-file), restore only one member
and omit --initial-cluster. The other members join the restored member
automatically.

The copy needs its own --backup-url. To give it the original's location, start
it and run `quorate recover --keep NAME`, which replaces the original.";

/// The arguments of `quorate backup restore`.
#[derive(Args)]
pub(super) struct Options {
    #[command(flatten)]
    source: Source,
    /// Revision to restore [default: the latest revision]
    #[arg(long, value_name = "REVISION", conflicts_with = "time")]
    revision: Option<u64>,
    /// Point in time to restore: a timestamp such as 2026-01-31T12:00:00Z, or a duration such as 15m for 15 minutes
    /// ago
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    time: Option<Time>,
    /// Backup lineage (timeline) to restore from, as shown by `quorate backup list` [default: the only lineage that
    /// contains the requested revision or time]
    #[arg(long, value_name = "NUMBER")]
    lineage: Option<u64>,
    /// Write a snapshot file in etcd's format instead of a data directory. Use - for standard output. Only the
    /// latest revision replaces an existing snapshot
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "name", "initial_cluster", "bump_revision", "mark_compacted"])]
    file: Option<PathBuf>,
    /// Restore the users, passwords, roles and client certificates of the restore point instead of the newest ones in
    /// the backup. Credentials that were revoked since then work again
    #[arg(long)]
    restore_credentials: bool,
    #[command(flatten)]
    member: NewMember,
}

/// Restores a backup.
///
/// # Errors
///
/// If the backup does not have the state or cannot be read, or the result cannot be written.
pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    let archive = options.source.location()?.archive()?;
    let output = options.source.output;
    let moment = options
        .revision
        .map(Moment::Revision)
        .or(options.time.map(|time| Moment::Time(time.time())));
    let mut goal = Goal::from(moment.unwrap_or_default());
    goal.lineage = options.lineage;
    let access = options.restore_credentials.then(AccessRule::restored);
    if let Some(file) = options.file {
        return output::print(
            &interruptible(move |stop| save(&archive, goal, access.as_ref(), &file, output, stop)).await?,
        );
    }
    let bump = options.member.bump();
    let member = options.member.into_config();
    if let Some(time) = options
        .time
        .filter(|time| matches!(time, Time::Ago(_)) && member.initial_cluster.iter().count() > 1)
    {
        let time = rfc3339(time.time());
        bail!(
            "a relative --time would restore each member to a different point in time and create separate \
             clusters; use --time {time} on every member"
        );
    }
    let restore = ArchiveRestore::new(archive, goal, bump, member.clone()).access(access);
    let restoring = interruptible(move |stop| Ok(restore.run(&mut watch(stop), stop)?));
    let (restored, origin) = restoring.await?;
    output::print(&dated(shown(&restored, &member, output), origin, output))
}

/// Writes a file in etcd's format, and returns the text about it.
fn save(
    archive: &ArchiveConfig,
    goal: Goal,
    access: Option<&AccessRule>,
    file: &Path,
    output: Output,
    stop: &AtomicBool,
) -> anyhow::Result<String> {
    let archive = archive.open()?;
    let read = |scratch: &Scratch| {
        let mut archived = Archived::read(&archive, goal, scratch, &mut watch(stop))?;
        if access.is_none()
            && let Some(warning) = archived.keep_latest_access(&archive, goal, scratch, &mut watch(stop))
        {
            output::print_error(&format!("warning: {warning}"));
        }
        anyhow::Ok(archived)
    };
    if let Some(pipe) = Pipe::at(file)? {
        let scratch = super::temporary_scratch()?;
        return pipe.send(&read(&scratch)?.state).map(|()| String::new());
    }
    let freshness = if goal.moment == Moment::Latest {
        Freshness::Current
    } else {
        Freshness::MaybeStale
    };
    let mut partial = TemporaryFile::begin(file, freshness)?.unguarded();
    // The lock on that file keeps other processes out of this folder.
    let folder = file.with_added_extension("part-work");
    let scratch = Scratch::at(folder)
        .with_context(|| format!("cannot create a temporary directory next to {}", file.display()))?;
    let archived = read(&scratch)?;
    partial.write_with(|out| archived.state.write(out))?;
    ensure!(!stop.load(Ordering::Relaxed), "the restore was interrupted");
    let (status, revision, file) = (partial.finish()?, archived.state.revision(), file.display());
    let text = match output {
        Output::Text => format!(
            "Saved snapshot {file} at revision {revision}: {}\n",
            verified(&status)
        ),
        Output::Json => {
            let mut value = json!(status);
            (value["file"], value["revision"]) = (json!(file.to_string()), json!(revision));
            value.to_string()
        }
    };
    Ok(dated(text, archived.origin, output))
}

/// Adds the time of the state to the text about a restore.
fn dated(text: String, origin: Origin, output: Output) -> String {
    let point = origin.point;
    match (output, serde_json::from_str::<Value>(&text)) {
        (Output::Json, Ok(mut value)) => {
            value["time"] = json!(point.map(|point| point.rfc3339()));
            format!("{value}\n")
        }
        (Output::Json | Output::Text, _) => {
            let first = point.map(|point| format!("Restored the backup to {point}.\n"));
            first.unwrap_or_default() + &text
        }
    }
}
