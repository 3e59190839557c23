//! Decides when a running member deletes its *old data*: the directories that it moved to `set-aside` when it
//! rejoined the same cluster with a new member ID.
//!
//! Old data may hold the only intact copy of a record, so it is kept to repair the new data. The decision is made once
//! per *round*, in which the member can also request its peers' status. The evidence from disk comes from an
//! [`Examination`], which the caller advances on another thread so that a stalled read cannot block the rounds.
//!
//! The examination selects the directories. It omits the data of other clusters, and data with committed entries that a
//! leader lacked, so neither is ever deleted here. A *witness* is a voter that stores no data.
//!
//! # Invariants
//!
//! Apart from the partial copies that repeated attempts to rejoin leave behind (see [`superseded()`]), old data is
//! deleted in only two cases:
//!
//! 1. The member has verified its own copy: it is a voter or standby, and has caught up. If its state machine stores
//!    records in segment files, it has also read every record of its snapshot that is still needed.
//! 2. The member cannot get its own copy, because it is a witness or the disk cannot hold both, and two other voters
//!    report intact copies.
//!
//! Nothing is deleted while the examination is reading. No evidence is persisted: after a crash before or during a
//! deletion, the remaining directories are examined again. After the deletion, the durable copies above suffice.

mod examination;
mod superseded;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_raft::{Configuration, MemberKind, NodeId, Status};

pub use self::examination::Examination;
pub(super) use self::superseded::superseded;
use super::{Actions, Answers, Directory, Membership};
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding};
use crate::storage::Snapshots;

/// Deletes a running member's old data once that is safe.
pub(super) struct OldData {
    directory: Arc<Directory>,
    cluster: ClusterId,
    phase: Phase,
    /// True if the last step of the examination found old data, and it has not been deleted since.
    exists: bool,
    /// The number of consecutive steps that found too little disk space to finish the new copy.
    steps_without_space: u32,
    /// The directories to delete in the first round.
    superseded: Vec<PathBuf>,
}

enum Phase {
    /// No step of the examination is running, so the next round can act on its results.
    Ready(Box<Examination>),
    /// The caller has had the examination for this many rounds.
    Examining { rounds: u32 },
    /// No old data is left to delete.
    Finished,
}

impl OldData {
    /// `least_free` is the free disk space, in bytes, that the node needs to operate.
    pub(super) fn new(directory: Arc<Directory>, cluster: ClusterId, least_free: u64) -> Self {
        let examination = Examination::new(Arc::clone(&directory), cluster, least_free);
        Self {
            directory,
            cluster,
            phase: Phase::Ready(Box::new(examination)),
            exists: false,
            steps_without_space: 0,
            superseded: Vec::new(),
        }
    }

    /// Schedules the deletion of the directories that [`superseded()`] has selected.
    pub(super) fn with_superseded(self, superseded: Vec<PathBuf>) -> Self {
        Self { superseded, ..self }
    }

    /// True if case 2 may apply, which requires the peers' status. Waiting for case 1 could then take forever.
    /// Without old data this is false, or a witness would poll its peers for nothing.
    pub(super) fn needs_answers(&self, status: &Status) -> bool {
        self.exists && (self.steps_without_space > 0 || is_witness(status))
    }

