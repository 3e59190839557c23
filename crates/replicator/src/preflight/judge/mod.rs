//! Turns facts into findings, without I/O. This file judges the clusters and the replication between them.

mod clients;
mod fence;
#[cfg(test)]
mod tests;

use quorate_migration::{Pairing, Side, Takeover};

use super::facts::{ClusterFacts, Facts, Outage, Replication};
use super::findings::{Finding, Findings, Kind, Operation};
use super::{Request, cluster_name, name_clusters};
use crate::error::BLOCKED;

pub(super) fn judge(facts: &Facts, pairing: &Pairing, request: &Request) -> Findings {
    let is_etcd_lost = matches!(facts.old, Err(Outage::Unreachable(_)));
    let operation = match request.to {
        Side::Old => Operation::Rollback,
        Side::New if request.is_forced && is_etcd_lost => Operation::Failover,
        Side::New => Operation::Cutover,
    };
    let takeover = pairing.takeover.clone().unwrap_or_default();
    let estimate = facts.metrics().filter_map(|it| it.sequential_rate).min();
    let old_capacity = takeover.old_capacity.or(estimate);

    let mut judge = Judge {
        facts,
        pairing,
        request,
        operation,
        findings: Vec::new(),
    };
    judge.cluster(Side::Old);
    judge.cluster(Side::New);
    judge.replication(&takeover);
    judge.fence();
    judge.authentication();
    if operation != Operation::Rollback {
        judge.clients();
    }
    if operation == Operation::Cutover {
        judge.peer_port();
        judge.request_limits();
        judge.capacity(takeover.write_rate, old_capacity);
    }

    let mut all = judge.findings;
    all.sort_by_key(|finding| finding.severity);
    Findings { all, old_capacity }
}

struct Judge<'a> {
    facts: &'a Facts,
    pairing: &'a Pairing,
    request: &'a Request,
    operation: Operation,
    findings: Vec<Finding>,
}

impl<'a> Judge<'a> {
    fn cluster(&mut self, side: Side) {
        let name = cluster_name(side);
        let cluster = match self.facts_of(side) {
            Ok(cluster) => cluster,
            Err(outage) => return self.outage(side, outage),
        };
        // After a cutover, etcd's original addresses lead to Quorate.
        let target = if side == Side::Old && self.operation == Operation::Rollback {
            "an etcd member's private URL"
        } else {
            "that cluster"
        };
        for alarm in &cluster.alarms {
            self.report(
                Kind::Alarm(side),
                format!("{name} has an active alarm ({})", alarm.trim()),
                format!("resolve its cause, and then run `quorate ctl alarm disarm` against {target}"),
            );
        }
        self.quota(name, cluster);
        // etcd's members are reached through their proxies, and judged together with them.
        if side == Side::New {
            for member in cluster.members.iter().filter(|member| !member.is_running) {
                self.report(
                    Kind::MemberUnreachable,
                    format!("Quorate member {:?} is unreachable", member.name),
                    "start or remove that member (`quorate status` shows the details)",
                );
            }
        }
    }

    fn outage(&mut self, side: Side, outage: &Outage) {
        let name = cluster_name(side);
        let fix = match (side, self.operation) {
            (Side::Old, Operation::Cutover) => {
                "start its members and proxies, or run `quorate migrate cutover --force` if etcd is permanently lost"
            }
            (Side::Old, Operation::Failover) => {
                "keep etcd stopped, and keep its data to recover any unreplicated writes"
            }
            (Side::Old, Operation::Rollback) => "start its members and proxies",
            (Side::New, _) => "run `quorate status` to find the cause",
        };
        match outage {
            Outage::Unreachable(reason) => self.report(
                Kind::ClusterUnreachable(side),
                format!("{name} is unreachable or has no quorum, so its members, alarms and quota were not checked ({reason})"),
                fix,
            ),
            Outage::Rejected(reason) => self.report(
                Kind::Access,
                format!("cannot check {name} ({reason})"),
                "check the endpoints, and use credentials that have the root role in both clusters",
            ),
        }
    }

