//! The evidence from which a recovery is planned.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::MemberKind;

use super::{Fence, Liveness, OwnBackup};
use crate::codec::frame::ClusterId;
use crate::managed::{HeldData, Site};
use crate::source::{Condition, Data, Slot, Source, SourceId, latest_copies};
use crate::succession::Provenance;

/// Everything that could be learned about a cluster's members and backups at one time.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Survey {
    /// The name of the member on whose machine the recovery runs.
    pub local: String,
    /// The members that the cluster should have, by name.
    pub peers: BTreeMap<String, Peer>,
    /// The reports of those that were reached.
    pub reports: BTreeMap<String, MemberReport>,
    /// The sources that no member holds, such as the continuous backup.
    pub external: Vec<Source>,
    /// The backup location in the local member's settings, if it has one.
    pub own_backup: Option<OwnBackup>,
    /// True if the numbered lineages in `external` are from another location than that.
    pub reads_other_backup: bool,
    /// Those of [`Self::unlisted_addresses`] at which a node of the expected cluster is running.
    pub running_elsewhere: BTreeSet<String>,
    /// True if the continuous backup had been read before any of the reports was requested.
    pub was_backup_read_first: bool,
    /// The members and sources that could not be examined.
    pub unreachable: Vec<Unreachable>,
    /// What is known about the process of each member in `unreachable`. The default is [`Liveness::Absent`].
    pub liveness: BTreeMap<String, Liveness>,
    /// The unreachable members that the operator has decided to continue without, even if they may be running a cluster.
    pub abandoned: BTreeSet<String>,
    /// The lineage of the continuous backup that the operator has selected for a point-in-time recovery.
    pub requested_lineage: Option<u64>,
    /// The arguments with which the operator has selected a source or target. Fenced members record them, and report
    /// them to any peer, so they must contain no secrets. If empty, the members record the intent.
    pub request: Vec<String>,
}

/// A member that the cluster should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer address, as `host:port`.
    pub address: String,
    /// Whether the member stores data.
    pub kind: MemberKind,
    /// The site that the members file assigns it to.
    pub site: Site,
}

/// A member or source that could not be examined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The member or source.
    pub id: SourceId,
    /// The error, for display.
    pub reason: String,
}

/// A member's description of its process and its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberReport {
    /// The member's name.
    pub name: String,
    /// True if the member has a members file, and so rejoins automatically after losing its data.
    pub is_managed: bool,
    /// The members that it expects the cluster to have, including itself.
    pub peers: BTreeMap<String, Peer>,
    /// What the process is doing.
    pub activity: Activity,
    /// Its part in an unfinished recovery.
    pub fence: Option<Fence>,
    /// The reason why its build for the fence's attempt has failed.
    pub failure: Option<String>,
    /// The current data, and any data that it has set aside.
    pub data: BTreeMap<Slot, Data>,
    /// The free space on its disk, if known.
    pub free_bytes: Option<u64>,
    /// The message that explains why the process runs no node, if it has one.
    pub waiting: Option<String>,
    /// The release of the process. Empty if the member is stopped.
    pub version: String,
    /// A lineage of the continuous backup in which a leader has found other committed entries than its own.
    pub diverged_lineage: Option<u64>,
}

/// What a member's process is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Activity {
    /// No process is running. The report was read from the data directory.
    #[default]
    Stopped,
    /// The process runs no node, so its data does not change.
    Waiting,
    /// The process is starting or stopping a node, or reading or rebuilding its data. Its report may omit data.
    Busy,
    /// It runs a node that has no contact with a leader.
    Leaderless,
    /// It runs a node that is the leader, or is in contact with one.
    Serving,
}

impl Survey {
    /// Returns all sources, including those that cannot be used.
    #[must_use]
    pub fn sources(&self) -> Vec<Source> {
        let on_members = self.reports.iter().flat_map(|(name, report)| {
            report.data.iter().map(|(slot, data)| Source {
                id: SourceId::Member(name.clone(), *slot),
                data: data.clone(),
            })
        });
        on_members.chain(self.external.iter().cloned()).collect()
    }

    pub(super) fn site_of(&self, name: &str) -> Site {
        self.peers.get(name).map(|peer| peer.site).unwrap_or_default()
    }

