//! Reports the migration to the log, the health endpoints, the metrics, the dashboard and `quorate status`.
//!
//! - Every finding is a warning, so a migration never fails a probe.
//! - The replicator's problems can name keys and users. Only [`problems_for`] and [`problems_for_peers`] quote them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate::health::{Cause, Effect, Finding};
use quorate_kv::follow::Side;
use quorate_kv::{AuthSwitch, Caller};
use quorate_migration::recovery::Standing;

use super::state::{Stage, State};
use crate::background::beat::next_beat;
use crate::node::Node;
use crate::security_report::are_peers_verified;
use crate::view;

/// Keeps the migration's health findings up to date. Never returns.
pub(crate) async fn report_findings(node: Arc<Node>) {
    let migration = &node.shared().migration;
    loop {
        migration
            .state
            .send_if_modified(|state| state.notices.expire(Instant::now()));
        let state = migration.state();
        let mut findings = Vec::new();
        if node.is_current() && !node.is_witness() {
            findings.extend(of_members(&node, &state));
            // Without a leader, a stalled replicator is only a symptom.
            let is_explained = |it: &Finding| it.cause == Cause::MigrationStalled && !node.has_leader();
            findings.extend(of_cluster(&state, Instant::now()).filter(|it| !is_explained(it)));
            findings.extend(of_load(&state));
        }
        node.replica().set_findings("migration", findings);
        let has_news = |state: &State| state.stage() != Stage::Absent || !state.notices.is_empty();
        if !has_news(&state) {
            migration.wait_for(has_news).await;
        }
        next_beat(CHECK_EVERY).await;
    }
}

fn of_cluster(state: &State, now: Instant) -> Option<Finding> {
    let (cause, detail) = match state.stage() {
        Stage::Absent | Stage::Skipped => return of_unpaired_cluster(state),
        Stage::Finished => return None,
        Stage::Retired => (
            Cause::MigrationEnded,
            "is a read-only replica that is no longer updated, because its live migration has ended",
        ),
        _ if state.is_diverged() => (
            Cause::MigrationDiverged,
            "has different data than etcd in its live migration",
        ),
        _ if state.is_failing(now) => {
            let detail = format!(
                "is in a live migration whose replication is failing: {}",
                failure(state, now)
            );
            return Some(Finding::new(
                None,
                Cause::MigrationStalled,
                Effect::Warning,
                detail,
            ));
        }
        Stage::FirstLoad | Stage::Reload | Stage::Replicating => return None,
    };
    Some(Finding::new(None, cause, Effect::Warning, detail))
}

/// A proxy that keeps clients away is reported even without the flag, because removing that does not help them.
fn of_unpaired_cluster(state: &State) -> Option<Finding> {
    let detail = match state.notices.worst() {
        Some(notice) if notice.standing() != Standing::Forwarding => {
            format!("has left its live migration, and {}", notice.describe())
        }
        Some(_) | None if !state.has_flag => return None,
        Some(_) => RECOVERED.to_owned(),
        None => OWN_DATA.to_owned(),
    };
    Some(Finding::new(
        None,
        Cause::MigrationSkipped,
        Effect::Warning,
        detail,
    ))
}

fn failure(state: &State, now: Instant) -> &'static str {
    // The problem itself is shown only to root, whose new password this cluster may not have received.
    let is_login_rejected = state.problems().iter().any(|it| it.contains("--replicate-user"));
    match (state.needs_host(), state.is_silent(now)) {
        (false, _) => "an earlier release started it without proxies; end it with `quorate migrate finish`",
        (true, true) => "the replicator is not running or sends no heartbeats",
        (true, false) if is_login_rejected => LOGIN_REJECTED,
        (true, false) => "the replicator reports a problem",
    }
}

/// This finding is independent of the others, so that it clears only when the load is complete.
fn of_load(state: &State) -> Option<Finding> {
    let detail = "serves no data until it has loaded a snapshot from etcd";
    matches!(state.stage(), Stage::FirstLoad | Stage::Reload)
        .then(|| Finding::new(None, Cause::MigrationLoading, Effect::Warning, detail))
}

/// Returns the members whose flags do not suit the migration. They do not host the replicator.
fn of_members(node: &Node, state: &State) -> Vec<Finding> {
    let finding =
        |member: NodeId, detail| Finding::new(member, Cause::MigrationSettings, Effect::Warning, detail);
    let own = flag_problem(state, Instant::now()).map(|detail| finding(node.replica().node(), detail));
    let mut findings = Vec::from_iter(own);
    if state.needs_host() && node.shared().migration.has_unusable_files.load(Ordering::Relaxed) {
        findings.push(finding(node.replica().node(), UNUSABLE_FILES));
    }
    findings
}

