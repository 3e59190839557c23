//! Storage after restarts and crashes: it finds everything that was written, or refuses with a reason.

mod sharing;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::{
    Allowance, Contradiction, Identity, LogHold, Opened, Options, Snapshots, SpaceManager, Storage,
    StorageError,
};
use quorate_raft::{
    Configuration, Entry, EntryId, GroupId, HardState, Index, LogReadError, NodeId, Payload, Purpose,
    ReadLog, SnapshotMeta, Term, Write, WriteSeq,
};
use quorate_wal::{Disk, DiskOp, MemDisk, OpenMode};

const GROUP: GroupId = GroupId(1);

pub(crate) fn id(index: u64, term: u64) -> EntryId {
    EntryId::new(Index(index), Term(term))
}

fn configuration() -> Configuration {
    Configuration::new([NodeId(1), NodeId(2), NodeId(3)], []).unwrap()
}

fn meta(index: u64, term: u64) -> SnapshotMeta {
    SnapshotMeta {
        id: id(index, term),
        configuration: Arc::new(configuration()),
    }
}

pub(crate) fn options(incarnation: u128) -> Options {
    Options {
        directory: "data".to_owned(),
        identity: Identity {
            cluster: ClusterId(1),
            node: NodeId(1),
            incarnation: Incarnation(incarnation),
        },
        group: GROUP,
        configuration: configuration(),
        wal: quorate_wal::Options {
            segment_bytes: 16 << 10,
            ..quorate_wal::Options::new(incarnation)
        },
    }
}

fn open(disk: &MemDisk) -> (Storage, Opened) {
    Storage::open(Arc::new(disk.clone()), options(7)).unwrap()
}

fn refused(disk: &MemDisk) -> StorageError {
    Storage::open(Arc::new(disk.clone()), options(7)).unwrap_err()
}

#[track_caller]
fn check_refused(disk: &MemDisk, options: Options, words: &str) -> String {
    let error = Storage::open(Arc::new(disk.clone()), options)
        .unwrap_err()
        .to_string();
    assert!(error.contains(words), "{error}");
    error
}

pub(crate) fn command(index: u64, term: u64) -> Entry {
    Entry {
        id: id(index, term),
        payload: Payload::Command(Bytes::from(format!("command {index}"))),
    }
}

fn write(seq: u64, entries: Vec<Entry>) -> Write {
    Write {
        seq: WriteSeq(seq),
        reset: None,
        hard_state: None,
        entries,
    }
}

fn durably(storage: &mut Storage, writes: &[Write]) {
    storage.append(writes).unwrap();
    assert_eq!(storage.sync().unwrap(), writes.last().unwrap().seq);
}

/// A log of entries 1 to `last` of term 1, and a vote.
fn with_entries(last: u64) -> (MemDisk, Storage) {
    let disk = MemDisk::new();
    let (mut storage, _) = open(&disk);
    let mut first = write(1, (1..=last).map(|index| command(index, 1)).collect());
    first.hard_state = Some(HardState {
        term: Term(1),
        vote: Some(NodeId(2)),
    });
    durably(&mut storage, &[first]);
    (disk, storage)
}

pub(crate) fn save_snapshot(snapshots: &Snapshots, meta: &SnapshotMeta, chunks: &[&str]) {
    let mut writer = snapshots.create(meta).unwrap();
    for chunk in chunks {
        writer.write_chunk(chunk.as_bytes()).unwrap();
    }
    writer.finish().unwrap();
}

fn read(storage: &Storage, from: u64, to: u64) -> Result<Vec<Entry>, LogReadError> {
    read_at_most(storage, from, to, 1 << 20)
}

