//! Combines the members' findings and the survey's diagnosis into a list of problems, with one entry for each cause.

use super::evidence::{BackupFailure, Evidence};
use super::members::{self, Member};
use crate::recover::next_commands;
use quorate::health::view::View;
use quorate::health::{Cause, Effect, diagnose};
use quorate::members::MemberKind;
use quorate::recovery::{Intent, PlanError, SourceId, Survey, plan};
use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub(super) struct Problem {
    pub(super) cause: String,
    member: Option<String>,
    pub(super) text: String,
    /// The failures that add up to this problem.
    pub(super) details: Vec<String>,
    pub(super) advice: String,
    /// Alternative commands that follow the advice.
    pub(super) commands: Vec<Suggestion>,
}

#[derive(Debug, Serialize)]
pub(super) struct Suggestion {
    pub(super) purpose: String,
    pub(super) command: String,
}

impl Problem {
    fn new(cause: Cause, member: Option<&str>, text: String) -> Self {
        Self {
            cause: cause.name().to_owned(),
            member: member.map(str::to_owned),
            text,
            advice: cause.server_advice().to_owned(),
            ..Self::default()
        }
    }

    /// True if the details are the problems that a live migration's replicator reports.
    pub(super) fn is_of_replicator(&self) -> bool {
        self.is_any_of(&[Cause::MigrationStalled, Cause::MigrationDiverged])
    }

    pub(super) fn is_any_of(&self, causes: &[Cause]) -> bool {
        causes.iter().any(|cause| cause.name() == self.cause)
    }
}

/// True for the causes that say that a member is not participating at all.
pub(super) fn is_absence(cause: &str) -> bool {
    cause == Cause::Down.name() || cause == Cause::Silent.name()
}

/// Returns the problems, the most important first.
pub(super) fn list(evidence: &Evidence, members: &[Member]) -> Vec<Problem> {
    let mut problems = reported_problems(&evidence.views);
    for member in members.iter().filter(|member| member.is_absent()) {
        let name = member.name.as_str();
        // The other members know only that it is missing, and would advise starting it.
        if is_running_unreachable(evidence, member) {
            problems.retain(|problem| problem.member.as_deref() != Some(name) || !is_absence(&problem.cause));
        }
        let is_reported = problems
            .iter()
            .any(|problem| problem.member.as_deref() == Some(name) && is_absence(&problem.cause));
        if !is_reported {
            problems.push(absence(evidence, member));
        }
    }
    problems.extend(service_problem(evidence));
    if problems.is_empty() && evidence.views.iter().any(View::accepts_writes) {
        problems = unconfirmed_members(evidence, members);
    }

    // The survey sees more than any one member does, so its diagnosis replaces theirs.
    let diagnosis = Some(&evidence.survey)
        .filter(|survey| !survey.reports.is_empty())
        .and_then(diagnose);
    let is_unexplained = evidence.views.iter().all(|view| {
        !view.has_quorum
            && view
                .findings
                .iter()
                .all(|finding| finding.effect != Effect::WritesStop.name())
    });
    if let Some(finding) = diagnosis {
        problems.retain(|problem| !problem.is_any_of(&[finding.cause, Cause::NoMajority]));
        let mut problem = Problem::new(finding.cause, None, finding.to_string());
        if finding.cause == Cause::LinkCut {
            problems.retain(|problem| !problem.is_any_of(&[Cause::NoLeader]));
            FIX_CONNECTION.clone_into(&mut problem.advice);
        }
        if finding.cause == Cause::NoData && evidence.backup_failure.is_some() {
            problem = Problem::new(Cause::NeedsRecovery, None, BACKUP_UNREAD.to_owned());
        }
        for (purpose, command) in next_commands(&evidence.survey, &evidence.invocation) {
            problem.commands.push(Suggestion { purpose, command });
        }
        if finding.cause == Cause::RecoveryUnfinished && evidence.survey.interrupted().is_some() {
            RESUME_RECOVERY.clone_into(&mut problem.advice);
        }
        if needs_another_machine(&evidence.survey, finding.cause) {
            problem.advice += ON_ANOTHER_MACHINE;
        }
        if finding.cause == Cause::NoData
            && let Some(waiting) = awaited_bootstrap(evidence)
        {
            problem = waiting;
        }
        problems.insert(0, problem);
    } else if is_unexplained {
        let text = "no member could confirm that the cluster has a leader with a quorum".to_owned();
        problems.insert(0, Problem::new(Cause::NoLeader, None, text));
    }
    problems.sort_by_key(|problem| !problem.is_any_of(&[Cause::SplitBrain]));
    merge_symptoms(&mut problems, members);
    problems
}

