//! `quorate drill`: serves a temporary copy of the continuous backup, to prove that it can be restored.
//!
//! # Invariants
//!
//! - The copy's member is configured by a cluster file without a backup location, and ignores the environment. It
//!   therefore cannot write to the backup.
//! - That file lists only a loopback address, so the copy contacts no member of the original cluster.
//! - Clients need the same credentials as for the original, because other users can connect to a loopback port.

mod workspace;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::terminal::moment::Moment as Time;
use quorate_operations::terminal::output::{self, shell_word};
use quorate_operations::terminal::{interrupt, interruptible, watch};
use quorate_server::archive::{ArchiveConfig, Goal, Moment};
use quorate_server::{ArchiveRestore, Bump};
use tokio::process::Command;
use tokio::sync::Notify;

use self::workspace::Workspace;
use crate::backup::Location;
use crate::local_member::LocalMember;
use crate::{args, selection, start};

const EXAMPLES: &str = "\
Examples:
  quorate drill                                   serve the latest data until Ctrl-C
  quorate drill --time 15m                        serve the data of 15 minutes ago
  quorate drill -- quorate ctl get greeting       run one command against the copy

The drill only reads the backup, and does not contact the cluster. It restores
into $TMPDIR, which needs space for two copies of the data, and deletes the copy
when it ends.";

/// The arguments of `quorate drill`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Cluster file written by `quorate init` [default: ./cluster.conf, or else the installed cluster file]
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_FILE")]
    cluster_file: Option<PathBuf>,
    /// Backup location, if this machine reaches it under another path or URL [default: the cluster file's backup-url]
    #[arg(long, value_name = "PATH|URL")]
    source: Option<String>,
    /// File with the backup's encryption key, if that is not the cluster file's secret
    #[arg(long, value_name = "FILE", requires = "source")]
    key_file: Option<PathBuf>,
    /// Revision to restore [default: the latest revision]
    #[arg(long, value_name = "REVISION", conflicts_with = "time")]
    revision: Option<u64>,
    /// Point in time to restore: a timestamp such as 2026-01-31T12:00:00Z, or a duration such as 15m for 15 minutes
    /// ago
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    time: Option<Time>,
    /// Backup lineage (timeline) to restore from, as shown by `quorate backup list`
    #[arg(long, value_name = "NUMBER")]
    lineage: Option<u64>,
    /// Command to run with QUORATE_CREDENTIALS set to the copy. The drill then ends with that command's exit code
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs a drill.
///
/// # Errors
/// Fails if the backup cannot be restored, or the copy or the command does not start.
pub(crate) async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let path = selection::cluster_file_path(options.cluster_file.as_deref())
        .context("found no cluster.conf in this directory; pass the cluster file with --cluster-file")?;
    let original = ClusterFile::read(&path)?;
    let key_file = options
        .source
        .as_ref()
        .map(|_| options.key_file.as_deref().unwrap_or(&path));
    let location = Location::find(options.source.as_deref(), key_file, Some(&path))?;
    location.adopt_service_credentials()?;
    location.announce();

    let interrupted = interrupt::catch();
    let workspace = Workspace::create(&original)?;
    let member = || args::start_options(workspace.start_arguments(), |_| None);
    restore(
        location.archive()?,
        options.goal(),
        LocalMember::new(member()?, workspace.data_dir())?,
    )
    .await?;

    let ready = Notify::new();
    let mut outcome = Ok(ExitCode::SUCCESS);
    let session = async {
        let work = async {
            ready.notified().await;
            use_copy(&options.command, &workspace).await
        };
        outcome = tokio::select! {
            outcome = work => outcome,
            signal = interrupted => Ok(exit_code_after(signal, &options.command)),
        };
    };
    start::run_until(member()?, session, || ready.notify_one()).await?;
    workspace.remove()?;
    output::print_to_stderr("The drill has ended, and its copy was deleted.");
    outcome
}

impl Options {
    fn goal(&self) -> Goal {
        let time = self.time.map(|time| Moment::Time(time.time()));
        let mut goal = Goal::from(self.revision.map(Moment::Revision).or(time).unwrap_or_default());
        goal.lineage = self.lineage;
        goal
    }
}

async fn restore(archive: ArchiveConfig, goal: Goal, member: LocalMember) -> anyhow::Result<()> {
    // The copy keeps its revisions and its history, so that they can be compared with the original's.
    let bump = Bump::By {
        revisions: 0,
        mark_compacted: false,
    };
    let config = member.config.clone().new_cluster_in(&member.config.data_dir)?;
    let restore = ArchiveRestore::new(archive, goal, bump, config);
    let (_, origin) = interruptible(move |stop| Ok(restore.run(&mut watch(stop), stop)?)).await?;
    let point = origin
        .point
        .map_or_else(|| goal.to_string(), |point| point.to_string());
    output::print_to_stderr(&format!("Restored the backup to {point}."));
    Ok(())
}

/// Runs `command` against the copy. Without a command, explains how to use the copy and never returns.
async fn use_copy(command: &[OsString], workspace: &Workspace) -> anyhow::Result<ExitCode> {
    let credentials = workspace.cluster_file();
    let Some((program, arguments)) = command.split_first() else {
        output::print(&instructions(&workspace.client_url(), &credentials))?;
        return std::future::pending().await;
    };

    let mut child = Command::new(program);
    child.args(arguments).kill_on_drop(true);
    // These would send the command to the original cluster.
    for (name, _) in std::env::vars_os() {
        if ["QUORATE_", "ETCDCTL_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            child.env_remove(name);
        }
    }
    let status = child.env("QUORATE_CREDENTIALS", credentials).status().await;
    let status = status.with_context(|| format!("cannot run {}", program.display()))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code) => Ok(code.into()),
        None => bail!("{} ended with {status}", program.display()),
    }
}

fn instructions(url: &str, credentials: &Path) -> String {
    format!(
        "A temporary copy is serving at {url}. To read from it, run this in another terminal:\n\n  \
         quorate ctl --credentials {} get --prefix --keys-only \"\"\n\n\
         Press Ctrl-C to end the drill and delete the copy.\n",
        shell_word(&credentials.to_string_lossy())
    )
}

/// A signal is the usual end of a drill, unless it cuts a command short.
fn exit_code_after(signal_code: i32, command: &[OsString]) -> ExitCode {
    if command.is_empty() {
        ExitCode::SUCCESS
    } else {
        u8::try_from(signal_code).map_or(ExitCode::FAILURE, ExitCode::from)
    }
}
