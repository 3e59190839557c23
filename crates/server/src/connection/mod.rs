//! Connections of clients, from the port to the first request.

pub(crate) mod authority;
pub(crate) mod binding;
pub(crate) mod calls;
pub(crate) mod connection_limits;
mod cork;
pub(crate) mod first_bytes;
mod first_request;
mod http2_task;
pub(crate) mod listener;
mod metered;
pub(crate) mod refusals;
pub(crate) mod security;
