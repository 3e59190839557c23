//! End to end: real processes of the built binary, real sockets, real disks, real `kill -9`.

#![allow(clippy::unwrap_used, reason = "a failed test says where")]

mod bad_bits;
mod bad_input;
mod bench;
mod certificates;
mod corruption;
mod dashboard;
mod dev;
mod faults;
mod guides;
mod health;
mod login;
mod members;
mod migration;
mod old_copies;
mod output;
mod secrets;
mod slow_peers;
mod snapshot;
mod space;
mod storage;
mod surroundings;
mod undo;
mod way_back;

use std::path::Path;
use std::process::Command;

use quorate_harness as harness;

/// The program under test.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// A command of the program. As `quorate ctl`, it waits longer for a member than a busy machine holds one up.
fn patient_command() -> Command {
    let mut command = Command::new(binary());
    command.env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    command.env("ETCDCTL_KEEPALIVE_TIMEOUT", "60s");
    command
}

/// A command of the program, with a time limit.
fn quorate(words: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    command.arg("60").arg(binary()).args(words).env_remove("RUST_LOG");
    command
}

/// Runs `quorate ctl WORDS` at one node.
fn ctl(cluster: &harness::cluster::Cluster, node: usize, words: &[&str]) -> anyhow::Result<String> {
    let endpoint = format!("--endpoints={}", cluster.endpoint(node));
    harness::run(patient_command().arg("ctl").args(words).arg(endpoint))
}

/// Says that a test cannot run on this machine. The test runner would hide what `eprintln!` prints.
fn skip(reason: &str) {
    std::io::Write::write_all(&mut std::io::stderr(), format!("skipped: {reason}\n").as_bytes()).unwrap();
}
