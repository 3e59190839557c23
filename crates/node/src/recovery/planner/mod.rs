//! Computes a recovery plan from a survey. Performs no I/O.
//!
//! The planner prefers the least disruptive action. If the chosen history has a leader or can elect one, it continues,
//! and only the other members rejoin it. Otherwise a new cluster is built from its newest source.
//!
//! # Invariants
//!
//! - No plan is made while a member is busy, because it may have the newest data without reporting it.
//! - A member either rejoins with a new ID or resumes with its old one, never both.
//! - A new cluster is built only from a restorable source, and starts above the revisions of all sources.

mod histories;
mod rebuild;
mod repetition;
mod sites;

use std::collections::BTreeSet;

use quorate_raft::NodeId;

use self::histories::History;
use super::{Action, Activity, Intent, MemberReport, Plan, PlanError, Slot, Source, SourceId, Survey};
use crate::codec::frame::ClusterId;

/// Plans the recovery that fulfills `intent`. This is a pure function, so calling it changes nothing.
///
/// If the same request has already created the cluster, the plan only completes that recovery.
///
/// # Errors
/// Fails if no recovery is needed or possible, or if the operator has to choose between sources.
pub(super) fn plan(survey: &Survey, intent: &Intent) -> Result<Plan, PlanError> {
    let is_repeated = repetition::is_repeated(survey, intent);
    let is_unfinished = survey.has_unfinished_rebuild();
    // Once a member has joined the new cluster, its name stands for that cluster and all its writes.
    let names_member = matches!(intent, Intent::Keep(SourceId::Member(_, Slot::Current)));
    let would_discard_writes = is_repeated && !names_member;

    match start_over(survey, &Intent::Repair) {
        repair if *intent == Intent::Repair => repair,
        Ok(repair) if would_discard_writes || (is_repeated && is_unfinished) => Ok(repair),
        Ok(_) if is_unfinished => Err(PlanError::OtherRecovery),
        Err(busy @ PlanError::Busy(_)) => Err(busy),
        Err(_) if would_discard_writes => Err(PlanError::AlreadyDone),
        Ok(_) | Err(_) => start_over(survey, intent),
    }
}

/// Like [`plan`](super::plan), but also if the same request has already created the cluster, or another recovery is unfinished.
///
/// # Errors
/// See [`plan`](super::plan).
pub fn start_over(survey: &Survey, intent: &Intent) -> Result<Plan, PlanError> {
    fulfill(survey, intent, None)
}

/// Plans `intent`. When a plan is revised, `confirmed` is the action that the operator has agreed to.
fn fulfill(survey: &Survey, intent: &Intent, confirmed: Option<&Action>) -> Result<Plan, PlanError> {
    // A busy member may have the newest data without reporting it.
    if let Some((name, _)) = survey
        .reports
        .iter()
        .find(|(_, report)| report.activity == Activity::Busy)
    {
        return Err(PlanError::Busy(name.clone()));
    }
    let histories = histories::group(survey);

    let mut plan = match intent {
        Intent::Repair => repair(survey, &histories),
        Intent::Keep(id) => keep(survey, &histories, id, confirmed),
        Intent::PointInTime(_) => point_in_time(survey, &histories),
        Intent::Replace(name) => replace(survey, serving_history(survey, &histories)?, name),
        Intent::Switchover(name) => sites::switchover(survey, serving_history(survey, &histories)?, name),
    }?;
    assert!(
        plan.rejoining.is_disjoint(&plan.resuming),
        "a member would both keep and give up its ID: {plan:?}"
    );
    plan.intent = intent.clone();
    if let Action::Rebuild(rebuild) = &mut plan.action {
        rebuild.ancestry.intent = repetition::digest(survey, intent);
    }
    Ok(plan)
}

impl Plan {
    /// Plans the same request from a later survey. A source that no member holds must have been restored by then.
    ///
    /// # Errors
    /// See [`plan`](super::plan).
    pub fn revise(&self, survey: &Survey) -> Result<Self, PlanError> {
        // The restored data already occupies the space that the plan asked for.
        let mut survey = survey.clone();
        let is_restored = self
            .rebuild()
            .is_some_and(|rebuild| !matches!(rebuild.source.id, SourceId::Member(..)));
        if is_restored && let Some(local) = survey.reports.get_mut(&survey.local) {
            local.free_bytes = None;
        }
        fulfill(&survey, &self.intent, Some(&self.action))
    }

    /// A plan that changes no member.
    fn continuing(cluster: ClusterId) -> Self {
        Self {
            intent: Intent::Repair,
            action: Action::Continue(cluster),
            rejoining: BTreeSet::new(),
            resuming: BTreeSet::new(),
            losses: Vec::new(),
        }
    }
}

