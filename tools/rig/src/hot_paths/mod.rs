//! Runs one hot path a fixed number of times, so that `benches/instructions` can count its instructions.
//!
//! Each path has one thread and no clock, and checks that its work was done.

mod consensus;
mod keyspace;

use anyhow::Context;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The path to run; the number of its operations is printed [default: list the paths]
    path: Option<String>,
}

/// Runs a path and returns the number of its operations.
type HotPath = fn() -> u64;

const PATHS: [(&str, HotPath); 9] = [
    ("core-commit-1", || consensus::commit(1)),
    ("core-commit-256", || consensus::commit(256)),
    ("peer-message", consensus::peer_message),
    ("log-append", consensus::log_append),
    ("keyspace-put", keyspace::put),
    ("keyspace-compare-and-put", keyspace::compare_and_put),
    ("keyspace-range-1", || keyspace::range(1)),
    ("keyspace-range-100", || keyspace::range(100)),
    ("watch-publish", keyspace::publish),
];

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let Some(wanted) = &options.path else {
        PATHS.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(());
    };
    let found = PATHS.iter().find(|(name, _)| wanted == name);
    let (_, run) =
        found.with_context(|| format!("there is no path {wanted:?}; `rig hot-paths` lists them"))?;
    println!("{}", run());
    Ok(())
}

/// Runs `operation` for each number below `times`. Callgrind finds this function by name and counts only inside it.
#[inline(never)]
fn counted(times: u64, operation: &mut dyn FnMut(u64)) -> u64 {
    (0..times).for_each(operation);
    times
}

fn value() -> bytes::Bytes {
    (0..=255).collect()
}
