//! Keys and bytes by prefix.

use super::*;
use proptest::prelude::*;

fn names(sizes: &PrefixSizes) -> Vec<(&str, bool)> {
    let name = |part| str::from_utf8(part).unwrap();
    let parts = sizes.parts.iter();
    parts.map(|part| (name(&part.name), part.is_prefix)).collect()
}

#[test]
fn folders_are_listed_by_size_with_their_history() {
    let mut keyspace = Keyspace::new();
    for key in ["/r/pods/a", "/r/pods/b", "/r/events/x/1", "/r/events/x/2", "top"] {
        put(&mut keyspace, key, "v");
    }
    for _ in 0..9 {
        put(&mut keyspace, "/r/events/x/1", "v");
    }
    let reader = keyspace.reader();
    assert_eq!(
        names(&reader.prefix_sizes(b"", 9)),
        [("/r/", true), ("top", false)]
    );
    let inner = reader.prefix_sizes(b"/r/", 9);
    assert_eq!(names(&inner), [("/r/events/x/", true), ("/r/pods/", true)]);
    let events = inner.parts[0].sizes;
    assert_eq!((events.keys, events.versions), (2, 11));
    assert_eq!(events.history_bytes * 2, events.live_bytes * 9);
    assert_eq!(reader.prefix_sizes(b"/s", 9), PrefixSizes::default());
}

#[test]
fn keys_without_slashes_are_divided_by_their_beginnings() {
    let mut keyspace = Keyspace::new();
    for n in 0..60 {
        put(&mut keyspace, &format!("session:{n}"), "v");
        put(&mut keyspace, &format!("user:{n}"), "v");
    }
    let sizes = keyspace.reader().prefix_sizes(b"", 5);
    assert_eq!(names(&sizes), [("session:", true), ("user:", true)]);
}

proptest! {
    #[test]
    fn parts_add_up_and_open_to_the_same_sizes(
        keys in proptest::collection::vec("[ab/]{1,4}", 0..30),
        limit in 0_usize..5,
    ) {
        let mut keyspace = Keyspace::new();
        for key in &keys {
            put(&mut keyspace, key, key);
        }
        let (reader, size) = (keyspace.reader(), keyspace.size());
        let all = reader.prefix_sizes(b"", limit);
        let total = all.total;
        prop_assert_eq!((total.keys, total.live_bytes, total.bytes()), (size.keys, size.live_bytes, size.total_bytes));
        let listed: usize = all.parts.iter().map(|part| part.sizes.bytes()).sum();
        prop_assert_eq!(listed + all.others.bytes(), total.bytes());
        prop_assert!(all.parts.len() <= limit);
        for part in all.parts.iter().filter(|part| part.is_prefix) {
            prop_assert_eq!(reader.prefix_sizes(&part.name, limit).total, part.sizes);
        }
    }
}