fn read_at_most(storage: &Storage, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, LogReadError> {
    let request = ReadLog {
        purpose: Purpose::Apply,
        from: Index(from),
        to: Index(to),
        max_bytes,
    };
    storage.reader().read(&request).unwrap()
}

#[test]
fn a_new_directory_is_an_empty_log_with_the_first_members() {
    let (_, opened) = open(&MemDisk::new());
    assert_eq!(opened.identity.incarnation, Incarnation(7));
    assert_eq!(opened.stored.hard_state, HardState::default());
    assert_eq!(opened.stored.snapshot, meta(0, 0));
    assert_eq!(opened.stored.last, EntryId::ZERO);
}

#[test]
fn a_group_keeps_the_members_it_began_with() {
    let disk = MemDisk::new();
    drop(open(&disk));
    disk.lose_unsynced();
    let mut others = options(7);
    others.configuration = Configuration::new([NodeId(1)], []).unwrap();
    let (_, opened) = Storage::open(Arc::new(disk), others).unwrap();
    assert_eq!(opened.stored.snapshot, meta(0, 0));
}

#[test]
fn what_was_synced_is_found_after_a_crash() {
    let (disk, mut storage) = with_entries(3);
    durably(&mut storage, &[write(2, vec![command(4, 2), command(5, 2)])]);
    drop(storage);
    disk.lose_unsynced();

    let (storage, opened) = open(&disk);
    let stored = opened.stored;
    assert_eq!(stored.hard_state.vote, Some(NodeId(2)));
    assert_eq!((stored.base, stored.last), (EntryId::ZERO, id(5, 2)));
    assert_eq!(stored.terms, [id(1, 1), id(4, 2)]);
    assert_eq!(
        read(&storage, 3, 5),
        Ok(vec![command(3, 1), command(4, 2), command(5, 2)])
    );
}

#[test]
fn what_was_only_appended_may_be_lost() {
    let (disk, mut storage) = with_entries(3);
    storage.append(&[write(2, vec![command(4, 1)])]).unwrap();
    drop(storage);
    disk.lose_unsynced();
    assert_eq!(open(&disk).1.stored.last, id(3, 1));
}

#[test]
fn entries_replace_all_from_the_first_of_them_on() {
    let (disk, mut storage) = with_entries(5);
    durably(&mut storage, &[write(2, vec![command(3, 2)])]);
    assert_eq!(read(&storage, 2, 9), Ok(vec![command(2, 1), command(3, 2)]));
    drop(storage);
    assert_eq!(open(&disk).1.stored.last, id(3, 2));
}

#[test]
fn compacted_entries_are_gone_and_stay_so() {
    let (disk, mut storage) = with_entries(5);
    save_snapshot(&storage.snapshots(), &meta(4, 1), &["state"]);
    storage.compact(id(3, 1)).unwrap();
    durably(&mut storage, &[write(2, vec![command(6, 1)])]);
    assert_eq!(read(&storage, 2, 3), Err(LogReadError::Gone));
    drop(storage);
    let (storage, opened) = open(&disk);
    assert_eq!(opened.stored.base, id(3, 1));
    assert_eq!(opened.stored.snapshot, meta(4, 1));
    assert_eq!(read(&storage, 2, 3), Err(LogReadError::Gone));
    assert_eq!(read(&storage, 4, 4), Ok(vec![command(4, 1)]));
}

#[test]
fn configurations_in_the_log_after_the_snapshot_are_found() {
    let (disk, mut storage) = with_entries(2);
    let joint = Arc::new(Configuration::joint([NodeId(1)], [NodeId(2)], []).unwrap());
    let change = Entry {
        id: id(3, 1),
        payload: Payload::Configuration(Arc::clone(&joint)),
    };
    durably(&mut storage, &[write(2, vec![change, command(4, 1)])]);
    drop(storage);
    assert_eq!(open(&disk).1.stored.configurations, [(Index(3), joint)]);
}

/// The node crashed after the received snapshot was durable, and before the log was reset to it.
#[test]
fn a_snapshot_ahead_of_the_log_resets_it() {
    let (disk, storage) = with_entries(3);
    save_snapshot(&storage.snapshots(), &meta(9, 4), &["state"]);
    drop(storage);
    for _ in 0..2 {
        let (storage, opened) = open(&disk);
        let stored = opened.stored;
        assert_eq!(stored.snapshot, meta(9, 4));
        assert_eq!((stored.base, stored.last), (id(9, 4), id(9, 4)));
        assert_eq!(stored.terms, []);
        let unvoted = HardState {
            term: Term(4),
            vote: None,
        };
        assert_eq!(
            stored.hard_state, unvoted,
            "no vote was given in a term that was never heard of"
        );
        assert_eq!(read(&storage, 1, 3), Err(LogReadError::Gone));
    }
}

#[test]
fn the_log_is_reset_only_to_a_snapshot_whose_name_is_durable() {
    // The process exits after it has renamed a received snapshot, and before it has synced the directory.
    let (disk, storage) = with_entries(3);
    let writer = storage.snapshots().create(&meta(9, 4)).unwrap();
    disk.fail_nth(DiskOp::SyncDir, 1);
    writer.finish().unwrap_err();
    drop(storage);
    disk.kill_process();
    let copy = disk.fork();
    copy.lose_unsynced();
    assert_eq!(open(&copy).1.stored.last, id(3, 1), "the name is not durable yet");

    // The next start resets the log, and then the power fails.
    assert_eq!(open(&disk).1.stored.base, id(9, 4));
    disk.lose_unsynced();
    assert_eq!(open(&disk).1.stored.snapshot, meta(9, 4));
}

#[test]
fn a_snapshot_that_contradicts_the_log_resets_it() {
    let (disk, storage) = with_entries(5);
    save_snapshot(&storage.snapshots(), &meta(3, 2), &["state"]);
    drop(storage);
    assert_eq!(open(&disk).1.stored.last, id(3, 2), "S14");
}

/// A leader without committed entries sent it. The core has refused it, but its file is there.
#[test]
fn a_snapshot_that_lacks_committed_entries_is_passed_over() {
    let (disk, mut storage) = with_entries(10);
    storage
        .append_with(&[write(2, vec![command(11, 1)])], &[(0, Index(8))])
        .unwrap();
    storage.sync().unwrap();
    save_snapshot(&storage.snapshots(), &meta(5, 2), &["another history"]);
    drop(storage);
    let (_, opened) = open(&disk);
    assert_eq!(opened.stored.last, id(11, 1));
    assert_eq!(
        (opened.stored.snapshot.id, opened.committed),
        (id(0, 0), Index(8))
    );
}

#[test]
fn a_snapshot_within_the_log_keeps_what_follows() {
    let (disk, storage) = with_entries(5);
    save_snapshot(&storage.snapshots(), &meta(3, 1), &["state"]);
    drop(storage);
    let stored = open(&disk).1.stored;
    assert_eq!(
        (stored.snapshot.id, stored.base, stored.last),
        (id(3, 1), EntryId::ZERO, id(5, 1))
    );
    assert_eq!(stored.hard_state.vote, Some(NodeId(2)));
}

#[test]
fn a_log_that_does_not_reach_back_to_a_snapshot_is_refused() {
    let (disk, mut storage) = with_entries(5);
    let snapshots = storage.snapshots();
    save_snapshot(&snapshots, &meta(4, 1), &["state"]);
    storage.compact(id(4, 1)).unwrap();
    durably(&mut storage, &[write(2, vec![command(6, 1)])]);
    drop(storage);
    let name = disk.list("snapshots".as_ref()).unwrap().pop().unwrap();
    disk.remove(&Path::new("snapshots").join(name)).unwrap();
    let error = refused(&disk);
    assert!(
        matches!(&error, StorageError::Recovery { source: Contradiction::NoSnapshot { base }, .. } if *base == id(4, 1)),
        "{error}"
    );
    assert!(
        error.to_string().starts_with("data: "),
        "it names the directory: {error}"
    );
}

#[test]
fn a_directory_whose_log_was_taken_away_is_refused() {
    let (disk, _) = with_entries(5);
    for name in disk.list("wal".as_ref()).unwrap() {
        disk.remove(&Path::new("wal").join(name)).unwrap();
    }
    let error = refused(&disk);
    let no_log = |error: &StorageError| {
        matches!(
            error,
            StorageError::Recovery {
                source: Contradiction::NoLog { .. },
                ..
            }
        )
    };
    assert!(no_log(&error), "it would vote a second time: {error}");
}

#[test]
fn a_snapshot_that_overtakes_the_first_sync_of_the_log_is_no_lost_log() {
    let disk = MemDisk::new();
    let (mut storage, _) = open(&disk);
    storage.append(&[write(1, vec![command(1, 1)])]).unwrap();
    storage.snapshots().create(&meta(1, 1)).unwrap().finish().unwrap();
    disk.lose_unsynced();
    assert_eq!(open(&disk).1.stored.last, id(1, 1));
}

#[test]
fn a_reset_survives_and_the_log_goes_on_after_it() {
    let (disk, mut storage) = with_entries(3);
    save_snapshot(&storage.snapshots(), &meta(9, 4), &["state"]);
    let mut reset = write(2, vec![command(10, 4)]);
    reset.reset = Some(meta(9, 4));
    durably(&mut storage, &[reset]);
    drop(storage);
    let (storage, opened) = open(&disk);
    assert_eq!((opened.stored.base, opened.stored.last), (id(9, 4), id(10, 4)));
    assert_eq!(read(&storage, 10, 10), Ok(vec![command(10, 4)]));
}

#[test]
fn a_directory_keeps_its_incarnation() {
    let disk = MemDisk::new();
    drop(open(&disk));
    disk.lose_unsynced();
    let (_, opened) = Storage::open(Arc::new(disk), options(8)).unwrap();
    assert_eq!(opened.identity.incarnation, Incarnation(7));
}

#[test]
fn a_directory_of_another_cluster_or_node_is_refused_by_name() {
    let disk = MemDisk::new();
    drop(open(&disk));
    let mut other = options(7);
    other.identity.cluster = ClusterId(2);
    let words = "cluster 0000000000000001, but this process is configured for cluster 0000000000000002";
    check_refused(&disk, other, words);
    let mut other = options(7);
    other.identity.node = NodeId(2);
    let words = "node 0000000000000001, but this process is configured for node 0000000000000002";
    check_refused(&disk, other, words);
}

#[test]
fn an_identity_that_is_damaged_or_newer_is_refused() {
    let disk = MemDisk::new();
    drop(open(&disk));
    let file = disk.open("IDENTITY".as_ref(), OpenMode::ReadWrite).unwrap();
    let text = disk.contents("IDENTITY".as_ref()).unwrap();
    for at in 0..text.len() {
        for bit in 0..8 {
            file.write_at(at as u64, &[text[at] ^ (1 << bit)]).unwrap();
            let error = refused(&disk);
            assert!(
                matches!(
                    error,
                    StorageError::Identity { .. } | StorageError::Foreign { .. }
                ),
                "bit {bit} of byte {at}: {error}"
            );
        }
        file.write_at(at as u64, &text[at..=at]).unwrap();
    }
    file.write_at(0, b"quorate data directory\nformat 2\n").unwrap();
    check_refused(
        &disk,
        options(7),
        "the file has format version 2, but this release supports version 1",
    );
}

#[test]
fn an_identity_whose_writing_was_cut_short_is_written_anew() {
    let disk = MemDisk::new();
    disk.open("IDENTITY.tmp".as_ref(), OpenMode::CreateNew)
        .unwrap()
        .write_at(0, b"quor")
        .unwrap();
    assert_eq!(open(&disk).1.identity.incarnation, Incarnation(7));
}

#[test]
fn the_newest_two_snapshots_are_kept_and_those_being_sent() {
    let (_, storage) = with_entries(9);
    let snapshots = storage.snapshots();
    save_snapshot(&snapshots, &meta(1, 1), &["one"]);
    let sending = snapshots.send(id(1, 1)).unwrap();
    for index in 2..=4 {
        save_snapshot(&snapshots, &meta(index, 1), &["more"]);
        snapshots.prune().unwrap();
    }
    assert_eq!(snapshots.ids().unwrap(), [id(1, 1), id(3, 1), id(4, 1)]);
    assert_eq!(sending.chunk(0).unwrap(), "one");
    drop(sending);
    snapshots.prune().unwrap();
    assert_eq!(snapshots.ids().unwrap(), [id(3, 1), id(4, 1)]);
}

#[test]
fn a_snapshot_is_written_once_at_a_time_and_counts_when_it_is_whole() {
    let (disk, storage) = with_entries(9);
    let snapshots = storage.snapshots();
    let mut writer = snapshots.create(&meta(4, 1)).unwrap();
    writer.write_chunk(b"half").unwrap();
    assert!(matches!(
        snapshots.create(&meta(4, 1)),
        Err(StorageError::Busy { .. })
    ));
    assert_eq!(snapshots.newest().unwrap(), Some(meta(0, 0)));
    drop((writer, storage));
    disk.lose_unsynced();
    let (storage, opened) = open(&disk);
    assert_eq!(opened.stored.snapshot, meta(0, 0));
    save_snapshot(&storage.snapshots(), &meta(4, 1), &["whole"]);
    assert_eq!(storage.snapshots().newest().unwrap(), Some(meta(4, 1)));
}

#[test]
fn chunks_that_arrive_are_taken_in_order_and_once() {
    let snapshots = open(&MemDisk::new()).0.snapshots();
    let mut writer = snapshots.create(&meta(5, 1)).unwrap();
    assert!(writer.is_next(0) && !writer.is_next(1));
    writer.write_chunk(b"first").unwrap();
    assert!(!writer.is_next(0) && writer.is_next(1) && !writer.is_next(2));
}

#[test]
fn an_abandoned_snapshot_leaves_no_file() {
    let disk = MemDisk::new();
    let snapshots = open(&disk).0.snapshots();
    let before = disk.list(Path::new("snapshots")).unwrap();
    let mut writer = snapshots.create(&meta(5, 1)).unwrap();
    writer.write_chunk(b"half").unwrap();
    assert_ne!(disk.list(Path::new("snapshots")).unwrap(), before);
    writer.abandon().unwrap();
    assert_eq!(disk.list(Path::new("snapshots")).unwrap(), before);
    save_snapshot(&snapshots, &meta(5, 1), &["whole"]);
}

#[test]
fn a_read_is_bounded_by_what_entries_weigh_in_memory() {
    let (mut storage, _) = open(&MemDisk::new());
    let stripped = |index| Entry {
        id: id(index, 1),
        payload: Payload::Stripped,
    };
    let weight = stripped(1).weight();
    durably(&mut storage, &[write(1, (1..=100).map(stripped).collect())]);
    let bounded = |max_bytes| read_at_most(&storage, 1, 100, max_bytes).unwrap().len();
    assert_eq!(bounded(10 * weight), 10);
    assert_eq!(bounded(1), 1);
    assert_eq!(bounded(1 << 20), 100);
}

#[test]
fn what_is_committed_is_kept_with_the_next_write_and_counts_none_of_it() {
    let (disk, mut storage) = with_entries(3);
    let writes = [write(2, vec![command(4, 1)]), write(3, vec![command(5, 1)])];
    storage
        .append_with(&writes, &[(0, Index(2)), (1, Index(4))])
        .unwrap();
    storage.sync().unwrap();
    drop(storage);
    disk.lose_unsynced();
    let (mut storage, opened) = open(&disk);
    assert_eq!((opened.committed, opened.stored.last), (Index(4), id(5, 1)));
    assert_eq!(opened.stored.hard_state.vote, Some(NodeId(2)), "kept beside it");

    storage.append_with(&[], &[(0, Index(5))]).unwrap();
    drop(storage);
    let copy = disk.fork();
    copy.lose_unsynced();
    assert_eq!(open(&copy).1.committed, Index(4), "nobody waited for it");
    disk.kill_process();
    assert_eq!(open(&disk).1.committed, Index(5));
}

/// The end of the log, as zeros instead of what the last frame wrote.
fn lose_end(disk: &MemDisk) {
    let path = Path::new("wal/00000001.wal");
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    let bytes = disk.contents(path).unwrap();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 512 * 512;
    file.write_at(last as u64, &[0; 512]).unwrap();
    file.sync_data().unwrap();
}

#[test]
fn a_log_that_lost_its_end_is_refused_after_a_stop_in_good_order() {
    for stops in [true, false] {
        let (disk, mut storage) = with_entries(3);
        durably(&mut storage, &[write(2, vec![command(4, 1)])]);
        if stops {
            storage.end().unwrap();
        }
        drop(storage);
        disk.kill_process();
        lose_end(&disk);
        if !stops {
            assert_eq!(open(&disk).1.stored.last, id(3, 1), "as after a crash");
            continue;
        }
        let words = "the Raft log ends at entry 3@1, but this node previously stored entries up to index 4";
        let error = check_refused(&disk, options(7), words);
        let again = refused(&disk).to_string();
        assert_eq!(again, error, "it is so the next time too");
    }
}

#[test]
fn what_was_noted_of_a_running_node_must_be_there_and_what_was_not_need_not() {
    let (disk, mut storage) = with_entries(3);
    storage
        .append_with(&[write(2, vec![command(4, 1)])], &[(0, Index(3))])
        .unwrap();
    storage.progress().write().unwrap();
    let copy = disk.fork();
    copy.lose_unsynced();
    drop(open(&copy));
    storage.sync().unwrap();
    storage.progress().write().unwrap();
    drop(storage);
    disk.kill_process();
    let (storage, opened) = open(&disk);
    assert_eq!(storage.progress_file().start().map(|start| start.number), Some(2));
    assert_eq!(opened.committed, Index(3));
}

#[test]
fn a_directory_that_a_peer_knew_to_be_older_is_not_used_again() {
    let (disk, storage) = with_entries(3);
    let file = storage.progress_file();
    file.retire("an older copy,\nsays n2").unwrap();
    drop(storage);
    disk.kill_process();
    for _ in 0..2 {
        assert_eq!(refused(&disk).to_string(), "data: an older copy, says n2");
    }
}

#[test]
fn a_retirement_that_a_full_disk_cannot_record_is_an_error() {
    let (disk, storage) = with_entries(3);
    disk.set_capacity(0);
    let file = storage.progress_file();
    assert!(file.retire("an older copy").unwrap_err().is_full());
    assert!(!file.is_retired());
}

#[test]
fn a_start_on_a_full_disk_is_the_one_before_with_the_log_as_it_is() {
    let (disk, storage) = with_entries(3);
    let first = storage.progress_file().start().unwrap();
    drop(storage);
    disk.kill_process();
    disk.set_capacity(0);
    let (storage, _) = open(&disk);
    let again = storage.progress_file().start().unwrap();
    assert_eq!((again.number, again.names), (first.number, first.names));
    assert_eq!((first.last, again.last), (id(0, 0), id(3, 1)));
}

/// A log of 100 entries, of which six fill a file, with snapshots of these members at 40 and 82.
fn with_large_entries(disk: &MemDisk, members: &Configuration) -> (Storage, SpaceManager) {
    let (mut storage, _) = open(disk);
    for index in 1..=100 {
        let payload = Payload::Command(Bytes::from(vec![1; 1800]));
        let id = id(index, 1);
        durably(&mut storage, &[write(index, vec![Entry { id, payload }])]);
    }
    for index in [40, 82] {
        let mut meta = meta(index, 1);
        meta.configuration = Arc::new(members.clone());
        save_snapshot(&storage.snapshots(), &meta, &["state"]);
    }
    let mut allowance = Allowance::of(16 << 10);
    allowance.retained_bytes = 24 << 10;
    let space_manager = SpaceManager::new(storage.reader(), storage.snapshots(), allowance);
    (storage, space_manager)
}

#[test]
fn the_log_is_bounded_in_bytes_and_given_up_where_room_is_scarce() {
    let lone = Configuration::new([NodeId(1)], []).unwrap();
    for (members, deleted, kept) in [(configuration(), 65, None), (lone, 40, Some(Index(40)))] {
        let disk = MemDisk::new();
        let (mut storage, mut space_manager) = with_large_entries(&disk, &members);
        let plan = space_manager.look(Index(100)).unwrap();
        assert_eq!(
            (plan.log.delete_through, plan.log.keep_after),
            (Index(deleted), kept)
        );
        assert!(!plan.is_scarce && !plan.wants_snapshot);

        disk.set_capacity(0);
        assert!(
            !space_manager.look(Index(82)).unwrap().wants_snapshot,
            "it would free no file"
        );
        let plan = space_manager.look(Index(100)).unwrap();
        assert_eq!((plan.log.delete_through, plan.log.keep_after), (Index(77), None));
        assert!(plan.is_scarce && plan.wants_snapshot);
        storage.compact(id(77, 1)).unwrap();
        storage.release_spares().unwrap();
        assert_eq!((storage.stats().segments, storage.stats().spares), (4, 1));
        let snapshots = storage.snapshots();
        assert!(snapshots.release_reserve().unwrap() && !snapshots.release_reserve().unwrap());
    }
}

#[test]
fn the_log_stays_for_a_backup_only_while_that_is_affordable() {
    let (disk, hold) = (MemDisk::new(), LogHold::default());
    let (storage, _) = with_large_entries(&disk, &configuration());
    let deleted = |held_bytes| {
        let mut allowance = Allowance::of(16 << 10);
        (allowance.retained_bytes, allowance.held_bytes) = (24 << 10, held_bytes);
        let space_manager = SpaceManager::new(storage.reader(), storage.snapshots(), allowance);
        let log = space_manager
            .with_hold(Some(hold.clone()))
            .look(Index(100))
            .unwrap()
            .log;
        assert_eq!(log.keep_after, Some(Index(20)));
        log.delete_through.0
    };
    hold.keep_after(Index(20));
    assert_eq!((deleted(1 << 20), deleted(64 << 10)), (20, 65));
    disk.set_capacity(0);
    assert_eq!(deleted(1 << 20), 77);
    // A backup that keeps up needs the entries for only a few seconds.
    hold.set_uploading(Some(Index(20)));
    assert_eq!((deleted(1 << 20), deleted(64 << 10)), (20, 77));
}

#[test]
fn any_flipped_bit_of_a_small_file_is_corrected() {
    let (whole, mut storage) = with_entries(3);
    storage.end().unwrap();
    drop(storage);
    for name in ["IDENTITY", "PROGRESS"].map(Path::new) {
        let text = whole.contents(name).unwrap();
        for bit in 0..text.len() as u64 * 8 {
            let disk = whole.fork();
            disk.flip(name, bit / 8, 1 << (bit % 8)).unwrap();
            assert!(
                refused(&disk).damage().is_some(),
                "bit {bit} passes for another version"
            );
            assert_eq!(
                quorate_node::storage::correct_small_files(&disk).unwrap().len(),
                1
            );
            assert_eq!(disk.contents(name).unwrap(), text);
        }
    }
}
