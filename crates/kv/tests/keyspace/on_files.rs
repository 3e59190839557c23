//! A keyspace whose values are in files: it answers as one in memory, and never with a damaged value.

use std::num::NonZeroUsize;
use std::sync::Arc;

use proptest::prelude::*;
use quorate_kv::*;
use quorate_wal::DiskOp;

use crate::support::files::{Files, index_snapshot};
use crate::support::*;

/// A keyspace whose key `a` is damaged, and whose key `b` is not.
fn damaged() -> Keyspace {
    let mut files = Files::new();
    let mut keyspace = files.keyspace();
    put(&mut keyspace, "a", "1");
    put(&mut keyspace, "b", "2");
    files.flush();
    files.damage_first_record();
    keyspace
}

fn watch(revision: Revision, prev_kv: bool) -> (WatchHub, StreamId) {
    let mut hub = WatchHub::new(WatchConfig::default(), revision, Arc::new(|| {}));
    let stream = hub.open_stream(Arc::new(|| {}));
    let spec = WatchSpec::new(KeyRange::all());
    hub.create(stream, WatchSpec { prev_kv, ..spec });
    (hub, stream)
}

#[test]
fn a_damaged_value_is_named_and_never_served() {
    let keyspace = damaged();
    let refusal = keyspace.range(&Range::new(single("a"))).unwrap_err();
    assert!(refusal.to_string().contains(".segment is corrupt"), "{refusal}");
    assert_eq!(keyspace.hash_kv(None), Err(refusal));
    assert_eq!(get(&keyspace, "b").unwrap().value, "2");
    let keys_only = Range {
        projection: Projection::KeysOnly,
        ..Range::new(KeyRange::all())
    };
    assert_eq!(keyspace.range_at_once(&keys_only).unwrap().kvs.len(), 2);
}

#[test]
fn a_range_comparison_is_refused_if_any_value_that_it_may_reach_is_damaged() {
    let mut files = Files::new();
    let mut keyspace = files.keyspace();
    put(&mut keyspace, "b", "1");
    put(&mut keyspace, "a", "2");
    files.flush();
    files.damage_first_record();
    // It fails at `a` now, but a write that is ordered before it could change that.
    let command = Command::Txn(Txn {
        compares: vec![compare(
            KeyRange::all(),
            Relation::Equal,
            Operand::Value("1".into()),
        )],
        success: vec![Op::Put(Put::new("c", ""))],
        failure: Vec::new(),
    });
    assert!(keyspace.read_ahead(&command).unwrap().try_read().is_err());
}

fn finished(keyspace: &Keyspace, mut hashing: HashProgress) -> Result<HashKv, Error> {
    loop {
        if let HashStep::Done(hash) = keyspace.reader().hash_step(&mut hashing, 200)? {
            return Ok(hash);
        }
    }
}

#[test]
fn a_hash_reads_no_value_unless_it_is_told_to_also_after_a_restart() {
    let (mut files, mut plain) = (Files::new(), Keyspace::new());
    let mut stored = files.keyspace();
    for keyspace in [&mut stored, &mut plain] {
        put(keyspace, "a", "1");
        put(keyspace, "b", "2");
    }
    let files = files.reopened();
    let stored = files.restore(index_snapshot(&mut stored)).unwrap();
    files.damage_first_record();
    assert_eq!(
        finished(&stored, stored.begin_hash_kv(None).unwrap()),
        plain.hash_kv(None)
    );
    assert_eq!(
        finished(&stored, stored.begin_state_hash()),
        Ok(plain.state_hash())
    );
    assert!(finished(&stored, stored.begin_state_hash().reading_values()).is_err());
}

#[test]
fn the_parts_of_a_backup_have_each_version_once() {
    let mut files = Files::new();
    let mut keyspace = files.keyspace();
    (0..200).for_each(|number| _ = put(&mut keyspace, &(number % 70).to_string(), "value"));
    ok(&mut keyspace, compact(100));
    let mut rest = keyspace.begin_backup();
    (0..50).for_each(|_| _ = put(&mut keyspace, "later", "value"));
    files.flush();
    let read = |mut part: Backup| keyspace.backup_batch(&mut part, IN_ONE_BATCH).unwrap().versions;
    let whole = read(rest.clone());
    let mut parts = Vec::from_iter(std::iter::from_fn(|| {
        keyspace.reader().split_backup(&mut rest, 500)
    }));
    parts.push(rest);
    assert!(parts.len() > 5);
    assert_eq!(Vec::from_iter(parts.into_iter().flat_map(read)), whole);
}

