use super::*;

/// Reads from [`prefix_of_three`].
fn read(range: &Range) -> RangeResponse {
    prefix_of_three().range(range).unwrap()
}

#[test]
fn keys_come_in_byte_order() {
    assert_eq!(keys(&read(&range(KeyRange::all()))), "a b c");
    assert_eq!(keys(&read(&range(span("a", "c")))), "a b");
    assert_eq!(keys(&read(&range(KeyRange::From("b".into())))), "b c");
}

#[test]
fn a_range_that_ends_before_it_starts_is_empty() {
    let mut keyspace = prefix_of_three();
    assert_eq!(keyspace.range(&range(span("c", "a"))).unwrap().count, 0);
    let applied = keyspace.apply(delete_command(span("c", "a")));
    assert!(applied.changes.is_empty());
}

#[test]
fn an_empty_key_is_refused() {
    assert_eq!(prefix_of_three().range(&range(single(""))), Err(Error::EmptyKey));
}

#[test]
fn old_revisions_are_readable_and_future_ones_are_not() {
    let mut keyspace = prefix_of_three();
    delete(&mut keyspace, "b"); // 6
    assert_eq!(get_at(&keyspace, "b", 2).unwrap(), None);
    assert_eq!(
        get_at(&keyspace, "b", 4).unwrap().unwrap().mod_revision,
        Revision(3)
    );
    assert_eq!(get_at(&keyspace, "b", 6).unwrap(), None);
    assert_eq!(get_at(&keyspace, "b", 7), Err(later_than(6)));
}

#[test]
fn an_answer_is_headed_by_the_newest_revision_whatever_is_read() {
    assert_eq!(read(&read_at(KeyRange::all(), 2)).revision, Revision(5));
}

#[test]
fn a_limit_cuts_keys_but_not_the_count() {
    let response = read(&limited(2));
    assert_eq!(
        (keys(&response).as_str(), response.more, response.count),
        ("a b", true, 3)
    );
    let response = read(&limited(3));
    assert_eq!((response.more, response.count), (false, 3));
}

#[test]
fn a_filter_cuts_keys_but_not_the_count() {
    let filter = RevisionFilter {
        min_mod: Some(Revision(5)),
        ..RevisionFilter::default()
    };
    let response = read(&Range {
        filter,
        ..range(KeyRange::all())
    });
    assert_eq!(
        (keys(&response).as_str(), response.more, response.count),
        ("b", false, 3)
    );
    let filter = RevisionFilter {
        max_create: Some(Revision(3)),
        ..RevisionFilter::default()
    };
    let response = read(&Range { filter, ..limited(1) });
    assert_eq!((keys(&response).as_str(), response.more), ("a", true));
}

#[test]
fn sorting_comes_before_the_limit() {
    let sorted = |target| Range {
        order: SortOrder::Descend,
        target,
        ..limited(2)
    };
    let keys_by = |target| keys(&read(&sorted(target)));
    assert_eq!(keys_by(SortTarget::Key), "c b");
    assert_eq!(keys_by(SortTarget::Mod), "b c");
    assert_eq!(keys_by(SortTarget::Value), "a b");
    assert_eq!(keys_by(SortTarget::Version), "b a");
    assert_eq!(keys_by(SortTarget::Create), "c b");
}

#[test]
fn an_unordered_target_sorts_what_the_limit_has_left() {
    let unordered = Range {
        target: SortTarget::Value,
        ..limited(1)
    };
    let ordered = Range {
        order: SortOrder::Ascend,
        ..unordered.clone()
    };
    assert_eq!(keys(&read(&ordered)), "c");
    assert_eq!(keys(&read(&unordered)), "b", "the lesser of a and b");
}

#[test]
fn projections_drop_values_or_all() {
    let only = |projection| Range {
        projection,
        ..range(KeyRange::all())
    };
    let response = read(&only(Projection::KeysOnly));
    assert!(
        response
            .kvs
            .iter()
            .all(|kv| kv.value.is_empty() && kv.version > 0)
    );
    let response = read(&only(Projection::CountOnly));
    assert_eq!((response.kvs.len(), response.count, response.more), (0, 3, false));
}
