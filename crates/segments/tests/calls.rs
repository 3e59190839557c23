//! What the calls promise: order, limits, a full disk, failures, and reading while segments are rewritten.

#![allow(clippy::disallowed_methods, reason = "these tests have threads")]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::busy_disk::BusyDisk;
use crate::common::*;
use bytes::Bytes;
use quorate_segments::{Load, OpenError, Options, Place, Position, Segments, SegmentsError};
use quorate_wal::{Disk, DiskOp, MemDisk};

#[test]
fn records_come_in_order() {
    let (segments, _background) = open(&MemDisk::new(), &[]).unwrap();
    let push = |main| segments.push(at(main), Bytes::new());
    assert!(
        matches!(push(0), Err(SegmentsError::OutOfOrder { .. })),
        "no record is at the start"
    );
    push(5).unwrap();
    assert!(matches!(push(5), Err(SegmentsError::OutOfOrder { last, .. }) if last == at(5)));
    assert!(segments.remove(at(5)).unwrap());
    assert!(!segments.remove(at(5)).unwrap());
    assert!(push(5).is_err(), "a position is used once");
    assert_eq!(segments.last(), at(5));
}

#[test]
fn the_highest_position_does_no_harm() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    let highest = Position::new(u64::MAX, u32::MAX);
    for position in [at(1), at(2), highest] {
        segments.push(position, object(position.main)).unwrap();
    }
    background.list().unwrap();
    segments.remove(at(1)).unwrap();
    segments.remove(at(2)).unwrap();
    for _ in 0..20 {
        background.maintain(1).unwrap();
    }
    assert_eq!(contents(&segments), [(highest, object(u64::MAX))].into());
    assert_eq!(segments.usage().dead_bytes, 0, "it was rewritten");
}

#[test]
fn whoever_pushes_too_fast_is_told() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    let mut next = 1;
    let mut fill = || {
        while segments.push(at(next), vec![1; 1000].into()).is_ok() {
            next += 1;
        }
        next
    };
    assert_eq!(fill(), 31, "{:?}", segments.usage());
    assert!(segments.usage().waiting_bytes <= options().waiting_limit);
    work(&mut background);
    assert!(fill() > 50);
}

/// Records are written early if someone waits for that: the first limit is below the part of the tail that is written
/// otherwise, and the second record of 32 KiB has no room beside the few bytes before it.
#[test]
fn whoever_was_refused_finds_room_after_some_steps() {
    for (waiting_limit, size) in [(2 << 10, 300), (32 << 10, 32 << 10)] {
        let options = Options {
            waiting_limit,
            ..options()
        };
        let (segments, mut background) = open_with(&MemDisk::new(), options, &[]).unwrap();
        segments.push(at(1), Bytes::from_static(b"1")).unwrap();
        let push = |main| segments.push(at(main), vec![1; size].into());
        let refused = (2..).find(|main| push(*main).is_err()).unwrap();
        work(&mut background);
        push(refused).unwrap();
    }
}

#[test]
fn records_that_are_removed_at_once_take_memory_until_a_step() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    let push_and_remove = |main| {
        let pushed = segments.push(at(main), Bytes::new());
        pushed.and_then(|()| segments.remove(at(main)))
    };
    let refused = (1..5000).find(|main| push_and_remove(*main).is_err());
    assert!(refused.is_some(), "{:?}", segments.usage());
    work(&mut background);
    assert_eq!(segments.usage().tail_bytes, 0);
    for main in 5000..10_000 {
        push_and_remove(main).unwrap();
        background.maintain(1000).unwrap();
    }
}

#[test]
fn a_repair_has_the_limit_of_a_record() {
    let (disk, list) = stored(5);
    let (segments, _background) = open(&disk, &[list]).unwrap();
    let repaired = segments.repair(at(1), vec![0; (64 << 20) + 1].into());
    assert!(
        matches!(repaired, Err(SegmentsError::TooLarge { .. })),
        "{repaired:?}"
    );
}

/// The owner was killed after it had released a list, and before it removed the snapshot with it.
#[test]
fn a_list_can_be_released_again_after_a_restart() {
    let (disk, old) = stored(100);
    let (segments, mut background) = open(&disk, std::slice::from_ref(&old)).unwrap();
    (1..=90).for_each(|main| assert!(segments.remove(at(main)).unwrap()));
    work(&mut background);
    let new = background.list().unwrap();
    background.release(old.number()).unwrap();
    work(&mut background);
    disk.kill_process();

    let (segments, mut background) = open(&disk, &[old.clone(), new.clone()]).unwrap();
    assert_eq!(segments.usage().disk_bytes, new.disk_bytes());
    background.release(old.number()).unwrap();
    work(&mut background);
    assert_eq!(contents(&segments).len(), 10);
}

