//! Decides at startup whether a script written for etcd has tampered with the data directory.
//!
//! Such scripts restore or wipe a member by replacing or deleting the subdirectory `member`. Quorate keeps no data
//! there, so starting afterwards would serve the data that the operator meant to discard. To detect this, `member`
//! holds two *marker* files, one of which contains a random *token*. The file `GUARD`, next to `member`, contains
//! the same token. The token changes at every start and clean shutdown.
//!
//! `member` and `GUARD` each read as `Token`, `Missing`, or `NoToken` if empty, corrupt, unreadable or from release
//! 0.2.0. `member` can also be `ForeignFiles`: it appears to hold etcd's database or log. *Storage* is the layer that
//! opens Quorate's data after this check. Its *identity file* records the cluster ID and member ID.
//!
//! # Invariants
//!
//! - The check changes no file, so a refusal loses nothing and is repeated until the operator acts.
//! - A file without a valid token is never a token mismatch. Otherwise a flipped bit, or a crash while `GUARD` is
//!   emptied for a rewrite of the markers, would keep a healthy member down.
//! - A directory with neither `member` nor `GUARD` passes. Removing both is how an operator overrides a refusal.

use std::path::Path;

use quorate::storage::OsDisk;
use quorate::storage::identity::{self, GUARD};
use quorate::storage::layout::Contents;

use super::markers::{MEMBER, MarkerState, read_member, read_token, was_member_recreated};
use crate::remedy::shell_path;
use crate::server::StartError;

/// Refuses a data directory in which `member` was replaced or deleted.
///
/// Call this before the markers are rewritten, which erases the evidence.
pub(crate) fn check(path: &Path) -> Result<(), StartError> {
    // Opening a missing directory would create it, although the start may still fail.
    if !path.is_dir() {
        return Ok(());
    }
    // Storage opens the directory later, and reports the actual I/O error.
    let Ok(directory) = OsDisk::open(path) else {
        return Ok(());
    };
    // A restore may have installed only one of `member` and `GUARD`, and blaming a script would be the wrong advice.
    // Skipping the check is safe because storage does not open a partly restored directory.
    if has_unfinished_restore(path) {
        return Ok(());
    }

    let state = DirectoryState {
        has_data: has_data(&directory, path),
        member: read_member(&directory),
        guard: read_token(&directory, GUARD),
    };
    match detect_tampering(state, || was_member_recreated(&directory)) {
        Some(tampering) => Err(refusal(path, state, tampering)),
        None => Ok(()),
    }
}

/// The contents of a data directory, as far as the decision depends on them.
#[derive(Clone, Copy)]
struct DirectoryState {
    /// Whether the directory holds any of Quorate's data.
    has_data: bool,
    /// The state of `member`, which is `Missing` if either marker is missing.
    member: MarkerState,
    /// The state of `GUARD`.
    guard: MarkerState,
}

/// What happened to `member`. The text follows its path in the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Tampering {
    #[error("contains etcd data files, or unreadable files owned by another user")]
    ForeignFiles,
    #[error("was partly or completely deleted")]
    Deleted,
    #[error("was replaced")]
    Replaced,
    #[error("exists without the matching GUARD marker file")]
    GuardMissing,
}

/// Returns the reason to refuse the directory, if there is one. The first matching rule applies.
///
/// `was_recreated` tells whether file creation times show that `member` was recreated while `GUARD` was not. It
/// compares them with the times recorded in `GUARD`, and is false if any time is unavailable.
fn detect_tampering(state: DirectoryState, was_recreated: impl FnOnce() -> bool) -> Option<Tampering> {
    use MarkerState::{ForeignFiles, Missing, NoToken, Token};

    match (state.member, state.guard) {
        // This is etcd's own data directory. Storage refuses it with migration instructions, whereas our advice to
        // move `member` away would start an empty store.
        // With `GUARD` or Quorate's data present, the directory is Quorate's, and the next rule applies.
        (ForeignFiles, Missing) if !state.has_data => None,

        // A script restored an etcd snapshot into `member`. Starting would ignore that snapshot.
        (ForeignFiles, _) => Some(Tampering::ForeignFiles),

        // A token in `GUARD` proves that both markers were durable, so a script deleted one to wipe the member.
        // If the data is gone too, the wipe had its intended effect and the member may start.
        (Missing, Token(_)) if state.has_data => Some(Tampering::Deleted),

        // `member` came from another directory or an earlier run, but the data did not.
        (Token(member), Token(guard)) if member != guard => Some(Tampering::Replaced),

        // Tokens miss two kinds of copy: one taken during a run that crashed still has the current token, and one
        // from release 0.2.0 has none.
        _ if was_recreated() => Some(Tampering::Replaced),

        // `GUARD` is created before any token is written, so no crash leaves this state. Typically a copy of `member`
        // was unpacked into an empty directory as if it were a backup, and starting would serve an empty store.
        (Token(_), Missing) => Some(Tampering::GuardMissing),

        // The same mistake with a copy from release 0.2.0, which wrote no token and no `GUARD`. If there is data,
        // this is an ordinary upgrade from that release.
        (NoToken, Missing) if !state.has_data => Some(Tampering::GuardMissing),

        // The tokens match, or there is no evidence: a new directory, an interrupted rewrite or a corrupt token.
        _ => None,
    }
}

