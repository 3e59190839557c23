//! Combines the views and the survey into one row for each member.
//!
//! Rows are matched by name, because a member that has lost its data has no ID, or has two while it is replaced.

use super::evidence::Evidence;
use quorate::health::view::{Member as ViewMember, View};
use quorate::recovery::{Activity, Condition, Data, MemberReport, Slot, SourceId};
use serde::Serialize;
use std::collections::BTreeSet;

/// The state of one member. `None` means unknown.
#[derive(Debug, Serialize)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) id: Option<String>,
    pub(super) role: Option<String>,
    pub(super) state: &'static str,
    pub(super) lag_entries: Option<u64>,
    pub(super) free_bytes: Option<u64>,
    pub(super) version: Option<String>,
    pub(super) waiting_reason: Option<String>,
    pub(super) data: Option<DataSummary>,
}

/// The contents of a member's data directory.
#[derive(Debug, Serialize)]
pub(super) struct DataSummary {
    pub(super) condition: &'static str,
    pub(super) cluster_id: Option<String>,
    pub(super) last_entry: Option<String>,
    revision: Option<u64>,
}

pub(super) fn list(evidence: &Evidence) -> Vec<Member> {
    let in_view = evidence
        .views
        .iter()
        .take(1)
        .flat_map(|view| &view.members)
        .map(|member| &member.name);
    let mut names = BTreeSet::from_iter(in_view.chain(evidence.survey.reports.keys()));
    let is_working = evidence.views.iter().any(View::accepts_writes);
    let listed = evidence.survey.peers.keys();
    names.extend(listed.filter(|name| !is_working || is_expected(evidence, name)));
    // The cluster may have continued without the local member, whose failure must still be reported.
    let local = &evidence.survey.local;
    if unreachable_reason(evidence, local).is_some() {
        names.insert(local);
    }
    names.into_iter().map(|name| describe(evidence, name)).collect()
}

/// True if most serving members have `name` in their members file, whether or not it has joined. A single outdated
/// file, or the initial settings of an unmanaged member, may still list a removed member.
fn is_expected(evidence: &Evidence, name: &str) -> bool {
    let serving = || {
        evidence
            .survey
            .reports
            .values()
            .filter(|report| report.activity == Activity::Serving)
    };
    let listing = serving().filter(|report| report.is_managed && report.peers.contains_key(name));
    2 * listing.count() > serving().count()
}

/// Returns the reason why the survey could not reach a member, unless that is only its release.
pub(super) fn unreachable_reason<'a>(evidence: &'a Evidence, name: &str) -> Option<&'a str> {
    let id = SourceId::Member(name.to_owned(), Slot::Current);
    let found = evidence.survey.unreachable.iter().find(|source| source.id == id);
    found.map(|source| source.reason.as_str())
}

fn describe(evidence: &Evidence, name: &str) -> Member {
    let own_view = evidence.views.iter().find(|view| view.name() == Some(name));
    let own_id = own_view.and_then(|view| view.id.as_ref());
    let is_it = |member: &&ViewMember| own_id.map_or(member.name == name, |id| member.id == *id);
    let seen = evidence
        .views
        .iter()
        .find_map(|view| Some((view, view.members.iter().find(is_it)?)));
    let replication = seen.and_then(|(view, member)| view.replication.get(&member.id));
    let report = evidence.survey.reports.get(name);

    // The other members take seconds to notice a failure, so their opinion does not outweigh a failed request.
    let was_asked_in_vain = evidence.was_relayed || unreachable_reason(evidence, name).is_some();
    let state = if own_view.is_none() && was_asked_in_vain {
        UNREACHABLE
    } else {
        report
            .and_then(state_in_report)
            .or_else(|| seen.map(|(view, member)| health(view, member)))
            .unwrap_or("unknown")
    };
    let free_in_view = seen
        .and_then(|(_, member)| member.disk.as_ref())
        .map(|disk| disk.free_bytes);
    let reported_version = report
        .map(|report| report.version.clone())
        .filter(|version| !version.is_empty());
    let mut member = Member {
        name: name.to_owned(),
        id: seen.map(|(_, member)| member.id.clone()),
        role: replication.map(|replication| replication.role.clone()),
        state,
        lag_entries: replication
            .and_then(|replication| replication.lag)
            .or_else(|| lag_in_survey(evidence, report?)),
        free_bytes: report.and_then(|report| report.free_bytes).or(free_in_view),
        version: own_view
            .and_then(|view| view.version.clone())
            .or(reported_version),
        waiting_reason: report.and_then(|report| report.waiting.clone()),
        data: report
            .filter(|report| report.activity != Activity::Busy)
            .map(|report| DataSummary::of(report.current())),
    };
    // The views only remember how an absent member was before it failed.
    if member.is_absent() {
        member.lag_entries = report.and_then(|report| lag_in_survey(evidence, report));
        member.free_bytes = report.and_then(|report| report.free_bytes);
    }
    let has_leader = seen.is_some_and(|(view, _)| view.has_quorum);
    let has_active_role = matches!(member.role.as_deref(), Some("leader" | "follower"));
    if has_active_role && (member.is_absent() || !has_leader) {
        member.role = Some("voter".to_owned());
    }
    member
}