    fn quota(&mut self, name: &str, cluster: &ClusterFacts) {
        let Some(quota) = cluster.quota_bytes else {
            return self.report(
                Kind::Unchecked,
                format!("could not read the storage quota of {name}"),
                "make sure that its --quota-backend-bytes exceeds the size of the data",
            );
        };
        let source = self.facts_of(self.request.to.other()).as_ref();
        let needed = cluster.used_bytes.max(source.map_or(0, |it| it.used_bytes));
        if needed > quota {
            self.report(
                Kind::Quota,
                format!("the data ({needed} bytes) exceeds the storage quota of {name} ({quota} bytes)"),
                "raise that cluster's --quota-backend-bytes, or compact the history",
            );
        }
    }

    fn replication(&mut self, takeover: &Takeover) {
        let is_incomplete = self.pairing.is_incomplete();
        if is_incomplete {
            self.report(
                Kind::Incomplete,
                "Quorate has not finished loading etcd's snapshot",
                "wait until `quorate status` shows that the load is complete",
            );
        }
        if takeover.is_diverged {
            self.report(
                Kind::Diverged,
                "the data in the two clusters differs",
                "stop any client that writes to the replica directly, and restore the replica as `quorate status` describes",
            );
        }
        match self.facts.replication {
            Replication::Stopped => self.report(
                Kind::ReplicatorStopped,
                "the replicator is not running",
                "start every Quorate member with --replicate-from, and check the leader's log",
            ),
            Replication::Running => {}
            Replication::Stalled | Replication::Behind if is_incomplete || takeover.is_diverged => {}
            Replication::Stalled => self.report(
                Kind::Stalled,
                format!("the data is verified only up to revision {}, and replication is not advancing", self.pairing.equal_revision),
                "resolve any problem that `quorate status` reports, or wait for a running verification to finish",
            ),
            Replication::Behind => self.report(
                Kind::Replication,
                "Quorate is still catching up, so the most recent writes are not verified",
                "wait until `quorate status` shows a small lag, or the cutover may time out",
            ),
        }
        for problem in &self.pairing.problems {
            // The other problems may be outdated, or concern an abandoned proxy.
            let kind = if problem.starts_with(BLOCKED) {
                Kind::Blocked
            } else {
                Kind::Replication
            };
            self.relay(kind, "the replicator reports", problem);
        }
    }

    fn capacity(&mut self, write_rate: u64, capacity: Option<u64>) {
        match capacity {
            None => self.report(
                Kind::Unchecked,
                "could not estimate whether etcd can keep up as the replica, because no proxy provided its metrics",
                "monitor the lag with `quorate status` after the cutover",
            ),
            // The margin of a fifth covers bursts and the error of the estimate.
            Some(capacity) if write_rate > capacity - capacity / 5 => self.report(
                Kind::Capacity,
                format!(
                    "etcd may fall behind after the cutover: clients write {write_rate} revisions/s, and about \
                     {capacity} revisions/s can be replicated to it"
                ),
                "reduce the write rate, or accept that a rollback throttles writes and that a forced rollback loses the backlog",
            ),
            Some(_) => {}
        }
    }

    fn facts_of(&self, side: Side) -> &'a Result<ClusterFacts, Outage> {
        match side {
            Side::Old => &self.facts.old,
            Side::New => &self.facts.new,
        }
    }

    /// Reports another process's message, which has the form "problem; fix".
    fn relay(&mut self, kind: Kind, context: &str, message: &str) {
        let (problem, fix) = message
            .split_once("; ")
            .unwrap_or((message, "check its log for the cause"));
        self.report(kind, format!("{context}: {problem}"), fix);
    }

    fn report(&mut self, kind: Kind, problem: impl Into<String>, fix: impl Into<String>) {
        let finding = Finding {
            severity: kind.severity(self.operation),
            kind,
            problem: name_clusters(&problem.into()),
            fix: name_clusters(&fix.into()),
        };
        // Several proxies can lead to the same Quorate member.
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }
}
