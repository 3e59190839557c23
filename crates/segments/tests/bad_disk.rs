//! Disks with lasting faults: unreadable sectors, and no room for what would make room.

use std::path::PathBuf;

use crate::common::busy_disk::BusyDisk;
use crate::common::*;
use bytes::Bytes;
use quorate_segments::{
    Background, Options, Position, ReadError, SegmentList, Segments, SegmentsError, read_scattered,
};
use quorate_wal::{DiskOp, MemDisk};

fn open_on(disk: &BusyDisk, list: &SegmentList) -> (Segments, Background) {
    disk.open(options(), std::slice::from_ref(list)).unwrap()
}

fn stored_on_busy_disk(count: u64) -> (BusyDisk, SegmentList) {
    let (disk, list) = stored(count);
    (BusyDisk::new(&disk), list)
}

/// The first segment, of which some bytes in the middle cannot be read.
fn break_a_segment(disk: &BusyDisk) -> PathBuf {
    let file = files(&disk.disk, ".segment").remove(0);
    disk.faults.lock().unwrap().unreadable = Some((file.clone(), 500..900));
    file
}

fn check_all_records(background: &mut Background) {
    take_steps(background, 200);
}

#[test]
fn unreadable_records_are_named_and_can_be_repaired() {
    let (disk, list) = stored_on_busy_disk(200);
    let (segments, mut background) = open_on(&disk, &list);
    work(&mut background);
    let file = break_a_segment(&disk);
    check_all_records(&mut background);
    let damages = segments.damages();
    assert!((2..20).contains(&damages.len()), "{damages:?}");
    for damage in damages {
        assert_eq!(damage.file, file);
        let handle = segments.place(damage.position).unwrap().unwrap();
        assert!(matches!(handle.read(), Err(ReadError::Io { .. })));
        let right = object(damage.position.main);
        assert!(segments.repair(damage.position, right).unwrap());
    }
    work(&mut background);
    let list = background.list().unwrap();
    let (segments, _background) = open_on(&disk, &list);
    let found = contents(&segments);
    assert_eq!(found.len(), 200, "none of them needs the broken file");
    assert_objects(&found);
}

#[test]
fn scattered_records_come_as_asked_and_an_unreadable_one_fails_alone() {
    let (disk, list) = stored_on_busy_disk(200);
    let (segments, _background) = open_on(&disk, &list);
    // All but every 50th, in another order, and one of them twice.
    let mains = (0..200)
        .map(|number| number * 77 % 200)
        .filter(|main| main % 50 != 0);
    let handles = Vec::from_iter(
        mains
            .chain([7])
            .map(|main| segments.place(at(main)).unwrap().unwrap()),
    );
    let together =
        || Vec::from_iter(read_scattered(&handles).map(|(position, record)| (position, record.ok())));
    let alone = || {
        Vec::from_iter(
            handles
                .iter()
                .map(|handle| (handle.position(), handle.read().ok())),
        )
    };

    let before = disk.disk.count(DiskOp::Read);
    let sound = together();
    assert!(
        disk.disk.count(DiskOp::Read) - before < 20,
        "neighbors are read at once"
    );
    assert!(
        sound
            .iter()
            .all(|(position, record)| *record == Some(object(position.main)))
    );
    assert_eq!(sound, alone());

    break_a_segment(&disk);
    assert_ne!(together(), sound);
    assert_eq!(together(), alone());
}

/// The segment is rewritten for those that were repaired, although the disk cannot read the others.
#[test]
fn more_records_than_fit_into_memory_are_repaired_in_turns() {
    let (disk, list) = stored_on_busy_disk(200);
    let options = Options {
        waiting_limit: 2000,
        ..options()
    };
    let (segments, mut background) = disk.open(options, &[list]).unwrap();
    let file = break_a_segment(&disk);
    disk.faults.lock().unwrap().unreadable = Some((file, 100..4000));
    let mut refused = 0;
    for _ in 0..50 {
        check_all_records(&mut background);
        for damage in segments.damages() {
            match segments.repair(damage.position, object(damage.position.main)) {
                Err(SegmentsError::Behind { .. }) => refused += 1,
                repaired => assert!(repaired.unwrap()),
            }
        }
    }
    assert!(refused > 5, "{refused}");
    assert_eq!(contents(&segments).len(), 200);
    assert_eq!(segments.damages(), []);
}