#[test]
fn the_parts_of_the_history_have_each_change_once_even_if_one_ends_early() {
    let mut files = Files::new();
    let mut keyspace = files.keyspace();
    for number in 0..200 {
        let length = if number / 20 == 5 { 3000 } else { 10 };
        put(&mut keyspace, &(number % 70).to_string(), &"v".repeat(length));
    }
    ok(&mut keyspace, delete_command(KeyRange::all()));
    files.flush();
    let (keys, reader) = (KeyRanges::from_iter([&KeyRange::all()]), keyspace.reader());
    let limits = HistoryLimits {
        bytes: 8000,
        ..HistoryLimits::default()
    };
    let (mut from, mut events, mut ended_early) = (Revision::FIRST, Vec::new(), 0);
    while from <= keyspace.revision() {
        let parts = reader.history_parts(from, &limits, 3);
        let mut batch = parts[0].read(&keys, &limits).unwrap();
        for part in &parts[1..] {
            let (own, through) = (part.read(&keys, &limits).unwrap(), batch.through);
            part.append(own, &mut batch);
            ended_early += usize::from(batch.through == through);
        }
        events.extend(batch.changes.iter().map(Change::revision));
        from = batch.through.next();
    }
    assert_eq!(events, Vec::from_iter((2..202).chain([202; 70]).map(Revision)));
    assert!(ended_early > 0);
}

#[test]
fn a_put_reads_no_previous_value_and_only_a_watcher_that_wants_it_does() {
    let applied = damaged().apply(put_command("a", "new"));
    assert!(applied.result.is_ok());
    for prev_kv in [false, true] {
        let (mut hub, stream) = watch(applied.revision.prev(), prev_kv);
        hub.publish(&applied.changes, applied.revision);
        assert_eq!(hub.take(stream).read().is_err(), prev_kv);
    }
}

#[test]
fn a_write_takes_effect_even_if_its_response_cannot_be_read() {
    let mut keyspace = damaged();
    let applied = keyspace.apply(Command::Put(with_prev(Put::new("a", "new"))));
    assert!(matches!(applied.result, Err(Error::ResponseLost(_))));
    assert_eq!((applied.revision, applied.changes.len()), (Revision(4), 1));
    assert_eq!(get(&keyspace, "a").unwrap().value, "new");
}

#[test]
fn a_write_that_depends_on_a_damaged_value_is_not_guessed() {
    let keep = Command::Put(keeping_value(Put::new("a", "")));
    let is_one = compare(single("a"), Relation::Equal, Operand::Value("1".into()));
    for command in [keep, Command::Txn(when(is_one))] {
        assert!(matches!(
            damaged().apply(command).result,
            Err(Error::StorageFailed(_))
        ));
    }
}

#[test]
fn a_response_is_read_later_as_each_operation_saw_the_keys() {
    let mut files = Files::new();
    let (mut stored, mut plain) = (files.keyspace(), Keyspace::new());
    for key in ["a", "b", "c"] {
        put(&mut stored, key, key);
        put(&mut plain, key, key);
    }
    files.flush();
    let all = || Op::Range(Range::new(KeyRange::all()));
    let replace = Op::Put(with_prev(Put::new("a", "new")));
    let delete = delete_with_prev(single("b"));
    let command = Command::Txn(then(vec![
        all(),
        Op::Put(Put::new("d", "")),
        Op::Txn(then(vec![replace, all()])),
        delete,
        all(),
    ]));

    let reads = files.disk.count(DiskOp::Read);
    let (applied, deferred) = stored.apply_deferring(command.clone());
    assert_eq!(files.disk.count(DiskOp::Read), reads);

    let revision = stored.apply(delete_command(KeyRange::all())).revision;
    stored.apply(Command::Compact { revision }).result.unwrap();
    while stored.compact_step(100) {}
    files.flush();
    assert_eq!(
        deferred.unwrap().complete(applied.result.unwrap()),
        plain.apply(command).result
    );
}

