use super::*;

#[test]
fn compacted_revisions_are_gone_but_the_compacted_one_is_not() {
    let mut keyspace = prefix_of_three();
    ok(&mut keyspace, compact(4));
    for swept in [false, true] {
        assert_eq!(get_at(&keyspace, "b", 3), Err(compacted_at(4)));
        assert_eq!(
            get_at(&keyspace, "b", 4).unwrap().unwrap().mod_revision,
            Revision(3)
        );
        if !swept {
            while keyspace.compact_step(1) {}
        }
    }
}

#[test]
fn the_future_and_the_past_cannot_be_compacted() {
    let mut keyspace = prefix_of_three();
    assert_eq!(err(&mut keyspace, compact(6)), later_than(5));
    ok(&mut keyspace, compact(3));
    assert_eq!(err(&mut keyspace, compact(3)), compacted_at(3));
    assert_eq!(err(&mut keyspace, compact(2)), compacted_at(3));
}

#[test]
fn a_fresh_keyspace_may_be_compacted_at_zero_once() {
    let mut keyspace = Keyspace::new();
    assert_eq!(
        err(&mut keyspace, compact(-1)),
        Error::Compacted {
            compacted: Revision::NOTHING_COMPACTED
        }
    );
    ok(&mut keyspace, compact(0));
    assert_eq!(err(&mut keyspace, compact(0)), compacted_at(0));
}

#[test]
fn a_tombstone_at_the_compacted_revision_stays_for_watchers() {
    let mut keyspace = prefix_of_three();
    delete(&mut keyspace, "a"); // 6
    ok(&mut keyspace, compact(6));
    while keyspace.compact_step(10) {}
    assert_eq!(
        all_events(&keyspace)[0],
        Event::Delete {
            key: "a".into(),
            revision: Revision(6),
            prev: None
        }
    );
}

#[test]
fn the_hash_does_not_depend_on_what_is_removed() {
    let mut keyspace = prefix_of_three();
    delete(&mut keyspace, "a");
    ok(&mut keyspace, compact(6));
    let before = keyspace.hash_kv(None).unwrap();
    while keyspace.compact_step(1) {
        assert_eq!(keyspace.hash_kv(None).unwrap(), before);
    }
    assert_eq!(keyspace.hash_kv(None).unwrap(), before);
}

#[test]
fn the_hash_of_an_old_revision_ignores_what_came_later() {
    let mut keyspace = prefix_of_three();
    let then = keyspace.hash_kv(None).unwrap();
    put(&mut keyspace, "d", "4");
    assert_ne!(keyspace.hash_kv(None).unwrap().hash, then.hash);
    assert_eq!(keyspace.hash_kv(Some(Revision(5))), Ok(then));
    assert_eq!(keyspace.hash_kv(Some(Revision(7))), Err(later_than(6)));
    ok(&mut keyspace, compact(6));
    assert_eq!(keyspace.hash_kv(Some(Revision(5))), Err(compacted_at(6)));
}

/// Changes that leave overwritten and deleted versions behind, compacted at every possible revision.
#[test]
fn the_hash_of_a_revision_stays_the_same_when_it_is_compacted() {
    let mut keyspace = prefix_of_three();
    put(&mut keyspace, "a", "other");
    delete(&mut keyspace, "b");
    put(&mut keyspace, "b", "again");
    for at in 2..=keyspace.revision().0 {
        let hash = |keyspace: &Keyspace| keyspace.hash_kv(Some(Revision(at))).unwrap().hash;
        let before = hash(&keyspace);
        ok(&mut keyspace, compact(at));
        assert_eq!(hash(&keyspace), before, "at {at}");
        while keyspace.compact_step(1) {}
        assert_eq!(hash(&keyspace), before, "at {at}, removed");
        let restored = restore(snapshot(&mut keyspace, 100)).unwrap();
        assert_eq!(hash(&restored), before, "at {at}, restored");
    }
}

