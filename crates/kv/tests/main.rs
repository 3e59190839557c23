//! The tests of the keyspace. They are one program, which builds faster than many.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic anywhere"
)]

mod auth;
mod backup;
mod formats;
#[path = "../../node/tests/golden.rs"]
mod golden;
mod keyspace;
mod support;
mod twin;
mod watch;
mod watch_twin;
