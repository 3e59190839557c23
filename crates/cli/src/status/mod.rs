//! `quorate status`: whether the cluster accepts writes, the state of each member, and what to do about each problem.
//!
//! [`evidence`] asks the members, [`report`] combines their answers, and [`text`] and [`bundle`] present the result.
//!
//! - The command works on a full or read-only disk. It changes none of the member's files.
//! - It has no advice of its own. All advice belongs to a [`quorate::health::Cause`] or to a member's security
//!   warning, as in the logs and the dashboard.
//! - Every request has a deadline, and whatever has not answered by then is reported as unreachable.

mod bundle;
mod deadline;
mod evidence;
mod members;
mod problems;
mod report;
mod text;
mod warnings;

pub(crate) use evidence::views_in;

use crate::local_member;
use crate::privileges::write_as_operator;
use crate::snapshot::Output;
use anyhow::Context;
use clap::Args;
use quorate_ctl::{ClusterFlags, output};
use quorate_server::view;
use report::{Report, State};
use std::path::PathBuf;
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
    /// Output format
    #[arg(long, short = 'w', alias = "write-out", value_enum, default_value = "text")]
    output: Output,
    /// Also save a support bundle to this new file. It contains no keys, values or secrets
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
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
    let evidence = evidence?;

    let report = Report::new(&evidence);
    // In any other state, the report explains a second cluster, such as the remains of a recovered one.
    if report.state == State::Healthy {
        evidence.check_one_cluster()?;
    }
    output::print_if_read(&match options.output {
        Output::Text => text::render(&report),
        Output::Json => format!("{}\n", serde_json::to_string_pretty(&report)?),
    })?;
    let exit_code = report.state.exit_code();
    if let Some(path) = &options.bundle {
        write_as_operator(|| bundle::save(path, report, &evidence))
            .with_context(|| format!("cannot save the support bundle to {}", path.display()))?;
        output::print_to_stderr(&format!("Saved the support bundle to {}.", path.display()));
    }
    Ok(exit_code.into())
}