    /// Deletes the old data if that is safe, and otherwise asks the caller for another step of the examination.
    pub(super) fn end_round(&mut self, status: &Status, answers: &Answers, actions: &mut Actions) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Finished) {
            Phase::Ready(examination) => self.act_on(*examination, status, answers, actions),
            Phase::Examining { rounds } => Phase::Examining {
                rounds: rounds.saturating_add(1),
            },
            Phase::Finished => Phase::Finished,
        };
        actions.findings.extend(self.warning(status));
    }

    /// Accepts the examination back after one step. The caller must drop one that began under an earlier node, because
    /// its result describes other data.
    pub(super) fn on_examined(&mut self, examination: Examination) {
        if examination.lacked_space() {
            self.steps_without_space = self.steps_without_space.saturating_add(1);
        } else {
            self.steps_without_space = 0;
        }
        self.exists = !examination.directories().is_empty();
        self.phase = Phase::Ready(Box::new(examination));
    }

    /// Performs the deletions that the examination and the answers allow. Returns the next phase.
    fn act_on(
        &mut self,
        mut examination: Examination,
        status: &Status,
        answers: &Answers,
        actions: &mut Actions,
    ) -> Phase {
        let superseded = std::mem::take(&mut self.superseded);
        // These need no examination, because their IDs are not voters. The check only avoids needless I/O.
        if !superseded.is_empty() {
            // After a failure, these directories are deleted with the rest of the old data.
            actions.deletion_error = self.directory.delete_set_aside(&superseded).err();
        }

        let may_rely_on_peers = self.may_rely_on_peers(&examination, status, answers);
        // Case 1: the last step verified the copy, and the node has detected no corruption since.
        let has_verified_copy = examination.confirm_verified_copy();
        if has_verified_copy || may_rely_on_peers {
            examination.close_old_segments();
            actions.deletion_error = self.directory.delete_set_aside(examination.directories()).err();
            // After a failure, the examination continues, and a later round retries the deletion.
            if actions.deletion_error.is_none() {
                actions.has_deleted = self.exists;
                self.exists = false;
                // Some directories are recognized only once the configuration is known. It may arrive with the
                // snapshot that this deletion has made space for, so stopping earlier would leave them behind.
                if examination.has_found_all() {
                    return Phase::Finished;
                }
            }
        }

        actions.examination = Some(examination);
        Phase::Examining { rounds: 1 }
    }

    /// Case 2: true if the old data may be deleted although this member has no verified copy.
    fn may_rely_on_peers(&self, examination: &Examination, status: &Status, answers: &Answers) -> bool {
        // Skips case 2 unless the last step called for it. The final check also makes a full member with space wait.
        if !self.needs_answers(status) {
            return false;
        }
        // This applies to a witness too, because its old data may be that of a full member.
        if self.count_intact_copies(status, answers) < REQUIRED_PEER_COPIES {
            return false;
        }
        // The last step is a round old, so `lacks_space` queries the disk again. If space has been added since, wait
        // for the stronger evidence of case 1. A witness never reaches case 1.
        is_witness(status) || examination.lacks_space()
    }

    /// Counts member IDs rather than answers, because one member can answer at two addresses.
    fn count_intact_copies(&self, status: &Status, answers: &Answers) -> usize {
        let mut holders = BTreeSet::new();
        for peer in answers.members() {
            if self.has_intact_copy(peer, status.id) {
                holders.insert(peer.node);
            }
        }
        holders.len()
    }

    /// True if `peer` durably stores every committed entry that the old data can contain.
    fn has_intact_copy(&self, peer: &Membership, own_id: NodeId) -> bool {
        // Another cluster has other data. This member polls its own address too, but its copy is not verified.
        let is_other_member = peer.cluster == self.cluster && peer.node != own_id;
        // Peers report only committed configurations. The entry that added this member's new ID follows everything
        // that was committed under its old ID, so a peer that reports the new ID is not missing any of that.
        let is_up_to_date = peer.members.is_member(own_id);
        // A peer can learn that an entry is committed before it has synced the entry, and lose it in a crash.
        let is_durable = peer.durable_index >= peer.commit_index;
        // A peer with a corrupt record may need this very data for its repair.
        let is_intact = peer.is_intact;

        is_other_member && is_full_voter(&peer.members, peer.node) && is_up_to_date && is_durable && is_intact
    }

    /// Returns a health warning if the old data cannot be deleted without the operator's help.
    fn warning(&self, status: &Status) -> Option<Finding> {
        let warning =
            |cause, detail: &str| Finding::new(status.id, cause, Effect::Warning, detail.to_owned());
        if matches!(self.phase, Phase::Examining { rounds } if rounds > STALLED_ROUNDS) {
            return Some(warning(Cause::DiskSlow, READ_STALLED));
        }
        // The counter is not reset by a deletion, so without `exists` the warning would outlast the old data.
        if self.exists && self.steps_without_space > SPACE_WARNING_STEPS {
            return Some(warning(Cause::SpaceLow, NO_SPACE));
        }
        None
    }
}

/// True if the node knows of no corrupt record. Peers receive this as [`Membership::is_intact`].
#[must_use]
pub fn is_intact(snapshots: &Snapshots) -> bool {
    // `records` is `None` if the state machine uses no segment files.
    snapshots
        .records()
        .is_none_or(|records| records.segments().usage().damaged_records == 0)
}

fn is_witness(status: &Status) -> bool {
    status.configuration.kind(status.id) == MemberKind::Witness
}

/// Only such a member counts as a copy. A witness stores no data, and a learner may not have received it yet.
fn is_full_voter(members: &Configuration, node: NodeId) -> bool {
    members.is_voter(node) && members.kind(node) == MemberKind::Full
}

/// A peer reports only the corruption that it has detected, so a second copy must exist to repair the first.
const REQUIRED_PEER_COPIES: usize = 2;
/// About three seconds, in which peers can confirm their copies. A shortage that case 2 resolves causes no warning.
const SPACE_WARNING_STEPS: u32 = 12;
/// At least 30 seconds, which is far longer than a working disk needs for one step.
const STALLED_ROUNDS: u32 = 120;

/// The directory name `set-aside` in this text is part of the protocol and must not be reworded: dashboards, including
/// released ones, use it to distinguish this finding from the other [`Cause::SpaceLow`] findings.
const NO_SPACE: &str = "may not have enough disk space to resynchronize: its old data in the `set-aside` \
    subdirectory is retained because fewer than two other members have an intact copy; add disk space, or \
    move that directory to another disk";
const READ_STALLED: &str = "has a stalled disk read in its current data or its old data in the `set-aside` \
    subdirectory; the old data is retained while the read is pending";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_space_finding_names_the_directory_that_dashboards_look_for() {
        assert!(NO_SPACE.contains(crate::storage::SET_ASIDE));
    }
}
