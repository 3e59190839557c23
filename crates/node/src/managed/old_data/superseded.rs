//! Selects the leftovers of unfinished member replacements for deletion.
//!
//! Each time a process rejoins with a new member ID, it moves its data to a new numbered directory in `set-aside`. The
//! new ID is a learner until it has caught up. If that is interrupted repeatedly, each attempt leaves a partial copy,
//! and the copies would fill the disk. The attempts between the voter's data and the newest attempt are *superseded*:
//!
//! ```text
//! set-aside/1   set-aside/2     set-aside/3   set-aside/4   set-aside/5
//! older data    current voter   attempt       attempt       newest attempt
//! kept          kept            superseded    superseded    kept
//! ```
//!
//! The caller runs this after the newest data has been set aside, and deletes the result once the new node has started.
//! A directory's *identity file* records its cluster ID and member ID.
//!
//! # Invariants
//!
//! - The ID of a superseded directory is not a voter in the committed configuration, so no quorum relies on its data.
//! - The oldest and the newest directory are never selected, and neither is the data of other clusters.
//! - The selection is only in memory. If the process crashes before deleting it, the directories are deleted by the
//!   next attempt, or with the rest of `set-aside` once the member has caught up.

use std::path::{Path, PathBuf};

use quorate_raft::Configuration;

use super::is_full_voter;
use crate::managed::{Answers, Assignment, Directory};
use crate::storage::identity;

/// Returns the superseded directories. `assignment` has the committed configuration that includes the process's new
/// ID, and `answers` has the latest status of its peers.
pub(crate) fn superseded(directory: &Directory, assignment: &Assignment, answers: &Answers) -> Vec<PathBuf> {
    // If every voter has corrupt records, even a partial copy may be the only source for a repair.
    if !voter_has_intact_copy(assignment, answers) {
        return Vec::new();
    }

    let members = &assignment.members;
    // This omits the data of other clusters, and data with committed entries that a leader lacked.
    let mut oldest_first = directory.deletable_directories(assignment.cluster, members);
    // The voter may have acknowledged writes, and older data may still be needed to repair its records. If no
    // directory belongs to a voter, keep the oldest, which is the data from before the first attempt.
    let last_kept = oldest_first
        .iter()
        .rposition(|path| may_belong_to_voter(directory, path, members))
        .unwrap_or(0);

    // The newest attempt may have recent records that the older data lacks.
    oldest_first.pop();
    oldest_first.into_iter().skip(last_kept + 1).collect()
}

/// True if a voter of this cluster that stores data, unlike a witness, reports no corrupt record.
/// A learner does not count, because it may not have received the data yet. One voter is enough, because a current
/// voter's directory is kept in any case.
fn voter_has_intact_copy(assignment: &Assignment, answers: &Answers) -> bool {
    answers.members().any(|peer| {
        peer.cluster == assignment.cluster && is_full_voter(&assignment.members, peer.node) && peer.is_intact
    })
}

fn may_belong_to_voter(directory: &Directory, path: &Path, members: &Configuration) -> bool {
    match identity::owner(directory.subdirectory(path).as_ref()) {
        Some(owner) => members.is_voter(owner.node),
        // A corrupt identity file may be the very reason why the voter is being replaced.
        None => true,
    }
}
