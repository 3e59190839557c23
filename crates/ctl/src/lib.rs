//! `quorate ctl`: etcdctl's commands, with etcdctl's output, exit codes and environment.
//!
//! - What etcdctl 3.5 prints, this prints, byte for byte, so that scripts need not know which one they run.
//!   `tests/e2e/ctl.sh` compares the two.
//! - Errors are a line `Error: ...` on standard error. Wrong arguments are exit code 128, an unknown flag is 1.
//! - The beginning of a command's name is enough, if no other command begins so: `mem li`.
//! - Keys and values are bytes: arguments need not be text.
//! - It talks to any server of etcd's API, and knows nothing of a snapshot's contents. The [`Program`] around it
//!   does what needs such knowledge: it restores snapshots and sums them up (docs/internals/adr/0018-ctl.md).
//!
//! Unix sockets with TLS are not supported, nor is `migrate`, which turned etcd's v2 data into v3's.
//!
//! # Reading order
//!
//! [`Options`] are the arguments, and [`run`] runs them. Each command is a file in `commands`. It sends its requests by
//! `connection`, prints the answers by `print`, and ends with a `failure` if it has to.
//!
//! The public modules are what all clients on a command line need. The program's other commands use them too:
//! [`ClusterFlags`], [`endpoint`] and [`login`] reach a cluster, and [`list`] parses values of flags.

pub mod admin;
mod args;
pub mod authorities;
mod cluster_flags;
mod commands;
pub mod completion;
mod connection;
pub mod connector;
pub mod credentials;
pub mod dashboard;
pub mod definition;
pub mod diagnosis;
mod discovery;
pub mod endpoint;
mod failure;
mod flags;
mod help;
pub mod list;
pub mod login;
mod print;
mod reports;
pub mod snapshot_request;
mod terminal;
#[cfg(feature = "testing")]
pub mod testing;
pub mod usage_error;
mod web;
mod words;

pub use cluster_flags::ClusterFlags;
pub use commands::{BackupQuery, Options, StatusOutput, UndoTarget, member_name};
pub use flags::{conflict, variable};
pub use help::long_help;

use clap::Args;
use failure::{Failure, code};
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_operations::terminal::output;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tonic::Streaming;

/// The program that the commands are part of, with what only it can do.
pub trait Program {
    /// The arguments of `snapshot restore`.
    type Restore: Args;

    /// The definition of the program's whole command line, from which help and completions are made.
    fn definition() -> clap::Command;

    /// The program's name and version, as the first line of `version` shows them.
    fn name_and_version() -> (&'static str, &'static str);

    /// Creates the data directory of a member from a snapshot.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be used, or the directory cannot be made.
    fn restore(options: Self::Restore) -> impl Future<Output = anyhow::Result<()>>;

    /// Checks a snapshot, and prints a summary of it.
    ///
    /// # Errors
    ///
    /// If it is not a snapshot, or cannot be read.
    fn print_status(file: PathBuf, output: StatusOutput) -> impl Future<Output = anyhow::Result<()>>;

    /// Writes the snapshot that a member sends to a file or a pipe. Returns true for a file, which has been checked.
    ///
    /// # Errors
    ///
    /// If it is incomplete, or cannot be written.
    fn save(
        _stream: Streaming<SnapshotResponse>,
        _to: &Path,
        _member: &str,
    ) -> impl Future<Output = anyhow::Result<bool>> {
        async { anyhow::bail!("this binary does not support saving snapshots") }
    }

    /// Reads some keys of a state in a continuous backup. Returns its revision, and the keys in their order.
    ///
    /// # Errors
    ///
    /// If the backup does not have that state, or cannot be read.
    fn read_backup(_query: BackupQuery) -> impl Future<Output = anyhow::Result<(i64, Vec<KeyValue>)>> {
        async { anyhow::bail!("this binary does not support reading continuous backups") }
    }
}

/// Runs a command, and returns the exit code of the process.
pub async fn run<P: Program>(options: Options<P>) -> ExitCode {
    match options.run().await {
        Ok(()) | Err(Failure::StdoutClosed) => ExitCode::SUCCESS,
        Err(Failure::Silent(code)) => ExitCode::from(code),
        Err(Failure::Said { code, message, .. }) => {
            output::print_to_stderr(&format!("Error: {message}"));
            ExitCode::from(code)
        }
    }
}

/// Prints what is wrong with a command line, and returns the exit code of the process.
pub fn refuse(message: &str) -> i32 {
    output::print_to_stderr(&format!("Error: {message}"));
    i32::from(code::ERROR)
}
