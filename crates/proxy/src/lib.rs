//! The proxy that owns an etcd member's client addresses during a live migration.
//!
//! It copies bytes between each client and the cluster that its [directive](quorate_migration::directive) names, so TLS
//! passes through it.
//!
//! - It reports a directive only after storing it durably, and after closing the connections that it forbids.
//! - It needs only its state file to forward clients. It has no credentials and does not speak gRPC, so registration and
//!   lease renewal are left to its caller.
//!
//! [`Server`] is the proxy, [`state`] is its file, and [`control`] is the client for its requests. [`enrollment`] decides
//! whether a proxy may trust a pairing. The items of this crate may change in any release.

#![forbid(unsafe_code)]

mod bypass;
mod connection;
pub mod control;
pub mod enrollment;
mod gate;
mod listener;
mod server;
mod socket;
pub mod state;

pub use bypass::omitted_address;
pub use server::{Backend, Config, Health, Server};
pub use socket::{connect, covers};

/// Runs the parsers of the state file and the control protocol on arbitrary input.
#[doc(hidden)]
pub fn fuzz(input: &[u8]) {
    state::fuzz(input);
    futures::executor::block_on(control::wire::fuzz(input));
}
