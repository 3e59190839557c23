//! Diagnoses the problems that only a [`Survey`] reveals, because the affected members run no node.
//!
//! The diagnosis is derived from the recovery plan, so it never advises a recovery that the planner considers
//! unnecessary.

use super::{
    Action, Activity, Condition, Data, Intent, MemberReport, Plan, PlanError, SourceId, Survey, liveness,
    plan,
};
use crate::health::{Cause, Effect, Finding};

/// Returns the finding that determines the operator's next step, or `None` if the survey shows no need for one.
#[must_use]
pub fn diagnose(survey: &Survey) -> Option<Finding> {
    let (cause, detail) = cause_and_detail(survey)?;
    let has_leader = survey
        .reports
        .values()
        .any(|report| report.activity == Activity::Serving);
    let effect = if has_leader {
        Effect::Warning
    } else {
        Effect::WritesStop
    };
    Some(Finding::new(None, cause, effect, detail))
}

fn cause_and_detail(survey: &Survey) -> Option<(Cause, String)> {
    let fenced = names(survey, |report| report.fence.is_some());
    Some(match plan(survey, &Intent::Repair) {
        Err(error @ PlanError::SplitBrain(_)) => (Cause::SplitBrain, format!("has a {error}")),
        Err(error @ PlanError::DifferentClusters(_)) => {
            (Cause::OtherCluster, format!("has unrelated data: {error}"))
        }
        Err(error @ PlanError::RolledBack(_)) => (Cause::RolledBack, format!("was rolled back: {error}")),
        Err(PlanError::Interrupted(interrupted)) => (
            Cause::RecoveryUnfinished,
            format!(
                "has an unfinished recovery ({}), which has stopped {fenced}",
                interrupted.request.join(" ")
            ),
        ),
        _ if !fenced.is_empty() => (
            Cause::RecoveryUnfinished,
            format!("has an unfinished recovery, which has stopped {fenced}"),
        ),
        // A member whose release is too old is reported when its connection is refused.
        Err(PlanError::Healthy | PlanError::Busy(_) | PlanError::OlderRelease(_)) => return None,
        // Those members may have a quorum, so nothing shows that the cluster has lost it.
        Err(PlanError::MayBeRunning(reasons))
            if reasons.keys().any(|name| survey.is_running_unexamined(name)) =>
        {
            (
                Cause::LinkCut,
                format!(
                    "has running members that this machine cannot talk to: {}",
                    liveness::list(&reasons)
                ),
            )
        }
        Err(PlanError::RunningElsewhere(addresses)) if !is_replaced(survey) => (
            Cause::ListDiffers,
            format!(
                "is running at {}, which the member list on this machine lacks; give those members the same list",
                Vec::from_iter(addresses).join(", ")
            ),
        ),
        Err(PlanError::RunningElsewhere(_)) => replaced(survey),
        Ok(plan) if plan.rebuild().is_some() && is_replaced(survey) => replaced(survey),
        Err(PlanError::QuorumIntact) => (
            Cause::NoLeader,
            "has no leader, but needs no recovery: a quorum of members has intact data".to_owned(),
        ),
        Err(PlanError::NoSource) => (
            Cause::NoData,
            "has no usable data on any reachable member or backup".to_owned(),
        ),
        Err(error) => quorum_loss(survey, &format!("a recovery is not possible yet: {error}")),
        Ok(plan) => match plan.rebuild() {
            Some(rebuild) => {
                let mut outlook = format!("{} has the newest reachable data", rebuild.source.id);
                if rebuild.is_failover {
                    outlook += ", and a recovery would fail over to the standby site";
                }
                quorum_loss(survey, &outlook)
            }
            None => {
                let excluded = Vec::from_iter(
                    plan.participants()
                        .iter()
                        .map(|name| exclusion(survey, &plan, name)),
                );
                (
                    Cause::NeedsRecovery,
                    format!("is missing {}", excluded.join(", and ")),
                )
            }
        },
    })
}

fn is_replaced(survey: &Survey) -> bool {
    survey.reports.values().any(has_replaced_data)
}

fn has_replaced_data(report: &MemberReport) -> bool {
    report.current().is_some_and(|data| data.is_replaced)
}

/// The successor may be running on members that the survey has not reached, so this is not reported as quorum loss.
fn replaced(survey: &Survey) -> (Cause, String) {
    let stopped = names(survey, has_replaced_data);
    let detail = format!(
        "was replaced by a recovery, which has stopped {stopped}. No reachable member runs its successor"
    );
    (Cause::NeedsRecovery, detail)
}

/// Says why a participant of `plan` is not part of the cluster that continues.
fn exclusion(survey: &Survey, plan: &Plan, name: &str) -> String {
    let data = survey.reports.get(name).and_then(MemberReport::current);
    let is_foreign = data
        .and_then(Data::cluster)
        .is_some_and(|cluster| plan.action != Action::Continue(cluster));
    let reason = match data.filter(|data| !data.is_empty()) {
        _ if plan.resuming.contains(name) => "has intact data but is waiting to start".to_owned(),
        None => format!("has no data {EMPTY_HINT}"),
        Some(data) if data.condition == Condition::Corrupt => "has corrupt data".to_owned(),
        Some(data) if is_foreign && data.last() == Some(data.ancestry.first_entry) => {
            "was restored from a backup as a separate cluster".to_owned()
        }
        Some(_) if is_foreign => "has the data of another cluster".to_owned(),
        Some(_) => "has outdated data".to_owned(),
    };
    format!("member {name:?}, which {reason}")
}

fn quorum_loss(survey: &Survey, outlook: &str) -> (Cause, String) {
    // Starting a member can restore the quorum only if one is missing.
    let is_member_missing = survey
        .unreachable
        .iter()
        .any(|source| matches!(source.id, SourceId::Member(..)));
    let cause = if is_member_missing {
        Cause::NoMajority
    } else {
        Cause::NeedsRecovery
    };

    let mut parts = vec!["has lost quorum".to_owned()];
    for (condition, description) in [
        (None, format!("no data {EMPTY_HINT}").as_str()),
        (
            Some(Condition::Retired),
            "outdated data, such as a restored copy,",
        ),
        (Some(Condition::Corrupt), "corrupt data"),
    ] {
        let affected = names(survey, |report| {
            report.current().map(|data| data.condition) == condition
        });
        if !affected.is_empty() {
            parts.push(format!("there is {description} on {affected}"));
        }
    }
    parts.push(outlook.to_owned());
    (cause, parts.join("; "))
}

fn names(survey: &Survey, is_selected: impl Fn(&MemberReport) -> bool) -> String {
    let selected = survey.reports.values().filter(|report| is_selected(report));
    Vec::from_iter(selected.map(|report| format!("{:?}", report.name))).join(", ")
}

const EMPTY_HINT: &str = "(a lost disk, or a volume that is not mounted)";