#[test]
fn memory_has_its_limits() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    for main in 1..3000 {
        segments.push(at(main), object(main)).unwrap();
        background.maintain(10_000).unwrap();
        let usage = segments.usage();
        assert!(
            usage.tail_bytes <= options().tail_bytes * 5 / 4 + 2000,
            "{usage:?}"
        );
    }
    let usage = segments.usage();
    assert!(usage.table_bytes < 10 * usage.live_records, "{usage:?}");
}

#[test]
fn files_have_at_most_twice_the_living_bytes() {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    for main in 1..3000 {
        segments.push(at(main), object(main)).unwrap();
        if main > 200 {
            segments.remove(at(main - 200)).unwrap();
        }
        background.maintain(1000).unwrap();
    }
    work(&mut background);
    let list = background.list().unwrap();
    work(&mut background);
    let usage = segments.usage();
    assert!(usage.dead_bytes * 3 <= usage.live_bytes + 3000, "{usage:?}");
    assert_eq!(usage.disk_bytes, list.disk_bytes());
    let names = files(&disk, ".segment");
    assert_eq!(names.len(), list.segments(), "{names:?}");
}

#[test]
fn a_full_disk_is_named_and_the_work_goes_on_when_there_is_room() {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    let mut next = 1;
    let mut push = || {
        while segments.push(at(next), object(next)).is_ok() {
            next += 1;
        }
        next
    };
    push();
    disk.set_capacity(3000);
    for _ in 0..3 {
        let full = background.maintain(10_000);
        assert!(matches!(full, Err(SegmentsError::DiskFull { .. })), "{full:?}");
        assert!(matches!(background.list(), Err(SegmentsError::DiskFull { .. })));
    }
    assert!(matches!(push_one(&segments), Err(SegmentsError::Behind { .. })));
    disk.clear_faults();
    work(&mut background);
    let count = push();
    let list = background.list().unwrap();
    assert!(
        list.through() < at(count - 1),
        "the list was begun on the full disk"
    );
    let found = contents_after_restart(&disk, &mut background);
    assert_eq!(found.len() as u64, count - 1);
    assert_objects(&found);
}

#[test]
fn a_dictionary_that_comes_during_rewriting_does_no_harm() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    let push = |range: std::ops::Range<u64>| {
        range.for_each(|main| segments.push(at(main), object(main)).unwrap());
    };
    push(1..15);
    background.list().unwrap();
    // The last record of the segment is written anew, after the first ones were copied.
    assert!(segments.repair(at(14), object(14)).unwrap());
    background.maintain(1).unwrap();
    for start in (15..400).step_by(30) {
        push(start..start + 30);
        (0..30).for_each(|_| assert!(background.maintain(1).is_ok()));
    }
    work(&mut background);
    assert!(
        segments.usage().tail_bytes < 20_000,
        "the first records are read from their file"
    );
    assert_objects(&contents(&segments));
}

/// The file was begun, but none of the records that it was for is there any more.
#[test]
fn a_segment_that_never_got_a_record_is_given_up() {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    push_one(&segments).unwrap();
    let before = background.list().unwrap();
    let noise = |seed| {
        (0..500)
            .map(|at| Numbers(seed * 500 + at).next().to_le_bytes()[0])
            .collect()
    };
    (2..20).for_each(|main| segments.push(at(main), noise(main)).unwrap());
    disk.set_capacity(before.disk_bytes() + 1500);
    assert!(
        matches!(background.maintain(9000), Err(SegmentsError::DiskFull { file, .. }) if disk.contents(&file).is_ok())
    );
    disk.clear_faults();
    (2..20).for_each(|main| assert!(segments.remove(at(main)).unwrap()));
    let list = background.list().unwrap();
    assert_eq!((list.segments(), list.disk_bytes()), (1, before.disk_bytes()));
    assert_eq!(disk.list(Path::new(DIR)).unwrap().len(), 1);
}

fn push_one(segments: &Segments) -> Result<(), SegmentsError> {
    segments.push(at(segments.last().main + 1), object(1))
}

