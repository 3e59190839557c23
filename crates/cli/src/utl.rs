//! The commands of etcdutl, for scripts that call this program by that name. They are those of `quorate snapshot`, so a
//! restored directory is Quorate's.

use crate::snapshot;
use anyhow::ensure;
use clap::{Args, Subcommand};
use quorate_ctl::{StatusOutput, output};
use std::path::PathBuf;

/// The arguments of `etcdutl`.
#[derive(Args)]
#[command(after_help = "Example:\n  etcdutl snapshot restore backup.db --data-dir /var/lib/etcd")]
pub(crate) struct Options {
    /// Format of the output
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    write_out: StatusOutput,
    /// Accepted for compatibility with etcdutl, without effect: no command waits for a lock
    #[arg(long, global = true, value_name = "TIME")]
    timeout: Option<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Check and restore backups
    #[command(subcommand, after_help = "Example:\n  etcdutl snapshot status backup.db")]
    Snapshot(Snapshot),
    /// Check that a directory is Quorate's, whose files need no defragmentation
    #[command(after_help = "Example:\n  etcdutl defrag --data-dir /var/lib/etcd")]
    Defrag {
        /// Data directory of a member
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Show the version of etcd that this program stands for
    #[command(after_help = "Example:\n  etcdutl version")]
    Version,
}

#[derive(Subcommand)]
enum Snapshot {
    /// Check a backup of Quorate or etcd, and show a summary
    #[command(after_help = "Example:\n  etcdutl snapshot status backup.db -w table")]
    Status {
        /// The backup
        file: PathBuf,
    },
    /// Create the data directory of a member of a new cluster from a backup of Quorate or etcd
    Restore(Box<snapshot::RestoreOptions>),
}

/// Runs a command.
///
/// # Errors
///
/// If the backup or the directory cannot be used.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    match options.action {
        Action::Snapshot(Snapshot::Status { file }) => snapshot::print_status(file, options.write_out).await,
        Action::Snapshot(Snapshot::Restore(options)) => snapshot::restore(*options).await,
        Action::Defrag { data_dir } => {
            let directory = data_dir.display();
            ensure!(
                data_dir.join("IDENTITY").exists(),
                "{directory} is not a data directory of Quorate: give one with --data-dir, or use etcd's own etcdutl"
            );
            output::print(&format!("{directory} needs no defragmentation\n"))
        }
        Action::Version => {
            let version = quorate_server::ETCD_VERSION;
            let (api, _) = version.rsplit_once('.').unwrap_or((version, ""));
            output::print(&format!("etcdutl version: {version}\nAPI version: {api}\n"))
        }
    }
}
