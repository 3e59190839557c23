//! Limits on the requests and connections of clients.

use quorate_connections::SharedLimit;

use super::ConfigError;

/// Limits on the requests and connections of clients. Exceeding one produces an error that names it.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The size of a request that goes through the log, in bytes.
    pub max_request_bytes: usize,
    /// The number of compares, or of operations in one branch, of a transaction.
    pub max_txn_ops: usize,
    /// The number of concurrent requests and streams on one connection. Further ones wait on the client's
    /// side.
    pub max_concurrent_streams: u32,
    /// The number of connections from one client address.
    pub max_connections_per_address: usize,
    /// The number of simultaneous TLS handshakes with clients, of which one address may use an eighth.
    /// Further connections wait.
    pub max_handshakes: usize,
    /// The number of connections to the peer port from one address.
    pub max_peer_connections_per_address: usize,
    /// The number of connections to the peer port that have not identified themselves yet. One address may
    /// use a quarter of them.
    pub max_pending_peer_connections: usize,
    /// The number of watchers on one stream.
    pub max_watchers_per_stream: usize,
    /// The number of watchers of all clients of this member.
    pub max_watchers: usize,
    /// The number of leases in the cluster. It can be exceeded slightly, because a member may learn late of
    /// leases granted through others.
    pub max_leases: usize,
    /// The number of learners in the cluster, including new members that do not vote yet.
    pub max_learners: usize,
    /// The bytes of events that may wait for a slow watch stream. Beyond that the watcher catches up from the
    /// history.
    pub watch_buffer_bytes: usize,
    /// The quota for keys, their history and leases in bytes. If `None`, only disk and memory limit them.
    pub quota_bytes: Option<u64>,
    /// The memory that this member may use in bytes. If `None`, the amount reported by the system.
    pub memory_bytes: Option<u64>,
}

impl Limits {
    /// The highest valid `max_request_bytes`, which leaves ample room in a message between members.
    pub const MOST_REQUEST_BYTES: usize = 10 << 20;

    /// The size limit of an encoded gRPC message in bytes. It is higher than the limit on requests, so that a
    /// slightly too large request is still read and gets etcd's own error.
    pub fn max_message_bytes(&self) -> usize {
        self.max_request_bytes.saturating_mul(4)
    }

    /// The limit on simultaneous TLS handshakes. One address can use an eighth of them, and so cannot block the
    /// others.
    pub(crate) fn handshakes(&self) -> SharedLimit {
        SharedLimit::in_parts(self.max_handshakes, 8)
    }

    /// The size in bytes above which a watch response is sent in fragments, if the client accepts these.
    pub fn watch_fragment_bytes(&self) -> usize {
        self.max_request_bytes.saturating_add(512 * 1024)
    }

    /// Checks that every limit is positive and that requests fit into the log.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if self.max_request_bytes > Self::MOST_REQUEST_BYTES {
            return Err(ConfigError::TooManyRequestBytes(Self::MOST_REQUEST_BYTES));
        }
        let numbers = [
            ("--max-request-bytes", self.max_request_bytes),
            ("--max-txn-ops", self.max_txn_ops),
            ("--max-concurrent-streams", self.max_concurrent_streams as usize),
            ("--max-connections-per-address", self.max_connections_per_address),
            ("--max-handshakes", self.max_handshakes),
            (
                "--max-peer-connections-per-address",
                self.max_peer_connections_per_address,
            ),
            (
                "--max-pending-peer-connections",
                self.max_pending_peer_connections,
            ),
            ("--max-watchers-per-stream", self.max_watchers_per_stream),
            ("--max-watchers", self.max_watchers),
            ("--max-leases", self.max_leases),
        ];
        match numbers.iter().find(|(_, number)| *number == 0) {
            Some((flag, _)) => Err(ConfigError::NotPositive(flag)),
            None => Ok(()),
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_request_bytes: 1_572_864,
            max_txn_ops: 128,
            max_concurrent_streams: 20_000,
            max_connections_per_address: 10_000,
            max_handshakes: 1024,
            max_peer_connections_per_address: 128,
            max_pending_peer_connections: 128,
            max_watchers_per_stream: 100_000,
            max_watchers: 1_000_000,
            max_leases: 1_000_000,
            max_learners: 1,
            watch_buffer_bytes: 4 * 1024 * 1024,
            quota_bytes: None,
            memory_bytes: None,
        }
    }
}
