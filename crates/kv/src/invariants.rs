//! The properties of a keyspace that take a pass over its index to check. Tests and the simulator call [`check`].
//!
//! No record is read, so the check finds no damage and repairs none.

use std::collections::BTreeSet;

use crate::index::{Bookmark, Builder, KeyIndex, keep_all};
use crate::{Keyspace, StoreSize};

/// Checks a keyspace that was built by commands, or restored from the snapshot of one.
///
/// # Panics
/// If an invariant does not hold.
pub fn check(keyspace: &Keyspace) {
    let store = &keyspace.store;
    assert!(
        store.compacted() <= store.revision(),
        "a future revision is compacted"
    );
    check_index(&store.index);

    // A restore counts everything anew, and must come to what the commands have counted on the way.
    let (mut named, mut size) = (BTreeSet::new(), StoreSize::default());
    let mut cursor = store.index.after(Bookmark::START);
    while let Some(entry) = cursor.advance() {
        assert!(
            entry.revision() <= store.revision(),
            "a version is of a future revision"
        );
        if size.count(cursor.key(), &entry, cursor.successor()) {
            named.extend(entry.lease.map(|lease| (lease, cursor.key().to_vec())));
        }
    }
    assert_eq!(size, store.size(), "the size of the keyspace");

    let attached = keyspace
        .leases()
        .flat_map(|(id, lease)| lease.keys.iter().map(move |key| (id, key.to_vec())));
    assert_eq!(
        BTreeSet::from_iter(attached),
        named,
        "a key is attached to the lease that its newest version names"
    );
}

/// The versions are in order, each is found by a search, and their memory is counted.
pub(crate) fn check_index(index: &KeyIndex) {
    let nothing = KeyIndex::default();
    let mut builder = Builder::new(&nothing, keep_all);
    for block in index.branches().iter().flat_map(|branch| branch.blocks()) {
        let (mut rows, mut checksums) = (Vec::new(), Vec::new());
        block.save(&mut rows, &mut checksums);
        builder
            .push_saved(&rows, &mut Some(&checksums))
            .expect("the blocks keep the rules that a restore checks");
    }
    assert_eq!(index.recount_memory(), index.memory(), "the memory of the index");
    let mut cursor = index.after(Bookmark::START);
    while let Some(entry) = cursor.advance() {
        assert_eq!(
            index.version_by(cursor.key(), entry.position),
            Some(entry),
            "a search misses a version"
        );
    }
}
