//! The index beside a plain ordered map. Blocks and branches are tiny in these tests.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::LeaseId;

type Twin = BTreeMap<(Vec<u8>, Position), Entry>;

fn key() -> impl Strategy<Value = Vec<u8>> {
    let byte = || prop::sample::select(vec![0, 1, 255]);
    prop_oneof![9 => prop::collection::vec(byte(), 1..4), 1 => prop::collection::vec(byte(), 1..200)]
}

/// Writes each key once more. A version of 0 is a tombstone.
fn build(writes: &[(Vec<u8>, i64)]) -> (KeyIndex, Twin) {
    let (mut index, mut twin) = (KeyIndex::default(), Twin::new());
    for (number, (key, version)) in (4u32..).zip(writes) {
        let entry = Entry {
            position: Position {
                main: Revision(i64::from(number / 2)),
                sub: number % 2,
            },
            create: Revision(*version),
            version: *version,
            lease: (*version == 2).then_some(LeaseId(-7)),
            value_bytes: usize::try_from(version * 100).unwrap(),
            checksum: std::num::NonZeroU32::new(number % 7 * 0x0101_0101),
        };
        index.insert(key, entry);
        twin.insert((key.clone(), entry.position), entry);
        // Each count keeps sums, which the next change must not leave behind.
        let newest: BTreeMap<_, _> = twin.iter().map(|((key, _), entry)| (key, entry)).collect();
        let existing = newest.values().filter(|entry| entry.is_put()).count();
        assert_eq!(index.count(&KeyRange::all(), entry.position), existing);
    }
    (index, twin)
}

fn saved(block: &Block) -> (Vec<u8>, Vec<u8>) {
    let (mut rows, mut checksums) = (Vec::new(), Vec::new());
    block.save(&mut rows, &mut checksums);
    (rows, checksums)
}

/// Saves and loads `index`, and merges it with `other`.
fn reloaded(index: &KeyIndex, other: &KeyIndex) -> Result<KeyIndex, Flaw> {
    let mut builder = Builder::new(other, keep_all);
    for (rows, checksums) in blocks(index).map(saved) {
        builder.push_saved(&rows, &mut Some(&checksums))?;
    }
    builder.finish()
}

fn blocks(index: &KeyIndex) -> impl Iterator<Item = &Block> {
    index.branches.iter().flat_map(|branch| branch.blocks())
}

fn versions(index: &KeyIndex) -> Vec<((Vec<u8>, Position), Entry)> {
    let mut cursor = index.after(Bookmark::START);
    let next = || {
        cursor
            .advance()
            .map(|entry| ((cursor.key().to_vec(), entry.position), entry))
    };
    std::iter::from_fn(next).collect()
}

fn check(index: &KeyIndex, twin: &Twin, range: &KeyRange, at: Revision) {
    assert_eq!(versions(index), Vec::from_iter(twin.clone()));
    let until = twin.iter().filter(|(_, entry)| entry.revision() <= at);
    let mut alive: BTreeMap<_, _> = until.map(|((key, _), entry)| (key.clone(), *entry)).collect();
    alive.retain(|_, entry| entry.is_put());
    for (key, _) in twin.keys() {
        assert_eq!(index.alive_at(key, at), alive.get(key).copied());
    }
    alive.retain(|key, _| range.contains(key));
    assert_eq!(index.count(range, Position::end_of(at)), alive.len());
    let mut keys = index.keys(range, at);
    let found = std::iter::from_fn(|| keys.next_alive().map(|entry| (keys.key().to_vec(), entry)));
    assert_eq!(Vec::from_iter(found), Vec::from_iter(alive));

    crate::invariants::check_index(index);
    let loaded = reloaded(index, &KeyIndex::default()).unwrap();
    crate::invariants::check_index(&loaded);
    assert_eq!(versions(&loaded), versions(index));
    assert_eq!(reloaded(index, index).is_ok(), twin.is_empty());

    let newer = index
        .branches
        .iter()
        .flat_map(|branch| versions(&branch.versions_after(at)));
    assert!(
        newer.eq(twin
            .clone()
            .into_iter()
            .filter(|(_, entry)| entry.revision() > at))
    );
}

proptest! {
    #[test]
    fn the_index_is_an_ordered_map_and_a_clone_keeps_what_it_saw(
        writes in prop::collection::vec((key(), 0..3i64), 0..200),
        removals in prop::collection::vec(prop::bool::weighted(0.7), 200),
        (start, end, at) in (key(), key(), 1..110i64),
    ) {
        let range = KeyRange::parse(start.into(), end.into()).unwrap();
        let (mut index, mut twin) = build(&writes);
        let before = (index.clone(), twin.clone());
        let mut removals = removals.into_iter();
        let removed = twin.extract_if(.., |_, _| removals.next().unwrap());
        index.remove(&Vec::from_iter(removed.map(|((key, position), _)| Bookmark { key, position })));
        check(&index, &twin, &KeyRange::all(), Revision::NEWEST);
        check(&index, &twin, &range, Revision(at));
        check(&before.0, &before.1, &range, Revision(at));

        let mut others = KeyIndex::default();
        for (version, entry) in before.1.iter().filter(|(version, _)| !twin.contains_key(version)) {
            others.insert(&version.0, *entry);
        }
        check(&reloaded(&index, &others).unwrap(), &before.1, &range, Revision(at));

        let kept = |key: &[u8], entry: &Entry, _| Ok(twin.contains_key(&(key.to_vec(), entry.position)));
        check(&Builder::new(&before.0, kept).finish().unwrap(), &twin, &range, Revision(at));
    }

    #[test]
    fn an_altered_block_is_refused_or_sound(
        writes in prop::collection::vec((key(), 0..3i64), 1..8),
        byte in prop_oneof![0..5u8, any::<u8>()],
    ) {
        let (sound, _) = saved(blocks(&build(&writes).0).next().unwrap());
        for at in 0..sound.len() {
            let mut bytes = sound.clone();
            bytes[at] = byte;
            let nothing = KeyIndex::default();
            let mut builder = Builder::new(&nothing, keep_all);
            if builder.push_saved(&bytes, &mut None).is_err() {
                continue;
            }
            let index = builder.finish().unwrap();
            check(&index, &Twin::from_iter(versions(&index)), &KeyRange::all(), Revision(4));
        }
    }
}
