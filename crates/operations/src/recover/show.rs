//! Describes a survey and a plan to an operator who has not read the manual.

use super::DataKind;
use super::revisions::is_unused_restore;
use super::sources::STDIN;
use crate::terminal::output::size;
use comfy_table::{Table, presets};
use quorate::health::Span;
use quorate::recovery::{
    Action, Activity, Condition, Data, Intent, Loss, MemberReport, Plan, Rebuild, Slot, Source, SourceId,
    Survey,
};
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

/// Describes the situation, the sources, and what was not reached.
pub(super) fn survey(survey: &Survey, plan: Option<&Plan>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header([
        "SOURCE",
        "STATE",
        "CLUSTER",
        "LAST ENTRY",
        "REVISION",
        "",
    ]);
    for source in survey.sources() {
        let data = &source.data;
        table.add_row([
            label(&source.id),
            state(&source, survey),
            or_unknown(data.cluster()),
            or_unknown(data.last()),
            data.revision
                .map_or_else(|| "not loaded".to_owned(), |revision| revision.to_string()),
            plan.map_or("", |plan| mark(&source, plan)).to_owned(),
        ]);
    }
    for (name, report) in survey
        .reports
        .iter()
        .filter(|(_, report)| report.current().is_none())
    {
        table.add_row([
            format!("member {name:?}"),
            format!("{}, no data", activity(report)),
        ]);
    }

    let unreachable = survey
        .unreachable
        .iter()
        .map(|it| format!("{}: {}", it.id, it.reason));
    format!(
        "\n{}\n\n{}{}",
        situation(survey),
        table.trim_fmt(),
        section("Not reached", unreachable)
    )
}

fn situation(survey: &Survey) -> String {
    let reports = || survey.reports.values();
    let serving = reports().filter(|report| report.activity == Activity::Serving);
    let clusters = BTreeSet::from_iter(serving.map(MemberReport::cluster));
    let state = match clusters.len() {
        _ if reports().any(|report| report.fence.is_some()) => "An earlier recovery is unfinished.",
        0 => "No reachable member has a leader, so none of them accepts writes.",
        1 => "The cluster has a leader.",
        _ => "The members are running separate clusters, each with its own leader.",
    };
    let with_data = reports()
        .filter_map(MemberReport::current)
        .filter(|data| data.is_restorable());
    format!(
        "{state}\nReached {} of {} members, {} with usable data.",
        survey.reports.len(),
        survey.peers.len(),
        with_data.count()
    )
}

fn state(source: &Source, survey: &Survey) -> String {
    let condition = condition(&source.data);
    if let Some(time) = source.data.current_at {
        let age = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(time);
        return format!("{condition}, written {} ago", Span(age));
    }
    match &source.id {
        SourceId::Member(name, Slot::Current) => format!("{}, {condition}", activity(&survey.reports[name])),
        SourceId::Member(..) | SourceId::Backup(_) | SourceId::Path(_) | _ => condition.to_owned(),
    }
}

fn activity(report: &MemberReport) -> &'static str {
    match report.activity {
        Activity::Stopped => "stopped",
        Activity::Waiting => "waiting",
        Activity::Leaderless => "no leader",
        Activity::Serving => "serving",
        Activity::Busy | _ => "busy",
    }
}

pub(super) fn condition(data: &Data) -> &'static str {
    match data.condition {
        _ if data.is_witness() => "witness",
        Condition::Intact if !data.is_restorable() => "empty",
        Condition::Intact => "intact",
        Condition::Retired => "readable",
        Condition::Corrupt | _ => "unusable",
    }
}

fn mark(source: &Source, plan: &Plan) -> &'static str {
    let Some(chosen) = plan.rebuild().map(|rebuild| &rebuild.source) else {
        return "";
    };
    match (source.id == chosen.id, plan.intent == Intent::Repair) {
        (true, true) => "<- newest",
        (true, false) => "<- selected",
        (false, _) => "",
    }
}

/// Describes the steps and the risks of a plan. `target` is the point that a point-in-time recovery has resolved.
pub(super) fn plan(plan: &Plan, survey: &Survey, data_kind: DataKind, target: Option<&str>) -> String {
    let steps = steps(plan, survey, data_kind, target).into_iter().zip(1..);
    let numbered = String::from_iter(steps.map(|(step, number)| format!("\n  {number}. {step}")));
    let mut losses = losses(plan, survey, data_kind, target);
    if losses.is_empty() {
        losses.push("Nothing that any of the sources above contains.".to_owned());
    }
    format!(
        "\nPlan:{numbered}{}{}",
        section("What may be lost", losses),
        section("WARNING", warnings(plan, survey, data_kind))
    )
}

