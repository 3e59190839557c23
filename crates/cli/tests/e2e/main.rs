//! End to end: real processes of the built binary, real sockets, real disks, real `kill -9`.

// They need `/proc`, GNU's programs, and all of 127.0.0.0/8 on loopback.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a failed test says where")]

mod backup_selection;
mod bad_bits;
mod bad_input;
mod bench;
mod certificates;
mod corruption;
mod ctl_results;
mod dashboard;
mod dev;
mod docs;
mod faults;
mod first_start;
mod guides;
mod health;
mod locks;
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
mod support;
mod surroundings;
mod undo;
mod untrusted_requests;
mod way_back;

use quorate_harness as harness;
