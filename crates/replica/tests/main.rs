//! The tests of the library, with real threads, files and connections. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

#[cfg(feature = "archive")]
mod archive;
mod backup;
mod client_sessions;
mod clients;
mod cluster;
mod common;
mod disk;
mod full;
#[path = "../../wal/tests/hooked_disk.rs"]
mod hooked_disk;
mod hostile;
mod imports;
mod local;
mod managed;
mod members;
mod migrations;
mod mistakes;
#[cfg(feature = "tls")]
mod peer_security;
mod peers;
mod queries;
mod redb_store;
mod segments;
mod service;
#[cfg(feature = "archive")]
mod skipping;
mod stores;