fn steps(plan: &Plan, survey: &Survey, data_kind: DataKind, target: Option<&str>) -> Vec<String> {
    let mut steps = Vec::new();
    match &plan.action {
        Action::Rebuild(rebuild) => {
            let data = target.map_or_else(
                || source(&rebuild.source),
                |target| format!("{target} in the continuous backup"),
            );
            steps.extend(preparation(&plan.participants(), survey));
            steps.extend(takeover_step(plan, survey).map(str::to_owned));
            steps.push(format!(
                "Create a new cluster on member {:?} from {data}.",
                rebuild.builder
            ));
            steps.push(revision_step(data_kind).to_owned());
            if rebuild.is_failover {
                steps.push(format!(
                    "Fail over to the site of member {:?}. The other site becomes the standby.",
                    rebuild.builder
                ));
            }
        }
        Action::Switchover(_, site) => {
            let at_site = survey.peers.iter().filter(|(_, peer)| peer.site == *site);
            let voters = at_site.map(|(name, _)| name.clone()).collect();
            steps.push(format!(
                "Move the votes to {}. The other site becomes the standby.",
                members(&voters)
            ));
        }
        Action::Continue(cluster) => {
            steps.push(format!("Keep cluster {cluster}, with its data and revisions."));
            steps.extend(preparation(&plan.rejoining, survey));
            steps.extend(takeover_step(plan, survey).map(str::to_owned));
        }
        _ => {}
    }
    if !plan.resuming.is_empty() {
        steps.push(format!(
            "Resume {} with the existing data.",
            members(&plan.resuming)
        ));
    }
    if !plan.rejoining.is_empty() {
        steps.push(format!(
            "Add {} to that cluster, with a new copy of its data.",
            members(&plan.rejoining)
        ));
    }
    steps
}

fn revision_step(data: DataKind) -> &'static str {
    if data == DataKind::Application {
        "Raise the revision (the log index), so that subscribers resynchronize and fencing tokens keep increasing."
    } else {
        "Raise the revision and compact the history, so that watching clients reload their keys."
    }
}

/// Describes what happens to those `participants` that run a node or have data.
fn preparation(participants: &BTreeSet<String>, survey: &Survey) -> impl Iterator<Item = String> {
    let select = |is_selected: fn(&MemberReport) -> bool| {
        let mut selected = participants.clone();
        selected.retain(|name| survey.reports.get(name).is_some_and(is_selected));
        (!selected.is_empty()).then(|| members(&selected))
    };
    let running = select(|report| matches!(report.activity, Activity::Serving | Activity::Leaderless));
    let with_data = select(|report| report.current().is_some());
    let stop = running.map(|names| format!("Stop serving clients on {names}."));
    let keep = with_data.map(|names| format!("Keep the current data of {names} in `set-aside`."));
    stop.into_iter().chain(keep)
}

pub(super) fn losses(plan: &Plan, survey: &Survey, data_kind: DataKind, target: Option<&str>) -> Vec<String> {
    let mut lines = Vec::from_iter(plan.losses.iter().map(|lost| loss(lost, survey)));
    let Some(rebuild) = plan.rebuild() else {
        return lines;
    };
    if plan.intent.is_point_in_time() {
        let included = if data_kind == DataKind::Application {
            "timers and sessions"
        } else {
            "leases"
        };
        let discarded = format!(
            "ALL writes after {} are discarded, including changes to {included}. The cluster has reached \
             revision {}.",
            target.unwrap_or("the target"),
            rebuild.highest_revision
        );
        // Another history can also have writes from before the target.
        let others = plan
            .losses
            .iter()
            .filter(|lost| matches!(lost, Loss::OtherHistory(_) | Loss::Unknown(_)));
        return std::iter::once(discarded)
            .chain(others.map(|lost| loss(lost, survey)))
            .collect();
    }

    if !plan.intent.seeks_newest() {
        lines.insert(
            0,
            format!(
                "ALL writes that are not in {} are discarded.",
                source(&rebuild.source)
            ),
        );
        return lines;
    }

    let has_data = |name: &String| {
        survey
            .reports
            .get(name)
            .and_then(MemberReport::current)
            .is_some_and(|data| data.log.is_some())
    };
    let unknown = BTreeSet::from_iter(survey.peers.keys().filter(|name| !has_data(name)).cloned());
    if !unknown.is_empty() {
        lines.push(format!("Any later writes that only {} had.", members(&unknown)));
    } else if !matches!(rebuild.source.id, SourceId::Member(..)) {
        // The members were rolled back, so nothing shows how far they had come.
        lines.push(format!(
            "Any writes after the end of {}.",
            source(&rebuild.source)
        ));
    }
    let mut current_data = survey.reports.values().filter_map(MemberReport::current);
    if current_data.any(|data| data.condition == Condition::Retired) {
        lines.push("If the members were restored from copies, all writes after the newest copy.".to_owned());
    }
    lines
}

