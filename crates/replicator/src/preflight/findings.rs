//! The result of a preflight check, and the rules for which findings block a request.

use std::fmt;

use quorate_migration::Side;
use quorate_migration::replicator::Abort;

/// Everything that a preflight check found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The errors, followed by the warnings.
    pub all: Vec<Finding>,
    /// The revisions per second that can be replicated to etcd, as measured or else as estimated from its metrics.
    pub old_capacity: Option<u64>,
}

/// One problem and its fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether the problem blocks the request.
    pub severity: Severity,
    /// The category of the problem.
    pub kind: Kind,
    /// What is wrong, and where.
    pub problem: String,
    /// What the operator should do.
    pub fix: String,
}

/// Whether a finding blocks the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Severity {
    /// The request is refused.
    #[display("error")]
    Error,
    /// The request may proceed.
    #[display("warning")]
    Warning,
}

/// The category of a finding. `Display` prints its name in the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Kind {
    /// A cluster did not answer a linearizable read.
    #[display("{_0}-cluster-unreachable")]
    ClusterUnreachable(Side),
    /// A cluster rejected the check's requests, for example because of the credentials.
    #[display("access")]
    Access,
    /// A member of either cluster did not answer.
    #[display("member-unreachable")]
    MemberUnreachable,
    /// Quorate is loading a snapshot.
    #[display("incomplete")]
    Incomplete,
    /// The replicator sends no heartbeats.
    #[display("replicator-stopped")]
    ReplicatorStopped,
    /// Replication or verification makes no progress.
    #[display("stalled")]
    Stalled,
    /// The source has data that the replica cannot store until the operator intervenes.
    #[display("blocked")]
    Blocked,
    /// The replica lags, or the replicator reports a problem.
    #[display("replication")]
    Replication,
    /// The clusters have different data.
    #[display("diverged")]
    Diverged,
    /// A cluster has an active alarm.
    #[display("{_0}-cluster-alarm")]
    Alarm(Side),
    /// The data exceeds a cluster's quota.
    #[display("quota")]
    Quota,
    /// An etcd member has no registered proxy.
    #[display("proxy-missing")]
    ProxyMissing,
    /// A registered proxy could not confirm a fence.
    #[display("proxy-unavailable")]
    ProxyUnavailable,
    /// A proxy cannot renew etcd's leases.
    #[display("lease-renewal")]
    LeaseRenewal,
    /// A member is abandoned.
    #[display("abandoned")]
    Abandoned,
    /// A member cannot be abandoned.
    #[display("cannot-abandon")]
    CannotAbandon,
    /// Clients can reach etcd without passing through a proxy.
    #[display("bypass")]
    Bypass,
    /// One of a proxy's Quorate endpoints does not serve etcd's clients.
    #[display("endpoint")]
    Endpoint,
    /// A proxy cannot reach one of its Quorate endpoints, but can use another.
    #[display("endpoint-unreachable")]
    EndpointUnreachable,
    /// Quorate's TLS configuration would reject existing clients, be rejected by them, or admit more clients.
    #[display("tls")]
    Tls,
    /// Quorate's TLS configuration may not suit every client.
    #[display("tls-risk")]
    TlsRisk,
    /// One cluster would reject writes that the other accepts.
    #[display("request-limit")]
    RequestLimit,
    /// The request limits differ in a way that does not block a cutover.
    #[display("request-limit-risk")]
    RequestLimitRisk,
    /// etcd also serves clients on its peer port, which no proxy fences.
    #[display("peer-port")]
    PeerPort,
    /// Clients use the v2 API.
    #[display("v2-in-use")]
    V2InUse,
    /// The v2 API is enabled.
    #[display("v2-enabled")]
    V2Enabled,
    /// etcd may fall behind as the replica.
    #[display("capacity")]
    Capacity,
    /// Authentication tokens become invalid.
    #[display("tokens")]
    Tokens,
    /// Passwords cannot be replicated to etcd 3.4.
    #[display("passwords")]
    Passwords,
    /// Something could not be checked.
    #[display("unchecked")]
    Unchecked,
}

/// The request that is being checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Cutover,
    /// A forced cutover while etcd is unreachable. While etcd answers, forcing changes nothing.
    Failover,
    Rollback,
}

impl Kind {
    /// A rollback and a failover respond to an emergency, so only what makes them unsafe or impossible blocks them.
    pub(super) fn severity(self, operation: Operation) -> Severity {
        let is_blocking = match self {
            Kind::ClusterUnreachable(Side::New)
            | Kind::Access
            | Kind::Incomplete
            | Kind::ReplicatorStopped
            | Kind::ProxyUnavailable
            | Kind::CannotAbandon => true,
            Kind::ClusterUnreachable(Side::Old) | Kind::Alarm(Side::Old) | Kind::Diverged | Kind::Blocked => {
                operation != Operation::Failover
            }
            // During a rollback, the drain detects a write that has bypassed the proxies.
            Kind::ProxyMissing | Kind::Bypass | Kind::Endpoint => operation != Operation::Rollback,
            Kind::MemberUnreachable
            | Kind::EndpointUnreachable
            | Kind::Stalled
            | Kind::Alarm(Side::New)
            | Kind::Quota
            | Kind::LeaseRenewal
            | Kind::Tls
            | Kind::RequestLimit
            | Kind::V2InUse => operation == Operation::Cutover,
            Kind::Replication
            | Kind::Abandoned
            | Kind::TlsRisk
            | Kind::RequestLimitRisk
            | Kind::PeerPort
            | Kind::V2Enabled
            | Kind::Capacity
            | Kind::Tokens
            | Kind::Passwords
            | Kind::Unchecked => false,
        };
        if is_blocking {
            Severity::Error
        } else {
            Severity::Warning
        }
    }
}

impl Findings {
    /// Returns the findings that block the request.
    pub fn errors(&self) -> impl Iterator<Item = &Finding> {
        self.all.iter().filter(|it| it.severity == Severity::Error)
    }

    /// Returns true if no finding blocks the request.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.errors().next().is_none()
    }

    /// Returns the reason with which the replicator's preparation fails, if any.
    ///
    /// A forced cutover waives [`Abort::Unreachable`], so that reason is given only if there is no error to hide.
    #[must_use]
    pub fn abort(&self) -> Option<Abort> {
        if !self.has_passed() {
            let errors: Vec<String> = self.errors().map(Finding::to_string).collect();
            return Some(Abort::Problem(format!(
                "the preflight check failed: {}",
                errors.join(". Also, ")
            )));
        }
        let is_etcd_lost = self
            .all
            .iter()
            .any(|it| it.kind == Kind::ClusterUnreachable(Side::Old));
        is_etcd_lost.then_some(Abort::Unreachable(Side::Old))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}; {}", self.problem, self.fix)
    }
}
