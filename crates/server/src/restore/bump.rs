//! Computes how far a restore raises the revision, so that no client mistakes a new write for one that it has seen.

use std::time::{Duration, SystemTime};

use quorate_kv::RevisionBump;

use crate::remedy::REVISION_BUMP;

/// Returns the smallest multiple of `step` that exceeds `ahead` by at least half a step.
///
/// Whole multiples give all members the same result, even if the old cluster writes between their restores.
pub(super) fn multiple_beyond(ahead: u64, step: u64) -> u64 {
    let needed = ahead.saturating_add(step / 2).max(1);
    needed.checked_next_multiple_of(step).unwrap_or(step)
}

/// Returns the default bump for a snapshot file at `revision`, whose cluster is known to have reached `highest`.
///
/// An earlier restore of the same file may have served clients, and left no record. A lone member passes its revisions
/// by means of `clock`, because no cluster makes one write per microsecond. Several members must agree, so they cannot
/// use their clocks.
pub(super) fn for_file(revision: u64, highest: u64, clock: Option<SystemTime>) -> RevisionBump {
    let known = multiple_beyond(highest.saturating_sub(revision), REVISION_BUMP);
    let elapsed = clock.and_then(|now| now.duration_since(SystemTime::UNIX_EPOCH + CLOCK_EPOCH).ok());
    let by_clock = u64::try_from(elapsed.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
    RevisionBump {
        by: known.max(by_clock.saturating_sub(revision)),
        compact: true,
    }
}

/// 2026-01-01. A recent epoch keeps revisions far below 2^53, so JavaScript clients still read them exactly.
const CLOCK_EPOCH: Duration = Duration::from_secs(1_767_225_600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_agree_although_the_old_cluster_keeps_writing() {
        assert_eq!(for_file(10, 0, None), for_file(10, 5000, None));
        assert_eq!(for_file(10, 0, None).by, REVISION_BUMP);
        assert_eq!(for_file(10, REVISION_BUMP + 50, None).by, 2 * REVISION_BUMP);
    }

    #[test]
    fn later_restore_of_a_lone_member_passes_an_earlier_one() {
        let first = SystemTime::UNIX_EPOCH + CLOCK_EPOCH + Duration::from_hours(24);
        let second = first + Duration::from_secs(1);
        let revision = |saved, now| saved + for_file(saved, 0, Some(now)).by;
        assert_eq!(revision(10, second), revision(5000, first) + 1_000_000);
        assert_eq!(revision(10, SystemTime::UNIX_EPOCH), 10 + REVISION_BUMP);
    }
}
