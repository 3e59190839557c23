//! Groups sources into histories, and decides which history and which source a recovery continues with.
//!
//! A *history* is a set of sources of one cluster that agree on all committed entries. Within a history, the newest
//! source can be determined. Between histories, only an operator can choose, unless one is *obsolete*: giving it up
//! loses nothing that an operator has not already agreed to lose.

use crate::codec::frame::ClusterId;
use crate::recovery::{Condition, Data, LogSummary, Loss, PlanError, Slot, Source, SourceId, Survey};
use crate::storage::ancestry::Ancestry;

/// The sources of one history. There is at least one, and all have a log summary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct History {
    pub(super) cluster: ClusterId,
    pub(super) sources: Vec<Source>,
}

/// Groups the sources whose position is known. A source from before a divergence belongs to both histories.
pub(super) fn group(survey: &Survey) -> Vec<History> {
    let mut sources = survey.sources();
    // Such a lineage was superseded, or the operator has named another location. A plan only lists its loss.
    let is_retired_lineage = |source: &Source| {
        matches!(source.id, SourceId::Backup(_)) && source.data.condition == Condition::Retired
    };
    sources.retain(|source| !source.data.is_empty() && !is_retired_lineage(source));
    // The most advanced sources come first, so that each of two diverged logs starts its own history.
    sources.sort_by_key(|source| std::cmp::Reverse(source.data.log.as_ref().map(|log| log.committed)));

    let mut histories: Vec<History> = Vec::new();
    for source in sources {
        let Some(cluster) = source.data.cluster() else {
            continue;
        };
        let mut is_assigned = false;
        for history in &mut histories {
            if history
                .sources
                .iter()
                .all(|other| is_same_history(&source.data, &other.data))
            {
                history.sources.push(source.clone());
                is_assigned = true;
            }
        }
        if !is_assigned {
            histories.push(History {
                cluster,
                sources: vec![source],
            });
        }
    }
    histories
}

fn is_same_history(one: &Data, other: &Data) -> bool {
    let (Some(log), Some(other_log)) = (&one.log, &other.log) else {
        return false;
    };
    let committed_by_both = log.committed.min(other_log.committed);
    log.cluster == other_log.cluster
        && one.is_disputed == other.is_disputed
        && !log.conflicts_at(other_log, committed_by_both)
}

/// Returns the only history that is not obsolete, or `None` if there is no history at all.
pub(super) fn sole_contender<'a>(
    survey: &Survey,
    all: &'a [History],
) -> Result<Option<&'a History>, PlanError> {
    let is_contender = |history: &&History| {
        !all.iter()
            .any(|other| other != *history && history.is_obsoleted_by(other, survey))
    };
    let mut contenders = Vec::from_iter(all.iter().filter(is_contender));
    // The relation is not transitive: a history may be obsolete only because of a successor that is given up too.
    let is_still_needed = |history: &&History| {
        !contenders
            .iter()
            .any(|contender| contender == history || history.is_obsoleted_by(contender, survey))
    };
    let still_needed = Vec::from_iter(all.iter().filter(is_still_needed));
    contenders.extend(still_needed);

    let [first, others @ ..] = &contenders[..] else {
        return Ok(None);
    };
    if others.is_empty() {
        check_unidentified_data(survey, first)?;
        return Ok(Some(first));
    }

    let sides = contenders
        .iter()
        .map(|history| history.representative().clone())
        .collect();
    if others.iter().all(|other| other.is_related_to(first)) {
        Err(PlanError::SplitBrain(sides))
    } else {
        Err(PlanError::DifferentClusters(sides))
    }
}

/// Data without a cluster ID is in no history. Fails if a member's latest data is such a copy of another cluster.
fn check_unidentified_data(survey: &Survey, history: &History) -> Result<(), PlanError> {
    let ancestry = history.ancestry();
    for report in survey.reports.values() {
        // The recovery that created the history has listed the loss of the data of every member that it fenced.
        let fence_and_recovery = report.fence.as_ref().zip(ancestry.recovery);
        if fence_and_recovery.is_some_and(|(fence, attempt)| fence.expects_build_of(attempt)) {
            continue;
        }
        let mut copies = report.left_behind(history.cluster);
        if let Some(outsider) = copies.find(|source| source.data.is_unidentified_outsider(ancestry)) {
            return Err(PlanError::DifferentClusters(vec![
                history.representative().clone(),
                outsider,
            ]));
        }
    }
    Ok(())
}

