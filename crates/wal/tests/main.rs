//! The tests of the log and the checkpoints. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod checkpoint;
mod common;
mod crash;
mod damage;
mod full;
mod golden;
mod hooked_disk;
mod log;
mod os_disk;
mod poison;
