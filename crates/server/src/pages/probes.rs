//! Health checks as in etcd: `/health`, and since version 3.5.12 `/livez` and `/readyz`, which also have a
//! page for each of their checks.
//!
//! - `/livez` does not depend on other members. Otherwise a lost majority would make probes restart healthy
//!   processes.
//! - Unlike etcd's, no check waits for a leader when none is known: the probe simply comes again.
//! - A read needs no disk, so the checks that read linearizably also ask the verdict whether writes go on. No check
//!   goes on waiting once the verdict knows why.

use std::fmt::Write;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query as UrlQuery, State};
use axum::response::Response;
use axum::routing::any;
use http::StatusCode;
use quorate::NodeId;
use quorate::managed::is_standby;
use quorate::members::Configuration;
use quorate_etcd_api::EtcdError;
use quorate_kv::{Alarm, AlarmKind};
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

use crate::auth::bootstrap;
use crate::background::alarms::source;
use crate::keyspace::machine::Query;
use crate::node::Node;
use crate::pages::http::{error, plain};
use crate::pages::verdict::{self, WritesFailing, unless_disk_hangs, unless_failing, unless_stuck};
use crate::translate::alarm_name;

/// The routes of the health checks.
pub(crate) fn routes() -> Router<Arc<Node>> {
    let mut router = Router::new().route("/health", any(health));
    for page in [LIVEZ, READYZ] {
        let whole = any(move |node: State<Arc<Node>>, asked: UrlQuery<Asked>| async move {
            let excluded = |check: &&Check| asked.values("exclude").any(|name| name == check.name());
            let checks = page.checks.iter().filter(|check| !excluded(check)).copied();
            page.answer(&node, &asked, checks.collect()).await
        });
        router = router.route(&format!("/{}", page.name), whole);
        for &check in page.checks {
            let one = any(move |node: State<Arc<Node>>, asked: UrlQuery<Asked>| async move {
                page.answer(&node, &asked, vec![check]).await
            });
            router = router.route(&format!("/{}/{}", page.name, check.name()), one);
        }
    }
    router
}

/// The name and the value of each parameter of a URL query. Names may repeat.
#[derive(Deserialize)]
#[serde(transparent)]
struct Asked(Vec<(String, String)>);

impl Asked {
    /// The non-empty values of all parameters with this name.
    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let values = self
            .0
            .iter()
            .filter(move |(n, value)| n == name && !value.is_empty());
        values.map(|(_, value)| value.as_str())
    }

    /// The value of the first parameter with this name.
    fn first(&self, name: &str) -> Option<&str> {
        let first = self.0.iter().find(|(n, _)| n == name);
        first.map(|(_, value)| value.as_str())
    }
}

async fn health(State(node): State<Arc<Node>>, UrlQuery(asked): UrlQuery<Asked>) -> Response {
    let problem = unhealthy_because(&node, &asked).await;
    let counts = &node.metrics().health;
    let mut body = json!({"health": problem.is_none().to_string(), "reason": ""});
    if asked.first("verbose").is_some() {
        body["verdict"] = verdict::json(&node);
    }
    let Some(Problem { reason, source }) = problem else {
        counts.successes.inc();
        return plain(StatusCode::OK, body.to_string());
    };
    counts.failures.inc();
    body["reason"] = reason.into();
    if let Some(source) = source {
        body["source"] = source.into();
    }
    error(StatusCode::SERVICE_UNAVAILABLE, &body.to_string())
}

/// The reason why a member is not healthy.
struct Problem {
    /// In etcd's words, where it has any.
    reason: String,
    /// The members that are the reason, and their troubles. etcd does not tell them.
    source: Option<String>,
}

impl From<String> for Problem {
    fn from(reason: String) -> Problem {
        let source = None;
        Problem { reason, source }
    }
}