/// What cannot be read today may be readable tomorrow. So it is not given up for the room of its neighbours.
#[test]
fn a_segment_with_unreadable_records_is_kept() {
    let (disk, list) = stored_on_busy_disk(200);
    let (segments, mut background) = open_on(&disk, &list);
    let file = break_a_segment(&disk);
    let unreadable = |segments: &Segments| {
        let records = segments.from(Position::START).unwrap();
        let failed = records.filter(|(_, record)| record.is_err());
        failed.map(|(position, _)| position).collect::<Vec<_>>()
    };
    let lost = unreadable(&segments);
    for main in (1..=200).filter(|main| !lost.contains(&at(*main))) {
        segments.remove(at(main)).unwrap();
    }
    work(&mut background);
    let list_with_it = background.list().unwrap();
    background.release(list.number()).unwrap();
    check_all_records(&mut background);
    assert_eq!(segments.damages().len(), lost.len());
    assert!(files(&disk.disk, "").contains(&file));

    disk.faults.lock().unwrap().unreadable = None;
    check_all_records(&mut background);
    assert_eq!(segments.damages(), []);
    assert_eq!(contents(&segments).len(), lost.len());
    background.list().unwrap();
    background.release(list_with_it.number()).unwrap();
    work(&mut background);
    assert!(!files(&disk.disk, "").contains(&file), "it was rewritten");
}

#[test]
fn a_disk_of_which_little_can_be_read_stops_the_engine() {
    let disk = BusyDisk::new(&MemDisk::new());
    let options = Options {
        segment_bytes: 1 << 20,
        waiting_limit: 1 << 20,
        ..options()
    };
    let (segments, mut background) = disk.open(options, &[]).unwrap();
    (1..12_000).for_each(|main| segments.push(at(main), Bytes::new()).unwrap());
    background.list().unwrap();
    disk.faults.lock().unwrap().unreadable = Some((files(&disk.disk, "")[0].clone(), 0..u64::MAX));
    let failed = (0..100).find_map(|_| background.maintain(10_000).err());
    assert!(
        matches!(failed, Some(SegmentsError::Io { action: "read", .. })),
        "{failed:?}"
    );
}

#[test]
fn what_could_not_be_removed_is_removed_later() {
    let (disk, list) = stored_on_busy_disk(100);
    let (segments, mut background) = open_on(&disk, &list);
    (1..=100).for_each(|main| assert!(segments.remove(at(main)).unwrap()));
    work(&mut background);
    let new = background.list().unwrap();
    background.release(list.number()).unwrap();
    disk.faults.lock().unwrap().no_room_to_remove = true;
    let full = background.maintain(1000);
    assert!(matches!(full, Err(SegmentsError::DiskFull { .. })), "{full:?}");
    disk.faults.lock().unwrap().no_room_to_remove = false;
    work(&mut background);
    assert_eq!((new.segments(), segments.usage().disk_bytes), (0, 0));
}

#[cfg(feature = "zstd")]
#[test]
fn a_dictionary_that_cannot_be_restored_leaves_no_files() {
    let (disk, list) = stored(24);
    let (segments, mut background) = open(&disk, std::slice::from_ref(&list)).unwrap();
    work(&mut background);
    let before = files(&disk, "");
    disk.flip(&before[0], in_dictionary(&disk, &before[0]), 1)
        .unwrap();
    // The live records fit, so a rewrite is begun. The header, the table and the dictionary do not.
    let used: usize = before.iter().map(|file| disk.contents(file).unwrap().len()).sum();
    disk.set_capacity(used as u64 + segments.usage().live_bytes);
    let failed = (0..50).filter(|_| background.maintain(1000).is_err());
    assert!(failed.count() > 3);
    assert_eq!(files(&disk, ""), before);
    disk.clear_faults();
    take_steps(&mut background, 50);
    open(&disk, &[background.list().unwrap()]).unwrap();
}
