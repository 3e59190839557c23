//! `quorate status`: selects the cluster, and runs the shared [`status`] command.

mod evidence;

pub(crate) use evidence::views_in;

use crate::local_member;
use anyhow::Context;
use clap::Args;
use quorate_ctl::ClusterFlags;
use quorate_operations::status;
use std::process::ExitCode;

const EXAMPLES: &str = "\
Examples:
  quorate status
  quorate status --data-dir /var/lib/quorate --bundle support.json
  quorate status --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root -w json

On a member's machine, the command needs no credentials and works without a
quorum. It uses the client port elsewhere, with --endpoints or --credentials,
or if their variables or QUORATE_CLUSTER_FILE name another cluster.

Exit codes:
  0  the cluster is healthy
  1  the status could not be determined
  2  the command line is invalid
  3  the cluster accepts writes, but has a problem
  4  the cluster does not accept writes
  5  split brain

The read-only replica of a live migration also exits with 0 or 3.
Security warnings do not affect the exit code.";

/// The arguments of `quorate status`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    #[command(flatten)]
    local: local_member::Flags,
    #[command(flatten)]
    shared: status::Options,
    #[command(flatten, next_help_heading = "Remote access")]
    pub(crate) cluster: ClusterFlags,
    /// The flag on the command line that selects the client port, if there is one.
    #[arg(skip)]
    pub(crate) client_flag: Option<&'static str>,
}

/// Prints the status, and returns the exit code that summarizes it.
///
/// # Errors
///
/// Fails if no member can be examined, if a report cannot be parsed, or if the bundle cannot be written.
pub(crate) fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Runtime::new().context("cannot start the asynchronous runtime")?;
    let evidence = runtime.block_on(evidence::collect(options));
    // Dropping the runtime would wait for any thread that is stuck on a disk or a name lookup.
    runtime.shutdown_background();
    status::print(evidence?, &options.shared)
}
