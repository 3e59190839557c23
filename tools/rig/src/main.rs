//! `rig`: the programs that load, torture and measure Quorate. `cargo run --release -p quorate-rig -- --help` lists them.
//!
//! - Those that need real members start them with `quorate_harness::cluster`, as the end-to-end tests do.
//! - A run fails if something was wrong, and never because something was slow.
//! - The allocator is the server's.

#![allow(clippy::print_stdout, reason = "its figures are what it is run for")]

mod crowd;
mod empty_server;
mod growth;
mod hot_paths;
mod library;
mod memory;
mod model;
mod program;
mod silence;
mod sim_speed;
mod spec_trace;
mod storage;
mod torture;
mod watchers;
mod zookeeper;

use std::process::ExitCode;

use clap::Parser;
// It sets the allocator.
use quorate_server as _;

/// Load, torture and measure Quorate
#[derive(Parser)]
#[command(
    name = "rig",
    after_help = "Example:\n  cargo run --release -p quorate-rig -- torture --kills 4 --cuts 0"
)]
enum Command {
    /// Run one member with 256 MiB among clients that misbehave
    Crowd(crowd::Options),
    /// Fill, kill and compact a cluster whose data is larger than its memory
    Storage(storage::Options),
    /// Kill and cut off members under load, and check that nothing is lost
    Torture(torture::Options),
    /// Measure failover after a leader freezes or is cut off, or count elections under strain
    Silence(silence::Options),
    /// Watch many keys under load while leaders are killed
    Watchers(watchers::Options),
    /// Measure the commits of a cluster that is embedded in one process
    Library(library::Options),
    /// Measure puts and snapshots of the keyspace as it grows
    Growth,
    /// Run a hot path a fixed number of times, for benches/instructions
    HotPaths(hot_paths::Options),
    /// Explore every state of a small cluster
    Model(model::Options),
    /// Measure the speed of the simulator
    SimSpeed,
    /// Print a simulated run as a TLA+ module, for spec/check.sh
    SpecTrace(spec_trace::Options),
    /// Answer puts and reads without storing anything, for benches/compare
    EmptyServer(empty_server::Options),
    /// Run the workloads of `quorate bench` against ZooKeeper, for benches/compare
    Zookeeper(zookeeper::Options),
}

fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Crowd(options) => crowd::run(&options),
        Command::Storage(options) => storage::run(&options),
        Command::Torture(options) => torture::run(&options),
        Command::Silence(options) => silence::run(&options),
        Command::Watchers(options) => watchers::run(&options),
        Command::Library(options) => library::run(&options),
        Command::Growth => growth::run(),
        Command::HotPaths(options) => hot_paths::run(&options),
        Command::Model(options) => model::run(&options),
        Command::SimSpeed => sim_speed::run(),
        Command::SpecTrace(options) => spec_trace::run(&options),
        Command::EmptyServer(options) => empty_server::run(&options),
        Command::Zookeeper(options) => zookeeper::run(options),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rig: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints a row of a table of figures.
fn row(name: &str, figure: impl std::fmt::Display) {
    println!("{name:40} {figure}");
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Command::command().debug_assert();
    }
}
