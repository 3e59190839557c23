//! Prints a run of three nodes with few requests as the TLA+ module `Run`. `spec/check.sh runs` lets TLC check it.

use anyhow::anyhow;
use quorate_sim::{Load, Size, spec_trace};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The seed of the run
    seed: u64,
    /// The number of steps to print
    #[arg(default_value_t = 200)]
    lines: usize,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let cluster = quorate_sim::Options {
        size: Size::Exactly(3),
        load: Load::Idle,
        ..Default::default()
    };
    let module = spec_trace(options.seed, &cluster, options.lines);
    print!("{}", module.map_err(|failure| anyhow!("{failure}"))?);
    Ok(())
}
