//! The tests of the simulator. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod healing;
mod keyspace;
mod model;
mod seeds;
mod testkit;
