//! The `status` command of the server and of applications: whether the cluster accepts writes, the state of each
//! member, and what to do about each problem.
//!
//! `evidence` asks the members, `report` combines their answers, and `text` and `bundle` present the result.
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

pub use deadline::Deadline;
pub use evidence::{BackupFailure, Evidence, Local, examine, unparsable};

use crate::privileges::write_as_operator;
use crate::terminal::{Output, output};
use anyhow::Context;
use report::{Report, State};
use std::path::PathBuf;
use std::process::ExitCode;

// The flags that the server and applications share. A doc comment would replace the command's description.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "StatusOptions")]
pub struct Options {
    /// Output format
    #[arg(long, short = 'w', alias = "write-out", value_enum, default_value = "text")]
    output: Output,
    /// Also save a support bundle to this new file. It contains no keys, values or secrets
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// Prints the status, and returns the exit code that summarizes it.
pub fn print(mut evidence: Evidence, options: &Options) -> anyhow::Result<ExitCode> {
    evidence.sort_views();
    let report = Report::new(&evidence);
    // In any other state, the report explains a second cluster, such as the remains of a recovered one.
    if report.state == State::Healthy {
        evidence.check_one_cluster()?;
    }
    let text = match options.output {
        Output::Text => text::render(&report),
        Output::Json => format!("{}\n", serde_json::to_string_pretty(&report)?),
    };
    output::print(&evidence.invocation.reword(&text))?;
    let exit_code = report.state.exit_code();
    if let Some(path) = &options.bundle {
        write_as_operator(|| bundle::save(path, report, &evidence))
            .with_context(|| format!("cannot save the support bundle to {}", path.display()))?;
        output::print_to_stderr(&format!("Saved the support bundle to {}.", path.display()));
    }
    Ok(exit_code.into())
}
