//! `quorate sim replay URL`: a run of the laboratory, natively and with the same trace.

use anyhow::{bail, ensure};
use quorate_lab::{Bugs, Run, Script, Tracing};
use quorate_operations::terminal::output;
use std::str::FromStr;

use super::shape::RunFlags;

/// The run to replay.
#[derive(Clone)]
pub(super) enum Replayed {
    Seed(u64),
    Url(Script),
}

impl FromStr for Replayed {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text.parse() {
            Ok(seed) => Ok(Self::Seed(seed)),
            Err(_) if text.contains(['#', '=']) => Ok(Self::Url(text.parse()?)),
            Err(error) => {
                bail!(
                    "{error}; expected a numeric seed, or a quoted URL from `quorate lab` including the \
                     fragment after #"
                )
            }
        }
    }
}

/// Prints the end of the run, and before that every event if `trace`.
pub(super) fn replay(script: &Script, trace: bool, shape: &RunFlags) -> anyhow::Result<()> {
    ensure!(
        shape.is_default(),
        "a laboratory URL already specifies all simulation settings; remove every flag except --trace"
    );
    let tracing = if trace { Tracing::Lines } else { Tracing::Hash };
    let (run, refused) = Run::replay(script, Bugs::Absent, tracing)?;
    for error in refused {
        output::print_to_stderr(&error.to_string());
    }
    let printed = output::print(&format!(
        "{}{run}{} ms, trace {:016x}\n",
        run.trace(),
        run.now(),
        run.hash()
    ));
    match run.violations().first() {
        // An error while printing must not hide that the run failed.
        Some(violation) => bail!(
            "safety property \"{}\" violated: {}",
            violation.invariant.name(),
            violation.detail
        ),
        None => printed,
    }
}
