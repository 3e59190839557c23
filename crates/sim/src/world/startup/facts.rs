//! Checks the decision of an unmanaged member against what it could have learned (G22).
//!
//! The facts come from the simulator's own records, and not from the answers that the member has received.

use super::backup_link::BackupSummary;
use quorate_node::startup::Conflict;
use quorate_node::storage::identity;
use quorate_raft::{Index, NodeId};

use super::backup_link::can_reach_backup;
use crate::invariant::{Invariant, Violation};
use crate::liveness::ServiceRule;
use crate::world::amnesia::Amnesia;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;

/// What was true of a starting member's directory, and of the peers and the backup that it could reach.
pub(in crate::world) struct Facts {
    node: NodeId,
    is_empty: bool,
    can_read_backup: bool,
    /// True if the backup was reachable and had data at the launch.
    has_backup: bool,
    /// The end of that backup, if this directory belongs to the cluster that wrote it.
    backed_up: Option<Index>,
    /// A reachable peer that has been in contact with the member.
    remembered_by: Option<NodeId>,
    has_peer_with_entries: bool,
    has_peer_with_leader: bool,
}

impl Facts {
    /// `backup` is `None` if it is empty.
    pub(super) fn at_launch(
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        backup: Option<&BackupSummary>,
    ) -> Self {
        let can_read_backup = can_reach_backup(env, node);
        let backup = backup.filter(|_| can_read_backup);
        let owner = identity::owner(&cluster.server(node).disk);
        let is_own =
            |summary: &&BackupSummary| owner.is_some_and(|it| summary.directories.contains(&it.incarnation));
        Self {
            node,
            is_empty: owner.is_none(),
            can_read_backup,
            has_backup: backup.is_some(),
            backed_up: backup.filter(is_own).map(|summary| summary.last.index),
            remembered_by: None,
            has_peer_with_entries: false,
            has_peer_with_leader: false,
        }
    }

    /// Records the state of a peer at the moment of its answer.
    pub(super) fn note_peer(&mut self, cluster: &Cluster, amnesia: &Amnesia, peer: NodeId) {
        let view = cluster.server(peer).process.as_ref().expect("it answers").view();
        self.has_peer_with_leader |= view.leader.is_some();
        self.has_peer_with_entries |= view.leader.is_some() || view.last.index > Index::ZERO;
        self.note_unheard_peer(amnesia, peer);
    }

    /// Records a peer that would have answered.
    pub(super) fn note_unheard_peer(&mut self, amnesia: &Amnesia, peer: NodeId) {
        if amnesia.remembers(peer, self.node) {
            self.remembered_by = Some(peer);
        }
    }

    pub(in crate::world) fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Returns the index that G21 requires of the member's log. Data whose cluster has a leader is never held.
    pub(in crate::world) fn required_index(&self) -> Option<Index> {
        self.backed_up.filter(|_| !self.has_peer_with_leader)
    }

    /// Checks that the member was right to start.
    pub(in crate::world) fn check_start(&self) -> Result<(), Violation> {
        let node = self.node;
        if !self.is_empty {
            return Ok(());
        }
        if let Some(peer) = self.remembered_by {
            return RULE.require(false, || {
                format!("{node} started with an empty data directory, although the reachable peer {peer} remembers it")
            });
        }
        RULE.require(!self.has_backup || self.has_peer_with_entries, || {
            format!("{node} bootstrapped an empty cluster, although its reachable backup contains data")
        })
    }

    /// Checks that the member was refused only for evidence that exists.
    pub(in crate::world) fn check_refusal(
        &self,
        conflict: &Conflict,
        amnesia: &Amnesia,
        is_backed_up: bool,
    ) -> Result<(), Violation> {
        let node = self.node;
        let is_loss = matches!(conflict, Conflict::DataLost(_)) && amnesia.has_forgotten(node);
        let would_hide_backup = *conflict == Conflict::BackupExists && is_backed_up && self.can_read_backup;
        Invariant::Recovery.require(self.is_empty && (is_loss || would_hide_backup), || {
            format!("{node} refused to start without a reason: {conflict}")
        })
    }
}

const RULE: ServiceRule = ServiceRule::EmptyMembersAreRefused;
