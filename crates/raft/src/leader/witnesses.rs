//! Decides which entries a leader may send to witnesses.
//!
//! A witness's acknowledgment counts toward the quorum, but the witness does not store the command. An entry that one
//! full voter and a witness commit is therefore lost with that voter's disk.
//!
//! - A witness is sent an entry only when every full voter that keeps up has it on disk. This includes the leader,
//!   which otherwise commits without waiting for its own sync.
//! - If no full voter keeps up, one of them must still have the entry on disk. Otherwise a crash could lose every copy
//!   of the command, and the witness would forever deny its vote to the full voters' shorter logs.

use crate::core::Core;
use crate::leader::{Leader, kind_of};
use crate::members::membership::MemberKind;
use crate::types::{Index, NodeId};

/// One member's copy of the log.
struct LogCopy {
    node: NodeId,
    durable_index: Index,
    /// False if the member is unreachable, or a write has been pending for an election timeout.
    keeps_up: bool,
}

impl Leader {
    /// The last index that witnesses are sent; `None` if there are no witnesses.
    pub(super) fn witness_limit(&self, core: &Core) -> Option<Index> {
        // Every witness has a description, but one that was removed may still be sent the log.
        if core.configuration().described().is_empty() && self.removed_members.is_empty() {
            return None;
        }
        let keeping_up = self.full_voters(core).filter(|copy| copy.keeps_up);
        let on_all_disks = keeping_up.map(|copy| copy.durable_index).min();
        let on_any_disk = || self.full_voters(core).map(|copy| copy.durable_index).max();
        Some(on_all_disks.or_else(on_any_disk).unwrap_or(Index::ZERO))
    }

    /// True if `peer` is a witness whose acknowledgment could commit the entry at `index` with too few copies.
    pub(super) fn is_withheld_from(&self, core: &Core, peer: NodeId, index: Index) -> bool {
        kind_of(core, &self.removed_members, peer) == MemberKind::Witness
            && index > core.log.commit_index()
            && self.witness_limit(core).is_some_and(|limit| index > limit)
    }

    fn full_voters(&self, core: &Core) -> impl Iterator<Item = LogCopy> {
        let own = LogCopy {
            node: core.id(),
            durable_index: core.log.durable_index(),
            keeps_up: !core.disk_is_stalled(),
        };
        let followers = self.progress.iter().map(|(node, progress)| LogCopy {
            node: *node,
            durable_index: progress.match_index(),
            keeps_up: progress.keeps_up(core.config.election_ticks),
        });
        let members = core.configuration();
        followers
            .chain([own])
            .filter(|copy| members.is_voter(copy.node) && members.kind(copy.node) == MemberKind::Full)
    }
}
