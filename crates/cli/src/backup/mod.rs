//! `quorate backup`: lists, verifies and restores a continuous backup. It needs no running cluster, and changes nothing in
//! the backup.

mod location;
mod restore;

pub(crate) use location::Location;

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use quorate_ctl::{BackupQuery, UndoTarget};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_operations::backup;
use quorate_operations::terminal::{Output, interruptible, show_warnings, watch};
use quorate_server::archive::{ArchiveConfig, ArchiveError, Goal, Moment, Scratch};
use quorate_server::{Archived, RestoreError};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

/// The arguments of `quorate backup`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  quorate backup list
  quorate backup verify
  quorate backup list s3://bucket/prefix --key-file backup.key

The cluster file supplies the backup's location and key. Object storage
credentials are read from environment variables such as AWS_ACCESS_KEY_ID. For
the backup of the local service, they are also read from /etc/default/quorate.
To restore a cluster, use `quorate recover` (see `quorate docs backups`).")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the revision and time ranges that can be restored from a continuous backup
    #[command(after_help = "Example:\n  quorate backup list")]
    List(Source),
    /// Verify every object in a continuous backup, and report gaps and unrecoverable revisions. Exits with code 1
    /// if the backup is corrupt or out of date
    #[command(after_help = "Example:\n  quorate backup verify")]
    Verify {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        limits: backup::Limits,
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
    /// [default: the cluster file's backup-url]
    #[arg(env = "QUORATE_BACKUP_URL", hide_env_values = true)]
    url: Option<String>,
    /// Cluster file written by `quorate init` [default: ./cluster.conf, or else the installed cluster file]
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_FILE")]
    cluster_file: Option<PathBuf>,
    /// Key file for decrypting an encrypted backup [default: the cluster file]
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
        Action::List(source) => backup::list(&source.location()?.archive()?, source.output).await,
        Action::Verify { source, limits } => {
            backup::verify(&source.location()?.archive()?, &limits, source.output).await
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
    let location = Location::find(Some(&query.url), query.key_file.as_deref(), None)?;
    let archive = location.archive()?.open()?;
    let mut goal = Goal::from(match query.target {
        UndoTarget::Revision(revision) => Moment::Revision(revision.unsigned_abs()),
        UndoTarget::Time(time) => Moment::Time(time.time()),
    });
    goal.lineage = query.lineage;
    interruptible(move |stop| {
        // A recovered cluster has a new ID, and continues the backup of its predecessor.
        let spans = archive.list()?.spans;
        anyhow::ensure!(
            spans.is_empty() || query.cluster.is_none_or(|id| spans.iter().any(|span| span.cluster == id)),
            "the backup was written by another cluster; check --from and the endpoints, or pass --other-cluster"
        );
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

impl Source {
    fn location(&self) -> anyhow::Result<Location> {
        let location = Location::find(
            self.url.as_deref(),
            self.key_file.as_deref(),
            self.cluster_file.as_deref(),
        )?;
        location.adopt_service_credentials()?;
        location.announce();
        Ok(location)
    }
}
