//! The proxy that owns an etcd member's client addresses during a live migration.

#![forbid(unsafe_code)]

pub mod control;
mod socket;
