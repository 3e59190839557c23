//! Storage engine invariant checks that require scanning all records. Tests and the simulator call [`check`].
//!
//! The checks inspect only in-memory state, so they pass even if segment files are corrupt.

use crate::Segments;
use crate::position::Position;
use crate::state::{Segment, State};
use crate::tail::Tail;

/// Checks the engine's invariants. Call this function between operations. A stopped engine is not checked.
///
/// # Panics
/// Panics if an invariant is violated.
pub fn check(segments: &Segments) {
    let state = segments.state.lock();
    if state.stopped.is_some() {
        return;
    }
    for (earlier, later) in state.segments.iter().zip(state.segments.iter().skip(1)) {
        let (number, last) = (earlier.file.number, earlier.table.last());
        assert!(
            last < later.first,
            "segment {number} ends at {last}, and the next begins at {}",
            later.first
        );
        assert!(
            earlier.seal.is_some(),
            "segment {number} is unfinished, and is not the last"
        );
    }
    state.segments.iter().for_each(check_counts);
    check_tail(&state);
    check_repairs(&state);
}

/// The counters by which segments are chosen for rewriting are those of their records.
fn check_counts(segment: &Segment) {
    let (number, entries) = (segment.file.number, || segment.table.from(Position::START));
    assert_eq!(
        segment.table.first(),
        Some(segment.first),
        "the first record of segment {number}"
    );
    let dead = entries().filter(|entry| segment.dead.contains(entry.number));
    let dead = dead.fold((0, 0), |(records, bytes), entry| {
        (records + 1, bytes + u64::from(entry.length))
    });
    assert_eq!(
        dead,
        (segment.dead_records, segment.dead_bytes),
        "the removed records of segment {number}"
    );
    let damaged = segment
        .from(Position::START)
        .filter(|entry| segment.damaged.contains(entry.number));
    assert_eq!(
        damaged.count(),
        segment.damaged_records,
        "the live damaged records of segment {number}"
    );
}

/// The tail and the segments agree on each written record, so that none is lost or comes back when it leaves memory.
fn check_tail(state: &State) {
    let (tail, waiting) = (&state.tail, state.tail.first_waiting());
    tail.check_counts();
    let stored_through = state.segments.last().map(|segment| segment.table.last());
    assert!(
        waiting.is_none() || stored_through < waiting,
        "the record at {waiting:?} waits, and is written"
    );
    let written = tail
        .from(Position::START)
        .take_while(|(position, _)| Some(*position) != waiting);
    for (position, record) in written {
        assert_eq!(
            record.is_some(),
            state.is_stored(position),
            "the tail and its segment differ at {position}"
        );
    }
}

/// Repairs replace live records only, and their memory is counted.
fn check_repairs(state: &State) {
    for position in state.repairs.keys() {
        assert!(
            state.is_stored(*position),
            "the repair at {position} has no record"
        );
    }
    let bytes = state.repairs.values().map(|record| Tail::size_of(record.len()));
    assert_eq!(
        bytes.sum::<usize>(),
        state.repair_bytes,
        "the memory of the repairs"
    );
}