/// True if a restore has not installed all of its files. It installs the identity file last, so a leftover staging
/// directory does not disable the check once that file exists.
fn has_unfinished_restore(path: &Path) -> bool {
    path.join("unfinished-restore").exists() && !path.join(identity::FILE).exists()
}

/// True if the directory holds anything that a wipe should have removed.
fn has_data(directory: &OsDisk, path: &Path) -> bool {
    // `contents.data` has only a node's own files, which excludes `member`, `GUARD` and the operator's files.
    let contents = Contents::of(directory, Path::new(""));
    let has_data_files = contents.is_ok_and(|contents| !contents.data.is_empty());

    // The identity file is proof even if the listing failed. The listing does not count the data that a managed
    // member has set aside from an earlier member ID.
    has_data_files || path.join(identity::FILE).exists() || path.join(identity::SET_ASIDE).exists()
}

fn refusal(path: &Path, state: DirectoryState, tampering: Tampering) -> StartError {
    let member = shell_path(&path.join(MEMBER));
    let guard = shell_path(&path.join(GUARD));
    let data = if state.has_data {
        "the existing data"
    } else {
        "no data"
    };
    StartError::MemberFile(format!(
        "{member} {tampering}. A script written for etcd may have tried to restore or wipe this member. \
         Quorate does not store its data in `member/`, so nothing was restored or wiped. To wipe this \
         member, move the entire data directory away \
         (see `quorate docs disaster-recovery replacing-a-failed-member`). \
         To restore the cluster, move the entire data directory away on every member and run \
         `quorate snapshot restore` (see `quorate docs etcd-flags restoring-a-cluster-manually`). To start \
         with {data}, move both {member} and {guard} out of the data directory, if they exist"
    ))
}

#[cfg(test)]
mod tests {
    use super::MarkerState::{ForeignFiles, Missing, NoToken, Token};
    use super::*;

    #[test]
    fn interrupted_rewrite_is_not_tampering() {
        for member in [Missing, NoToken, Token(1)] {
            let state = DirectoryState {
                has_data: true,
                member,
                guard: NoToken,
            };
            assert_eq!(detect_tampering(state, || false), None, "{member:?}");
        }
    }

    #[test]
    fn presence_of_data_distinguishes_scripts_from_wipes_and_upgrades() {
        for (member, guard, with_data, without_data) in [
            (ForeignFiles, Missing, Some(Tampering::ForeignFiles), None),
            (Missing, Token(1), Some(Tampering::Deleted), None),
            (NoToken, Missing, None, Some(Tampering::GuardMissing)),
            (Missing, Missing, None, None),
        ] {
            for (has_data, expected) in [(true, with_data), (false, without_data)] {
                let state = DirectoryState {
                    has_data,
                    member,
                    guard,
                };
                assert_eq!(
                    detect_tampering(state, || false),
                    expected,
                    "{member:?}, {guard:?}"
                );
            }
        }
    }

    #[test]
    fn matching_tokens_pass_unless_member_was_recreated() {
        let state = DirectoryState {
            has_data: true,
            member: Token(1),
            guard: Token(1),
        };
        assert_eq!(detect_tampering(state, || false), None);
        assert_eq!(detect_tampering(state, || true), Some(Tampering::Replaced));
    }
}