async fn unhealthy_because(node: &Node, asked: &Asked) -> Option<Problem> {
    let failed = |status: Status| Some(Problem::from(format!("RANGE ERROR:{}", status.message())));
    if asked.first("serializable") == Some("true") {
        return unless_disk_hangs(node, alarm(node, asked))
            .await?
            .unwrap_or_else(failed);
    }
    let checks = async {
        // Without a leader to confirm them, the last known alarms count.
        if node.is_catching_up() {
            confirm_current(node).await?;
        }
        match alarm(node, asked).await? {
            Some(alarm) => Ok(Some(alarm)),
            None if !node.is_led().await => Ok(Some(NO_LEADER.to_owned().into())),
            None => confirm_current(node).await.map(|()| None),
        }
    };
    match unless_failing(node, checks).await {
        Ok(outcome) => outcome.unwrap_or_else(failed),
        Err(WritesFailing(troubles)) => Some(Problem {
            reason: if node.has_leader() {
                "NO PROGRESS".to_owned()
            } else {
                NO_LEADER.to_owned()
            },
            source: Some(troubles),
        }),
    }
}

/// The first alarm that the probe does not exclude.
async fn alarm(node: &Node, asked: &Asked) -> Result<Option<Problem>, Status> {
    let is_excluded = |name: &str| asked.values("exclude").any(|excluded| excluded == name);
    let alarms = node.alarms().await?;
    let Some(alarm) = alarms.iter().find(|alarm| !is_excluded(alarm_name(alarm.kind))) else {
        return Ok(None);
    };
    Ok(Some(Problem {
        reason: format!("ALARM {}", alarm_name(alarm.kind)),
        source: source(node, alarm).await.ok(),
    }))
}

/// Checks that linearizable reads work. For a witness, which has no data to read, a known leader is enough.
async fn confirm_current(node: &Node) -> Result<(), Status> {
    if !node.is_led().await {
        return Err(EtcdError::NoLeader.into());
    }
    if node.is_witness() {
        return Ok(());
    }
    node.confirm_current().await?;
    bootstrap::check_enabled(node)
}

/// Checks that linearizable reads work, and that writes do not fail.
async fn check_progress(node: &Node) -> Result<(), Status> {
    let checked = unless_failing(node, confirm_current(node)).await;
    checked.unwrap_or_else(|_troubles| {
        if node.has_leader() {
            Err(Status::unavailable("quorate: this member cannot process writes"))
        } else {
            Err(EtcdError::NoLeader.into())
        }
    })
}

/// The alarms as of the start of this member or later. If there is no leader to confirm them, the last known
/// ones.
async fn current_alarms(node: &Node) -> Result<Vec<Alarm>, Status> {
    if node.is_catching_up() {
        check_progress(node).await?;
    }
    unless_stuck(node, node.alarms()).await
}

/// A page with the outcome of some checks.
#[derive(Clone, Copy)]
struct Page {
    name: &'static str,
    checks: &'static [Check],
    /// True if the list of checks is followed by the troubles of all members.
    names_troubles: bool,
}

/// Healthy if the process works.
const LIVEZ: Page = Page {
    name: "livez",
    checks: &[Check::Liveness],
    names_troubles: false,
};

/// Healthy if the member can serve clients.
const READYZ: Page = Page {
    name: "readyz",
    checks: &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ],
    names_troubles: true,
};

impl Page {
    /// Runs the checks. The response lists every check if one failed or if `verbose` was requested, and else
    /// is just `ok`.
    async fn answer(self, node: &Node, asked: &Asked, checks: Vec<Check>) -> Response {
        let mut all = String::new();
        let mut is_good = true;
        for check in checks {
            let name = check.name();
            let outcome = check.run(node).await;
            node.metrics().health.count_check(self.name, name, &outcome);
            let _infallible = match outcome {
                Ok(()) => writeln!(all, "[+]{name} ok"),
                Err(problem) => {
                    is_good = false;
                    writeln!(all, "[-]{name} failed: {problem}")
                }
            };
        }
        if self.names_troubles {
            for trouble in verdict::troubles(node, &node.replica().health()) {
                let _infallible = writeln!(all, "[!]{trouble}");
            }
        }
        if !is_good {
            return error(StatusCode::SERVICE_UNAVAILABLE, &all);
        }
        if asked.first("verbose").is_none() {
            all.clear();
        }
        plain(StatusCode::OK, all + "ok\n")
    }
}

