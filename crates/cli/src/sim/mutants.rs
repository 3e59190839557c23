//! `quorate sim mutants`: names the command that looks for deliberate bugs, since the program has none.

use clap::Args;
use std::num::NonZeroU64;

use super::Output;
use crate::args::positive;

/// The arguments of `quorate sim mutants`.
#[derive(Args)]
pub(crate) struct Options {
    /// Comma-separated IDs of the bugs to inject, such as M17 [default: all]
    #[arg(long, value_name = "BUG_IDS", value_delimiter = ',')]
    only: Vec<String>,
    /// Maximum number of seeds to run for each injected bug
    #[arg(long, value_name = "N", default_value = "3000", value_parser = positive)]
    seeds: NonZeroU64,
    /// First seed to run; later runs use consecutive seeds
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Names the command.
///
/// # Errors
///
/// Always: there are no bugs to find.
pub(crate) fn run(_: &Options) -> anyhow::Result<()> {
    anyhow::bail!(
        "this binary does not contain the injected bugs for mutation testing; run `cargo run -p xtask -- \
         mutants` with the same options in a Quorate source checkout"
    )
}
