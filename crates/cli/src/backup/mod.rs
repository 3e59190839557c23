//! `quorate backup`: lists, verifies and restores a continuous backup. It needs no running cluster, and changes nothing in
//! the backup.

mod restore;
mod show;

use crate::snapshot::{Output, interruptible, progress};
use anyhow::{Context, anyhow, ensure};
use clap::{Args, Subcommand};
use quorate_ctl::moment::with_days;
use quorate_ctl::{BackupQuery, UndoTarget, output};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_server::archive::{
    Archive, ArchiveConfig, ArchiveError, Damage, Goal, Moment, Progress, Scratch, Survey, rfc3339,
};
use quorate_server::{Archived, RestoreError};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tracing_subscriber::{filter::Targets, prelude::*};

/// The arguments of `quorate backup`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  quorate backup list s3://bucket/prefix
  quorate backup verify /mnt/backups/quorate --key-file backup.key
  quorate backup restore s3://bucket/prefix --data-dir /var/lib/quorate

To enable continuous backup, start the members with
`quorate start --backup-url URL`. Object storage credentials are read from
environment variables such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For
details, see `quorate docs backups`.")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the revision and time ranges that can be restored from a continuous backup
    #[command(after_help = "Example:\n  quorate backup list s3://bucket/prefix")]
    List(Source),
    /// Verify every object in a continuous backup, and report gaps and unrecoverable revisions. Exits with code 1
    /// if the backup is corrupt
    #[command(after_help = "Example:\n  quorate backup verify s3://bucket/prefix --max-age 5m")]
    Verify {
        #[command(flatten)]
        source: Source,
        /// Fail if the backup was last confirmed up to date more than this duration ago. An idle cluster confirms
        /// its backup every 40s
        #[arg(long, value_name = "DURATION", value_parser = |text: &str| with_days(text).ok_or("must be a duration such as 5m or 1d"))]
        max_age: Option<Duration>,
    },
    /// Restore a continuous backup to any retained revision or time (point-in-time recovery). Creates either a
    /// member data directory for a new cluster or a snapshot file in etcd's format
    #[command(after_help = restore::EXAMPLES)]
    Restore(Box<restore::Options>),
}

/// The arguments of all three commands.
#[derive(Args)]
struct Source {
    /// Backup location: a directory path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    #[arg(env = "QUORATE_BACKUP_URL", hide_env_values = true)]
    url: String,
    /// Path to the key file or cluster file for decrypting an encrypted backup
    #[arg(
        long,
        alias = "backup-key-file",
        value_name = "FILE",
        env = "QUORATE_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    key_file: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    output: Output,
}

/// Lists, verifies or restores a backup.
///
/// # Errors
///
/// If it cannot be read, does not have what was asked for, or `verify` finds damage.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    show_warnings();
    run_action(options.action).await.map_err(suggest_key_file)
}

async fn run_action(action: Action) -> anyhow::Result<()> {
    match action {
        Action::List(source) => source.show(Archive::list).await.map(drop),
        Action::Verify { source, max_age } => {
            let survey = source
                .show(|archive| archive.verify(&mut watch(&AtomicBool::new(false))))
                .await?;
            ensure!(
                survey.damage.is_empty() || !survey.damage.iter().all(Damage::is_key_mismatch),
                "part of the backup is encrypted with a different key, so only the revisions listed above \
                 were verified; add that key to the key file. Alternatively, if you no longer need that \
                 part, delete its lineage (backup timeline) directory from the backup location"
            );
            ensure!(
                survey.damage.is_empty() && survey.losses.is_empty(),
                "the backup is corrupt, and only the revisions listed above can be restored; if they do not \
                 include the cluster's latest revision, repair the backup (see \
                 `quorate docs backups repairing-a-backup`)"
            );
            let until = survey.spans.last().ok_or(ArchiveError::Empty)?.until;
            ensure!(
                survey.open.len() < 2,
                "multiple clusters are writing to this backup location, so a restore requires --lineage; \
                 stop the clusters that should not use this location and delete their backup lineage \
                 (timeline) directories"
            );
            ensure!(
                max_age.is_none_or(|most| until.elapsed().unwrap_or_default() <= most),
                "the backup is older than --max-age (last confirmed up to date at {}); check that the \
                 cluster is running and healthy",
                rfc3339(until)
            );
            if source.output == Output::Text {
                output::print("Verification succeeded: no corruption was found.\n")?;
            }
            Ok(())
        }
        Action::Restore(options) => restore::run(*options).await,
    }
}

