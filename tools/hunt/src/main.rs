//! `cargo run -p xtask -- mutants`: looks for the deliberate bugs one after the other, and shows the seed that found
//! each.

#![forbid(unsafe_code)]

mod report;
mod search;

use std::num::NonZeroU64;

use anyhow::ensure;
use clap::{Parser, ValueEnum};

/// Look for deliberate bugs one after the other, and show the seed that found each
#[derive(Parser)]
#[command(
    name = "cargo run -p xtask -- mutants",
    after_help = "Example:\n  cargo run -p xtask -- mutants --only M17 --seeds 200\n\n\
                  Other commands: mutants check | edit | save | sample (docs/internals/mutations.md)"
)]
struct Options {
    /// Bugs to look for, such as M17 [default: all]
    #[arg(long, value_name = "M", value_delimiter = ',')]
    only: Vec<String>,
    /// Maximum number of seeds for each bug
    #[arg(long, value_name = "N", default_value = "8000")]
    seeds: NonZeroU64,
    /// The first seed
    #[arg(long, value_name = "S", default_value_t = 1)]
    seed: u64,
    /// Format of the result
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// The format of the result.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// For people.
    Text,
    /// One object, for programs.
    Json,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    ensure!(
        cfg!(feature = "patched"),
        "these sources have no deliberate bugs; look for them in a copy that has: cargo run -p xtask -- mutants"
    );
    search::run(&options)
}