#[test]
fn a_write_needs_no_disk_for_values_that_were_read_ahead_or_differ_in_length() {
    let mut files = Files::new();
    files.storage.cache_bytes = 10_000;
    let mut keyspace = files.keyspace();
    for key in ["a", "b", "c"] {
        put(&mut keyspace, key, "1");
    }
    files.flush();
    let keep_c_if = |key, relation, value: &'static str| {
        Command::Txn(Txn {
            compares: vec![compare(single(key), relation, Operand::Value(value.into()))],
            success: vec![Op::Put(keeping_value(Put::new("c", "")))],
            failure: Vec::new(),
        })
    };
    let command = keep_c_if("a", Relation::Equal, "1");
    keyspace.read_ahead(&command).unwrap().read();
    assert!(keyspace.read_ahead(&command).is_none());

    let reads = files.disk.count(DiskOp::Read);
    let commands = [
        command,
        keep_c_if("b", Relation::Equal, "11"),
        keep_c_if("b", Relation::NotEqual, "11"),
    ];
    assert_eq!(
        commands.map(|command| keyspace.apply(command).changes.len()),
        [1, 0, 1]
    );
    assert_eq!(files.disk.count(DiskOp::Read), reads);
}

#[test]
fn a_value_in_a_file_is_left_to_a_reader_and_then_cached() {
    let mut files = Files::new();
    files.storage.cache_bytes = 1000;
    let (mut keyspace, range) = (files.keyspace(), Range::new(single("a")));
    put(&mut keyspace, "a", "1");
    files.flush();
    assert_eq!(keyspace.range_at_once(&range), None);
    let response = keyspace.reader().range(&range).unwrap();
    assert_eq!(keyspace.range_at_once(&range), Some(response));
}

#[test]
fn a_long_list_leaves_the_cache_to_other_keys_even_in_short_pages() {
    let mut files = Files::new();
    files.storage.cache_bytes = 1000;
    let mut keyspace = files.keyspace();
    for number in 0..600 {
        put(&mut keyspace, &format!("{number:03}"), "value");
    }
    files.flush();
    let often = Range::new(single("300"));
    let response = keyspace.reader().range(&often).unwrap();
    for (limit, keys) in [(0, 600), (100, 100)] {
        let list = Range {
            limit: NonZeroUsize::new(limit),
            ..Range::new(KeyRange::all())
        };
        assert_eq!(keyspace.reader().range(&list).unwrap().kvs.len(), keys);
        assert_eq!(keyspace.range_at_once(&often).as_ref(), Some(&response));
    }
}

#[test]
fn a_response_is_bounded_and_the_first_of_many_keys_fit_in_any_order() {
    let mut files = Files::new();
    files.storage.response_bytes = 300_000;
    let mut keyspace = files.keyspace();
    for number in 0..5000 {
        put(&mut keyspace, &format!("{:04}", (number + 2000) % 5000), "value");
    }
    let all = Range::new(KeyRange::all());
    assert_eq!(
        keyspace.range(&all),
        Err(Error::ResponseTooLarge { limit: 300_000 })
    );
    let newest = Range {
        limit: NonZeroUsize::new(2),
        order: SortOrder::Descend,
        target: SortTarget::Mod,
        ..all
    };
    let response = keyspace.range(&newest).unwrap();
    assert_eq!(
        Vec::from_iter(response.kvs.iter().map(|kv| kv.key.clone())),
        ["1999", "1998"]
    );
    assert_eq!((response.count, response.more), (5000, true));
}

#[test]
fn large_responses_share_their_memory_and_small_ones_pass() {
    let mut files = Files::new();
    files.storage.response_bytes = 100_000;
    let (mut keyspace, large) = (files.keyspace(), Range::new(single("large")));
    put(&mut keyspace, "large", &"x".repeat(99_750));
    put(&mut keyspace, "small", "x");
    let held = [(); 2].map(|()| keyspace.range(&large).unwrap());
    assert_eq!(keyspace.range(&large), Err(Error::TooManyResponses));
    assert!(
        keyspace.range_at_once(&large).is_none(),
        "values in memory count too"
    );
    assert!(get(&keyspace, "small").is_some());
    drop(held);
    assert_eq!(get(&keyspace, "large").unwrap().key, "large");
}