/// A condition that a probe can check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    /// The same read, which may take its time and passes if the disk hangs.
    Liveness,
    LinearizableRead,
    NonLearner,
}

/// The reason why a check failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("{}", .0.message())]
    Read(Status),
    #[error("alarm activated: CORRUPT")]
    CorruptAlarm,
    #[error("not supported for learner")]
    Learner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead | Check::Liveness => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, node: &Node) -> Result<(), CheckError> {
        match self {
            Check::DataCorruption => {
                let alarms = current_alarms(node).await.map_err(CheckError::Read)?;
                if alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                    Err(CheckError::CorruptAlarm)
                } else {
                    Ok(())
                }
            }
            Check::SerializableRead => {
                let read = unless_stuck(node, node.read_local(Query::Nothing)).await;
                read.map(drop).map_err(CheckError::Read)
            }
            Check::Liveness => {
                let read = unless_disk_hangs(node, node.read_local(Query::Nothing)).await;
                read.transpose().map(drop).map_err(CheckError::Read)
            }
            Check::LinearizableRead => check_progress(node).await.map_err(CheckError::Read),
            Check::NonLearner => {
                let raft = node.raft();
                check_non_learner(&raft.configuration, raft.id)
            }
        }
    }
}

/// Accepts a standby, and a voter once the change that gave it its vote has ended. Until then the cluster also needs a
/// majority of the old voters. A new member that has not seen its own addition yet is neither learner nor voter.
fn check_non_learner(members: &Configuration, id: NodeId) -> Result<(), CheckError> {
    // In a switchover, all old voters stay as learners. The new ones were already serving, and must remain ready.
    let is_switchover = members
        .pending()
        .is_some_and(|target| target.learners().is_superset(members.outgoing()));
    let is_joining = members.is_joint() && !members.outgoing().contains(&id) && !is_switchover;
    let is_established_voter = members.is_voter(id) && !is_joining;
    if is_established_voter || is_standby(members, id) {
        Ok(())
    } else {
        Err(CheckError::Learner)
    }
}

const NO_LEADER: &str = "RAFT NO LEADER";

#[cfg(test)]
mod tests {
    use quorate::Target;
    use quorate::members::MemberInfo;

    use super::*;

    fn target(voters: &[u64], learners: &[u64]) -> Target {
        let member = |id: &u64| (NodeId(*id), MemberInfo::default());
        Target::new(voters.iter().map(member), learners.iter().map(member)).unwrap()
    }

    /// Returns those of the nodes 1 to 4 that pass the check.
    fn ready_nodes(members: &Configuration) -> Vec<u64> {
        Vec::from_iter((1..=4).filter(|id| check_non_learner(members, NodeId(*id)).is_ok()))
    }

    #[test]
    fn replacement_is_ready_only_after_its_membership_change_has_ended() {
        assert!(ready_nodes(&Configuration::unknown()).is_empty());

        let target = target(&[1, 2, 4], &[]);
        let before_addition = Configuration::new([1, 2, 3].map(NodeId), []).unwrap();
        let catching_up = before_addition.with_learning_voters(&target);
        let joint = catching_up.enter(&target);
        for members in [&before_addition, &catching_up, &joint] {
            assert_eq!(ready_nodes(members), [1, 2, 3], "{members}");
        }
        assert_eq!(ready_nodes(&joint.leave()), [1, 2, 4]);
    }

    #[test]
    fn both_sites_are_ready_during_a_switchover() {
        let before = Configuration::new([1, 2].map(NodeId), [3, 4].map(NodeId)).unwrap();
        let joint = before.enter(&target(&[3, 4], &[1, 2]));
        assert_eq!(ready_nodes(&joint), [1, 2, 3, 4]);
    }
}
