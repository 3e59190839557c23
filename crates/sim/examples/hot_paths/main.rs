//! Runs one hot path a fixed number of times, so that `benches/instructions` can count its instructions.
//!
//! Without an argument it lists the paths. With a path's name it runs that path and prints the number of operations.
//! Each path has one thread and no clock, and checks that its work was done.

#![expect(clippy::print_stdout, reason = "a script reads the output")]

mod consensus;
mod keyspace;

use std::process::ExitCode;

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

fn main() -> ExitCode {
    let Some(wanted) = std::env::args_os().nth(1) else {
        PATHS.iter().for_each(|(name, _)| println!("{name}"));
        return ExitCode::SUCCESS;
    };
    let Some((_, run)) = PATHS.iter().find(|(name, _)| wanted == *name) else {
        eprintln!("There is no path {wanted:?}. Run without an argument for the list.");
        return ExitCode::FAILURE;
    };
    println!("{}", run());
    ExitCode::SUCCESS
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