fn flag_problem(state: &State, now: Instant) -> Option<&'static str> {
    let stage = state.stage();
    if state.needs_host() {
        (!state.has_flag).then_some("was started without --replicate-from, so it cannot run the replicator")
    } else if state.has_flag && stage.needs_replicator() {
        Some("ignores --replicate-from because this cluster's migration has no proxies")
    } else {
        let is_forgotten = stage == Stage::Finished && state.heartbeat_age(now) > TIME_TO_REMOVE_FLAG;
        is_forgotten.then_some("still has --replicate-from although the live migration has finished")
    }
}

/// Describes the migration in one clause.
fn summary(state: &State, now: Instant) -> Option<String> {
    let is_hosted = state.takeover().is_some();
    let role = match state.stage() {
        Stage::Absent | Stage::Skipped => return None,
        Stage::FirstLoad | Stage::Reload => "Quorate is loading a snapshot from etcd",
        Stage::Retired if is_hosted => "ended, and etcd stays in service",
        Stage::Retired => "ended, and the other cluster stays in service",
        Stage::Finished => "finished; run `quorate migrate finish` again to see the remaining steps",
        Stage::Replicating if is_hosted && state.source() == Side::Old => "etcd is the source",
        Stage::Replicating if is_hosted => "Quorate is the source",
        Stage::Replicating if state.is_fenced() => "the other cluster is the source",
        Stage::Replicating => "this cluster is the source",
    };
    let mut parts = vec![role.to_owned()];
    if state.stage() == Stage::Replicating {
        parts.push(match state.lag(now) {
            Some(1) => "replication lag is 1 revision".to_owned(),
            Some(lag) => format!("replication lag is {lag} revisions"),
            None => "replication lag is unknown".to_owned(),
        });
    }
    parts.extend(state.write_limit(now).map(|limit| match limit {
        0 => "writes are paused for a rollback".to_owned(),
        _ => format!("writes are limited to {limit} per second for a rollback"),
    }));
    Some(parts.join("; "))
}

/// Returns the lines that `quorate ctl endpoint health` shows after the findings.
pub(crate) fn remarks(node: &Node) -> Vec<String> {
    let Some(state) = known_state(node) else {
        return Vec::new();
    };
    let read_only = state.is_fenced().then(|| READ_ONLY.to_owned());
    let summary = summary(&state, Instant::now()).map(|summary| format!("live migration: {summary}"));
    read_only.into_iter().chain(summary).collect()
}

/// Returns the field `migration` of the verdict.
pub(crate) fn report(node: &Node) -> Option<view::Migration> {
    let state = known_state(node)?;
    let now = Instant::now();
    let stage = match state.stage() {
        Stage::Absent | Stage::Skipped => return None,
        Stage::FirstLoad | Stage::Reload => "loading",
        Stage::Replicating => "replicating",
        Stage::Finished | Stage::Retired => "ended",
    };
    Some(view::Migration {
        stage: stage.to_owned(),
        source: state.source().to_string(),
        read_only: state.is_fenced() || state.stage() == Stage::FirstLoad,
        lag_revisions: state.lag(now),
        diverged: state.is_diverged(),
        write_limit: state.write_limit(now),
        summary: summary(&state, now)?,
    })
}

/// Returns the field `following` of the verdict, which keeps the form that it had before there was `migration`.
pub(crate) fn following(node: &Node) -> Option<view::Following> {
    let state = known_state(node).filter(|state| state.stage().needs_replicator())?;
    Some(view::Following {
        closed: state.is_fenced(),
        lag: lag_gauge(node),
        failing: is_failing(node),
    })
}

/// Returns the last measured lag in revisions, or 0 without a migration.
///
/// Alerts and scripts compare it with thresholds, so it has no special value for an unknown lag.
pub(crate) fn lag_gauge(node: &Node) -> i64 {
    let state = known_state(node).filter(|state| state.stage().needs_replicator());
    state.map_or(0, |state| state.last_measured_lag())
}

/// True if the replicator is silent or has a problem.
pub(crate) fn is_failing(node: &Node) -> bool {
    known_state(node).is_some_and(|state| state.is_failing(Instant::now()))
}

/// Returns the replicator's problems if this client may see them.
pub(crate) async fn problems_for(node: &Node, caller: &Caller) -> Vec<String> {
    let state = node.shared().migration.state();
    if state.problems().is_empty() {
        return Vec::new();
    }
    let is_permitted = if is_auth_off(node) {
        // The source may require a login that this cluster does not know of yet.
        state.stage() != Stage::FirstLoad
    } else {
        // Reports must not wait for a state machine that is stuck.
        let check = tokio::time::timeout(PERMISSION_TIMEOUT, node.check_root(caller));
        matches!(check.await, Ok(Ok(())))
    };
    if is_permitted {
        state.problems().to_vec()
    } else {
        public_problems(&state)
    }
}

/// Returns the replicator's problems if every caller on the peer port could read all keys anyway.
pub(crate) fn problems_for_peers(node: &Node) -> Vec<String> {
    let migration = &node.shared().migration;
    let config = node.config();
    let are_keys_public = config.client_tls.is_none() && is_auth_off(node) && !migration.is_in_first_load();
    let state = migration.state();
    if are_peers_verified(node) || are_keys_public {
        state.problems().to_vec()
    } else {
        public_problems(&state)
    }
}