fn state_in_report(report: &MemberReport) -> Option<&'static str> {
    if report.activity == Activity::Stopped {
        Some(STOPPED)
    } else if report.fence.is_some() {
        Some(RECOVERING)
    } else if report.activity == Activity::Waiting {
        Some(WAITING)
    } else if report.activity == Activity::Leaderless {
        Some("failing")
    } else {
        (report.activity == Activity::Busy).then_some(STARTING)
    }
}

fn health(view: &View, member: &ViewMember) -> &'static str {
    let mut findings = view
        .findings
        .iter()
        .filter(|finding| finding.member.as_ref() == Some(&member.id));
    if findings.any(|finding| super::problems::is_absence(&finding.cause)) {
        return UNREACHABLE;
    }
    match member.state.as_str() {
        "well" => "healthy",
        "degraded" => "degraded",
        "failing" => "failing",
        _ => "unknown",
    }
}

/// Measures the lag against the longest reachable log of the member's cluster, unless only another cluster is serving.
fn lag_in_survey(evidence: &Evidence, report: &MemberReport) -> Option<u64> {
    let survey = &evidence.survey;
    let own = report.current()?.log.as_ref()?;
    if evidence.views.iter().any(View::accepts_writes) && !survey.is_serving(own.cluster) {
        return None;
    }
    let logs = survey.sources().into_iter().filter_map(|source| source.data.log);
    let longest = logs
        .filter(|log| log.cluster == own.cluster)
        .map(|log| log.last.index.0)
        .max()?;
    Some(longest - own.last.index.0)
}

impl Member {
    /// True if the member is not known to run a node.
    pub(super) fn is_absent(&self) -> bool {
        [UNREACHABLE, STOPPED, WAITING, RECOVERING, STARTING].contains(&self.state)
    }

    pub(super) fn is_unreachable(&self) -> bool {
        self.state == UNREACHABLE
    }

    pub(super) fn is_voter(&self) -> bool {
        matches!(
            self.role.as_deref(),
            Some("leader" | "follower" | "voter" | "witness")
        )
    }
}

impl DataSummary {
    pub(super) fn of(data: Option<&Data>) -> Self {
        let has_no_entry = data.and_then(Data::last).is_some_and(|last| last.index.0 == 0);
        let condition = match data.map(|data| data.condition) {
            None => "empty",
            Some(Condition::Intact) if has_no_entry => "empty",
            Some(Condition::Intact) => "intact",
            Some(Condition::Retired) => "outdated",
            Some(_) => "corrupt",
        };
        Self {
            condition,
            cluster_id: data.and_then(Data::cluster).map(|cluster| cluster.to_string()),
            last_entry: data.and_then(Data::last).map(|last| last.to_string()),
            revision: data.and_then(|data| data.revision),
        }
    }
}

const UNREACHABLE: &str = "unreachable";
const STOPPED: &str = "stopped";
const WAITING: &str = "waiting";
const RECOVERING: &str = "recovering";
const STARTING: &str = "starting";
