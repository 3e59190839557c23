//! A range that is read in steps has the keys of the same range read at once.

use proptest::prelude::*;
use quorate_kv::*;

use crate::support::files::Files;
use crate::support::*;

/// Reads a listing with very little memory. `meanwhile` runs before each step.
fn read_in_steps(
    mut listing: Listing,
    keyspace: &mut Keyspace,
    mut meanwhile: impl FnMut(&mut Keyspace),
) -> (ListingSummary, Vec<KeyValue>) {
    meanwhile(keyspace);
    let size = |key: &KeyOutline| 1 + key.key_bytes + key.value_bytes;
    let summary = listing.measure(&keyspace.reader(), 300, size).unwrap();
    let mut parts = Vec::new();
    while !listing.is_done() {
        meanwhile(keyspace);
        let part = listing.take(&keyspace.reader(), listing.next_bytes(), 300);
        parts.push(part.unwrap());
        if parts.len() % 3 == 0 {
            listing.shrink();
        }
    }
    // The parts alone must protect their values.
    drop(listing);
    meanwhile(keyspace);
    let mut kvs = Vec::new();
    for part in parts {
        part.read(|kv| kvs.push(kv)).unwrap();
    }
    let sizes = kvs.iter().map(|kv| 1 + kv.key.len() + kv.value.len());
    assert_eq!(summary.bytes, sizes.sum::<usize>());
    (summary, kvs)
}

/// Overwrites a key and removes all history that nobody needs.
fn overwrite_and_compact(keyspace: &mut Keyspace) {
    ok(keyspace, delete_command(KeyRange::all()));
    let revision = put(keyspace, "b", "later");
    ok(keyspace, compact(revision));
    while keyspace.compact_step(100) {}
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_range_is_the_same_in_steps_whatever_is_written_meanwhile(
        puts in prop::collection::vec((arb_key(), 0..4_usize, "[ab]{0,2}"), 0..30),
        range in arb_read(),
    ) {
        let mut keyspace = Keyspace::new();
        for (key, common, end) in puts {
            // Some values differ only after the part that sorting keeps.
            let value = "a".repeat(40 * common) + &end;
            let _ = keyspace.apply(Command::Put(Put::new(key, value)));
        }
        let listing = keyspace.reader().list(&range);
        match keyspace.range_at_once(&range) {
            None => prop_assert!(listing.is_err()),
            Some(whole) => {
                let (summary, kvs) = read_in_steps(listing.unwrap(), &mut keyspace, overwrite_and_compact);
                prop_assert_eq!((kvs, summary.count, summary.more), (whole.kvs, whole.count, whole.more));
            }
        }
    }
}

#[test]
fn the_listings_of_a_transaction_see_the_operations_before_them() {
    let mut files = Files::new();
    let mut keyspace = files.keyspace();
    put(&mut keyspace, "a", "old");
    put(&mut keyspace, "b", "old");
    files.flush();
    let all = || Op::Range(Range::new(KeyRange::all()));
    let delete = delete_with_prev(single("b"));
    let success = vec![all(), Op::Put(Put::new("c", "new")), delete, all()];
    let command = Command::Txn(then(success));
    let listings = keyspace.apply_deferring(command).1.unwrap().into_listings();
    let read = |(operation, listing)| {
        let (_, kvs) = read_in_steps(listing, &mut keyspace, overwrite_and_compact);
        (
            operation,
            kvs.iter().map(|kv| char::from(kv.key[0])).collect::<String>(),
        )
    };
    let found = Vec::from_iter(listings.into_iter().map(read));
    assert_eq!(found, [(0, "ab".into()), (2, "b".into()), (3, "ac".into())]);
}

#[test]
fn a_listing_ends_when_its_keyspace_is_replaced() {
    let mut keyspace = Keyspace::new();
    put(&mut keyspace, "a", "1");
    let mut listing = keyspace.reader().list(&Range::new(KeyRange::all())).unwrap();
    let restored = restore(snapshot(&mut keyspace, 100)).unwrap();
    assert!(matches!(
        listing.measure(&restored.reader(), 1, |_| 1),
        Err(Error::Unreadable(_))
    ));
}

#[test]
fn events_count_once_until_they_are_dropped_and_full_memory_loses_none() {
    let mut keyspace = Keyspace::new();
    let nobody: Waker = std::sync::Arc::new(|| {});
    let mut hub = WatchHub::new(WatchConfig::default(), keyspace.revision(), nobody.clone());
    let memory = hub.memory().clone();
    memory.set_limit(1 << 20);
    let streams = Vec::from_iter((0..50).map(|_| hub.open_stream(nobody.clone())));
    streams
        .iter()
        .for_each(|stream| hub.create(*stream, WatchSpec::new(KeyRange::all())));
    for _ in 0..40 {
        let applied = keyspace.apply(put_command("a", &"x".repeat(50_000)));
        hub.publish(&applied.changes, applied.revision);
    }
    assert!((150_000..200_000).contains(&memory.used()), "{memory:?}");
    memory.set_limit(1);
    let mut events = 0;
    while let outputs @ [_, ..] = &hub.poll(streams[0])[..] {
        for output in outputs {
            if let WatchOutput::Events { events: some, .. } = output {
                events += some.len();
            }
        }
        catch_up(&mut hub, &keyspace);
    }
    assert_eq!(events, 40);
    streams.iter().for_each(|stream| hub.close_stream(*stream));
    assert_eq!(memory.used(), 0);
}