/// Returns what this command has seen go wrong before any member has reported it.
fn unconfirmed_members(evidence: &Evidence, members: &[Member]) -> Vec<Problem> {
    let lagging = evidence.views.iter().filter(|view| !view.has_quorum).map(|view| {
        let name = view.name().unwrap_or_default();
        let text = format!("member {name:?} could not confirm that it has the latest writes");
        Problem::new(Cause::Behind, Some(name), text)
    });
    // If every member has answered, the endpoint is left over from a removed member.
    let has_answered = |member: &Member| {
        evidence
            .views
            .iter()
            .any(|view| view.name() == Some(&member.name))
    };
    let is_complete = members.iter().all(has_answered);
    let failed = evidence.failed_endpoints.iter().filter(|_| !is_complete);
    let failed = failed.map(|(endpoint, reason)| {
        let text = format!("endpoint {endpoint} is unreachable: {reason}");
        Problem::new(
            Cause::Down,
            None,
            quorate_tls::without_secrets(&text).into_owned(),
        )
    });
    failed.chain(lagging).collect()
}

/// True if a recovery may restore a backup or a file, which the local member cannot do because it is a witness.
fn needs_another_machine(survey: &Survey, cause: Cause) -> bool {
    let own = survey.peers.get(&survey.local);
    let is_witness = own.is_some_and(|peer| peer.kind == MemberKind::Witness);
    let may_restore = || match plan(survey, &Intent::Repair) {
        Err(PlanError::LocalWitness(_) | PlanError::RolledBack(_) | PlanError::Interrupted(_)) => true,
        Err(
            PlanError::SplitBrain(sides)
            | PlanError::DifferentClusters(sides)
            | PlanError::Incomparable(sides),
        ) => sides.iter().any(|side| !matches!(side.id, SourceId::Member(..))),
        _ => false,
    };
    is_witness && (cause == Cause::NoData || may_restore())
}

fn service_problem(evidence: &Evidence) -> Option<Problem> {
    let local = evidence.local.as_ref()?;
    let name = &local.client.name;
    let error = quorate_tls::without_secrets(local.restart_error.as_ref()?);
    let text = format!("member {name:?} would fail to restart: {error}");
    Some(Problem::new(Cause::CannotRestart, Some(name), text))
}

/// Explains the lack of data, if the local member is waiting for its first cluster.
fn awaited_bootstrap(evidence: &Evidence) -> Option<Problem> {
    if !evidence.local.as_ref()?.awaits_bootstrap {
        return None;
    }
    let advice = match evidence.backup_failure {
        None => START_ALL_MEMBERS,
        Some(BackupFailure::Error) => FIX_BACKUP_LOCATION,
        // This may be a replacement machine with a large backup.
        Some(BackupFailure::Timeout) => return None,
    };
    Some(Problem {
        advice: advice.to_owned(),
        ..Problem::new(
            Cause::NoData,
            None,
            "this member has never joined a cluster".to_owned(),
        )
    })
}

pub(super) fn absence(evidence: &Evidence, member: &Member) -> Problem {
    let name = &member.name;
    let reason = members::unreachable_reason(evidence, name).map(|reason| format!(": {reason}"));
    if is_running_unreachable(evidence, member) {
        let text = format!(
            "member {name:?} is running, but this machine cannot talk to it{}",
            reason.unwrap_or_default()
        );
        return Problem {
            advice: FIX_CONNECTION.to_owned(),
            ..Problem::new(Cause::LinkCut, Some(name), text)
        };
    }
    let text = format!(
        "member {name:?} is {}{}",
        member.state,
        reason.unwrap_or_default()
    );
    Problem::new(Cause::Down, Some(name), text)
}

