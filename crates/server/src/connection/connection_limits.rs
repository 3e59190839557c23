//! The limits on the connections and TLS handshakes of clients.
//!
//! An excess connection is closed before anything is read from it, without an answer: the server does not yet know
//! which protocol the client speaks. It is counted, and logged at intervals.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use prometheus_client::metrics::counter::Counter;
use quorate_connections::{ConnectionLimiter, ConnectionLimits, ConnectionPermit, LogThrottle, SharedLimit};

/// The connections of all clients.
pub(crate) struct ClientConnections {
    limiter: Arc<ConnectionLimiter>,
    max_per_address: usize,
    refused: Counter,
    throttle: LogThrottle,
}

impl ClientConnections {
    /// Creates the table. `refused` counts the connections that are over the limit.
    pub(crate) fn new(
        max_per_address: usize,
        handshakes: SharedLimit,
        refused: Counter,
    ) -> ClientConnections {
        let limits = ConnectionLimits {
            per_address: max_per_address,
            pending: SharedLimit::NONE,
            handshakes,
        };
        ClientConnections {
            limiter: Arc::new(ConnectionLimiter::new(limits)),
            max_per_address,
            refused,
            throttle: LogThrottle::once_a_second(),
        }
    }

    /// Counts one more connection of `address` until the returned value is dropped. Returns `None` if the
    /// address has reached its limit.
    pub(crate) fn enter(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let permit = self.limiter.enter(address).ok();
        if permit.is_none() {
            self.refused.inc();
            if self.throttle.is_due((), Instant::now()) {
                let most = self.max_per_address;
                tracing::warn!(%address, "rejected client connection because its address has reached the \
                     limit of {most} connections (--max-connections-per-address)");
            }
        }
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_connections_are_counted() {
        let refused = Counter::default();
        let clients = ClientConnections::new(2, SharedLimit::NONE, refused.clone());
        let enter = |last| clients.enter([10, 0, 0, last].into());
        let (first, _second) = (enter(1), enter(1));
        assert!(first.is_some() && enter(1).is_none());
        assert!(enter(2).is_some());
        drop(first);
        assert!(enter(1).is_some());
        assert_eq!(refused.get(), 1);
    }
}
