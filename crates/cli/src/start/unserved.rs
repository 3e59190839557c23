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
    noted("Quorate does not keep its data in a bbolt database").values(&[
        "backend-batch-interval",
        "backend-batch-limit",
        "backend-bbolt-freelist-type",
        "experimental-backend-bbolt-freelist-type",
    ]),
    noted("Quorate's files need no defragmentation")
        .switches(&["experimental-stop-grpc-service-on-defrag"])
        .values(&[
            "bootstrap-defrag-threshold-megabytes",
            "experimental-bootstrap-defrag-threshold-megabytes",
        ]),
    noted("only etcd's JSON gateway needs it, to connect to etcd; Quorate's gateway makes no connection")
        .values(&["client-cert-file", "client-key-file"]),
    noted("etcd ignores it too").switches(&[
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
    noted("Quorate chooses the size and the pace of the steps of a compaction by itself").values(&[
        "compaction-batch-limit",
        "compaction-sleep-interval",
        "experimental-compaction-batch-limit",
        "experimental-compaction-sleep-interval",
    ]),
    noted("use --log-level debug instead").switches(&["debug"]),
    refused("Quorate has no discovery: list the members in --initial-cluster").values(&[
        "discovery",
        "discovery-endpoints",
        "discovery-srv",
        "discovery-token",
    ]),
    noted("Quorate has no discovery")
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
    noted("Quorate has no distributed tracing")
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
    noted("a downgrade needs no check")
        .values(&["downgrade-check-time", "experimental-downgrade-check-time"]),
    noted("Quorate serves no profiles").switches(&["enable-pprof"]),
    noted("Quorate does not have etcd's v2 API")
        .switches(&["enable-v2"])
        .values(&["experimental-enable-v2v3", "v2-deprecation"]),
    noted("Quorate always keeps the remaining time of leases, across restarts too").switches(&[
        "experimental-enable-lease-checkpoint",
        "experimental-enable-lease-checkpoint-persist",
    ]),
    noted("it changes details of etcd's code that Quorate does not have")
        .switches(&["experimental-txn-mode-write-with-shared-buffer"]),
    noted(
        "Quorate does not lock its memory: to keep it out of swap, set MemorySwapMax=0 in its systemd unit",
    )
    .switches(&["experimental-memory-mlock", "memory-mlock"]),
    noted(
        "the routing table chooses the source address of connections between members: if a firewall \
         needs another, set it with `ip route ... src ADDRESS`",
    )
    .switches(&["experimental-set-member-localaddr"]),
    noted(
        "Quorate compares the certificate of a connecting member with its peer URL, and never with its \
         source address; --peer-cert-allowed-cn replaces that check",
    )
    .switches(&[
        "experimental-peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ]),
    refused(
        "to go on after the loss of a majority, save the data of a remaining member with `quorate \
         snapshot save --data-dir DIR`, and restore it with `quorate snapshot restore`",
    )
    .switches(&["force-new-cluster"]),
    noted("clients may send pings as often as they like").values(&["grpc-keepalive-min-time"]),
    noted("a starting member always takes part in elections as early as is safe")
        .switches(&["initial-election-tick-advance"]),
    noted("set the environment variable RUST_LOG instead").values(&["log-package-levels"]),
    noted("choose the format of log lines with --log-format").values(&["logger"]),
    noted("Quorate always keeps the last two snapshots").values(&["max-snapshots"]),
    noted("Quorate keeps the log that its snapshots need").values(&["max-wals"]),
    noted("Quorate always serves all metrics, including those of etcd's setting extensive")
        .values(&["metrics"]),
    noted("pre-vote is always on").switches(&["pre-vote"]),
    refused("Quorate has no proxy mode").values(&["proxy"]),
    noted("Quorate has no proxy mode").values(&[
        "proxy-dial-timeout",
        "proxy-failure-wait",
        "proxy-read-timeout",
        "proxy-refresh-interval",
        "proxy-write-timeout",
    ]),
    noted("Quorate sets the timeouts of connections between members by itself")
        .values(&["raft-read-timeout", "raft-write-timeout"]),
    noted("self-signed certificates are always valid for ten years").values(&["self-signed-cert-validity"]),
    noted("it is always on").switches(&["socket-reuse-address"]),
    noted("Quorate always writes data to the disk before it acknowledges it").switches(&["unsafe-no-fsync"]),
    noted("the log is always in the data directory: put --data-dir on the fast disk").values(&["wal-dir"]),
];
