//! Detects committed entries that only one full member has on disk.
//!
//! The leader stops waiting for a full member after an election timeout, and then commits with a witness instead.
//! The other health checks tolerate longer delays, so this one has no timeout.

use quorate_raft::{Index, MemberKind, NodeId, RoleKind, Status};

use super::finding::{Cause, Effect, Finding};

/// What a leader knows about the copies of its committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redundancy {
    /// No witness takes the place of a second copy. Followers always report this, because only the leader can tell.
    Intact,
    /// A reachable full member has not yet told a new leader which entries it has.
    Unknown,
    SingleCopy,
}

impl Redundancy {
    pub(super) fn of(status: &Status) -> Self {
        let members = &status.configuration;
        let is_full = |node: NodeId| members.is_member(node) && members.kind(node) == MemberKind::Full;
        let has_witness = members
            .voters()
            .union(members.outgoing())
            .any(|node| !is_full(*node));
        if status.role != RoleKind::Leader || !has_witness {
            return Self::Intact;
        }
        let full_peers = || status.progress.iter().filter(|(node, _)| is_full(**node));
        let copies = full_peers()
            .map(|(_, peer)| peer.match_index)
            .chain([status.durable_index])
            .filter(|stored| *stored >= status.commit_index)
            .count();
        if copies >= 2 {
            Self::Intact
        } else if full_peers().any(|(_, peer)| peer.active && peer.match_index == Index::ZERO) {
            Self::Unknown
        } else {
            Self::SingleCopy
        }
    }

    pub(super) fn finding(self, leader: NodeId) -> Option<Finding> {
        let detail = "has committed entries that only one full member has on disk";
        (self == Self::SingleCopy).then(|| Finding::new(leader, Cause::SingleCopy, Effect::Warning, detail))
    }
}
