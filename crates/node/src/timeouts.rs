//! The durations on which several parts of a member, or both ends of a connection, must agree.
//!
//! A duration that depends on one of these is computed from it, beside its use. Failover goes by the configured
//! election timeout, health by [`TICK`](crate::health::TICK), and background work by [`tuning`](crate::tuning).

use std::time::Duration;

/// The time for each step before a connection is established, such as TLS or a greeting.
pub const HANDSHAKE: Duration = Duration::from_secs(5);
/// The time for asking another process who it is: the lookup, the handshakes and the answer. It is shorter than the
/// 5 seconds for which etcdctl waits, so a request that has to ask can still be answered.
pub const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which a peer may neither send nor read, because it waits for its disk.
pub const SLOW_PEER: Duration = Duration::from_secs(30);
/// The most by which healthy clocks differ, including the delay of a report. etcd warns from the same difference on.
pub const MAX_SKEW: Duration = Duration::from_secs(1);
/// The time during which the same trouble is not logged again.
pub const LOG_PERIOD: Duration = Duration::from_secs(60);
/// The pause after a port has failed to accept a connection.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which a node without data looks for a backup.
pub const CHECK_BACKUP_EVERY: Duration = Duration::from_secs(3);
