//! Tests for the record that an automatic restore leaves in the backup.

use std::sync::Arc;

use quorate_node::managed::Backup;
use quorate_node::recovery::SourceId;
use quorate_wal::locks::Mutex;

use super::*;
use crate::{Policy, Takeover};

const SUCCESSOR: ClusterId = ClusterId(0xabc);

/// Returns a takeover that has seen the tip once, and its clock.
fn watch(backup: &TestBackup) -> (Takeover, Arc<Mutex<Duration>>) {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let clock = Arc::clone(&now);
    let policy = Policy::with_retention(HOUR);
    let mut takeover = Takeover::new(backup.archive.clone(), policy, Box::new(move || *clock.lock()));
    assert!(matches!(takeover.look(&Placement::default()), Backup::Leased(_)));
    (takeover, now)
}

fn closed_backup() -> TestBackup {
    let backup = TestBackup::load();
    let (mut takeover, now) = watch(&backup);
    *now.lock() = HOUR;
    assert_eq!(takeover.look(&Placement::default()), Backup::Restorable);
    backup.allow_writes();
    takeover
        .close_for(SUCCESSOR, 1000, &Placement::default())
        .unwrap();
    backup
}

#[test]
fn restored_cluster_is_visible_before_its_first_full_backup() {
    let backup = closed_backup();
    let original = backup.chunk(3);
    let mut first = heartbeat_after(&original);
    first.writer.cluster = SUCCESSOR;

    for has_lineage in [false, true] {
        if has_lineage {
            backup.put(Lineage(2).log_object(0), &first.encode());
        }
        assert_eq!(
            backup
                .archive
                .ends_within(original.writer.cluster, original.last()),
            Ok(false)
        );
        let [successor, _] = &backup.archive.sources().unwrap()[..] else {
            panic!("expected one source for each cluster");
        };
        assert_eq!(successor.id, SourceId::Backup(Some(2)));
        assert_eq!(successor.data.cluster(), Some(SUCCESSOR));
        assert_eq!(successor.data.revision, Some(1000));
        assert_eq!(backup.restore(Moment::Latest), Ok(30));
    }
}

#[test]
fn copy_of_a_running_cluster_writes_nothing() {
    let backup = TestBackup::load();
    let (mut takeover, now) = watch(&backup);
    *now.lock() = HOUR;
    backup.put_chunk(4, &heartbeat_after(&backup.chunk(3)));
    assert_eq!(takeover.look(&Placement::default()), Backup::Restorable);
    takeover
        .close_for(SUCCESSOR, 1000, &Placement::default())
        .unwrap();
}

#[test]
fn rewritten_last_chunk_shows_a_running_cluster() {
    let backup = TestBackup::load();
    let heartbeat = heartbeat_after(&backup.chunk(3));
    backup.put_chunk(4, &heartbeat);
    let (mut takeover, now) = watch(&backup);

    *now.lock() = HOUR * 2;
    backup.put_chunk(4, &heartbeat_after(&heartbeat));
    backup.allow_writes();
    takeover
        .close_for(SUCCESSOR, 1000, &Placement::default())
        .unwrap();
    assert!(backup.archive.newest_tip().unwrap().unwrap().is_open);
}

#[test]
fn corrupted_last_chunk_does_not_show_a_running_cluster() {
    let backup = TestBackup::load();
    let (mut takeover, now) = watch(&backup);

    *now.lock() = HOUR;
    backup.truncate_chunk(3);
    backup.allow_writes();
    takeover
        .close_for(SUCCESSOR, 1000, &Placement::default())
        .unwrap();
    assert_eq!(backup.chunk(4).restored_as, Some(SUCCESSOR));
}

#[test]
fn closing_chunk_matches_the_golden_file() {
    let bytes = closed_backup().chunk(4).encode();
    let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    assert_eq!(hex, include_str!("../../tests/golden/restored-as-v1.hex").trim());
}

#[test]
fn repaired_or_deleted_chunk_does_not_show_a_running_cluster() {
    let members = Placement::default();
    for is_deleted in [false, true] {
        let backup = TestBackup::load();
        let intact = backup.chunk(3);
        backup.truncate_chunk(3);
        let (mut takeover, now) = watch(&backup);
        if is_deleted {
            backup.remove_chunk(3);
            assert!(matches!(takeover.look(&members), Backup::Leased(_)));
        }
        backup.put_chunk(3, &intact);
        assert!(matches!(takeover.look(&members), Backup::Leased(_)));

        *now.lock() = HOUR;
        backup.allow_writes();
        takeover.close_for(SUCCESSOR, 1000, &members).unwrap();
        assert_eq!(backup.chunk(4).restored_as, Some(SUCCESSOR));
    }
}

#[test]
fn copy_writes_nothing_if_the_original_stops_during_the_restore() {
    let members = Placement::default();
    let backup = TestBackup::load();
    let (mut takeover, now) = watch(&backup);
    put_placed_heartbeat(&backup);
    assert_eq!(takeover.look(&members), Backup::Restorable);

    *now.lock() = HOUR * 2;
    takeover.close_for(SUCCESSOR, 1000, &members).unwrap();
    assert!(backup.archive.newest_tip().unwrap().unwrap().is_open);
}

#[test]
fn members_in_place_of_the_writer_restore_without_waiting() {
    let backup = TestBackup::load();
    put_placed_heartbeat(&backup);
    let (mut takeover, _) = watch(&backup);
    assert!(matches!(takeover.look(&placement("abc", 2)), Backup::Leased(_)));

    let members = placement("abc", 1);
    assert_eq!(takeover.look(&members), Backup::Restorable);
    backup.allow_writes();
    takeover.close_for(SUCCESSOR, 1000, &members).unwrap();
    assert_eq!(backup.chunk(5).restored_as, Some(SUCCESSOR));
}

#[test]
fn original_members_do_not_restore_a_successor_at_other_addresses() {
    let backup = super::catalog::taken_over_at("xyz", 30);
    let (mut takeover, now) = watch(&backup);
    *now.lock() = HOUR * 2;
    assert!(matches!(takeover.look(&placement("abc", 1)), Backup::Unknown(_)));
    assert_eq!(takeover.look(&placement("xyz", 1)), Backup::Restorable);
}

#[test]
fn placement_matches_the_golden_file() {
    let mut chunk = TestBackup::load().chunk(3).next();
    let without_placement = chunk.encode().len();
    chunk.voters = placement("ab", Placement::seat(b"boot", b"net:[1]", b"/data"));
    let bytes = chunk.encode();
    let hex = String::from_iter(
        bytes[without_placement..]
            .iter()
            .map(|byte| format!("{byte:02x}")),
    );
    assert_eq!(hex, include_str!("../../tests/golden/placement-v1.hex").trim());
    assert_eq!(LogChunk::decode(bytes.into()), Some(chunk));
}

#[test]
fn retention_clock_matches_the_golden_file() {
    let mut chunk = TestBackup::load().chunk(3).next();
    assert_eq!(
        chunk.retention_time(),
        chunk.as_of,
        "earlier releases record no reading"
    );
    let without_reading = chunk.encode().len();
    chunk.retention_clock = Some(crate::objects::time_at(1_800_000_000_000));
    let bytes = chunk.encode();
    let hex = String::from_iter(bytes[without_reading..].iter().map(|byte| format!("{byte:02x}")));
    assert_eq!(
        hex,
        include_str!("../../tests/golden/retention-clock-v1.hex").trim()
    );
    assert_eq!(LogChunk::decode(bytes.into()), Some(chunk));
}
