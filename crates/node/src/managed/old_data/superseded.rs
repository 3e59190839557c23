//! The data of unfinished replacements.

use super::*;

/// The directories in `set-aside` that unfinished replacements have left, except for the newest.
///
/// Their ids do not vote in the committed configuration of `place`, so no quorum relies on them. The data of the voter
/// that is being replaced stays, with everything older. If there is no such directory, the oldest one stays. Nothing is
/// superseded unless a voter reports an intact copy, because even a partial copy could repair a corrupted record.
pub(crate) fn superseded(directory: &Directory, assignment: &Assignment, answers: &Answers) -> Vec<PathBuf> {
    let members = &assignment.members;
    let has_intact_copy = |peer: &Membership| {
        let is_full_voter = members.is_voter(peer.node) && members.kind(peer.node) == MemberKind::Full;
        peer.cluster == assignment.cluster && is_full_voter && peer.is_whole
    };
    if !answers.members().any(has_intact_copy) {
        return Vec::new();
    }
    let may_be_voter = |path: &PathBuf| {
        let owner = identity::owner(directory.subdirectory(path).as_ref());
        owner.is_none_or(|owner| members.is_voter(owner.node))
    };
    let mut folders = directory.deletable_directories(assignment.cluster, members);
    let last_kept = folders.iter().rposition(may_be_voter).unwrap_or(0);
    folders.pop();
    folders.into_iter().skip(last_kept + 1).collect()
}