fn repair(survey: &Survey, histories: &[History]) -> Result<Plan, PlanError> {
    // This comes first, because a lagging follower also fits the backup's history, which looks like split brain.
    if let Some(backup) = survey.proof_of_rollback() {
        return Err(PlanError::RolledBack(Box::new(backup.clone())));
    }
    let history = histories::sole_contender(survey, histories)?;
    if let Some(history) = history
        && history.is_serving(survey)
    {
        return continue_with(survey, history, BTreeSet::new()).ok_or(PlanError::Healthy);
    }

    // Both resuming the old cluster and building a new one could leave two clusters running.
    check_earlier_builders(survey)?;
    if let Some(history) = history
        && can_elect_leader(survey, history)
    {
        return continue_with(survey, history, BTreeSet::new()).ok_or(PlanError::QuorumIntact);
    }

    // A file without a recorded position, or a directory without an identity, may be older or newer than any other source.
    let newest = history.map(History::newest).unwrap_or_default();
    let sources = survey.sources();
    let undated = sources
        .iter()
        .filter(|source| source.data.log.is_none() && source.data.is_restorable());
    let choices = Vec::from_iter(newest.first().copied().into_iter().chain(undated));
    if choices.len() > 1 {
        return Err(PlanError::Incomparable(choices.into_iter().cloned().collect()));
    }
    rebuild::plan(survey, if newest.is_empty() { &choices } else { &newest })
}

fn keep(
    survey: &Survey,
    histories: &[History],
    id: &SourceId,
    confirmed: Option<&Action>,
) -> Result<Plan, PlanError> {
    let unavailable = || PlanError::Unavailable(id.clone());
    // Only a lineage can be restored.
    if *id == SourceId::Backup(None) {
        return Err(unavailable());
    }
    let is_member = matches!(id, SourceId::Member(..));
    let Some(history) = histories.iter().find(|history| is_member && history.contains(id)) else {
        let sources = survey.sources();
        let source = sources
            .iter()
            .find(|source| source.id == *id && source.data.is_restorable());
        return rebuild::plan(survey, &[source.ok_or_else(unavailable)?]);
    };

    // Clients of the other side must not see the revision go back, so that case needs a new cluster.
    let other_sides = histories.iter().filter(|side| *side != history);
    let mut seen = other_sides.filter_map(|side| side.revision_seen_by_clients(histories, history));
    let would_go_back = seen.any(|revision| revision >= history.known_revision());
    // A member can join the cluster on its own just before its fence arrives. The cluster may then lack a quorum, but
    // only until that member resumes. The conditions for resuming are those of a repair.
    let is_paused = confirmed == Some(&Action::Continue(history.cluster))
        && check_earlier_builders(survey).is_ok()
        && can_elect_leader(survey, history);
    // Any member of a successor would stop this cluster when it returns.
    let has_successor =
        survey.is_replaced(history.cluster) || histories.iter().any(|other| other.replaces(history, survey));
    if (history.is_serving(survey) || is_paused) && !would_go_back && !has_successor {
        let lacks_backup = survey.other_backup_owner(history.cluster).is_some();
        let takeover_only = lacks_backup.then(|| Plan::continuing(history.cluster));
        return continue_with(survey, history, BTreeSet::new())
            .or(takeover_only)
            .ok_or(PlanError::Healthy);
    }
    rebuild::plan(survey, &history.newest())
}

fn point_in_time(survey: &Survey, histories: &[History]) -> Result<Plan, PlanError> {
    let backup = rebuild::latest_backup(survey).ok_or(PlanError::Unavailable(SourceId::Backup(None)))?;
    // A wrong backup location must not replace the members' data with that of another cluster.
    for backed_up in histories.iter().filter(|history| history.contains(&backup.id)) {
        let is_foreign =
            |other: &&History| other.members().next().is_some() && !other.is_related_to(backed_up);
        if let Some(foreign) = histories.iter().find(is_foreign) {
            return Err(PlanError::DifferentClusters(vec![
                foreign.representative().clone(),
                backup.clone(),
            ]));
        }
    }
    let is_requested = |source: &&Source| {
        survey.requested_lineage.is_some() && source.id == SourceId::Backup(survey.requested_lineage)
    };
    let requested = survey
        .external
        .iter()
        .filter(is_requested)
        .find(|source| source.data.is_restorable());
    rebuild::plan(survey, &[requested.unwrap_or(backup)])
}

fn replace(survey: &Survey, history: &History, name: &str) -> Result<Plan, PlanError> {
    if !survey.reports.contains_key(name) {
        return Err(PlanError::Unavailable(SourceId::Member(
            name.to_owned(),
            Slot::Current,
        )));
    }
    // The member stops voting before its replacement is added, and the addition needs a quorum.
    let others = survey
        .reports
        .values()
        .filter(|report| report.name != name && report.serves(history.cluster));
    let memberships = Vec::from_iter(others.filter_map(|report| report.current()?.membership.as_ref()));
    let is_serving = |node: NodeId| memberships.iter().any(|(other, _)| *other == node);
    if !memberships
        .iter()
        .any(|(_, members)| members.has_quorum(is_serving))
    {
        return Err(PlanError::NoQuorum);
    }
    continue_with(survey, history, BTreeSet::from([name.to_owned()])).ok_or(PlanError::Healthy)
}

fn serving_history<'a>(survey: &Survey, histories: &'a [History]) -> Result<&'a History, PlanError> {
    let history = histories::sole_contender(survey, histories)?;
    history
        .filter(|history| history.is_serving(survey))
        .ok_or(PlanError::NoQuorum)
}

