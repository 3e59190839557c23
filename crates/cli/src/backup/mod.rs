//! `quorate backup`: lists, verifies and restores a continuous backup. It needs no running cluster, and changes nothing in
//! the backup.

mod restore;
mod show;

use crate::snapshot::{Output, interruptible, progress};
use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use quorate_ctl::moment::with_days;
use quorate_ctl::{BackupQuery, UndoTarget, output};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_server::Archived;
use quorate_server::archive::{
    Archive, ArchiveConfig, ArchiveError, Damage, Goal, Moment, Progress, Scratch, Survey, rfc3339,
};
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
  quorate backup list s3://bucket/folder
  quorate backup verify /mnt/backups/quorate --key-file backup.key
  quorate backup restore s3://bucket/folder --data-dir /var/lib/quorate

`quorate start --backup-url URL` writes such a backup. Credentials come from the environment, such as \
AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. docs/3-run/backups.md has the details.")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Show the revisions and times that can be restored
    #[command(after_help = "Example:\n  quorate backup list s3://bucket/folder")]
    List(Source),
    /// Read and check every object, and name gaps and what damage has cost; the exit code is 1 if there is damage
    #[command(after_help = "Example:\n  quorate backup verify s3://bucket/folder --max-age 5m")]
    Verify {
        #[command(flatten)]
        source: Source,
        /// Also fail if the backup was last known to be current longer ago than this; an idle cluster shows that every 40s
        #[arg(long, value_name = "DURATION", value_parser = |text: &str| with_days(text).ok_or("write it as in 5m or 1d"))]
        max_age: Option<Duration>,
    },
    /// Create the data directory of a member of a new cluster, or a file in etcd's format, at any kept revision or time
    #[command(after_help = restore::EXAMPLES)]
    Restore(Box<restore::Options>),
}

/// The arguments of all three commands.
#[derive(Args)]
struct Source {
    /// The backup: a path, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER
    #[arg(env = "QUORATE_BACKUP_URL", hide_env_values = true)]
    url: String,
    /// File with the key of an encrypted backup
    #[arg(
        long,
        alias = "backup-key-file",
        value_name = "FILE",
        env = "QUORATE_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    key_file: Option<PathBuf>,
    /// Format of the result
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
    match options.action {
        Action::List(source) => source.show(Archive::list).await.map(drop),
        Action::Verify { source, max_age } => {
            let survey = source
                .show(|archive| archive.verify(&mut watch(&AtomicBool::new(false))))
                .await?;
            ensure!(
                survey.damage.is_empty() || !survey.damage.iter().all(Damage::is_key_mismatch),
                "a part of the backup needs another key, and only what is listed above was verified: add that key to the \
                 key file, or delete the folder of an old lineage that you no longer need"
            );
            ensure!(
                survey.damage.is_empty() && survey.losses.is_empty(),
                "the backup is damaged, and only what is listed above can be restored: if the latest state is not, see \
                 docs/3-run/backups.md#repairing-a-backup"
            );
            let until = survey.spans.last().ok_or(ArchiveError::Empty)?.until;
            ensure!(
                survey.open.len() < 2,
                "more than one cluster writes to this folder, so a restore needs --lineage: stop those that do not \
                 belong here, and delete the folders of their lineages"
            );
            ensure!(
                max_age.is_none_or(|most| until.elapsed().unwrap_or_default() <= most),
                "the backup is older than --max-age, and ends at {}: check that the cluster runs, and ask for its health",
                rfc3339(until)
            );
            Ok(())
        }
        Action::Restore(options) => restore::run(*options).await,
    }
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
        .context("cannot create a temporary folder: name a place for it in TMPDIR")
}

/// Shows the requests that are repeated, and that a restored state is not the last one that was written.
fn show_warnings() {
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
        let survey = surveying.await.context("cannot wait for the backup")??;
        output::print(&show::survey(&survey, self.output))?;
        Ok(survey)
    }
}

/// Shows the progress as a bar on a terminal, and elsewhere as a line now and then.
fn watch(stop: &AtomicBool) -> impl FnMut(Progress) -> ControlFlow<()> {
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