impl History {
    /// Returns how the cluster was created. A member that has just joined may not have stored that yet.
    pub(super) fn ancestry(&self) -> &Ancestry {
        self.sources
            .iter()
            .map(|source| &source.data.ancestry)
            .max_by_key(|ancestry| ancestry.is_recorded())
            .expect("a history has a source")
    }

    pub(super) fn contains(&self, id: &SourceId) -> bool {
        self.sources.iter().any(|source| source.id == *id)
    }

    /// True if a member with this history is in contact with a leader.
    pub(super) fn is_serving(&self, survey: &Survey) -> bool {
        self.members()
            .any(|name| survey.reports[name].serves(self.cluster))
    }

    /// Returns the names of the members whose current data belongs to this history.
    pub(super) fn members(&self) -> impl Iterator<Item = &String> {
        self.sources.iter().filter_map(|source| {
            let SourceId::Member(name, Slot::Current) = &source.id else {
                return None;
            };
            Some(name)
        })
    }

    /// Returns the restorable sources that lose the fewest acknowledged writes. They all end at the same entry.
    ///
    /// An entry that any source knows to be committed may have been acknowledged, so those entries come first. Among
    /// the logs that have them, Raft's election rule decides (paper §5.4.1). That rule alone is not enough without a
    /// quorum: an abandoned entry of a later term would win over committed ones.
    pub(super) fn newest(&self) -> Vec<&Source> {
        let rank = |source: &Source| {
            let log = source.data.log.as_ref()?;
            let committed = self.logs().map(|other| log.committed_according_to(other)).max();
            Some((committed, log.last))
        };
        let restorable = self.sources.iter().filter(|source| source.data.is_restorable());
        let best = restorable.clone().map(rank).max();
        restorable.filter(|source| Some(rank(source)) == best).collect()
    }

    /// Returns the source by which an operator can select this history.
    pub(super) fn representative(&self) -> &Source {
        let preference = |source: &&Source| {
            let is_current = matches!(source.id, SourceId::Member(_, Slot::Current));
            (is_current, source.data.is_restorable(), source.data.last())
        };
        self.sources
            .iter()
            .max_by_key(preference)
            .expect("a history has a source")
    }

    pub(super) fn is_related_to(&self, other: &Self) -> bool {
        self.sources.iter().any(|own| {
            let is_related = |source: &Source| {
                own.data
                    .ancestry
                    .is_related(self.cluster, other.cluster, &source.data.ancestry)
            };
            other.sources.iter().any(is_related)
        })
    }

    /// True if a member runs this history, and stops the members of `other` when it meets them.
    pub(super) fn replaces(&self, other: &Self, survey: &Survey) -> bool {
        let memberships = other
            .sources
            .iter()
            .filter_map(|source| source.data.membership.as_ref());
        let ancestry = self.ancestry();
        let is_covered = memberships
            .into_iter()
            .any(|(_, members)| ancestry.covers(members));
        let may_run = self.members().next().is_some() || survey.peers.len() > survey.reports.len();
        may_run && is_covered && ancestry.replaces(other.cluster)
    }

    /// True if the cluster was restored, but has not appended any entry since.
    pub(super) fn is_unused(&self) -> bool {
        self.sources
            .iter()
            .all(|source| source.data.last() == Some(source.data.ancestry.first_entry))
    }

    pub(super) fn known_revision(&self) -> u64 {
        self.sources
            .iter()
            .map(|source| source.data.known_revision())
            .max()
            .unwrap_or(0)
    }

    /// Returns the highest revision outside of `kept` that the clients of this side's members may have seen, or `None`
    /// if there is none.
    pub(super) fn revision_seen_by_clients(&self, all: &[Self], kept: &Self) -> Option<u64> {
        self.members().next()?;
        if !self.is_unused() {
            return Some(self.possible_revision());
        }

        // The clients of a side that was just rebuilt have seen only the clusters that it replaces.
        let ancestry = self.ancestry();
        let replaced = Vec::from_iter(all.iter().filter(|other| ancestry.replaces(other.cluster)));
        if replaced.is_empty() {
            // Their data is gone, but the recovery has started this side above their revisions.
            return self.is_recovery().then_some(ancestry.first_revision);
        }
        let used = replaced
            .into_iter()
            .filter(|other| *other != kept && !other.is_unused());
        used.map(Self::possible_revision).max()
    }