/// Plans to bring all reachable members into an existing cluster. Returns `None` if none of them needs help.
fn continue_with(survey: &Survey, history: &History, mut rejoining: BTreeSet<String>) -> Option<Plan> {
    let mut resuming = BTreeSet::new();
    let mut losses = Vec::new();
    let has_reached_all = survey.peers.keys().all(|name| survey.reports.contains_key(name));
    // Without a leader, a member also waits for the newer data of a stopped one. Only starting that one helps.
    let has_stopped_member = history
        .members()
        .any(|name| survey.reports[name].activity == Activity::Stopped);
    let may_await_stopped_member = has_stopped_member && !history.is_serving(survey);
    for (name, report) in &survey.reports {
        // The process may be waiting to join a successor that has since been lost. A fence makes it forget that, which
        // is safe only if the successor cannot be on an unreachable member.
        let is_stranded = has_reached_all
            && !may_await_stopped_member
            && report.activity == Activity::Waiting
            && report.usable_in(history.cluster).is_some();
        if needs_to_rejoin(report, history) {
            rejoining.insert(name.clone());
        } else if (report.fence.is_some() || is_stranded) && !rejoining.contains(name) {
            resuming.insert(name.clone());
        }
    }
    for source in rejoining
        .iter()
        .flat_map(|name| survey.reports[name].left_behind(history.cluster))
    {
        if !history.contains(&source.id) {
            losses.extend(histories::loss(history.representative(), &source));
        }
    }

    let has_work = !rejoining.is_empty() || !resuming.is_empty();
    has_work.then_some(Plan {
        rejoining,
        resuming,
        losses,
        ..Plan::continuing(history.cluster)
    })
}

fn needs_to_rejoin(report: &MemberReport, history: &History) -> bool {
    let is_in_history = history.members().any(|name| *name == report.name);
    let has_other_history = report.current().is_some_and(|data| {
        let is_new_member = data.is_empty() && data.cluster() == Some(history.cluster);
        data.log.is_some() && !is_in_history && !is_new_member
    });
    let has_lost_data = report.usable_in(history.cluster).is_none();
    // A leader adds no member whose most recent data belongs to another cluster.
    let is_admissible = report.latest().is_none_or(|data| match data.cluster() {
        Some(cluster) => cluster == history.cluster,
        None => !data.is_unidentified_outsider(history.ancestry()),
    });
    let rejoins_automatically = report.is_managed && report.fence.is_none() && is_admissible;
    // A node cannot restart before it has stored a configuration with its ID.
    let membership = report.current().and_then(|data| data.membership.as_ref());
    let is_member = membership.is_some_and(|(node, members)| members.is_member(*node));
    let is_interrupted_join = report.fence.is_some() && !is_member;
    has_other_history || is_interrupted_join || (has_lost_data && !rejoins_automatically)
}

/// True if a reachable member could win an election among the reachable members (paper §5.4.1), and has every entry
/// that is known to be committed. The latter fails if a quorum was restored from old copies.
fn can_elect_leader(survey: &Survey, history: &History) -> bool {
    if survey.is_replaced(history.cluster) {
        return false;
    }
    // A member does not campaign while it lacks uploaded entries, even if those cannot be restored.
    let uploads = survey
        .own_lineages()
        .filter_map(|source| source.data.upload.as_ref());
    let uploaded = uploads
        .filter(|upload| upload.cluster == history.cluster)
        .map(|upload| upload.last)
        .min();
    let usable = Vec::from_iter(
        history
            .members()
            .map(|name| &survey.reports[name])
            // A member that rejoins gives up its ID, so its vote would be missing when the cluster continues.
            .filter(|report| !needs_to_rejoin(report, history))
            .filter_map(|report| report.usable_in(history.cluster)),
    );
    usable.iter().any(|candidate| {
        let (Some((node, members)), Some(log)) = (&candidate.membership, &candidate.log) else {
            return false;
        };
        let grants_vote = |voter: NodeId| {
            usable.iter().any(|data| {
                let is_voter = data.membership.as_ref().is_some_and(|(node, _)| *node == voter);
                is_voter && data.last() <= candidate.last()
            })
        };
        let mut other_logs = history
            .sources
            .iter()
            .filter_map(|source| source.data.log.as_ref());
        let is_complete =
            other_logs.all(|other| log.covers(other, other.committed)) && Some(log.last.index) >= uploaded;
        let may_lead = members.is_voter(*node) && !candidate.is_witness();
        may_lead && is_complete && members.has_quorum(grants_vote)
    })
}

/// Fails if an unreachable member may be running a cluster that an interrupted recovery has built.
fn check_earlier_builders(survey: &Survey) -> Result<(), PlanError> {
    let fences = survey.reports.values().filter_map(|report| report.fence.as_ref());
    let mut builders = fences.flat_map(|fence| &fence.builders).map(|(_, name)| name);
    match builders.find(|name| survey.is_missing(name)) {
        Some(name) => Err(PlanError::BuilderUnreachable(name.clone())),
        None => Ok(()),
    }
}