/// Computes a checksum in the smallest steps, and calls `between` after each.
fn step_by_step(
    keyspace: &mut Keyspace,
    mut hashing: HashProgress,
    between: impl Fn(&mut Keyspace),
) -> HashKv {
    loop {
        match keyspace.hash_step(&mut hashing, 1) {
            HashStep::Left => between(keyspace),
            HashStep::Done(hash) => return hash,
            HashStep::Replaced => panic!("it is the same keyspace"),
        }
    }
}

#[test]
fn a_hash_is_of_the_moment_it_was_begun() {
    let mut keyspace = prefix_of_three();
    put(&mut keyspace, "b", "other");
    let disturb = |keyspace: &mut Keyspace| {
        let revision = put(keyspace, "b", "later");
        put(keyspace, "bb", "new");
        ok(keyspace, compact(revision));
        assert!(!keyspace.compact_step(100), "nothing is removed meanwhile");
    };
    let expected = keyspace.hash_kv(Some(Revision(4))).unwrap();
    let hashing = keyspace.begin_hash_kv(Some(Revision(4))).unwrap();
    assert_eq!(step_by_step(&mut keyspace, hashing, disturb), expected);
    let expected = keyspace.state_hash();
    let hashing = keyspace.begin_state_hash();
    assert_eq!(step_by_step(&mut keyspace, hashing, disturb), expected);
    while keyspace.compact_step(100) {}
    assert!(!keyspace.needs_compact_step(), "all is removed afterwards");
}

#[test]
fn a_hash_of_a_keyspace_that_was_replaced_is_given_up() {
    let mut keyspace = prefix_of_three();
    let mut hashing = keyspace.begin_state_hash();
    let restored = restore(snapshot(&mut keyspace, 100)).unwrap();
    assert_eq!(restored.hash_step(&mut hashing, 1), HashStep::Replaced);
}

/// The hash of the state covers everything that a later command may depend on.
#[test]
fn the_hash_of_the_state_is_of_all_that_commands_have_made() {
    let commands = [
        put_command("a", "other"),
        put_command("a", "1"),
        grant_command(7, 10),
        grant_command(7, 11),
        compact(3),
        activate(no_space(1)),
        Command::Auth(users::role_add("reader")),
    ];
    let mut hashes = vec![prefix_of_three().state_hash().hash];
    for command in commands {
        let mut keyspace = prefix_of_three();
        ok(&mut keyspace, command);
        hashes.push(keyspace.state_hash().hash);
    }
    hashes.sort_unstable();
    assert!(hashes.is_sorted_by(|a, b| a < b), "{hashes:?}");
}

#[test]
fn history_is_cut_between_revisions_and_can_be_gone_on_with() {
    let mut keyspace = Keyspace::new();
    (0..10).for_each(|_| {
        txn(&mut keyspace, then(vec![put_op("a"), put_op("b"), put_op("c")]));
    });
    let all: KeyRanges = [&KeyRange::all()].into_iter().collect();
    let limits = HistoryLimits {
        bytes: 1,
        ..HistoryLimits::default()
    };
    let mut from = Revision(2);
    let mut seen = 0;
    while from <= keyspace.revision() {
        let batch = keyspace.history(&all, from, &limits).unwrap();
        assert_eq!(batch.changes.len(), 3, "one whole revision");
        seen += batch.changes.len();
        from = batch.through.next();
    }
    assert_eq!(seen, 30);
}

#[test]
fn history_gets_past_a_revision_larger_than_its_limits() {
    let mut keyspace = Keyspace::new();
    txn(&mut keyspace, then(vec![put_op("a"), put_op("b"), put_op("c")]));
    let last: KeyRanges = [&single("c")].into_iter().collect();
    let limits = HistoryLimits {
        scanned: 1,
        ..HistoryLimits::default()
    };
    let batch = keyspace.history(&last, Revision(2), &limits).unwrap();
    assert_eq!((batch.through, batch.changes.len()), (Revision(2), 1));
}