    /// True if a recovery has built its cluster, but a member that it fenced has not joined that cluster yet.
    #[must_use]
    pub fn has_unfinished_rebuild(&self) -> bool {
        let reports = || self.reports.values();
        let mut completed = reports().filter_map(|report| report.current()?.ancestry.recovery);
        completed.any(|attempt| {
            reports()
                .filter_map(|report| report.fence.as_ref())
                .any(|fence| fence.expects_build_of(attempt))
        })
    }

    /// True if the member is unreachable, and the operator has not abandoned it.
    pub(super) fn is_missing(&self, name: &str) -> bool {
        !self.reports.contains_key(name) && !self.abandoned.contains(name)
    }

    /// Returns the addresses outside `peers` at which the members' data or their backup has a voter, each with its
    /// clusters. The operator may have just edited the member list, so that list alone does not show where the cluster
    /// runs. The caller asks these addresses, and passes the reports to [`Self::on_unlisted_report`].
    #[must_use]
    pub fn unlisted_addresses(&self) -> BTreeMap<String, BTreeSet<ClusterId>> {
        let mut addresses = BTreeMap::<String, BTreeSet<ClusterId>>::new();
        let on_members = self.reports.values().filter_map(MemberReport::current);
        for data in on_members.chain(self.own_lineages().map(|source| &source.data)) {
            let cluster = data
                .upload
                .as_ref()
                .map(|upload| upload.cluster)
                .or(data.cluster());
            // A leader that the survey has reached is already changing the membership.
            if let Some(cluster) = cluster.filter(|cluster| !data.is_replaced && !self.is_serving(*cluster)) {
                for address in data.voter_addresses() {
                    addresses.entry(address).or_default().insert(cluster);
                }
            }
        }
        addresses.retain(|address, _| self.peers.values().all(|peer| peer.address != *address));
        addresses
    }

    /// Records the report from one of the [`Self::unlisted_addresses`].
    pub fn on_unlisted_report(&mut self, address: &str, report: &MemberReport) {
        let runs_node = matches!(report.activity, Activity::Serving | Activity::Leaderless);
        let expected = self.unlisted_addresses().remove(address).unwrap_or_default();
        if runs_node
            && report
                .cluster()
                .is_some_and(|cluster| expected.contains(&cluster))
        {
            self.running_elsewhere.insert(address.to_owned());
        }
    }

    /// True if any member of `cluster` is in contact with a leader.
    #[must_use]
    pub fn is_serving(&self, cluster: ClusterId) -> bool {
        self.reports.values().any(|report| report.serves(cluster))
    }
}

impl MemberReport {
    /// Returns the data that is not set aside.
    #[must_use]
    pub fn current(&self) -> Option<&Data> {
        self.data.get(&Slot::Current)
    }

    /// Returns the cluster that the current data belongs to.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.current()?.cluster()
    }

    /// Summarizes the report of a managed process that has declined a status request.
    #[doc(hidden)]
    #[must_use]
    pub fn held_data(&self) -> Option<HeldData> {
        // If a node has just started, it answers the next status request.
        if self.activity != Activity::Waiting {
            return Some(HeldData::Busy);
        }
        Provenance::of_idle(self.latest()?).map(HeldData::Idle)
    }

    /// Returns the current data, or else the data that was set aside last.
    pub(super) fn latest(&self) -> Option<&Data> {
        self.current().or(self.data.values().next_back())
    }

    /// Returns the copies that the member would leave behind by moving to `cluster`.
    pub(super) fn left_behind(&self, cluster: ClusterId) -> impl Iterator<Item = Source> {
        let has_moved = self.latest().and_then(Data::cluster) == Some(cluster);
        latest_copies(&self.data)
            .filter(move |(slot, _)| **slot == Slot::Current || !has_moved)
            .map(|(slot, data)| Source {
                id: SourceId::Member(self.name.clone(), *slot),
                data: data.clone(),
            })
    }

    pub(super) fn serves(&self, cluster: ClusterId) -> bool {
        // A node with disputed data can hear from a leader, but that leader serves the other history.
        let is_disputed = self.current().is_some_and(|data| data.is_disputed);
        self.activity == Activity::Serving && self.cluster() == Some(cluster) && !is_disputed
    }

    /// Returns the current data, if a node of `cluster` can run on it.
    pub(super) fn usable_in(&self, cluster: ClusterId) -> Option<&Data> {
        self.current()
            .filter(|data| data.cluster() == Some(cluster) && data.condition == Condition::Intact)
    }
}