    /// Returns the highest revision that this history may have reached. A copy on which no node has run reports none,
    /// so each of its entries counts as one revision.
    fn possible_revision(&self) -> u64 {
        let copies = self.sources.iter().map(|source| &source.data);
        let revisions = copies.map(|data| {
            let last = data.last().map_or(0, |last| last.index.0);
            let entries = last.saturating_sub(data.ancestry.first_entry.index.0);
            data.revision
                .unwrap_or(data.ancestry.first_revision.saturating_add(entries))
        });
        revisions.max().unwrap_or(0)
    }

    fn logs(&self) -> impl Iterator<Item = &LogSummary> {
        self.sources.iter().filter_map(|source| source.data.log.as_ref())
    }

    fn is_obsoleted_by(&self, other: &Self, survey: &Survey) -> bool {
        // A cluster with a leader can accept a write at any time. And a history without usable data, such as a
        // witness's log, replaces none that has some.
        if self.is_serving(survey) || (other.newest().is_empty() && !self.newest().is_empty()) {
            return false;
        }
        let is_in_use = survey
            .reports
            .values()
            .flat_map(|report| report.left_behind(other.cluster))
            .any(|source| self.contains(&source.id));
        // No member uses this history, so leaving the running cluster alone discards nothing.
        if !is_in_use && other.is_serving(survey) {
            return true;
        }
        // Members set data aside when they move to another history, and keep it until an operator deletes it.
        // But a member of a replaced cluster may just have returned, and must not displace the successor's last copy.
        let is_successor = !self.is_unused()
            && self
                .sources
                .iter()
                .any(|source| source.data.ancestry.ancestors.contains_key(&other.cluster));
        let was_given_up = self.is_set_aside() && !is_in_use;
        if was_given_up && other.members().next().is_some() && !is_successor {
            return true;
        }
        // A backup was restored next to the original cluster, which has everything that the backup has.
        let is_stray_restore = self.is_unused() && !self.is_recovery() && self.is_related_to(other);
        if is_stray_restore && other.is_serving(survey) && !self.was_restored_from_beyond(other) {
            return true;
        }
        // A restore that no member has may be a copy, or may have been rolled back.
        let is_external = other
            .sources
            .iter()
            .all(|source| !matches!(source.id, SourceId::Member(..)));
        if is_external && !other.is_recovery() && self.members().next().is_some() {
            return false;
        }
        other.accounts_for(self)
    }

    fn is_recovery(&self) -> bool {
        self.sources
            .iter()
            .any(|source| source.data.ancestry.recovery.is_some())
    }

    /// True if this history replaced `earlier`, and `earlier` has no entry that was unknown at the time.
    fn accounts_for(&self, earlier: &Self) -> bool {
        earlier.logs().all(|log| {
            self.sources
                .iter()
                .any(|source| source.data.ancestry.accounts_for(log.cluster, log.last))
        })
    }

    /// True if the cluster was restored from a later entry than `other` has. That is then not the original, but has its
    /// ID because empty members have bootstrapped it with the same settings.
    fn was_restored_from_beyond(&self, other: &Self) -> bool {
        let origin = self.ancestry().ancestors.get(&other.cluster);
        origin.is_some_and(|origin| other.logs().all(|log| log.last.index < origin.index))
    }

    fn is_set_aside(&self) -> bool {
        self.sources
            .iter()
            .all(|source| matches!(source.id, SourceId::Member(_, Slot::SetAside(_))))
    }
}

/// Returns what a cluster that continues with `chosen` would lack of `source`.
pub(super) fn loss(chosen: &Source, source: &Source) -> Option<Loss> {
    let id = source.id.clone();
    if id == chosen.id || source.data.is_empty() {
        return None;
    }
    let (Some(kept), Some(log)) = (&chosen.data.log, &source.data.log) else {
        return Some(Loss::Unknown(id));
    };
    if !is_same_history(&chosen.data, &source.data) {
        let is_accounted_for = chosen.data.ancestry.accounts_for(log.cluster, log.last);
        return (!is_accounted_for).then_some(Loss::OtherHistory(id));
    }

    if kept.conflicts_at(log, kept.last.index.min(log.last.index)) {
        return Some(Loss::Conflicting(id));
    }
    let extra_entries = log.last.index.0.saturating_sub(kept.last.index.0);
    if extra_entries > 0 {
        return Some(Loss::Newer(id, extra_entries));
    }
    // The corruption may have destroyed the end of the log.
    (source.data.condition == Condition::Corrupt).then_some(Loss::Unknown(id))
}
