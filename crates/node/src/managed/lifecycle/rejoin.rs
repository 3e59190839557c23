//! Moves a managed process to the cluster that a disaster recovery has chosen.
//!
//! The recovery's `Participant` stores that decision, and *fences* the process until it is made: no node may run. The
//! caller repeats the decision here before each start, because the lifecycle persists nothing. A process that
//! was down during the recovery learns of it from its peers.
//!
//! # Invariants
//!
//! - A rejoining process runs a node only in the chosen cluster, and never with the retired member ID.
//! - It never bootstraps a cluster or restores a backup.
//! - Its data stays in place until the chosen cluster has committed its new ID.
//! - Without an operator, it leaves only data that the recovery has *accounted for*: the new cluster contains all its
//!   entries, or an operator agreed to lose them. It returns to that data if the successor is lost, and the data's own
//!   cluster has a leader.

use quorate_raft::NodeId;

use super::{Lifecycle, State};
use crate::codec::frame::ClusterId;
use crate::managed::{Answers, PriorData, Wanted, inspect};
use crate::source::{Data, Slot, latest_copies};
use crate::storage::ancestry::Ancestry;

/// The cluster that a process must join, and the member ID that it has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) cluster: ClusterId,
    retired: Option<NodeId>,
    chosen_by: Chooser,
}

/// Who has decided that the process joins another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chooser {
    Operator,
    /// The process has found the successor among its peers.
    Process,
}

impl Lifecycle {
    /// Makes the process join `cluster` with an ID other than `retired`. This lasts until a node has started, or until
    /// [`Self::reset`]. Repeating the call has no effect, and neither has a call while the new node runs.
    pub fn rejoin(&mut self, cluster: ClusterId, retired: Option<NodeId>) {
        self.set_destination(Destination {
            cluster,
            retired,
            chosen_by: Chooser::Operator,
        });
    }

    fn set_destination(&mut self, destination: Destination) {
        let destination = Some(destination);
        // A step that is in progress was decided without this restriction.
        if self.destination != destination && !matches!(self.state, State::Running(_)) {
            self.state = State::Stopped;
        }
        self.destination = destination;
    }

    /// Forgets all decisions about the data, including [`Self::rejoin`]. Call this after a fence, which may have ended
    /// with other data in the directory. No node may be running, and [`Self::start`] must follow.
    pub fn reset(&mut self) {
        self.unusable = None;
        self.destination = None;
        self.state = State::Stopped;
    }

    /// Begins to rejoin if a peer's cluster has replaced that of the local data, and accounts for that data.
    pub(super) fn follow_successor(&mut self, answers: &Answers) -> bool {
        // Without a leader, the peer may be a leftover of a recovery that an operator has since discarded.
        let peers = answers.0.values().filter_map(|answer| answer.provenance.as_ref());
        let recovered =
            Vec::from_iter(peers.filter(|peer| peer.is_active && peer.ancestry.recovery.is_some()));
        if recovered.is_empty() || self.destination.is_some() || self.directory.is_being_restored() {
            return false;
        }
        let PriorData::Cluster(cluster) = self.directory.prior_data() else {
            return false;
        };
        let Some(successor) = recovered.iter().find(|peer| peer.ancestry.replaces(cluster)) else {
            return false;
        };

        let is_accounted_for = self.is_accounted_for_by(&successor.ancestry);
        if is_accounted_for {
            self.set_destination(Destination {
                cluster: successor.cluster,
                retired: None,
                chosen_by: Chooser::Process,
            });
        }
        is_accounted_for
    }

    /// True if no member runs the successor that this process has found, and the cluster of its own data has a leader.
    /// That leader would never add a process that asks for the successor, and a recovery would find nothing to do.
    pub(super) fn has_lost_successor(&self, wanted: &Wanted, answers: &Answers) -> bool {
        let Some(destination) = self.destination.filter(|it| it.chosen_by == Chooser::Process) else {
            return false;
        };
        let others = wanted.others(&self.name);
        let has_reached_all = others.iter().all(|address| answers.0.contains_key(address));
        let is_gone = answers.members().all(|peer| peer.cluster != destination.cluster);
        let own = self.directory.prior_data();
        let mut serving = answers.members().filter(|peer| peer.has_leader);
        has_reached_all && is_gone && serving.any(|peer| own == PriorData::Cluster(peer.cluster))
    }

    fn is_accounted_for_by(&mut self, ancestry: &Ancestry) -> bool {
        if !self.read_local_data().is_accounted_for_by(ancestry) {
            return false;
        }
        // If the member was being replaced, the data of its previous ID may have more entries.
        let Ok(mut copies) = inspect::set_aside(self.directory.disk()) else {
            return false;
        };
        copies.insert(Slot::Current, self.read_local_data().clone());
        let missed = latest_copies(&copies).find(|(_, data)| !data.is_accounted_for_by(ancestry));
        if let Some((_, data)) = missed {
            // Later rounds then return above, without reading the logs again.
            self.local_data = Some(data.clone());
        }
        missed.is_none()
    }

    /// Returns the peers' cluster if the local data has lost its cluster ID, and its ancestry shows that a recovery
    /// separates it from that cluster. The leader would admit this process, whose data may have other writes.
    pub(super) fn cluster_with_other_ancestry(&self, answers: &Answers) -> Option<ClusterId> {
        if self.destination.is_some() || self.joining()?.found != PriorData::Unknown {
            return None;
        }
        let peers = answers.0.values().filter_map(|answer| answer.provenance.as_ref());
        let running = peers.filter(|peer| answers.members().any(|member| member.cluster == peer.cluster));
        // A member that has just joined may not have stored its cluster's ancestry yet.
        let peer = running.max_by_key(|peer| (peer.is_active, peer.ancestry.is_recorded()))?;
        let data = self.local_data.as_ref()?;
        data.is_unidentified_outsider(&peer.ancestry)
            .then_some(peer.cluster)
    }

    /// Describes the newest local data. This reads the log, so the result is kept until the next start. Unreadable data
    /// has no known position, and so is never accounted for.
    pub(super) fn read_local_data(&mut self) -> &Data {
        self.local_data.get_or_insert_with(|| {
            let newest = self.directory.newest_data();
            newest
                .and_then(|disk| inspect::copy(&disk).ok().flatten())
                .unwrap_or_default()
        })
    }

    /// True if the process is rejoining, and the current data is not that of its new ID.
    pub(super) fn has_retired_data(&self) -> bool {
        let Some(destination) = self.destination else {
            return false;
        };
        let has_new_id = self.directory.owner().is_some_and(|owner| {
            owner.cluster == destination.cluster && Some(owner.node) != destination.retired
        });
        self.directory.has_data() && !has_new_id
    }
}
