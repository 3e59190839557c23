//! Moves a managed process to the cluster that a disaster recovery has chosen.
//!
//! The recovery's `Participant` stores that decision, and *fences* the process until it is made: no node may run. The
//! caller repeats the decision here before each start, because the lifecycle persists nothing.
//!
//! # Invariants
//!
//! - A rejoining process runs a node only in the chosen cluster, and never with the retired member ID.
//! - It never bootstraps a cluster or restores a backup.
//! - Its data stays in place until the chosen cluster has committed its new ID.

use quorate_raft::NodeId;

use super::{Lifecycle, State};
use crate::codec::frame::ClusterId;
use crate::managed::recovery::RecoveryWatch;

/// The cluster that a process must join, and the member ID that it has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) cluster: ClusterId,
    retired: Option<NodeId>,
}

impl Lifecycle {
    /// Makes the process join `cluster` with an ID other than `retired`. This lasts until a node has started, or until
    /// [`Self::reset`]. Repeating the call has no effect, and neither has a call while the new node runs.
    pub fn rejoin(&mut self, cluster: ClusterId, retired: Option<NodeId>) {
        let destination = Some(Destination { cluster, retired });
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
        self.recovery = RecoveryWatch::default();
        self.state = State::Stopped;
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
