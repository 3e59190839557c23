//! `quorate snapshot`: backups in etcd's format, taken, looked at and restored.
//!
//! - Backups are files that etcd's own tools read, and those of etcd can be restored.
//! - A file or directory gets its final path only when it is complete, verified and durable.
//! - The state of a member that cannot run any more is read from its data directory.

mod downloads;
mod file;
mod later_changes;
mod offline;
mod pipe;
mod restore;
mod save;
mod show;

pub(crate) use downloads::Downloads;
pub(crate) use file::{TemporaryFile, describe};
pub(crate) use pipe::Pipe;
pub(crate) use restore::{NewMember, Options as RestoreOptions, run as restore, shown};
pub(crate) use save::download;
pub(crate) use show::verified;

use anyhow::Context;
use clap::{Args, Subcommand};
use quorate_ctl::StatusOutput;
use quorate_operations::terminal::{Output, output};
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
    /// Save a snapshot of a running or stopped member to a file in etcd's format
    #[command(after_help = save::EXAMPLES)]
    Save(save::Options),
    /// Verify a Quorate or etcd snapshot file, or a member's data directory, and print a summary
    #[command(after_help = "\
Examples:
  quorate snapshot status backup.db --output table
  quorate snapshot status --data-dir /var/lib/quorate")]
    Status {
        /// Path to a snapshot file, or to the member/snap/db file of a stopped etcd member
        #[arg(required_unless_present = "data_dir", conflicts_with = "data_dir")]
        file: Option<PathBuf>,
        #[command(flatten)]
        offline: offline::Flags,
        /// Output format
        #[arg(
            long,
            short = 'w',
            visible_alias = "write-out",
            value_enum,
            default_value = "simple"
        )]
        output: StatusOutput,
    },
    /// Restore a Quorate or etcd snapshot file to a member data directory for a new cluster
    Restore(Box<restore::Options>),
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
        .context("snapshot verification terminated unexpectedly")??;
    output::print(&show::status(&status, output))
}
