//! Decides which site of a cluster with standby members is active after a recovery or a switchover.

use super::histories::History;
use super::rebuild::latest_backup;
use crate::codec::MemberContext;
use crate::recovery::{Action, Intent, Plan, PlanError, Site, Slot, Source, SourceId, Survey};

/// Plans to move the votes to the site of `name`. This is an ordinary membership change, so it loses no write.
pub(super) fn switchover(survey: &Survey, history: &History, name: &str) -> Result<Plan, PlanError> {
    if !survey.peers.contains_key(name) {
        return Err(PlanError::Unavailable(SourceId::Member(
            name.to_owned(),
            Slot::Current,
        )));
    }
    let site = survey.site_of(name);
    if site == active_site(survey, history.representative(), &history.sources) {
        return Err(PlanError::AlreadyActive(name.to_owned()));
    }
    // The change would stay pending until a missing member has caught up.
    let is_replicating = |name: &&String| {
        survey
            .reports
            .get(*name)
            .is_some_and(|it| it.serves(history.cluster))
    };
    if let Some(missing) = members_of(survey, site).find(|name| !is_replicating(name)) {
        return Err(PlanError::SiteNotReady(missing.clone()));
    }
    Ok(Plan {
        intent: Intent::Repair,
        action: Action::Switchover(history.cluster, site),
        rejoining: [].into(),
        resuming: [].into(),
        losses: Vec::new(),
    })
}

/// Returns the site that votes in the latest known configuration of the cluster that `chosen` belongs to. For a
/// backup lineage, that is the cluster that has last continued the backup.
pub(super) fn active_site(survey: &Survey, chosen: &Source, sources: &[Source]) -> Site {
    // Restoring an earlier lineage must not undo a failover that has happened since.
    let is_lineage = matches!(chosen.id, SourceId::Backup(_));
    let newest_lineage = latest_backup(survey).filter(|_| is_lineage);
    let cluster = newest_lineage.unwrap_or(chosen).data.cluster();
    let latest = sources
        .iter()
        .filter(|source| source.data.cluster() == cluster && source.data.membership.is_some())
        .max_by_key(|source| source.data.last())
        .and_then(|source| source.data.membership.as_ref());
    let Some((_, members)) = latest.filter(|(_, members)| !members.is_unknown()) else {
        return Site::Primary;
    };
    let mut voters = members
        .voters()
        .iter()
        .map(|node| MemberContext::of(&members.info(*node)).name);
    if voters.all(|name| survey.site_of(&name) == Site::Standby) {
        Site::Standby
    } else {
        Site::Primary
    }
}

/// A new cluster starts at its builder's site. If a standby merely had the newest data, the votes then move back.
pub(super) fn site_after_rebuild(survey: &Survey, active: Site, builder: &str) -> Site {
    if members_of(survey, active).all(|name| survey.reports.contains_key(name)) {
        active
    } else {
        survey.site_of(builder)
    }
}

fn members_of(survey: &Survey, site: Site) -> impl Iterator<Item = &String> {
    survey
        .peers
        .iter()
        .filter(move |(_, peer)| peer.site == site)
        .map(|(name, _)| name)
}