/// Before the clusters are paired, the replicator has read no data, and its problems concern only the connection.
fn public_problems(state: &State) -> Vec<String> {
    let is_paired = state.pairing.as_ref().is_some_and(|pairing| pairing.is_active());
    if is_paired {
        Vec::new()
    } else {
        state.problems().to_vec()
    }
}

fn is_auth_off(node: &Node) -> bool {
    node.shared().auth_status().switch == AuthSwitch::Off
}

/// A witness applies no entries, and so knows nothing about the migration.
fn known_state(node: &Node) -> Option<State> {
    if node.is_witness() {
        return None;
    }
    let mut state = node.shared().migration.state();
    // The lag must include the writes since the last heartbeat, because a forced rollback could lose them too.
    if let Some(pairing) = &mut state.pairing
        && pairing.source() == Side::New
    {
        pairing.source_revision = pairing.source_revision.max(node.shared().revision().0);
    }
    Some(state)
}

pub(super) const READ_ONLY: &str =
    "this cluster rejects writes because it is a read-only replica of another cluster (live migration)";
const RECOVERED: &str = "was recovered, and serves the clients through the proxies. The last steps of its live \
    migration remain to be done";
const OWN_DATA: &str =
    "ignores --replicate-from because it has its own data, and accepts writes that etcd does not receive";
const LOGIN_REJECTED: &str = "etcd rejects the replicator's credentials. Set --replicate-user and \
    --replicate-password-file, or --replicate-cert, to a current etcd user with the root role, and restart Quorate's \
    members. Then restart any proxies with those credentials. Until replication resumes, Quorate keeps the previous \
    users and passwords";
const UNUSABLE_FILES: &str = "cannot run the replicator, because its --replicate-password-file or one of its TLS \
    files for etcd is unreadable or invalid. It resumes once you repair the file";
const CHECK_EVERY: Duration = Duration::from_millis(200);
const PERMISSION_TIMEOUT: Duration = Duration::from_millis(500);
/// The cluster stays healthy for this long after the end, so that it can be checked between the members' restarts.
const TIME_TO_REMOVE_FLAG: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use quorate_kv::follow::{Pairing, Phase};

    use super::*;
    use crate::migration::state::SILENT_AFTER;
    use crate::migration::state::tests::state;

    fn cause(age: Duration, change: impl FnOnce(&mut Pairing)) -> Option<Cause> {
        let state = state(Side::Old, change);
        let finding = of_cluster(&state, state.heartbeat_at + age).or_else(|| of_load(&state))?;
        assert_eq!(finding.effect, Effect::Warning);
        assert!(!finding.detail.contains("/private"));
        assert!(public_problems(&state).is_empty());
        Some(finding.cause)
    }

    #[test]
    fn each_condition_has_its_cause_and_reveals_no_key() {
        let fresh = Duration::ZERO;
        let stale = 2 * SILENT_AFTER;
        let stalled = Some(Cause::MigrationStalled);
        assert_eq!(cause(fresh, |_| {}), None);
        assert_eq!(cause(fresh, |it| it.takeover = None), stalled);
        assert_eq!(cause(stale, |_| {}), stalled);
        assert_eq!(
            cause(fresh, |it| it.problems.push("/private".to_owned())),
            stalled
        );
        assert_eq!(
            cause(fresh, |it| it.set_phase(Phase::Unpaired)),
            Some(Cause::MigrationLoading)
        );
        assert_eq!(
            cause(stale, |it| it.set_phase(Phase::Ended)),
            Some(Cause::MigrationEnded)
        );
        let diverge = |it: &mut Pairing| it.takeover.as_mut().unwrap().is_diverged = true;
        assert_eq!(cause(stale, diverge), Some(Cause::MigrationDiverged));
    }

    #[test]
    fn a_failing_load_is_still_reported_as_loading() {
        let state = state(Side::Old, |it| it.set_phase(Phase::Unpaired));
        let stalled = of_cluster(&state, state.heartbeat_at + 2 * SILENT_AFTER).unwrap();
        assert_eq!(stalled.cause, Cause::MigrationStalled);
        assert!(!stalled.detail.contains("without proxies"));
        assert!(of_load(&state).is_some());
    }

    #[test]
    fn missing_and_forgotten_flags_are_reported() {
        let mut active = state(Side::New, |_| {});
        assert_eq!(flag_problem(&active, active.heartbeat_at), None);
        active.has_flag = false;
        assert!(flag_problem(&active, active.heartbeat_at).is_some());

        let finished = state(Side::New, |it| it.set_phase(Phase::Ended));
        assert_eq!(flag_problem(&finished, finished.heartbeat_at), None);
        assert!(flag_problem(&finished, finished.heartbeat_at + 2 * TIME_TO_REMOVE_FLAG).is_some());
    }
}
