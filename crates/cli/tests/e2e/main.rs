//! End to end: real processes of the built binary, real sockets, real disks, real `kill -9`.

#![allow(clippy::unwrap_used, reason = "a failed test says where")]

mod bad_input;
mod bench;
mod certificates;
mod corruption;
mod dev;
mod faults;
mod guides;
#[allow(dead_code, reason = "the torture run uses the rest")]
mod harness;
mod login;
mod members;
mod old_copies;
mod output;
mod secrets;
mod snapshot;
mod space;
mod storage;
mod surroundings;
mod undo;
mod way_back;

use std::path::Path;

/// The program under test.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}
