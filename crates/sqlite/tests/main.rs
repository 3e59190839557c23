//! Integration tests of the SQLite store.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod cluster;
mod differential;
mod long_writes;
/// The `sqlite.rs` example of release 0.2.1, unchanged.
#[rustfmt::skip]
#[allow(dead_code, clippy::all, clippy::restriction, clippy::pedantic, reason = "the file is frozen")]
#[path = "../../../tests/released/sqlite_adapter.rs"]
mod old_adapter;
mod pages;
mod store;