/// Adds the flag to the library's error about a missing key. The backup does not reveal which kind of file has it.
fn suggest_key_file(error: anyhow::Error) -> anyhow::Error {
    let needs_key = matches!(error.downcast_ref(), Some(ArchiveError::NeedsKey))
        || matches!(
            error.downcast_ref(),
            Some(RestoreError::Archive(ArchiveError::NeedsKey))
        );
    if !needs_key {
        return error;
    }
    anyhow!(
        "the backup is encrypted: pass its key file with --key-file, or use `--key-file cluster.conf` if \
         `quorate init` created the cluster"
    )
}

/// The settings of the backup at `url`.
pub(crate) fn archive(url: &str, key_file: Option<&Path>) -> Result<ArchiveConfig, ArchiveError> {
    let archive = ArchiveConfig::new(url)?;
    Ok(key_file.into_iter().fold(archive, ArchiveConfig::key_file))
}

/// Reads the keys for an undo.
///
/// # Errors
///
/// If the backup does not have the state, or cannot be read.
pub(crate) async fn read_keys(query: BackupQuery) -> anyhow::Result<(i64, Vec<KeyValue>)> {
    show_warnings();
    let archive = archive(&query.url, query.key_file.as_deref())?.open()?;
    let mut goal = Goal::from(match query.target {
        UndoTarget::Revision(revision) => Moment::Revision(revision.unsigned_abs()),
        UndoTarget::Time(time) => Moment::Time(time.time()),
    });
    goal.lineage = query.lineage;
    interruptible(move |stop| {
        let scratch = temporary_scratch()?;
        let state = Archived::read(&archive, goal, &scratch, &mut watch(stop))?.state;
        let keys = state.keys(query.selection.range(), &|key| query.selection.contains(key))?;
        Ok((state.revision(), keys))
    })
    .await
}

fn temporary_scratch() -> anyhow::Result<Scratch> {
    let name = format!("quorate-restore-{:016x}", RandomState::new().hash_one(()));
    Scratch::at(std::env::temp_dir().join(name))
        .context("cannot create a temporary directory; set TMPDIR to a writable directory")
}

/// Shows the requests that are repeated, and that a restored state is not the last one that was written.
pub(crate) fn show_warnings() {
    let lines = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false);
    let own = Targets::new().with_target("quorate", tracing::Level::WARN);
    // This fails if the process has a log already.
    let _ = lines.with_target(false).finish().with(own).try_init();
}

impl Source {
    fn archive(&self) -> Result<ArchiveConfig, ArchiveError> {
        archive(&self.url, self.key_file.as_deref())
    }

    async fn show(&self, survey: fn(&Archive) -> Result<Survey, ArchiveError>) -> anyhow::Result<Survey> {
        let archive = self.archive()?.open()?;
        let surveying = tokio::task::spawn_blocking(move || survey(&archive));
        let survey = surveying
            .await
            .context("the backup scan terminated unexpectedly")??;
        output::print(&show::survey(&survey, self.output))?;
        Ok(survey)
    }
}

/// Shows the progress as a bar on a terminal, and elsewhere as a line now and then.
pub(crate) fn watch(stop: &AtomicBool) -> impl FnMut(Progress) -> ControlFlow<()> {
    let (bar, mut said) = (
        progress(0).with_finish(indicatif::ProgressFinish::AndClear),
        Instant::now(),
    );
    move |Progress { done, total, .. }| {
        bar.set_length(total);
        bar.set_position(done);
        if bar.is_hidden() && said.elapsed() >= SAY_EVERY {
            said = Instant::now();
            output::print_error(&show::progress(done, total));
        }
        match stop.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }
}

const SAY_EVERY: Duration = Duration::from_secs(10);
