//! The commands of etcdutl, for scripts that call this program by that name. They are those of `quorate snapshot`, so a
//! restored directory is Quorate's.

use crate::snapshot;
use anyhow::ensure;
use clap::{Args, Subcommand};
use quorate_ctl::StatusOutput;
use quorate_operations::terminal::output;
use std::path::PathBuf;

/// The arguments of `etcdutl`.
#[derive(Args)]
#[command(after_help = "Example:\n  etcdutl snapshot restore backup.db --data-dir /var/lib/etcd")]
pub(crate) struct Options {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    write_out: StatusOutput,
    /// Ignored, and accepted only for compatibility with etcdutl. No command waits for a file lock
    #[arg(long, global = true, value_name = "TIME")]
    timeout: Option<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Verify and restore snapshot files
    #[command(subcommand, after_help = "Example:\n  etcdutl snapshot status backup.db")]
    Snapshot(Snapshot),
    /// Check that the path is a Quorate data directory. Makes no changes, because Quorate does not need
    /// defragmentation
    #[command(after_help = "Example:\n  etcdutl defrag --data-dir /var/lib/etcd")]
    Defrag {
        /// Path to the member's data directory
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Print the etcd version that Quorate is compatible with
    #[command(after_help = "Example:\n  etcdutl version")]
    Version,
}

#[derive(Subcommand)]
enum Snapshot {
    /// Verify a Quorate or etcd snapshot file and print a summary
    #[command(after_help = "Example:\n  etcdutl snapshot status backup.db -w table")]
    Status {
        /// Path to the snapshot file
        file: PathBuf,
    },
    /// Restore a Quorate or etcd snapshot file to a member data directory for a new cluster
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
                "{directory} is not a Quorate data directory; check --data-dir, or use etcd's etcdutl for \
                 an etcd data directory"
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
