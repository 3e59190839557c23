//! Plans a new cluster, once the data that it starts with has been chosen.

use quorate_raft::MemberKind;

use super::{histories, sites};
use crate::codec::Release;
use crate::recovery::Slot;
use crate::recovery::{Action, Intent, Plan, PlanError, Rebuild, Source, SourceId, Survey};
use crate::storage::ancestry::Ancestry;

/// Plans a cluster that is built from one of `candidates`, which all have the same contents.
pub(super) fn plan(survey: &Survey, candidates: &[&Source]) -> Result<Plan, PlanError> {
    super::check_earlier_builders(survey)?;
    for (name, report) in &survey.reports {
        // Such a member could not join the new cluster, and would build one without the current revocations.
        if Release::parse(&report.version).is_some_and(|release| release.check_peer().is_err()) {
            return Err(PlanError::OlderRelease(SourceId::Member(
                name.clone(),
                Slot::Current,
            )));
        }
    }
    survey.check_missing_members()?;
    if !survey.running_elsewhere.is_empty() {
        return Err(PlanError::RunningElsewhere(survey.running_elsewhere.clone()));
    }

    let sources = survey.sources();
    let active_site = sites::active_site(survey, candidates.first().ok_or(PlanError::NoSource)?, &sources);
    let preference = |source: &&Source| {
        let builder = builder_of(survey, source);
        let can_build = check_builder(survey, source).is_ok();
        let needs_no_download = matches!(source.id, SourceId::Member(..));
        (
            can_build,
            needs_no_download,
            survey.site_of(builder) == active_site,
            *builder == survey.local,
        )
    };
    let source = candidates
        .iter()
        .copied()
        .max_by_key(preference)
        .ok_or(PlanError::NoSource)?;
    assert!(
        source.data.is_restorable(),
        "{} was chosen, but cannot be restored",
        source.id
    );
    check_builder(survey, source)?;

    let builder = builder_of(survey, source).clone();
    let site = sites::site_after_rebuild(survey, active_site, &builder);
    let rejoining = survey
        .reports
        .keys()
        .filter(|name| **name != builder)
        .cloned()
        .collect();
    let rebuild = Rebuild {
        source: source.clone(),
        builder,
        ancestry: ancestry(survey, &sources),
        highest_revision: sources
            .iter()
            .map(|source| source.data.known_revision())
            .max()
            .unwrap_or(0),
        site,
        is_failover: site != active_site,
    };
    Ok(Plan {
        intent: Intent::Repair,
        action: Action::Rebuild(Box::new(rebuild)),
        rejoining,
        resuming: [].into(),
        losses: sources
            .iter()
            .filter_map(|other| histories::loss(source, other))
            .collect(),
    })
}

/// Returns the newest restorable lineage of the continuous backup.
pub(super) fn latest_backup(survey: &Survey) -> Option<&Source> {
    let is_lineage =
        |source: &&Source| matches!(source.id, SourceId::Backup(Some(_))) && source.data.is_restorable();
    survey
        .external
        .iter()
        .filter(is_lineage)
        .max_by_key(|source| &source.id)
}

/// Data is rebuilt where it is, so that it crosses the network only when the other members join.
fn builder_of<'a>(survey: &'a Survey, source: &'a Source) -> &'a String {
    match &source.id {
        SourceId::Member(name, _) => name,
        SourceId::Backup(_) | SourceId::Path(_) => &survey.local,
    }
}

fn check_builder(survey: &Survey, source: &Source) -> Result<(), PlanError> {
    let name = builder_of(survey, source);
    let report = survey
        .reports
        .get(name)
        .ok_or_else(|| PlanError::Busy(name.clone()))?;
    if survey
        .peers
        .get(name)
        .is_some_and(|peer| peer.kind == MemberKind::Witness)
    {
        return Err(PlanError::LocalWitness(name.clone()));
    }
    let required = source.data.required_bytes;
    match report.free_bytes {
        Some(free) if free < required => Err(PlanError::NoSpace {
            member: name.clone(),
            required,
            free,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Every visible entry is accounted for: the new cluster contains it, or the plan lists it as a loss.
fn ancestry(survey: &Survey, sources: &[Source]) -> Ancestry {
    let mut ancestry = Ancestry::default();
    for source in sources {
        let Some(log) = &source.data.log else { continue };
        // A joining member stores the ancestry before it receives any data. No loss is listed for its empty log, so it
        // must not vouch for the entries that its cluster has inherited.
        if source.data.is_empty() {
            ancestry.add(log.cluster, log.last, &Ancestry::default());
        } else {
            ancestry.add(log.cluster, log.last, &source.data.ancestry);
        }
    }
    ancestry.peers = survey.peers.values().map(|peer| peer.address.clone()).collect();
    // An unmanaged cluster lets each of these addresses join, so it must not record further ones.
    if survey.reports.values().all(|report| report.is_managed) {
        ancestry.peers.extend(earlier_addresses(survey));
    }
    ancestry
}

/// Returns the addresses at which the members' own clusters have run. Other sources may be from a cluster that this one
/// only copies, and must not stop.
fn earlier_addresses(survey: &Survey) -> Vec<String> {
    let on_members = survey.reports.values().filter_map(|report| report.current());
    let mut addresses = Vec::new();
    for data in on_members.chain(survey.own_lineages().map(|source| &source.data)) {
        addresses.extend(data.ancestry.peers.iter().cloned());
        addresses.extend(data.voter_addresses());
    }
    addresses
}
