//! The properties of a log that take a pass over its index to check. Tests and the simulator call [`check`].
//!
//! Only a bug of this crate can break them, because recovery refuses files that would.

use crate::Wal;
use crate::index::{Group, Index};

/// Checks a log between two calls. One that has stopped promises nothing.
///
/// # Panics
/// If an invariant does not hold.
pub fn check(wal: &Wal) {
    if wal.failed.is_some() {
        return;
    }
    let (index, active) = (wal.index.read(), &wal.active);
    let files = (index.segments.keys().next(), index.segments.keys().next_back());
    assert_eq!(
        files,
        (Some(&wal.floor), Some(&active.segment)),
        "the files reach from the floor to the active one"
    );
    assert!(
        active.offset <= active.length,
        "the next frame lies outside of its file"
    );
    assert!(
        wal.synced < wal.next_frame,
        "frame {} is synced before it is written",
        wal.synced
    );
    assert!(
        wal.builder.is_empty() && wal.effects.is_empty(),
        "records were taken and not written"
    );
    assert_eq!(index.check(), Ok(()), "the entries of a group follow its base");
    for (number, group) in &index.groups {
        check_files(&index, *number, group);
        check_terms(*number, group);
    }
}

/// Nothing that a recovery needs is in a file that was freed, and entries lie in the order in which it replays them.
fn check_files(index: &Index, number: u64, group: &Group) {
    let state = group.state.as_ref().map(|(_, segment)| *segment);
    let entries = group.entries.iter().map(|entry| entry.segment);
    for segment in entries.chain(state).chain(group.base_segment) {
        assert!(
            index.segments.contains_key(&segment),
            "group {number} needs {segment:?}, which was freed"
        );
    }
    let locations = group.entries.iter().map(|entry| (entry.segment, entry.offset));
    assert!(
        locations.is_sorted_by(|a, b| a < b),
        "the entries of group {number} are out of order"
    );
}

/// Each entry has exactly one term.
fn check_terms(number: u64, group: &Group) {
    let terms = &group.terms;
    let first = (!group.entries.is_empty()).then_some(group.first);
    assert_eq!(
        terms.front().map(|run| run.index),
        first,
        "the terms of group {number} begin with its entries"
    );
    assert!(
        terms
            .iter()
            .is_sorted_by(|a, b| a.index < b.index && a.term != b.term)
            && terms.back().is_none_or(|run| group.entry(run.index).is_some()),
        "the terms of group {number} do not divide its entries: {terms:?}"
    );
}
