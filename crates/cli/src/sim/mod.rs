//! `quorate sim`: the real consensus core, driver and log on simulated time, network and disks.
//!
//! One seed with one set of flags is one run, always the same. A run that finds something wrong
//! prints the line that replays it.

mod many;
mod shape;
mod url;

use crate::args::positive;
use anyhow::bail;
use clap::{Args, Subcommand, ValueEnum};
use quorate_operations::terminal::output;
use quorate_sim::{Failure, Options as Simulation};
use shape::RunFlags;
use std::io::{self, Write};
use std::num::NonZeroU64;
use url::Replayed;

/// The arguments of `quorate sim`.
#[derive(Args)]
#[command(after_help = "Example:\n  quorate sim run --seeds 100 --seed 1")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Run one simulation per seed, stopping at the first invariant violation
    #[command(after_help = "Example:\n  quorate sim run --seeds 1000 --seed 1 --nodes 5")]
    Run {
        /// Number of seeds to run
        #[arg(long, value_name = "N", default_value = "100", value_parser = positive)]
        seeds: NonZeroU64,
        /// First seed to run; later runs use consecutive seeds
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        seed: u64,
        /// Output format
        #[arg(long, value_enum, default_value_t = Output::Text)]
        output: Output,
        #[command(flatten)]
        shape: RunFlags,
    },
    /// Reproduce a simulation from its seed or from a `quorate lab` URL
    #[command(after_help = "Example:\n  quorate sim replay 4711 --trace")]
    Replay {
        /// Seed to replay, or a quoted URL from `quorate lab`
        seed: Replayed,
        /// Print every simulated event
        #[arg(long)]
        trace: bool,
        #[command(flatten)]
        shape: RunFlags,
    },
    /// Minimize a failing simulation to the smallest run that still reproduces the failure
    #[command(after_help = "Example:\n  quorate sim shrink 4711 --profile swarm")]
    Shrink {
        /// Seed of the failing simulation
        seed: u64,
        /// Maximum number of simulations to run while minimizing the failure
        #[arg(long, value_name = "N", default_value_t = MOST_RUNS)]
        runs: u64,
        #[command(flatten)]
        shape: RunFlags,
    },
}

/// The format of the result.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text
    Text,
    /// A single JSON object
    Json,
}

/// Runs the command.
///
/// # Errors
///
/// If a run finds something wrong.
pub(crate) fn run(options: Options) -> anyhow::Result<()> {
    match options.action {
        Action::Run {
            seeds,
            seed,
            output,
            shape,
        } => many::run(seed, seeds.get(), &shape, output),
        Action::Replay { seed, trace, shape } => match seed {
            Replayed::Seed(seed) => replay(seed, trace, &shape),
            Replayed::Url(script) => url::replay(&script, trace, &shape),
        },
        Action::Shrink { seed, runs, shape } => shrink_one(seed, runs, &shape),
    }
}

/// Prints one run, step by step if `trace`.
fn replay(seed: u64, trace: bool, shape: &RunFlags) -> anyhow::Result<()> {
    let trace_lines = if trace { usize::MAX } else { LAST_LINES };
    let simulation = Simulation {
        trace_lines,
        ..shape.simulation(seed)
    };
    let (lines, verdict) = match shape.scenario(seed).run(seed, &simulation) {
        Ok(report) => (report.lines.clone(), Ok(report)),
        Err(failure) => (failure.lines.clone(), Err(failure)),
    };
    let printed = if trace || verdict.is_err() {
        lines
            .iter()
            .try_for_each(|line| output::print(&format!("{line}\n")))
    } else {
        Ok(())
    };
    match verdict {
        // An error while printing must not hide that the run failed.
        Err(failure) => bail!("{}", failure.summary()),
        Ok(report) => printed.and_then(|()| output::print(&format!("{report}\n"))),
    }
}

/// Prints the smallest run in which `seed` still fails.
fn shrink_one(seed: u64, runs: u64, shape: &RunFlags) -> anyhow::Result<()> {
    // Failing assertions are what this looks for, many times over: only the last result is printed.
    std::panic::set_hook(Box::new(|_| {}));
    let simulation = Simulation {
        trace_lines: LAST_LINES,
        ..shape.simulation(seed)
    };
    let mut show = |failure: &Failure, runs: u64| {
        // If standard error is gone, the result may still be wanted.
        let _ = writeln!(
            io::stderr(),
            "smallest failing run so far (attempts: {runs}, injected faults: {}): {}",
            failure.incidents.len(),
            failure.replay
        );
    };
    let Some(smallest) = shape.scenario(seed).shrink(seed, &simulation, runs, &mut show) else {
        bail!(
            "nothing to shrink: seed {seed} does not fail with these flags; pass the same flags as in the \
             failing run"
        );
    };
    let failure = smallest.failure;
    output::print(&format!(
        "{failure}\nfinished shrinking (attempts: {}, remaining injected faults: {})\n",
        smallest.runs,
        failure.incidents.len()
    ))
}

/// The number of trace lines that are shown of a run that fails, without `--trace`.
const LAST_LINES: usize = 30;
/// The number of runs that `shrink` tries by default.
const MOST_RUNS: u64 = 2_000;
