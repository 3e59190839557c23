//! The old data that a member moved to `set-aside` when it got a new node id. It is used to repair damaged records in
//! the member's new segment files.
//!
//! The old data is deleted in either of two cases:
//!
//! 1. The new id votes, has applied all that the old one can have had, and has read each record of a snapshot of its
//!    own. A repair is only in memory until a snapshot has it.
//! 2. Two other voters keep the data and know of no damage in it. This is enough only if the disk has no room
//!    for both copies, or the new id is a witness.
//!
//! A replacement that is interrupted repeatedly leaves one directory per attempt. The [`superseded`] ones are deleted
//! when the next attempt starts, so that they cannot fill the disk.
//!
//! A round is one pass of the loop that manages the members (see [`ROUND`](super::ROUND)).
//! Records are read in an [`Examination`], which runs beside the rounds. If it hangs, the data stays and the rounds go on.
//! The deletion itself, and the last look at the free space before it, are a part of a round.

mod superseded;

mod examination;

use std::path::PathBuf;
use std::sync::Arc;

use quorate_raft::{MemberKind, Status};
use quorate_segments::{Position, Segments};

pub use self::examination::Examination;
pub(super) use self::superseded::superseded;
use super::{Actions, Answers, Assignment, Directory, Membership};
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding};
use crate::storage::{Snapshots, identity};

/// Decides when to delete the directories in `set-aside` that hold earlier data of this cluster.
pub(super) struct OldData {
    cluster: ClusterId,
    /// `None` while it is handed out in [`Actions::examination`], and once the data is deleted.
    examination: Option<Examination>,
    /// The number of rounds since the examination was handed out. `None` once it is back.
    rounds_away: Option<u32>,
    /// True if the last examination has found such directories.
    exists: bool,
    /// The number of consecutive steps that found too little disk space to finish the new copy.
    rounds_in_the_way: u32,
    /// The directories to delete in the first round.
    superseded: Vec<PathBuf>,
}

impl OldData {
    pub(super) fn new(directory: Arc<Directory>, cluster: ClusterId, least_free: u64) -> Self {
        let examination = Examination {
            directory,
            cluster,
            least_free,
            folders: Vec::new(),
            has_found_all: false,
            wanted_free: 0,
            records: None,
            saved: None,
            unread: Position::START,
            own: None,
            is_in_the_way: false,
            is_replaced: false,
        };
        Self {
            cluster,
            examination: Some(examination),
            rounds_away: None,
            exists: false,
            rounds_in_the_way: 0,
            superseded: Vec::new(),
        }
    }

    /// Schedules the deletion of the [`superseded`] directories.
    pub(super) fn with_superseded(self, superseded: Vec<PathBuf>) -> Self {
        Self { superseded, ..self }
    }

    /// True if the answers of the others can allow the deletion (case 2 above). A witness keeps no copy, and its old
    /// data may be a full one.
    pub(super) fn needs_answers(&self, status: &Status) -> bool {
        self.exists && (self.rounds_in_the_way > 0 || is_witness(status))
    }

    /// Ends a round: deletes the data if that is safe, and otherwise hands out the next step of the examination.
    pub(super) fn end_round(&mut self, status: &Status, answers: &Answers, actions: &mut Actions) {
        if let Some(mut examined) = self.examination.take() {
            let superseded = std::mem::take(&mut self.superseded);
            if !superseded.is_empty() {
                // After a failure they are deleted with the rest of the old data.
                actions.not_deleted = examined.directory.delete_set_aside(&superseded).err();
            }
            // Damage may have become known since the step, and room may have been made.
            let is_elsewhere = self.needs_answers(status)
                && self.count_intact_copies(status, answers) >= 2
                && (is_witness(status) || examined.lacks_space());
            let is_whole = examined.own.take().is_none_or(|own| own.damages().is_empty());
            if examined.is_replaced && is_whole || is_elsewhere {
                examined.records = None;
                actions.not_deleted = examined.directory.delete_set_aside(&examined.folders).err();
                if actions.not_deleted.is_none() {
                    actions.has_deleted = std::mem::take(&mut self.exists);
                    // Some folders are recognized only once the members are known. That may take the snapshot for which
                    // this deletion has made room, so the search goes on until then.
                    if examined.has_found_all {
                        return;
                    }
                }
            }
            (actions.examination, self.rounds_away) = (Some(examined), Some(0));
        }
        self.rounds_away = self.rounds_away.map(|rounds| rounds.saturating_add(1));
        let warning =
            |cause, detail: &str| Finding::new(status.id, cause, Effect::Warning, detail.to_owned());
        if self.rounds_away > Some(HUNG_ROUNDS) {
            actions.findings.push(warning(Cause::DiskSlow, HUNG));
        } else if self.exists && self.rounds_in_the_way > QUIET_ROUNDS {
            actions.findings.push(warning(Cause::SpaceLow, IN_THE_WAY));
        }
    }

    pub(super) fn on_examined(&mut self, examined: Examination) {
        self.rounds_in_the_way = match examined.is_in_the_way {
            true => self.rounds_in_the_way.saturating_add(1),
            false => 0,
        };
        self.exists = !examined.folders.is_empty();
        (self.examination, self.rounds_away) = (Some(examined), None);
    }

    /// The number of other voters with data that have committed this member's new id, and so all that its old one had.
    fn count_intact_copies(&self, status: &Status, answers: &Answers) -> usize {
        let counts = |peer: &&Membership| {
            let is_full_voter =
                peer.members.is_voter(peer.node) && peer.members.kind(peer.node) == MemberKind::Full;
            let is_current = peer.members.is_member(status.id) && peer.durable_index >= peer.commit_index;
            peer.cluster == self.cluster
                && peer.node != status.id
                && is_full_voter
                && is_current
                && peer.is_whole
        };
        let nodes = answers.members().filter(counts).map(|peer| peer.node);
        std::collections::BTreeSet::from_iter(nodes).len()
    }
}

/// True if a node knows of no damaged record.
#[must_use]
pub fn is_whole(snapshots: &Snapshots) -> bool {
    snapshots
        .records()
        .is_none_or(|records| records.segments().usage().damaged_records == 0)
}

fn is_witness(status: &Status) -> bool {
    status.configuration.kind(status.id) == MemberKind::Witness
}

/// The directory name `set-aside` in this text is part of the protocol and must not be reworded: dashboards, including
/// released ones, use it to distinguish this finding from the other [`Cause::SpaceLow`] findings.
const IN_THE_WAY: &str = "may not have enough disk space to resynchronize: its old data in the `set-aside` \
    subdirectory is retained because fewer than two other members have an intact copy; add disk space, or \
    move that directory to another disk";
const HUNG: &str = "has a stalled disk read in its current data or its old data in the `set-aside` \
    subdirectory; the old data is retained while the read is pending";
/// The rounds that the others get to answer that they have the data.
const QUIET_ROUNDS: u32 = 12;
/// The rounds after which a step of the examination counts as hung: at least 30 seconds.
const HUNG_ROUNDS: u32 = 120;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_space_finding_names_the_directory_that_dashboards_look_for() {
        assert!(IN_THE_WAY.contains(identity::SET_ASIDE));
    }
}
