//! `quorate snapshot`: backups in etcd's format, taken, looked at and restored.
//!
//! - Backups are files that etcd's own tools read, and those of etcd can be restored.
//! - A file gets its name, and a directory its place, only when it is complete, verified and durable.
//! - The state of a member that cannot run any more is read from its data directory.

mod offline;
mod pipe;
mod restore;
mod save;
mod show;

pub(crate) use pipe::Pipe;
pub(crate) use restore::{NewMember, Options as RestoreOptions, interruptible, run as restore, shown};
pub(crate) use save::{TemporaryFile, download, password_hashes, progress};
pub(crate) use show::verified;

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use quorate_ctl::{StatusOutput, output};
use quorate_server::{Backup, HashCheck};
use std::path::PathBuf;

/// The arguments of `quorate snapshot`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  quorate snapshot save backup.db --endpoints 10.0.0.1:2379
  quorate snapshot save backup.db --data-dir /var/lib/quorate
  quorate snapshot status backup.db
  quorate snapshot restore backup.db --data-dir /var/lib/quorate")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Save the state of a member, running or stopped, to a file that etcd's tools read too
    #[command(after_help = save::EXAMPLES)]
    Save(save::Options),
    /// Check a backup of Quorate or etcd, or a member's data directory, and show a summary
    #[command(after_help = "\
Examples:
  quorate snapshot status backup.db --output table
  quorate snapshot status --data-dir /var/lib/quorate")]
    Status {
        /// The backup, or the file member/snap/db of a stopped etcd
        #[arg(required_unless_present = "data_dir", conflicts_with = "data_dir")]
        file: Option<PathBuf>,
        #[command(flatten)]
        offline: offline::Flags,
        /// Format of the result
        #[arg(
            long,
            short = 'w',
            visible_alias = "write-out",
            value_enum,
            default_value = "simple"
        )]
        output: StatusOutput,
    },
    /// Create the data directory of a member of a new cluster from a backup of Quorate or etcd
    Restore(Box<restore::Options>),
    /// Rewrite a stopped member's data directory for release 0.1.0; later releases need no rewrite
    #[command(after_help = "\
Examples:
  quorate snapshot downgrade --data-dir /var/lib/quorate

Release 0.1.0 cannot read the files in which later releases keep values, and needs memory for all
values and their history. You do not need this command to go back to release 0.1.1, although that
release also prints 0.1.0 as its version. You can recognize 0.1.1 by its command `quorate lab`.")]
    Downgrade {
        /// Data directory of the member
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
}

/// The format of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people
    Text,
    /// One JSON object
    Json,
}

/// Takes, sums up or restores a backup.
///
/// # Errors
///
/// If no backup can be made, or the given one cannot be used.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    match options.action {
        Action::Save(options) => save::run(options).await,
        Action::Status {
            file: Some(file),
            output,
            ..
        } => print_status(file, output).await,
        Action::Status { offline, output, .. } => offline::print_status(offline, output).await,
        Action::Restore(options) => restore(*options).await,
        Action::Downgrade { data_dir } => {
            let done = if quorate_server::downgrade(&data_dir)? {
                "was rewritten"
            } else {
                "needs no change"
            };
            output::print(&format!(
                "{} {done}: release 0.1.0 can start there\n",
                data_dir.display()
            ))
        }
    }
}

/// Checks a backup and sums it up.
///
/// # Errors
///
/// If it is not a backup, or cannot be read.
pub(crate) async fn print_status(file: PathBuf, output: StatusOutput) -> anyhow::Result<()> {
    let summed_up = move || {
        let backup = Backup::open(&file, HashCheck::IfThere)?;
        // The summary of an incomplete file is true all the same.
        if let Err(error) = backup.check_complete() {
            output::print_error(&error.to_string());
        }
        backup.status()
    };
    let status = tokio::task::spawn_blocking(summed_up)
        .await
        .context("cannot wait")??;
    output::print(&show::status(&status, output))
}
