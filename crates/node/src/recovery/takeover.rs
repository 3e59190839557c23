//! A recovery's decision to take over the members' backup location. `quorate_archive::Takeover` carries it out.
//!
//! # Invariants
//!
//! - Only the location in the members' own settings is taken over, so restoring another cluster's backup makes a copy.
//! - An owner is overruled only if the members have its data. Otherwise the members could be a copy that was given the
//!   wrong location.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::Index;

use super::{Action, Intent, Plan, SourceId, Survey};
use crate::codec::frame::ClusterId;
use crate::storage::archived::url_checksum;

/// The backup location in the members' own settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnBackup {
    /// Identifies the location. See [`url_checksum`].
    pub url_checksum: u32,
    /// True if the survey has the location's contents.
    pub is_examined: bool,
}

/// The cluster to which a takeover gives the location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// The cluster with this ID.
    Cluster(ClusterId),
    /// The cluster that the [attempt](crate::storage::ancestry::Attempt) with this nonce builds.
    Recovery(u64),
}

/// Which owners a takeover may replace, and whether they can object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakeoverTerms {
    /// The clusters whose data the members have.
    pub held: BTreeSet<ClusterId>,
    /// True if any owner may be replaced, because the decision was made with knowledge of the location's contents.
    pub covers_any_owner: bool,
    /// True if the clusters in `held` cannot object.
    pub overrules_held: bool,
    /// The running cluster that gets the location. Its own lineages stay open.
    pub continuing: Option<ClusterId>,
    /// The last entry of each cluster that the plan knows of. A later upload counts as an objection.
    pub planned_ends: BTreeMap<ClusterId, Index>,
    /// True for an automatic restore.
    pub is_unattended: bool,
}

/// A takeover that a coordinator asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverOrder {
    /// The terms.
    pub terms: TakeoverTerms,
    /// The cluster that gets the location.
    pub successor: Successor,
    /// The highest revision in any source.
    pub revision: u64,
}

/// The reason why a takeover has not happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeoverFailure {
    /// This cluster has objected.
    Objection(ClusterId),
    /// The location belongs to a cluster that the terms do not cover.
    OtherOwner,
    /// The location has no backup, or its volume is not mounted.
    Empty,
    /// The location cannot be read or written, for this reason.
    Unavailable(String),
}

/// How far a cluster is from having its first backup at a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstBackup {
    /// This many bytes of a full backup have been uploaded.
    Uploading(u64),
    /// The cluster can be restored.
    Restorable,
}

impl TakeoverTerms {
    /// The terms of an automatic restore, which the operator has allowed in advance for any owner that does not object.
    #[must_use]
    pub fn unattended() -> Self {
        Self {
            covers_any_owner: true,
            is_unattended: true,
            ..Self::default()
        }
    }

    /// True if the takeover may replace `owner`.
    #[must_use]
    pub fn covers(&self, owner: ClusterId) -> bool {
        self.continuing != Some(owner) && (self.covers_any_owner || self.held.contains(&owner))
    }

    /// True if `owner` cannot object.
    #[must_use]
    pub fn overrules(&self, owner: ClusterId) -> bool {
        self.overrules_held && self.held.contains(&owner)
    }
}

impl Plan {
    /// Returns the terms on which this plan, which was made from `survey`, takes over the members' backup location.
    #[must_use]
    pub fn takeover(&self, survey: &Survey) -> Option<TakeoverTerms> {
        let own = survey.own_backup?;
        let continuing = match self.action {
            Action::Rebuild(_) => None,
            // A copy that has its original's location by mistake must not get it from a routine repair.
            Action::Continue(cluster) if matches!(self.intent, Intent::Keep(_)) => {
                survey.other_backup_owner(cluster)?;
                Some(cluster)
            }
            Action::Continue(_) | Action::Switchover(..) => return None,
        };

        let missing = Vec::from_iter(
            survey
                .peers
                .keys()
                .filter(|name| !survey.reports.contains_key(*name)),
        );
        let copies = survey.reports.values().filter_map(|report| report.latest());
        let mut terms = TakeoverTerms {
            held: copies.filter_map(|data| data.cluster()).collect(),
            covers_any_owner: own.is_examined,
            overrules_held: !missing.is_empty()
                && missing.iter().all(|name| survey.abandoned.contains(*name)),
            continuing,
            ..TakeoverTerms::default()
        };
        if self.rebuild().is_some() && self.intent.seeks_newest() && own.is_examined {
            terms.planned_ends = survey.last_entries();
        }
        Some(terms)
    }
}

impl Survey {
    /// Records the backup location in the members' settings. Call this after the lineages have been added.
    pub fn set_own_backup(&mut self, url: &str) {
        let is_examined = self.own_lineages().next().is_some();
        self.own_backup = Some(OwnBackup {
            url_checksum: url_checksum(url),
            is_examined,
        });
    }

    /// Returns a cluster other than `cluster` that writes to the members' backup location, or has written it last.
    #[must_use]
    pub fn other_backup_owner(&self, cluster: ClusterId) -> Option<ClusterId> {
        self.own_backup.filter(|own| own.is_examined)?;
        let mut owners = self.own_lineages().filter_map(|source| {
            let upload = source.data.upload.as_ref()?;
            Some((upload.cluster, source.data.is_replaced))
        });
        let (newest, _) = owners.clone().next()?;
        if newest != cluster {
            return Some(newest);
        }
        owners.find_map(|(owner, is_replaced)| (owner != cluster && !is_replaced).then_some(owner))
    }

    /// Returns the lineages in the members' own backup location, newest first.
    pub(super) fn own_lineages(&self) -> impl Iterator<Item = &super::Source> + Clone {
        // The numbered lineages are from another location if the own one is described as a whole.
        let is_whole = |source: &super::Source| source.id == SourceId::Backup(None);
        let has_numbered = !self.reads_other_backup;
        self.external.iter().filter(move |source| {
            is_whole(source) || (has_numbered && matches!(source.id, SourceId::Backup(Some(_))))
        })
    }

    /// True if any source shows that a recovery has replaced `cluster`, whose members then never run it again.
    #[must_use]
    pub fn is_replaced(&self, cluster: ClusterId) -> bool {
        let on_members = self.reports.values().filter_map(|report| report.current());
        let mut copies = on_members.chain(self.own_lineages().map(|source| &source.data));
        copies.any(|data| data.is_replaced && data.cluster() == Some(cluster))
    }

    /// Returns the highest index of each cluster in any source.
    fn last_entries(&self) -> BTreeMap<ClusterId, Index> {
        let mut ends = BTreeMap::<ClusterId, Index>::new();
        for source in self.sources() {
            let logged = source.data.log.map(|log| (log.cluster, log.last.index));
            let uploaded = source.data.upload.map(|upload| (upload.cluster, upload.last));
            for (cluster, last) in logged.into_iter().chain(uploaded) {
                let end = ends.entry(cluster).or_default();
                *end = last.max(*end);
            }
        }
        ends
    }
}