#[test]
fn after_a_failure_every_call_says_so() {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    push_one(&segments).unwrap();
    let handle = segments.place(at(1)).unwrap().unwrap();
    disk.fail_nth(DiskOp::Sync, 1);
    assert!(matches!(
        background.list(),
        Err(SegmentsError::Io { action: "sync", .. })
    ));
    let errors = [
        background.maintain(1).map(|_| ()),
        background.list().map(|_| ()),
        background.release(1),
        push_one(&segments),
        segments.remove(at(1)).map(|_| ()),
        segments.place(at(1)).map(|_| ()),
        segments.from(at(1)).map(|_| ()),
        segments.cut(),
        segments.repair(at(1), Bytes::new()).map(|_| ()),
    ];
    for error in errors {
        let Err(SegmentsError::Stopped { first }) = error else {
            panic!("{error:?}")
        };
        assert!(first.contains("cannot sync state/"), "{first}");
    }
    assert_eq!(handle.read().unwrap(), object(1), "what was found stays readable");
}

#[test]
fn a_background_that_panics_stops_the_engine() {
    let disk = BusyDisk::new(&MemDisk::new());
    let (segments, mut background) = disk.open(options(), &[]).unwrap();
    push_one(&segments).unwrap();
    disk.meanwhile(|| panic!("a bug"));
    std::thread::spawn(move || background.list()).join().unwrap_err();
    assert!(matches!(push_one(&segments), Err(SegmentsError::Stopped { .. })));
}

#[test]
fn handles_outlive_their_segments() {
    let (disk, list) = stored(300);
    let (segments, mut background) = open(&disk, std::slice::from_ref(&list)).unwrap();
    let handles: Vec<Place> = (1..=300)
        .map(|main| segments.place(at(main)).unwrap().unwrap())
        .collect();
    (1..=290).for_each(|main| assert!(segments.remove(at(main)).unwrap()));
    work(&mut background);
    background.list().unwrap();
    background.release(list.number()).unwrap();
    work(&mut background);
    for (main, handle) in (1..).zip(handles) {
        assert_eq!(handle.read().unwrap(), object(main));
    }
    work(&mut background);
    assert!(segments.usage().disk_bytes < 4000, "{:?}", segments.usage());
}

#[test]
fn threads_read_while_segments_are_written_and_rewritten() {
    let (segments, mut background) = open(&MemDisk::new(), &[]).unwrap();
    let done = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = (0..3)
        .map(|seed| {
            let (segments, done) = (segments.clone(), Arc::clone(&done));
            std::thread::spawn(move || {
                let mut numbers = Numbers(seed);
                let mut read = 0;
                while !done.load(Ordering::Relaxed) {
                    let from = at(numbers.below(segments.last().main + 1));
                    for (position, record) in segments.from(from).unwrap().take(50) {
                        assert_eq!(record.unwrap(), object(position.main));
                        read += 1;
                    }
                }
                read
            })
        })
        .collect();
    for main in 1..6000 {
        segments.push(at(main), object(main)).unwrap();
        // Every fifth record stays, up to the last two hundred.
        if main > 200 && main % 5 > 0 {
            segments.remove(at(main - 200)).unwrap();
        }
        background.maintain(1000).unwrap();
    }
    done.store(true, Ordering::Relaxed);
    for reader in readers {
        assert!(reader.join().unwrap() > 100);
    }
}

#[test]
fn the_same_calls_leave_the_same_bytes() {
    let bytes = || {
        let (disk, list) = stored(300);
        let names = files(&disk, "");
        let files = names.iter().map(|name| disk.contents(name).unwrap());
        (list.encode(), files.collect::<Vec<_>>())
    };
    assert!(bytes() == bytes());
}

#[test]
fn bad_options_are_refused() {
    let mut bad = [options(); 2];
    bad[0].segment_bytes = 100;
    bad[1].dictionary_bytes = 0;
    for options in bad {
        let opened = open_with(&MemDisk::new(), options, &[]);
        assert!(matches!(opened, Err(OpenError::BadOptions(_))));
    }
}

#[test]
fn on_a_disk_that_is_short_of_room_one_removed_record_is_worth_a_rewrite() {
    let (disk, list) = stored(400);
    let (segments, mut background) = open(&disk, &[list]).unwrap();
    segments.remove(at(200)).unwrap();
    while background.reclaim(10_000, Load::Idle, 0).unwrap() {}
    assert!(segments.usage().dead_bytes > 0);
    while background.reclaim_all(10_000, Load::Idle, 0).unwrap() {}
    assert_eq!((segments.usage().dead_bytes, contents(&segments).len()), (0, 399));
}