fn loss(loss: &Loss, survey: &Survey) -> String {
    let is_unused = |id: &SourceId| {
        survey
            .sources()
            .iter()
            .any(|source| source.id == *id && is_unused_restore(&source.data))
    };
    match loss {
        Loss::OtherHistory(id) if is_unused(id) => format!(
            "The restored data of {}, which has received no writes since the restore.",
            label(id)
        ),
        Loss::Newer(id, 1) => format!("The last log entry of {}.", label(id)),
        Loss::Newer(id, count) => format!("The last {count} log entries of {}.", label(id)),
        Loss::Conflicting(id) => format!(
            "The last log entries of {}, which conflict with the chosen data.",
            label(id)
        ),
        Loss::OtherHistory(id) => format!(
            "ALL writes that {} has received since its history diverged.",
            label(id)
        ),
        Loss::Unknown(id) => format!(
            "Any newer writes in {}, which cannot be compared with the chosen data.",
            label(id)
        ),
        other => format!("{other:?}"),
    }
}

pub(super) fn warnings(plan: &Plan, survey: &Survey, data_kind: DataKind) -> Vec<String> {
    let mut lines = Vec::new();
    if plan.rebuild().is_some() && data_kind == DataKind::MigratingKeyspace {
        lines.push(
            "This plan ends the live migration (--replicate-from), and nothing is replicated to or from etcd \
             afterward. If etcd is the source, the clients stay with it, so start this cluster with empty data \
             directories and a new backup location instead. If Quorate is the source, the proxies forward the clients \
             to the recovered cluster, and you can no longer roll back, even if etcd has newer writes; see \
             `quorate docs migration if-quorate-is-lost`."
                .to_owned(),
        );
    }
    if may_miss_backup(plan, survey) {
        lines.push(
            "The continuous backup was NOT examined. It may have newer writes, which this plan would lose."
                .to_owned(),
        );
    }
    if plan.rebuild().is_some() {
        lines.extend(ownership_warnings(survey));
    }
    let unreachable = unreachable_members(survey);
    if plan.rebuild().is_some() && !unreachable.is_empty() {
        lines.push(format!(
            "This command cannot stop {}. Behind a network partition, unreachable members accept writes until they \
             can reach the new cluster or the backup (split brain). If you can bring them back with their data, do \
             that first.",
            members(&unreachable)
        ));
    }

    let required = plan.rebuild().map_or_else(|| serving_bytes(survey), state_bytes);
    for name in &plan.rejoining {
        let stores_data = survey
            .peers
            .get(name)
            .is_some_and(|peer| peer.kind != quorate::members::MemberKind::Witness);
        let free = survey.reports.get(name).and_then(|report| report.free_bytes);
        if let Some(free) = free.filter(|free| stores_data && *free < required) {
            lines.push(format!(
                "Member {name:?} needs about {} of free disk space to rejoin, but has {}. Free some space, or \
                 enlarge its disk.",
                size(required),
                size(free)
            ));
        }
    }
    lines
}

fn ownership_warnings(survey: &Survey) -> Vec<String> {
    let mut lines = Vec::new();
    let unlisted = Vec::from_iter(survey.unlisted_addresses().into_keys());
    if !unlisted.is_empty() {
        lines.push(format!(
            "The cluster also had members at {}, which are not listed and do not answer. Any later writes that only \
             they had are lost.",
            unlisted.join(", ")
        ));
    }
    let sources = survey.sources();
    let has_successor = |cluster| {
        sources
            .iter()
            .any(|source| source.data.ancestry.replaces(cluster))
    };
    let mut replaced = sources.iter().filter_map(|source| source.data.cluster());
    if replaced.any(|cluster| survey.is_replaced(cluster) && !has_successor(cluster)) {
        lines.push(
            "An earlier recovery has replaced this cluster, and its data was not found. If that recovery was \
             completed, this plan loses the writes since then."
                .to_owned(),
        );
    }
    lines
}

