//! The tests of the consensus core. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod chaos;
mod cluster;
mod hostile;
#[path = "../../wal/tests/common/numbers.rs"]
mod numbers;
mod partial;
mod script;
mod traces;
