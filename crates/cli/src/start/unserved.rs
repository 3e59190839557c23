//! Flags of etcd's that are not supported, grouped by the reason.
//!
//! They are those of etcd 3.4.0 to 3.6, deprecated and hidden ones among them. A flag is refused only if a
//! node that ignores it would do harm, by starting a cluster of its own or another one than was meant.

use super::etcd_flags::Handling::{self, Noted, Refused};

/// Flags that are not supported for the same reason.
pub(super) struct Group {
    pub(super) handling: Handling,
    /// The reason, as the rest of a sentence.
    pub(super) why: &'static str,
    /// Flags that can stand without a value.
    pub(super) switches: &'static [&'static str],
    /// Flags that need a value.
    pub(super) values: &'static [&'static str],
}

const fn noted(why: &'static str) -> Group {
    Group {
        handling: Noted,
        why,
        switches: &[],
        values: &[],
    }
}

const fn refused(why: &'static str) -> Group {
    Group {
        handling: Refused,
        ..noted(why)
    }
}

impl Group {
    const fn switches(self, switches: &'static [&'static str]) -> Group {
        Group { switches, ..self }
    }

    const fn values(self, values: &'static [&'static str]) -> Group {
        Group { values, ..self }
    }
}

pub(super) const GROUPS: &[Group] = &[
    noted("Quorate does not use the bbolt storage backend").values(&[
        "backend-batch-interval",
        "backend-batch-limit",
        "backend-bbolt-freelist-type",
        "experimental-backend-bbolt-freelist-type",
    ]),
    noted("Quorate's storage does not need defragmentation")
        .switches(&["experimental-stop-grpc-service-on-defrag"])
        .values(&[
            "bootstrap-defrag-threshold-megabytes",
            "experimental-bootstrap-defrag-threshold-megabytes",
        ]),
    noted("Quorate's gRPC gateway does not connect back to the server, so it needs no client certificate")
        .values(&["client-cert-file", "client-key-file"]),
    noted("obsolete, and also ignored by etcd").switches(&[
        "cluster-active-size",
        "cluster-remove-delay",
        "cluster-sync-interval",
        "config",
        "force",
        "max-result-buffer",
        "max-retry-attempts",
        "peer-election-timeout",
        "peer-heartbeat-interval",
        "retry-interval",
        "snapshot",
        "v",
        "vv",
    ]),
    noted("Quorate sets the compaction batch size and interval automatically").values(&[
        "compaction-batch-limit",
        "compaction-sleep-interval",
        "experimental-compaction-batch-limit",
        "experimental-compaction-sleep-interval",
    ]),
    noted("use --log-level debug instead").switches(&["debug"]),
    refused("Quorate does not support cluster discovery; list the members in --initial-cluster").values(&[
        "discovery",
        "discovery-endpoints",
        "discovery-srv",
        "discovery-token",
    ]),
    noted("Quorate does not support cluster discovery")
        .switches(&[
            "discovery-insecure-skip-tls-verify",
            "discovery-insecure-transport",
            "enable-v2-discovery",
        ])
        .values(&[
            "discovery-cacert",
            "discovery-cert",
            "discovery-dial-timeout",
            "discovery-fallback",
            "discovery-keepalive-time",
            "discovery-keepalive-timeout",
            "discovery-key",
            "discovery-password",
            "discovery-proxy",
            "discovery-request-timeout",
            "discovery-srv-name",
            "discovery-user",
        ]),
    noted("Quorate does not support distributed tracing")
        .switches(&[
            "enable-distributed-tracing",
            "experimental-enable-distributed-tracing",
        ])
        .values(&[
            "distributed-tracing-address",
            "distributed-tracing-instance-id",
            "distributed-tracing-sampling-rate",
            "distributed-tracing-service-name",
            "experimental-distributed-tracing-address",
            "experimental-distributed-tracing-instance-id",
            "experimental-distributed-tracing-sampling-rate",
            "experimental-distributed-tracing-service-name",
        ]),
    noted("Quorate does not need periodic downgrade status checks")
        .values(&["downgrade-check-time", "experimental-downgrade-check-time"]),
    noted("Quorate does not provide pprof profiling endpoints").switches(&["enable-pprof"]),
    noted("Quorate does not support the etcd v2 API")
        .switches(&["enable-v2"])
        .values(&["experimental-enable-v2v3", "v2-deprecation"]),
    noted("Quorate always preserves remaining lease TTLs, including across restarts").switches(&[
        "experimental-enable-lease-checkpoint",
        "experimental-enable-lease-checkpoint-persist",
    ]),
    noted("Quorate does not use etcd's shared transaction buffer")
        .switches(&["experimental-txn-mode-write-with-shared-buffer"]),
    noted("Quorate does not lock its memory; to prevent swapping, set MemorySwapMax=0 in the systemd unit")
        .switches(&["experimental-memory-mlock", "memory-mlock"]),
    noted(
        "Quorate uses the routing table to select the source address of peer connections; if a firewall \
         requires a different address, set it with `ip route ... src ADDRESS`",
    )
    .switches(&["experimental-set-member-localaddr"]),
    noted(
        "Quorate verifies a connecting peer's certificate against its peer URL, never its source IP \
         address; to verify the Common Name instead, use --peer-cert-allowed-cn",
    )
    .switches(&[
        "experimental-peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ]),
    refused("to recover from quorum loss, start the member without this flag and run `quorate recover`")
        .switches(&["force-new-cluster"]),
    noted("Quorate does not limit how often clients send keepalive pings")
        .values(&["grpc-keepalive-min-time"]),
    noted("Quorate members always begin participating in elections at the earliest safe time after startup")
        .switches(&["initial-election-tick-advance"]),
    noted("use the RUST_LOG environment variable to set per-module log levels")
        .values(&["log-package-levels"]),
    noted("use --log-format to select the log format").values(&["logger"]),
    noted(
        "Quorate retains the two most recent snapshots, but deletes the older snapshot when needed to \
         reclaim disk space",
    )
    .values(&["max-snapshots"]),
    noted("Quorate automatically removes WAL files that are no longer needed after a snapshot")
        .values(&["max-wals"]),
    noted("Quorate always exports all metrics, including those that etcd enables with --metrics=extensive")
        .values(&["metrics"]),
    noted("Raft pre-vote is always enabled").switches(&["pre-vote"]),
    refused("Quorate does not support proxy mode").values(&["proxy"]),
    noted("Quorate does not support proxy mode").values(&[
        "proxy-dial-timeout",
        "proxy-failure-wait",
        "proxy-read-timeout",
        "proxy-refresh-interval",
        "proxy-write-timeout",
    ]),
    noted("Quorate sets peer connection timeouts automatically")
        .values(&["raft-read-timeout", "raft-write-timeout"]),
    noted("self-signed certificates are always valid for ten years").values(&["self-signed-cert-validity"]),
    noted("SO_REUSEADDR is always enabled").switches(&["socket-reuse-address"]),
    noted("Quorate always syncs writes to disk before acknowledging them").switches(&["unsafe-no-fsync"]),
    noted("Quorate always stores the WAL in the data directory; place --data-dir on your fastest disk")
        .values(&["wal-dir"]),
];