/// Describes what the plan does about the members' backup location.
fn takeover_step(plan: &Plan, survey: &Survey) -> Option<&'static str> {
    let terms = plan.takeover(survey)?;
    let is_examined = survey.own_backup.is_some_and(|own| own.is_examined);
    let has_data = !terms.held.is_empty();
    Some(if is_examined && has_data && terms.overrules_held {
        "Take over the members' backup location. If the old cluster is still running, this stops it."
    } else if is_examined {
        "Take over the members' backup location, which permanently replaces the cluster that writes to it. If that \
         cluster is still running, the recovery is refused."
    } else if has_data {
        "Take over the members' backup location as soon as it can be reached. If the old cluster is still running by \
         then, this stops it."
    } else {
        "Back up to the members' backup location, unless it has another cluster's backup."
    })
}

fn serving_bytes(survey: &Survey) -> u64 {
    let serving = survey
        .reports
        .values()
        .filter(|report| report.activity == Activity::Serving);
    serving
        .filter_map(|report| Some(report.current()?.required_bytes))
        .max()
        .unwrap_or(0)
}

fn state_bytes(rebuild: &Rebuild) -> u64 {
    // Only the member that restores a continuous backup needs space for two copies.
    let copies = if matches!(rebuild.source.id, SourceId::Backup(_)) {
        2
    } else {
        1
    };
    rebuild.source.data.required_bytes / copies
}

/// True if the plan might have used the continuous backup, had it been reached.
pub(super) fn may_miss_backup(plan: &Plan, survey: &Survey) -> bool {
    plan.rebuild().is_some() && plan.intent.seeks_newest() && is_backup_unreachable(survey)
}

pub(super) fn is_backup_unreachable(survey: &Survey) -> bool {
    survey
        .unreachable
        .iter()
        .any(|source| source.id == SourceId::Backup(None))
}

pub(super) fn unreachable_members(survey: &Survey) -> BTreeSet<String> {
    survey
        .peers
        .keys()
        .filter(|name| !survey.reports.contains_key(*name))
        .cloned()
        .collect()
}

/// Names a source, and says how far it has got.
pub(super) fn source(source: &Source) -> String {
    let name = label(&source.id);
    match (source.data.revision, source.data.last()) {
        (Some(revision), _) => format!("{name} at revision {revision}"),
        (None, Some(last)) => format!("{name} at log entry {last}"),
        (None, None) => name,
    }
}

/// Describes what is lost if `kept` continues instead of `other`.
pub(super) fn writes_only_in(other: &Source, kept: &Source) -> String {
    let ancestry = &other.data.ancestry;
    let replaced_at = other
        .data
        .cluster()
        .and_then(|cluster| kept.data.ancestry.ancestors.get(&cluster));
    let is_related = other
        .data
        .cluster()
        .zip(kept.data.cluster())
        .is_some_and(|(own, cluster)| {
            own != cluster && ancestry.is_related(own, cluster, &kept.data.ancestry)
        });
    let shared = replaced_at.or(is_related.then_some(&ancestry.first_entry));
    let count = other
        .data
        .last()
        .zip(shared)
        .map(|(last, shared)| last.index.0.saturating_sub(shared.index.0));
    match count {
        Some(1) => format!("the last log entry of {}", label(&other.id)),
        Some(count @ 2..) => format!("the last {count} log entries of {}", label(&other.id)),
        Some(0) | None => format!("the writes that only {} has", label(&other.id)),
    }
}

pub fn label(id: &SourceId) -> String {
    if matches!(id, SourceId::Path(name) if name == STDIN) {
        return "the snapshot on standard input".to_owned();
    }
    if *id == SourceId::Backup(None) {
        return "the members' own continuous backup".to_owned();
    }
    id.to_string()
}

pub(super) fn members(set: &BTreeSet<String>) -> String {
    let noun = if set.len() == 1 { "member" } else { "members" };
    format!("{noun} {}", names(set))
}

pub fn names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(names.into_iter().map(|name| format!("{name:?}"))).join(", ")
}

/// Formats a list under a heading, or nothing if the list is empty.
pub(super) fn section(heading: &str, items: impl IntoIterator<Item = String>) -> String {
    let list = String::from_iter(items.into_iter().map(|item| format!("\n  - {item}")));
    if list.is_empty() {
        list
    } else {
        format!("\n\n{heading}:{list}")
    }
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}
