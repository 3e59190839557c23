//! The guard of a port that strangers can reach: limits on connections, and on the log lines that they cause.
//!
//! - [`ConnectionLimiter`] counts connections by address. It decides before a byte of a connection is read.
//! - [`LogThrottle`] keeps repeated messages out of the log.
//! - [`bind`] and [`accept`] serve IPv4 and IPv6 on one socket.
//!
//! The port for members and the port for clients both use it. It does not write to the log: each
//! port words its own messages, with the names of its settings.

#![forbid(unsafe_code)]

mod limiter;
mod log_throttle;
mod socket;

pub use limiter::{
    ConnectionLimiter, ConnectionLimits, ConnectionPermit, HandshakePermit, LimitReached, SharedLimit,
    network_of,
};
pub use log_throttle::LogThrottle;
pub use socket::{accept, bind};
