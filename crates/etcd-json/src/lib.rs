//! The JSON form of etcd's API, made from the API's descriptors, so that a new method needs no code here.
//!
//! - [`Routes`] finds the method for a path such as `/v3/kv/put`.
//! - [`JsonObjects`] splits a body into requests, and [`MessageType`] translates each to protobuf.
//! - [`Transcoder`] translates a response to JSON as it arrives.
//!
//! It does no I/O: the server's gateway reads the bodies and makes the calls.
//!
//! This crate is a part of `quorate-server`. What that crate does not re-export may change in any release.

mod documents;
mod encode;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod json;
#[cfg(test)]
mod round_trip;
mod routes;
mod transcode;

pub use documents::{DocumentsError, JsonObjects};
pub use json::{JsonError, MessageType};
pub use routes::{Route, Routes, Streams};
pub use transcode::Transcoder;
