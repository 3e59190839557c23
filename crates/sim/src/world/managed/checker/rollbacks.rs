//! Determines which entries of a cluster are exempt from G3 and G17, because members were restored from old copies.
//!
//! A member that takes part with an old copy has forgotten acknowledgments and votes, so Raft cannot keep the entries
//! that the copy lacks. The other entries are still checked:
//!
//! - Entries that every old copy contained must never change.
//! - Entries that are appended later may differ only where a fork continues that began at a rolled-back entry.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{EntryId, Event, Index, Term};

/// The effects of old copies on one cluster.
#[derive(Default)]
pub(super) struct Rollbacks {
    /// The highest index that any log has had in each term.
    ends: BTreeMap<Term, Index>,
    copies: Vec<OldCopy>,
    /// The indexes at which members have applied different entries.
    contested: BTreeSet<Index>,
    /// True once an old copy has caused a conflict or a reported loss.
    has_diverged: bool,
}

/// An old copy at the moment when it first took part.
struct OldCopy {
    /// It had all committed entries up to this index.
    kept: Index,
    /// The value of [`Rollbacks::ends`] at that moment.
    ends: BTreeMap<Term, Index>,
}

impl Rollbacks {
    /// Records the last entry of a member's log.
    pub(super) fn note_log(&mut self, last: EntryId) {
        let end = self.ends.entry(last.term).or_default();
        *end = last.index.max(*end);
    }

    /// Records that a member takes part with an old copy, which has the committed entries up to `kept`.
    pub(super) fn note_old_copy(&mut self, kept: Index) {
        let ends = self.ends.clone();
        self.copies.push(OldCopy { kept, ends });
    }

    /// Records that two entries were applied at one index. Returns true if an old copy explains that.
    pub(super) fn excuse_conflict(&mut self, first: EntryId, second: EntryId) -> bool {
        let index = first.index;
        let latest_conflict = self.contested.range(..=index).next_back();
        let continues_fork = latest_conflict.is_some_and(|latest| latest.0 + 1 >= index.0);
        let is_explained = continues_fork || self.is_rolled_back(first) || self.is_rolled_back(second);
        if is_explained {
            self.contested.insert(index);
            self.has_diverged = true;
        }
        is_explained
    }

    /// Records a member's report of lost entries or votes. Returns true if an old copy explains it.
    pub(super) fn excuse_report(&mut self, report: &Event) -> bool {
        let is_explained = self.copies.iter().any(|copy| copy.explains(report));
        self.has_diverged |= is_explained;
        is_explained
    }

    pub(super) fn has_old_copy(&self) -> bool {
        !self.copies.is_empty()
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// True if the logs have diverged, and this entry was rolled back or has a rival at its index.
    pub(super) fn is_affected(&self, entry: EntryId) -> bool {
        self.has_diverged && (self.is_rolled_back(entry) || self.contested.contains(&entry.index))
    }

    fn is_rolled_back(&self, entry: EntryId) -> bool {
        self.copies.iter().any(|copy| copy.lacks(entry))
    }
}

impl OldCopy {
    fn lacks(&self, entry: EntryId) -> bool {
        let existed = self.ends.get(&entry.term).is_some_and(|end| entry.index <= *end);
        existed && entry.index > self.kept
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other event reports a loss")]
    fn explains(&self, report: &Event) -> bool {
        match report {
            Event::SecondLeader { term, .. } => self.ends.keys().any(|known| known >= term),
            Event::EntriesLost { acknowledged, .. } => *acknowledged > self.kept,
            Event::LeaderLacksCommitted(missing) => missing.from > self.kept,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: Index(index),
        }
    }

    /// Term 1 had twelve entries, and a copy with ten of them has led to a fork in term 2.
    fn diverged() -> Rollbacks {
        let mut rollbacks = Rollbacks::default();
        rollbacks.note_log(entry(1, 12));
        rollbacks.note_old_copy(Index(10));
        rollbacks.note_log(entry(2, 30));
        assert!(rollbacks.excuse_conflict(entry(1, 11), entry(2, 11)));
        assert!(rollbacks.excuse_conflict(entry(1, 12), entry(2, 12)));
        rollbacks
    }

    #[test]
    fn entry_that_the_copy_contained_must_not_change() {
        let mut rollbacks = diverged();
        assert!(!rollbacks.excuse_conflict(entry(1, 10), entry(2, 10)));
        assert!(!rollbacks.is_affected(entry(1, 10)));
    }

    #[test]
    fn entry_that_was_committed_after_the_rollback_must_not_change() {
        let mut rollbacks = diverged();
        assert!(!rollbacks.excuse_conflict(entry(2, 20), entry(3, 20)));
        assert!(!rollbacks.is_affected(entry(2, 20)));
    }

    #[test]
    fn both_sides_of_a_fork_may_grow() {
        let mut rollbacks = diverged();
        assert!(rollbacks.excuse_conflict(entry(2, 13), entry(3, 13)));
        assert!(rollbacks.is_affected(entry(2, 13)));
    }

    #[test]
    fn old_copy_affects_no_entry_until_the_logs_diverge() {
        let mut rollbacks = Rollbacks::default();
        rollbacks.note_log(entry(1, 12));
        rollbacks.note_old_copy(Index(10));
        assert!(!rollbacks.is_affected(entry(1, 11)));
    }
}
