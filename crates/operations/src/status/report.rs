//! Derives the status from the evidence. Performs no I/O. The serialized form is the documented JSON output.

use super::evidence::Evidence;
use super::members::{self, Member};
use super::problems::{self, OUTAGES, Problem, absence};
use super::warnings::{self, Warning};
use quorate::health::view::{self, View};
use quorate::health::{Cause, Effect};
use quorate::recovery::{Activity, MemberReport};
use serde::Serialize;
use std::collections::BTreeSet;

/// The status of a cluster. `None` means unknown.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) state: State,
    pub(super) cluster: Cluster,
    pub(super) accepts_writes: Option<bool>,
    pub(super) failures_tolerated: Option<usize>,
    /// The advice for the most important problem.
    next_step: Option<String>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Warning>,
    pub(super) members: Vec<Member>,
    pub(super) backup: Backup,
    pub(super) migration: Option<Migration>,
    /// The certificate that expires first comes first.
    pub(super) certificates: BTreeSet<Certificate>,
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Healthy,
    Unknown,
    Degraded,
    Unavailable,
    SplitBrain,
}

/// The cluster that the report describes.
#[derive(Debug, Serialize)]
pub(super) struct Cluster {
    pub(super) id: Option<String>,
    pub(super) examined_from: String,
    pub(super) selected_by: &'static str,
}

