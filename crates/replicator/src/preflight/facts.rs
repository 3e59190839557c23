//! What the preflight check observes.

use quorate_migration::Pairing;
use quorate_proxy::control::Inspection;
use quorate_tls::ServerProfile;

use super::metrics::Metrics;

/// A fact, or the reason why it could not be observed.
pub(super) type Observed<T> = Result<T, String>;

pub(super) struct Facts {
    /// The current Unix time.
    pub(super) now: i64,
    pub(super) old: Result<ClusterFacts, Outage>,
    pub(super) new: Result<ClusterFacts, Outage>,
    pub(super) replication: Replication,
    pub(super) is_auth_enabled: Observed<bool>,
    /// One entry for each registered proxy, including those to be abandoned.
    pub(super) proxies: Vec<ProxyFacts>,
    /// etcd's advertised client URLs, and what answers at each.
    pub(super) urls: Vec<(String, Destination)>,
}

/// The reason why nothing is known about a cluster.
pub(super) enum Outage {
    Unreachable(String),
    Rejected(String),
}

pub(super) struct ClusterFacts {
    /// The cluster version, which is that of the oldest member.
    pub(super) version: String,
    pub(super) alarms: Vec<String>,
    pub(super) used_bytes: u64,
    pub(super) quota_bytes: Option<u64>,
    pub(super) members: Vec<MemberFacts>,
    /// A rollback does not examine them.
    pub(super) limits: Option<Limits>,
}

pub(super) struct Limits {
    pub(super) request_bytes: Observed<u64>,
    pub(super) txn_ops: Observed<u64>,
}

pub(super) struct MemberFacts {
    pub(super) id: u64,
    /// The member's name, or its hexadecimal ID if it has never started.
    pub(super) name: String,
    pub(super) client_urls: Vec<String>,
    pub(super) peer_urls: Vec<String>,
    /// True if it answered a request. If no client port of the member is accessible, an open peer port counts.
    pub(super) is_running: bool,
}

/// What the replicator did while the check watched it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replication {
    /// It sent no heartbeat.
    Stopped,
    /// It made no progress toward the source's revision.
    Stalled,
    /// It made progress, but did not verify the revision that the source had when the check began.
    Behind,
    /// It runs, and has verified that revision if the request needs that.
    Running,
}

pub(super) struct ProxyFacts {
    pub(super) name: String,
    pub(super) address: String,
    /// If the proxy does not answer, what is at its address instead.
    pub(super) answer: Result<ProxyAnswer, Destination>,
}

pub(super) struct ProxyAnswer {
    pub(super) inspection: Inspection,
    /// The etcd member behind the proxy.
    pub(super) etcd: Observed<EtcdFacts>,
    /// The proxy's Quorate endpoints. A rollback does not examine them.
    pub(super) endpoints: Vec<EndpointFacts>,
}

pub(super) struct EtcdFacts {
    /// False if the private port answers gRPC, but not HTTP/1.
    pub(super) serves_http: bool,
    pub(super) metrics: Observed<Metrics>,
    pub(super) is_v2_enabled: Observed<bool>,
    pub(super) transport: Observed<Transport>,
}

pub(super) struct EndpointFacts {
    pub(super) url: String,
    pub(super) transport: Observed<Transport>,
    /// The member that a client reaches there with the URL, TLS settings and credentials that it uses for etcd.
    pub(super) identity: Observed<Identity>,
}

pub(super) struct Identity {
    pub(super) member_id: u64,
    /// True if the member belongs to this migration's Quorate cluster.
    pub(super) is_paired: bool,
}

pub(super) enum Transport {
    Plaintext,
    Tls(ServerProfile),
}

/// What answers at an address.
pub(super) enum Destination {
    /// This migration's proxy for the named member.
    Proxy(String),
    /// A proxy that rejected the request. The message includes the fix.
    UnusableProxy(String),
    /// A server that is not a proxy, and how that became apparent.
    OtherServer(String),
    /// Nothing listens there.
    Refused,
    /// The address cannot be tested from this machine, for this reason.
    Unknown(String),
}

impl Replication {
    /// Compares two reads of the pairing. `goal` is the revision that must be verified, if any.
    pub(super) fn between(first: &Pairing, latest: &Pairing, goal: Option<i64>) -> Replication {
        let is_verified = |revision| latest.equal_since.is_some() && latest.equal_revision >= revision;
        let has_advanced = latest.equal_revision > first.equal_revision;
        if latest.heartbeats == first.heartbeats {
            Replication::Stopped
        } else if goal.is_none_or(is_verified) {
            Replication::Running
        } else if has_advanced {
            Replication::Behind
        } else {
            Replication::Stalled
        }
    }
}

impl Facts {
    /// Returns the metrics of the etcd members that have provided them.
    pub(super) fn metrics(&self) -> impl Iterator<Item = &Metrics> {
        let answers = self.proxies.iter().flat_map(|proxy| &proxy.answer);
        answers
            .flat_map(|answer| &answer.etcd)
            .flat_map(|etcd| &etcd.metrics)
    }

    /// Returns etcd's members, or none if etcd is unavailable.
    pub(super) fn etcd_members(&self) -> impl Iterator<Item = &MemberFacts> {
        self.old.iter().flat_map(|cluster| &cluster.members)
    }
}