fn is_running_unreachable(evidence: &Evidence, member: &Member) -> bool {
    member.is_unreachable()
        && evidence.survey.is_running_unexamined(&member.name)
        && members::unreachable_reason(evidence, &member.name).is_some()
}

/// Returns the findings of the best informed member, and what the others know about themselves. Their findings about
/// the rest of the cluster are left out, because a partitioned member believes that all others have failed.
fn reported_problems(views: &[View]) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    for (rank, view) in views.iter().enumerate() {
        for finding in &view.findings {
            let member = finding.member.as_deref().and_then(|id| view.name_of(id));
            let is_firsthand = (member.is_some() && finding.member == view.id)
                || KNOWN_TO_SOME.iter().any(|cause| cause.name() == finding.cause);
            let is_known = problems
                .iter()
                .any(|known| known.cause == finding.cause && known.member.as_deref() == member);
            if rank == 0 || (is_firsthand && !is_known) {
                let mut problem = Problem {
                    cause: finding.cause.clone(),
                    member: member.map(str::to_owned),
                    text: finding.text.clone(),
                    advice: finding.advice.clone(),
                    ..Problem::default()
                };
                if problem.is_of_replicator() {
                    problem.details.clone_from(&view.replicator_problems);
                }
                problems.push(problem);
            }
        }
    }
    problems
}

/// Removes the problems that the first one explains, so that the operator sees one cause and one remedy.
fn merge_symptoms(problems: &mut Vec<Problem>, members: &[Member]) {
    let is_outage = |first: &Problem| first.is_any_of(&OUTAGES) || first.is_any_of(&[Cause::NoData]);
    if !problems.first().is_some_and(is_outage) {
        return;
    }
    let mut outage = problems.remove(0);
    let lacks_members = outage.is_any_of(&[Cause::NoMajority, Cause::NoData]);
    problems.retain(|problem| {
        if lacks_members && problem.is_any_of(&[Cause::Down, Cause::Silent, Cause::LinkCut]) {
            outage.details.push(problem.text.clone());
            return false;
        }
        // A recovery does not help a member that it cannot reach.
        let is_unreachable = members
            .iter()
            .any(|member| problem.member.as_ref() == Some(&member.name) && member.is_unreachable());
        let is_symptom = problem.cause == outage.cause || problem.is_any_of(&SYMPTOMS);
        is_unreachable || !is_symptom
    });
    outage.details.sort();
    problems.insert(0, outage);
}

/// The causes that concern the whole cluster, but that the best informed member may not know of.
const KNOWN_TO_SOME: [Cause; 3] = [
    Cause::SplitBrain,
    Cause::MigrationSkipped,
    Cause::MigrationLoading,
];

const ON_ANOTHER_MACHINE: &str =
    " This member is a witness and cannot restore a backup, so use the machine of another member.";
const RESUME_RECOVERY: &str = "If that recovery was interrupted, run it again with the same flags.";
const FIX_CONNECTION: &str = "Fix that error: compare the members' cluster files or peer TLS settings, their peer \
    addresses, firewalls and clocks. The cluster may be working, so also run `quorate status` on another member's machine.";

const START_ALL_MEMBERS: &str =
    "Start every member in the cluster file. A new cluster forms when all are running.";
const FIX_BACKUP_LOCATION: &str = "Make sure that the backup location exists, is mounted and is accessible. A new \
    cluster forms when all members are running and have found it empty. If it contains a backup, run `quorate recover`.";
/// `quorate recover` waits longer for the backup than this command can.
const BACKUP_UNREAD: &str =
    "no reachable member has usable data, and the continuous backup could not be examined";

/// The causes whose next step is, or may be, `quorate recover`.
pub(super) const OUTAGES: [Cause; 4] = [
    Cause::SplitBrain,
    Cause::NoMajority,
    Cause::RecoveryUnfinished,
    Cause::NeedsRecovery,
];

/// The causes that reachable members report as a consequence of an outage.
const SYMPTOMS: [Cause; 6] = [
    Cause::Down,
    Cause::Silent,
    Cause::NoLeader,
    Cause::ListDiffers,
    Cause::OtherCluster,
    Cause::HistoryDiffers,
];
