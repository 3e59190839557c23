//! `quorate backup restore`: a data directory, or a file in etcd's format, from a continuous backup.

use super::{Source, watch};
use crate::snapshot::{NewMember, Output, Pipe, TemporaryFile, interruptible, shown, verified};
use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate_ctl::moment::Moment as Time;
use quorate_ctl::output;
use quorate_server::archive::{ArchiveConfig, Goal, Moment, Scratch, rfc3339};
use quorate_server::{ArchiveRestore, Archived, Bump, Origin};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate backup restore s3://bucket/folder --data-dir /var/lib/quorate
  quorate backup restore s3://bucket/folder --time 2026-01-31T12:00:00Z --file backup.db
  quorate backup restore s3://bucket/folder --revision 1042 --name a --data-dir /var/lib/quorate \\
    --initial-advertise-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

Stop the old cluster first. Then restore each member on its own machine, before you start any. \
Use the same --revision and the same other flags, except for --name, --initial-advertise-peer-urls and --data-dir. \
In a managed cluster, restore only one member, without --initial-cluster: the others join it. \
The new cluster may use the same --backup-url. If clients have seen later revisions, as Kubernetes has, add \
--bump-revision 1000000000 --mark-compacted.";

/// The arguments of `quorate backup restore`.
#[derive(Args)]
pub(super) struct Options {
    #[command(flatten)]
    source: Source,
    /// Restore this revision [default: the latest]
    #[arg(long, value_name = "REVISION", conflicts_with = "time")]
    revision: Option<u64>,
    /// Restore the state at this time, as in 2026-01-31T12:00:00Z, or this long ago, as in 15m
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    time: Option<Time>,
    /// Use this lineage of `quorate backup list` [default: the only one that has the revision or the time]
    #[arg(long, value_name = "NUMBER")]
    lineage: Option<u64>,
    /// Write a file in etcd's format, or - for the standard output, and no data directory; an existing one is replaced once the new one is complete
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "name", "initial_cluster", "bump_revision"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    member: NewMember,
}

/// Restores a backup.
///
/// # Errors
///
/// If the backup does not have the state or cannot be read, or the result cannot be written.
pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    let (archive, output) = (options.source.archive()?, options.source.output);
    let moment = options
        .revision
        .map(Moment::Revision)
        .or(options.time.map(|time| Moment::Time(time.time())));
    let mut goal = Goal::from(moment.unwrap_or_default());
    goal.lineage = options.lineage;
    if let Some(file) = options.file {
        let key = options.source.key_file.and_then(|key| key.canonicalize().ok());
        ensure!(
            key.is_none() || key != file.canonicalize().ok(),
            "--file names the key file: name another"
        );
        return output::print(&interruptible(move |stop| save(&archive, goal, &file, output, stop)).await?);
    }
    let bump = Bump::By {
        revisions: options.member.bump_revision,
        mark_compacted: options.member.mark_compacted,
    };
    let member = options.member.into_config();
    if let Some(time) = options
        .time
        .filter(|time| matches!(time, Time::Ago(_)) && member.initial_cluster.iter().count() > 1)
    {
        let time = rfc3339(time.time());
        bail!(
            "a duration means another time on each member, which would make several clusters: give all of them --time {time}"
        );
    }
    let restore = ArchiveRestore::new(archive, goal, bump, member.clone());
    let restoring = interruptible(move |stop| Ok(restore.run(&mut watch(stop), stop)?));
    let (restored, origin) = restoring.await?;
    output::print(&dated(shown(&restored, &member, output), origin, output))
}

/// Writes a file in etcd's format, and returns the text about it.
fn save(
    archive: &ArchiveConfig,
    goal: Goal,
    file: &Path,
    output: Output,
    stop: &AtomicBool,
) -> anyhow::Result<String> {
    let archive = archive.open()?;
    let read = |scratch: &Scratch| Archived::read(&archive, goal, scratch, &mut watch(stop));
    if let Some(pipe) = Pipe::at(file)? {
        let scratch = super::temporary_scratch()?;
        return pipe.send(&read(&scratch)?.state).map(|()| String::new());
    }
    let mut partial = TemporaryFile::begin(file)?.unguarded();
    // The lock on that file keeps other processes out of this folder.
    let folder = file.with_added_extension("part-work");
    let scratch =
        Scratch::at(folder).with_context(|| format!("cannot create a folder beside {}", file.display()))?;
    let archived = read(&scratch)?;
    partial.write_with(|out| archived.state.write(out))?;
    ensure!(!stop.load(Ordering::Relaxed), "the restore was stopped");
    let (status, revision, file) = (partial.finish()?, archived.state.revision(), file.display());
    let text = match output {
        Output::Text => format!(
            "{file} has the state at revision {revision}: {}\n",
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
            let first = point.map(|point| format!("The restored state is that of {point}.\n"));
            first.unwrap_or_default() + &text
        }
    }
}
