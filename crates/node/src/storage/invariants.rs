//! The properties of a data directory that are too costly to check at each write. Tests and the simulator call
//! [`check`].

use super::Storage;
use super::recovery::entry_id;

/// Checks the log, the snapshots and the segments of a node, after a call that has succeeded.
///
/// # Panics
/// If an invariant does not hold.
pub fn check(storage: &Storage) {
    quorate_wal::invariants::check(&storage.wal);
    let (base, last) = storage.wal.reader().bounds(storage.group.0);
    assert_eq!(
        entry_id(last),
        storage.last,
        "the progress file would name another end than the log has"
    );
    let (durable, held) = (storage.durable, storage.held);
    assert!(
        durable.hard_state.term <= held.hard_state.term && durable.committed <= held.committed,
        "{durable:?} is durable, and only {held:?} was appended"
    );

    let snapshots = &storage.snapshots;
    // A disk that fails is no bug.
    let Ok(ids) = snapshots.ids() else { return };
    assert!(
        ids.last().is_some_and(|newest| newest.index.0 >= base.index),
        "the log begins after {base}, and no snapshot has the entries before: {ids:?}"
    );
    if let Some(records) = snapshots.records() {
        quorate_segments::invariants::check(&records.segments());
        for id in ids {
            let is_held = records.holds.lock().contains_key(&id);
            assert!(
                is_held || !matches!(snapshots.list(id), Ok(Some(_))),
                "the segments that snapshot {id} lists are not held, and may be removed"
            );
        }
    }
}
