//! The replica's verdict in the forms that probes, `ctl` and the dashboard take.
//!
//! Alarms are findings, but no obstacle here. etcd has its own rules for them: each probe checks them apart, and
//! clients must reach a member to end one.

use std::time::Duration;

use quorate::health::{Cause, Finding, Verdict};
use quorate_etcd_api::etcdserverpb::RangeRequest;
use serde_json::{Value, json};
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};

use crate::migration::diagnosis;
use crate::node::Node;
use crate::security_report::{self, Audience};
use crate::view;

/// The troubles, in one line, if writes through this member fail.
pub(crate) fn obstacle(node: &Node) -> Option<String> {
    let verdict = node.replica().health();
    let is_failing = verdict.obstacles().any(|finding| finding.cause != Cause::Alarm);
    is_failing.then(|| troubles(node, &verdict).join("; "))
}

/// Writes through this member fail. Contains the health findings, in one line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct WritesFailing(pub(crate) String);

/// Runs the check of a probe, unless writes through this member fail or begin to.
pub(crate) async fn unless_failing<T>(
    node: &Node,
    check: impl Future<Output = T>,
) -> Result<T, WritesFailing> {
    // A script that has just started the missing member must not be told that it is still missing.
    let mut looks = 0..LOOKS_FOR_RECOVERY;
    while let Some(troubles) = obstacle(node) {
        if !may_be_over(node) || looks.next().is_none() {
            return Err(WritesFailing(troubles));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    unless_found(check, || obstacle(node))
        .await
        .map_err(WritesFailing)
}

/// Runs a check, and looks for a trouble at intervals while it waits. The first that is found is the error.
async fn unless_found<T, E>(check: impl Future<Output = T>, look: impl Fn() -> Option<E>) -> Result<T, E> {
    let found = async {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if let Some(trouble) = look() {
                return trouble;
            }
        }
    };
    tokio::select! {
        outcome = check => Ok(outcome),
        trouble = found => Err(trouble),
    }
}

/// True if there is a leader, and the verdict still has a member missing or catching up.
fn may_be_over(node: &Node) -> bool {
    let passing = [Cause::Down, Cause::Silent, Cause::NoLeader, Cause::Behind];
    let verdict = node.replica().health();
    node.has_leader()
        && verdict
            .findings
            .iter()
            .any(|finding| passing.contains(&finding.cause))
}

/// Runs a check that needs only this member's state machine, unless that is stuck.
///
/// # Errors
/// If it is stuck.
pub(crate) async fn unless_stuck<T>(
    node: &Node,
    check: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let stuck = || {
        let verdict = node.replica().health();
        let is_stuck = verdict
            .obstacles()
            .any(|finding| finding.cause == Cause::ApplyStuck);
        is_stuck.then(|| Status::unavailable(format!("quorate: {}", troubles(node, &verdict).join("; "))))
    };
    unless_found(check, stuck).await?
}

/// Runs a check of liveness. Returns `None` if it waits for this member's hung disk, which a restart would not mend.
pub(crate) async fn unless_disk_hangs<T>(node: &Node, check: impl Future<Output = T>) -> Option<T> {
    let hangs = || {
        let verdict = node.replica().health();
        let is_hung =
            |finding: &Finding| finding.member == Some(verdict.node) && finding.cause == Cause::DiskHung;
        verdict.findings.iter().any(is_hung).then_some(())
    };
    unless_found(check, hangs).await.ok()
}

/// Explains why nobody can log in, if this member has been without a quorum for longer than an election takes. The
/// text reveals nothing beyond `/health`, which needs no login either.
pub(crate) fn login_outage(node: &Node) -> Option<String> {
    if node.has_leader() {
        return None;
    }
    let verdict = node.replica().health();
    let is_about_quorum = |finding: &&Finding| matches!(finding.cause, Cause::NoMajority | Cause::NoLeader);
    let advice = verdict.obstacles().find(is_about_quorum)?.cause.server_advice();
    Some(format!(
        "cannot log in without a quorum: {}. {advice}",
        troubles(node, &verdict).join("; ")
    ))
}

/// Runs a login, but fails with the [`login_outage`] instead of waiting for a timeout.
pub(crate) async fn unless_login_outage<T>(node: &Node, login: impl Future<Output = T>) -> Result<T, Status> {
    unless_found(login, || login_outage(node))
        .await
        .map_err(|outage| {
            let mut status = Status::unavailable(format!("quorate: {outage}"));
            status
                .metadata_mut()
                .insert(EXPLAIN_OUTAGE, MetadataValue::from_static("1"));
            status
        })
}

/// True for the read by which `etcdctl endpoint health` judges a member.
pub(crate) fn is_health_read(request: &RangeRequest) -> bool {
    request.key == "health" && request.range_end.is_empty() && !request.serializable
}

/// Refuses that read while writes fail. A read needs no disk, so it would succeed.
pub(crate) async fn admit_health_read(node: &Node) -> Result<(), Status> {
    // Clients repeat a call that is UNAVAILABLE until their deadline, and then show only that.
    let refusal = |troubles: WritesFailing| {
        Status::failed_precondition(format!("quorate: this member cannot process writes: {troubles}"))
    };
    unless_failing(node, async {}).await.map_err(refusal)
}

/// Adds the troubles of all members to the metadata of a response, where `quorate ctl endpoint health` finds them.
pub(crate) fn with_troubles<T>(node: &Node, mut response: Response<T>) -> Response<T> {
    let verdict = node.replica().health();
    let has_started = verdict
        .members
        .get(&verdict.node)
        .is_some_and(|own| own.uptime > FIRST_REPORTS);
    let is_named = |id| verdict.findings.iter().any(|finding| finding.member == Some(id));
    let members = verdict.members.iter();
    let unknown = members.filter(|(id, member)| has_started && !member.has_report && !is_named(**id));
    let unknown = unknown.map(|(id, _)| {
        format!(
            "the health of member \"{}\" is unknown because it is not sending health reports",
            node.name_of(*id)
        )
    });
    for line in troubles(node, &verdict)
        .into_iter()
        .chain(unknown)
        .chain(diagnosis::remarks(node))
        .take(MAX_LINES)
    {
        let line = MetadataValue::from_bytes(line.as_bytes());
        response.metadata_mut().append_bin("quorate-health-bin", line);
    }
    response
}

/// One sentence for each trouble but the alarms, the gravest first.
pub(super) fn troubles(node: &Node, verdict: &Verdict) -> Vec<String> {
    let findings = verdict
        .findings
        .iter()
        .filter(|finding| finding.cause != Cause::Alarm);
    findings
        .take(MAX_LINES)
        .map(|finding| finding.describe(|id| node.label_of(id)))
        .collect()
}

/// The whole verdict, for callers without a login.
pub(crate) fn json(node: &Node) -> Value {
    json!(report(node, &node.replica().health(), Audience::Public))
}

/// Describes a verdict of this member.
pub(crate) fn report(node: &Node, verdict: &Verdict, audience: Audience) -> view::Verdict {
    let common = view::Verdict::new(verdict, &node.raft(), |id| node.name_of(id), Cause::server_advice);
    view::Verdict {
        cluster_id: Some(format!("{:016x}", node.identity().cluster_id)),
        following: diagnosis::following(node),
        migration: diagnosis::report(node),
        warnings: security_report::warnings(node, audience),
        ..common
    }
}

/// The metadata with which a client asks for [`unless_login_outage`], and which marks its error.
pub(crate) const EXPLAIN_OUTAGE: &str = "quorate-explain-outage";
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Enough for a report to be made, sent and judged, and less than the second that Kubernetes gives a probe.
const LOOKS_FOR_RECOVERY: u32 = 15;
/// The time after a start within which the first reports come.
const FIRST_REPORTS: Duration = Duration::from_secs(3);
/// Clients limit the size of headers and of error messages.
const MAX_LINES: usize = 8;