#[test]
fn a_watcher_whose_previous_values_do_not_fit_is_told_to_list_again() {
    let mut keyspace = damaged();
    let (hub, stream) = watch(keyspace.revision(), true);
    let mut hub = hub.with_max_previous_bytes(100);
    let changes = [put_command("c", ""), delete_command(KeyRange::all())]
        .map(|command| keyspace.apply(command).changes);
    hub.publish(&changes.concat(), keyspace.revision());
    assert!(matches!(
        hub.poll(stream)[1..],
        [
            WatchOutput::Events {
                revision: Revision(4),
                ..
            },
            WatchOutput::Canceled {
                cause: CancelCause::Compacted {
                    compacted: Revision(6)
                },
                ..
            },
        ]
    ));
}

#[test]
fn history_ends_before_damage_and_a_backup_skips_it_only_if_told() {
    let keyspace = damaged();
    let (reader, all) = (keyspace.reader(), KeyRanges::from_iter([&KeyRange::all()]));
    let through = |from| {
        let history = reader.history(&all, Revision(from), &HistoryLimits::default());
        history.ok().map(|batch| batch.through.0)
    };
    assert_eq!([1, 2, 3].map(through), [Some(1), None, Some(3)]);
    let mut backup = keyspace.begin_backup();
    let limits = BackupLimits {
        bytes: 1000,
        scanned: 10,
    };
    assert!(reader.backup_batch(&mut backup.clone(), limits).is_err());
    backup.skip_unreadable();
    let batch = reader.backup_batch(&mut backup, limits).unwrap().unwrap();
    assert_eq!((batch.versions.len(), backup.skipped()), (1, 1));
}

#[test]
fn an_index_without_its_segments_is_refused() {
    let chunks = index_snapshot(&mut damaged());
    for refused in [Files::new().restore(chunks.clone()), restore(chunks)] {
        assert!(refused.unwrap_err().to_string().contains("the segment files"));
    }
}

proptest! {
    #[test]
    fn files_answer_as_memory_does(steps in prop::collection::vec((arb_command(), arb_read(), 0..8usize), 1..50)) {
        let mut files = Files::new();
        let (mut stored, mut plain) = (files.keyspace(), Keyspace::new());
        let [(mut hub, stream), (mut plain_hub, _)] = [true; 2].map(|prev_kv| watch(Revision::FIRST, prev_kv));
        for (command, range, chore) in steps {
            let (reader, before) = (stored.reader(), plain.range(&range));
            prop_assert!(stored.range_at_once(&range).is_none_or(|response| Ok(response) == before));
            let (applied, expected) = (stored.apply(command.clone()), plain.apply(command));
            prop_assert_eq!(applied.result, expected.result);
            hub.publish(&applied.changes, applied.revision);
            plain_hub.publish(&expected.changes, expected.revision);
            stored.compact_step(chore);
            match chore {
                0 => {
                    files = files.reopened();
                    stored = files.restore(index_snapshot(&mut stored)).unwrap();
                }
                1 => {
                    files = Files::new();
                    stored = files.restore(snapshot(&mut stored, 100)).unwrap();
                }
                2..6 => files.flush(),
                _ => {}
            }
            prop_assert_eq!(reader.range(&range), before);
            prop_assert_eq!(hub.poll(stream), plain_hub.poll(stream));
            prop_assert_eq!(stored.state_hash(), plain.state_hash());
            prop_assert_eq!(finished(&stored, stored.begin_state_hash()), Ok(plain.state_hash()));
            prop_assert_eq!(finished(&stored, stored.begin_hash_kv(None).unwrap()), plain.hash_kv(None));
            prop_assert_eq!(all_events(&stored), all_events(&plain));
        }
        while stored.compact_step(10) || plain.compact_step(10) {}
        prop_assert_eq!(stored.bytes(), plain.bytes());
    }
}