/// A [`view::Migration`], with the field names of this command's output.
#[derive(Debug, Serialize)]
pub(super) struct Migration {
    stage: String,
    source: String,
    read_only: bool,
    lag_revisions: Option<i64>,
    diverged: bool,
    write_limit: Option<u64>,
    pub(super) summary: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Backup {
    pub(super) configured: Option<bool>,
    /// The age of the oldest write that the continuous backup lacks.
    pub(super) lag_seconds: Option<f64>,
    /// Known only if the backup itself was examined.
    pub(super) last_entry: Option<String>,
    /// The time of its last upload in seconds since the Unix epoch, under the same condition.
    pub(super) written: Option<u64>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Certificate {
    /// In seconds since the Unix epoch.
    pub(super) expires: i64,
    pub(super) member: String,
    pub(super) description: String,
}

impl Report {
    pub(super) fn new(evidence: &Evidence) -> Self {
        let members = members::list(evidence);
        let accepts_writes = accepts_writes(evidence);
        let mut problems = if accepts_writes.is_some() {
            problems::list(evidence, &members)
        } else {
            members
                .iter()
                .filter(|member| member.is_absent())
                .map(|member| absence(evidence, member))
                .collect()
        };
        name_locked_out_clients(&mut problems, &evidence.views);
        let is_split = problems
            .iter()
            .any(|problem| problem.cause == Cause::SplitBrain.name());
        let state = match accepts_writes {
            None => State::Unknown,
            Some(_) if is_split => State::SplitBrain,
            Some(false) => State::Unavailable,
            Some(true) if problems.is_empty() => State::Healthy,
            Some(true) => State::Degraded,
        };

        let notes = notes(evidence, &members, &problems);
        let working_view = evidence.views.iter().find(|view| view.accepts_writes());
        let migration = evidence.views.iter().find_map(|view| view.migration.clone());
        let is_read_only = migration.as_ref().is_some_and(|migration| migration.read_only);
        Self {
            state,
            accepts_writes: accepts_writes.map(|is_available| is_available && !is_read_only),
            cluster: cluster(evidence),
            migration: migration.map(Migration::from),
            failures_tolerated: working_view.and_then(|view| failures_tolerated(view, &members)),
            next_step: problems.first().map(|problem| problem.advice.clone()),
            problems,
            warnings: warnings::list(&evidence.views),
            members,
            backup: backup(evidence),
            certificates: evidence.views.iter().flat_map(certificates).collect(),
            notes,
        }
    }

    /// Removes the replicator's problems and the details of lockouts and warnings, which can name keys and users.
    pub(super) fn redacted(mut self) -> Self {
        for problem in self
            .problems
            .iter_mut()
            .filter(|problem| problem.is_of_replicator() || problem.is_any_of(&[Cause::ClientLockedOut]))
        {
            problem.details.clear();
        }
        for warning in &mut self.warnings {
            warning.details.clear();
        }
        self
    }
}

impl State {
    pub(super) fn exit_code(self) -> u8 {
        match self {
            Self::Healthy => 0,
            Self::Unknown => 1,
            Self::Degraded => 3,
            Self::Unavailable => 4,
            Self::SplitBrain => 5,
        }
    }
}

impl From<view::Migration> for Migration {
    fn from(reported: view::Migration) -> Self {
        Self {
            stage: reported.stage,
            source: reported.source,
            read_only: reported.read_only,
            lag_revisions: reported.lag_revisions,
            diverged: reported.diverged,
            write_limit: reported.write_limit,
            summary: reported.summary,
        }
    }
}

fn cluster(evidence: &Evidence) -> Cluster {
    let survey = &evidence.survey;
    let on_disk = survey.reports.get(&survey.local).and_then(MemberReport::cluster);
    let reported = evidence.views.iter().find_map(|view| view.cluster_id.clone());
    Cluster {
        id: reported.or(on_disk.map(|cluster| cluster.to_string())),
        examined_from: quorate_tls::without_secrets(&evidence.examined_from).into_owned(),
        selected_by: evidence.selected_by,
    }
}

/// Lists the clients once, below the last member that refuses any. The findings are public, and only count them.
fn name_locked_out_clients(problems: &mut [Problem], views: &[View]) {
    let clients = BTreeSet::from_iter(views.iter().flat_map(|view| &view.security.locked_out));
    if let Some(last) = problems
        .iter_mut()
        .rfind(|problem| problem.is_any_of(&[Cause::ClientLockedOut]))
    {
        last.details.extend(clients.into_iter().cloned());
    }
}

fn accepts_writes(evidence: &Evidence) -> Option<bool> {
    // Overloaded members can report that they have a leader, and then miss the deadline for their diagnosis.
    let has_leader = evidence
        .survey
        .reports
        .values()
        .any(|report| report.activity == Activity::Serving);
    if has_leader && evidence.views.is_empty() {
        return None;
    }

    // If not even the local member answers, the fault may be this command's, such as an expired certificate.
    let could_ask_peers = evidence.local.is_some() && !evidence.survey.reports.is_empty();
    (could_ask_peers || !evidence.views.is_empty()).then(|| evidence.views.iter().any(View::accepts_writes))
}

/// A member takes seconds to declare a peer failed. Until then, its count would invite stopping one member too many.
fn failures_tolerated(view: &View, members: &[Member]) -> Option<usize> {
    let is_counted = |member: &Member| {
        view.findings
            .iter()
            .any(|finding| finding.member == member.id && finding.effect == Effect::NotStoring.name())
    };
    let uncounted = members
        .iter()
        .filter(|member| member.is_voter() && member.is_absent() && !is_counted(member));
    Some(view.failures_tolerated?.saturating_sub(uncounted.count()))
}

fn notes(evidence: &Evidence, members: &[Member], problems: &[Problem]) -> Vec<String> {
    // An error can quote a secret that was passed in the wrong flag, and the notes go into the support bundle.
    let mut notes = Vec::from_iter(
        evidence
            .notes
            .iter()
            .map(|note| quorate_tls::without_secrets(note).into_owned()),
    );
    notes.extend(missing_since_recovery(evidence));
    // During an outage, a waiting member would only repeat the next step.
    if !problems.iter().any(|problem| problem.is_any_of(&OUTAGES)) {
        notes.extend(members.iter().filter_map(|member| member.waiting_reason.clone()));
    }
    notes
}

/// This is not a problem, because an unmanaged cluster has no list that says whether those members are still wanted.
fn missing_since_recovery(evidence: &Evidence) -> Option<String> {
    let mut reports = evidence.survey.reports.values();
    let report = reports.find(|report| {
        report.activity == Activity::Serving && report.peers.len() < report.former_addresses().len()
    })?;
    let former = report.former_addresses().into_iter().map(String::as_str);
    let missing = former.filter(|address| report.peers.values().all(|peer| peer.address != *address));
    Some(format!(
        "The cluster has fewer members than before its recovery. Those at {} are no longer part of it",
        Vec::from_iter(missing).join(", ")
    ))
}

fn backup(evidence: &Evidence) -> Backup {
    let lag_seconds = evidence.views.iter().find_map(|view| view.backup_lag);
    let in_settings = evidence.local.as_ref().map(|local| local.client.backup.is_some());
    let latest = evidence.survey.external.iter().max_by_key(|source| &source.id);
    Backup {
        configured: lag_seconds.map(|_| true).or(in_settings),
        lag_seconds,
        written: latest
            .and_then(|source| source.data.current_at)
            .map(|time| time.as_secs()),
        last_entry: latest
            .and_then(|source| source.data.last())
            .map(|last| last.to_string()),
    }
}

fn certificates(view: &View) -> impl Iterator<Item = Certificate> {
    view.certificates
        .iter()
        .map(|(description, expires)| Certificate {
            expires: *expires,
            member: view.name().unwrap_or_default().to_owned(),
            description: description.clone(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::recovery::{Slot, SourceId, Unreachable};
    use serde_json::{Value, json};

    fn view(id: &str, findings: &Value) -> View {
        let members = ["a", "b", "c"].map(|name| json!({"id": name, "name": name, "state": "well"}));
        serde_json::from_value(json!({
            "id": id, "hasQuorum": true, "failuresTolerated": 1, "members": members, "findings": findings,
            "state": "well",
            "replication": {"a": {"role": "leader"}, "b": {"role": "follower"}, "c": {"role": "follower"}},
        }))
        .unwrap()
    }

    #[test]
    fn failure_counts_before_the_leader_has_noticed_it() {
        let mut evidence = Evidence {
            views: vec![view("a", &json!([]))],
            ..Evidence::default()
        };
        let report = Report::new(&evidence);
        assert_eq!(
            (report.state, report.failures_tolerated),
            (State::Healthy, Some(1))
        );

        let id = SourceId::Member("c".to_owned(), Slot::Current);
        evidence.survey.unreachable.push(Unreachable {
            id,
            reason: "refused".to_owned(),
        });
        let report = Report::new(&evidence);
        assert_eq!(
            (report.state, report.failures_tolerated),
            (State::Degraded, Some(0))
        );
    }

    #[test]
    fn remote_status_is_healthy_only_as_far_as_it_has_checked() {
        let views = |ids: &[&str]| Vec::from_iter(ids.iter().map(|id| view(id, &json!([]))));
        let state = |views, was_relayed, failed: &[&str]| {
            let failed = failed.iter().map(|it| (it.to_string(), "refused".to_owned()));
            let evidence = Evidence {
                views,
                was_relayed,
                failed_endpoints: failed.collect(),
                ..Evidence::default()
            };
            Report::new(&evidence).state
        };
        assert_eq!(
            state(views(&["a", "b", "c"]), true, &["removed:2379"]),
            State::Healthy
        );
        assert_eq!(state(views(&["a", "b"]), true, &[]), State::Degraded);
        assert_eq!(state(views(&["a", "b"]), false, &["c:2379"]), State::Degraded);
        let mut with_restarted = views(&["a", "b", "c"]);
        with_restarted[2].has_quorum = false;
        assert_eq!(state(with_restarted, true, &[]), State::Degraded);
    }

    #[test]
    fn partitioned_member_is_believed_only_about_itself() {
        let findings = json!([{"cause": "no_majority"}, {"cause": "silent", "member": "a"}, {"cause": "link_cut", "member": "c"}]);
        let views = vec![view("a", &json!([])), view("c", &findings)];
        let problems = Report::new(&Evidence {
            views,
            ..Evidence::default()
        })
        .problems;
        assert_eq!(
            Vec::from_iter(problems.iter().map(|problem| &problem.cause)),
            ["link_cut"]
        );
    }

    #[test]
    fn outage_absorbs_its_symptoms_but_not_other_problems() {
        let findings = json!([
            {"cause": "no_majority"},
            {"cause": "no_leader", "member": "a"},
            {"cause": "silent", "member": "b", "text": "b is silent"},
            {"cause": "disk_full", "member": "c"},
        ]);
        let views = vec![view("a", &findings)];
        let problems = Report::new(&Evidence {
            views,
            ..Evidence::default()
        })
        .problems;
        assert_eq!(
            Vec::from_iter(problems.iter().map(|problem| &problem.cause)),
            ["no_majority", "disk_full"]
        );
        assert_eq!(problems[0].details, ["b is silent"]);
    }

    #[test]
    fn witness_alone_accepts_no_writes() {
        for (stalled, expected) in [(1, State::Degraded), (2, State::Unavailable)] {
            let mut witness = view("c", &json!([{"cause": "apply_stuck", "member": "a"}]));
            witness.replication.get_mut("c").unwrap().role = "witness".to_owned();
            for member in &mut witness.verdict.members[..stalled] {
                member.state = "failing".to_owned();
            }
            let report = Report::new(&Evidence {
                views: vec![witness],
                ..Evidence::default()
            });
            assert_eq!(report.state, expected);
        }
    }

    #[test]
    fn replica_is_healthy_but_accepts_no_writes() {
        let mut replica = view("a", &json!([]));
        replica.verdict.migration =
            serde_json::from_value(json!({"readOnly": true, "lagRevisions": 3})).unwrap();
        let report = Report::new(&Evidence {
            views: vec![replica],
            ..Evidence::default()
        });
        assert_eq!(
            (report.state, report.accepts_writes),
            (State::Healthy, Some(false))
        );
        assert_eq!(json!(report)["migration"]["lag_revisions"], 3);
    }

    #[test]
    fn replicator_problems_are_shown_but_not_bundled() {
        let mut source = view("a", &json!([{"cause": "migration_diverged"}]));
        source.replicator_problems = vec!["key /private differs".to_owned()];
        let evidence = Evidence {
            views: vec![source],
            ..Evidence::default()
        };
        let report = Report::new(&evidence);
        assert_eq!(report.state, State::Degraded);
        assert_eq!(report.problems[0].details, ["key /private differs"]);
        assert!(
            !json!([report.redacted(), crate::status::bundle::views(&evidence)])
                .to_string()
                .contains("/private")
        );
    }

    #[test]
    fn unread_backup_is_not_reported_as_empty() {
        let mut empty = quorate::recovery::MemberReport::default();
        empty.name = "a".to_owned();
        empty.activity = Activity::Waiting;
        let mut evidence = Evidence::default();
        evidence.survey.local = "a".to_owned();
        evidence.survey.reports.insert("a".to_owned(), empty);
        assert_eq!(problems::list(&evidence, &[])[0].cause, "no_data");

        evidence.backup_failure = Some(crate::status::evidence::BackupFailure::Timeout);
        assert_eq!(problems::list(&evidence, &[])[0].cause, "needs_recovery");
    }

    #[test]
    fn unconfirmed_quorum_is_unavailable_and_has_a_next_step() {
        let views = vec![View {
            has_quorum: false,
            ..view("a", &json!([]))
        }];
        let report = Report::new(&Evidence {
            views,
            ..Evidence::default()
        });
        assert_eq!(report.state, State::Unavailable);
        assert_eq!(report.next_step.as_deref(), Some(Cause::NoLeader.server_advice()));
    }
}
