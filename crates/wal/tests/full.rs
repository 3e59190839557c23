//! A full disk. The log is asked for space before each append, and continues when there is some.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::*;
use crate::hooked_disk::Hooked;
use quorate_wal::{Disk, DiskOp, MemDisk, Record, Wal};

/// Takes all the space that is left.
fn fill(disk: &MemDisk) {
    disk.set_capacity(0);
}

/// Appends entries from `from` on until there is no more space. Returns their number.
fn append_while_there_is_room(wal: &mut Wal, records: &mut Vec<Record>, from: u64) -> u64 {
    for index in from.. {
        if !wal.reserve([600]).unwrap() {
            return index - from;
        }
        durably_noted(wal, records, entry(index, 3, body(index, 600)));
    }
    unreachable!("there is an end to all room")
}

#[test]
fn a_log_without_room_says_so_and_goes_on_when_there_is_some() {
    let (disk, mut wal) = new_log();
    let mut records = Vec::new();
    fill(&disk);
    let count = append_while_there_is_room(&mut wal, &mut records, 1);
    assert!(count > 8, "{count} entries found room in the first segment");
    assert!(!wal.reserve([600]).unwrap(), "it can be asked again");
    assert!(wal.can_compact(), "something is kept back for that");
    disk.clear_faults();
    assert!(wal.reserve([600]).unwrap());
    durably_noted(&mut wal, &mut records, entry(count + 1, 3, body(9, 600)));
    disk.lose_unsynced();
    assert_eq!(recover(&disk).unwrap().0, Model::of(&records));
}

#[test]
fn a_log_on_a_full_disk_lives_on_the_segments_that_it_lets_go() {
    let (disk, mut wal) = new_log();
    let mut records = Vec::new();
    for index in 1..=15 {
        durably_noted(&mut wal, &mut records, entry(index, 1, body(index, 600)));
        assert!(wal.reserve_ahead().unwrap());
    }
    fill(&disk);
    let mut next = 16;
    for round in 0..20 {
        let count = append_while_there_is_room(&mut wal, &mut records, next);
        assert!(count > 0, "round {round}");
        next += count;
        assert!(wal.can_compact());
        durably_noted(&mut wal, &mut records, compact(next - 1, 3));
    }
    disk.lose_unsynced();
    assert_eq!(recover(&disk).unwrap().0, Model::of(&records));
}

#[test]
fn what_was_reserved_needs_no_more_room() {
    let mut numbers = Numbers(1);
    for _ in 0..200 {
        let (disk, mut wal) = new_log();
        let mut index = 0;
        for _ in 0..6 {
            let sizes: Vec<usize> = (0..=numbers.below(12))
                .map(|_| usize::try_from(numbers.below(5000)).unwrap())
                .collect();
            assert!(wal.reserve(sizes.iter().copied()).unwrap());
            fill(&disk);
            let batch: Vec<Record> = sizes
                .iter()
                .map(|size| {
                    index += 1;
                    entry(index, 1, body(index, *size))
                })
                .collect();
            durably(&mut wal, &batch);
            durably(&mut wal, &[compact(index - 1, 1)]);
            disk.clear_faults();
        }
    }
}

#[test]
fn a_spare_that_finds_no_room_leaves_nothing_behind() {
    let (disk, mut wal) = new_log();
    disk.set_capacity(options().segment_bytes + 100);
    let names = disk.list(DIR.as_ref()).unwrap();
    assert!(!wal.reserve([15_000, 15_000]).unwrap());
    assert_eq!(disk.list(DIR.as_ref()).unwrap(), names);
    disk.clear_faults();
    assert!(wal.reserve([15_000, 15_000]).unwrap());
    assert!(wal.stats().spares > 0);
    assert!(wal.release_spares().unwrap());
    assert_eq!(wal.stats().spares, 1);
}

/// Creates a log whose last segment is a recycled one, and whose process died while writing to it.
fn with_an_unfinished_tail(numbers: &mut Numbers) -> (MemDisk, Vec<Record>) {
    let (disk, mut wal) = new_log();
    let mut records = Vec::new();
    for index in 1..=70 {
        records.push(entry(index, 1, body(index, 600)));
        if index % 10 == 0 {
            records.push(compact(index - 1, 1));
        }
        let last = records.len() - if index % 10 == 0 { 2 } else { 1 };
        durably(&mut wal, &records[last..]);
    }
    for _ in 0..=numbers.below(3) {
        let index = 71;
        let size = usize::try_from(numbers.below(1200)).unwrap();
        wal.append(&[entry(index, 2, body(numbers.next(), size))])
            .unwrap();
    }
    (disk, records)
}

/// True if the log has at least everything that was synced.
fn holds(model: &Model, synced: &Model) -> bool {
    let (found, wanted) = (&model.0[&1], &synced.0[&1]);
    let mut entries = found.entries.clone();
    entries.retain(|index, _| *index <= 70);
    found.base == wanted.base && entries == wanted.entries
}

#[test]
fn a_start_after_a_crash_needs_no_room() {
    let mut numbers = Numbers(7);
    let (mut cut_short, mut went_on) = (0, 0);
    for _ in 0..300 {
        let (disk, records) = with_an_unfinished_tail(&mut numbers);
        let synced = Model::of(&records);
        disk.crash(&mut || numbers.next());
        for name in disk.list(DIR.as_ref()).unwrap() {
            if name.starts_with("spare") {
                disk.remove(&std::path::Path::new(DIR).join(name)).unwrap();
            }
        }
        disk.sync_dir(DIR.as_ref()).unwrap();
        fill(&disk);
        // The recovery may be interrupted too, at any of its steps.
        let step = numbers.below(6);
        let op = match numbers.below(2) {
            0 => DiskOp::Write,
            _ => DiskOp::Sync,
        };
        disk.fail_nth(op, step + 1);
        match open(&disk) {
            Ok(_) => disk.kill_process(),
            Err(_) => {
                disk.crash(&mut || numbers.next());
                cut_short += 1;
            }
        }
        let (mut wal, recovered) = open(&disk).expect("a full disk keeps no log from being opened");
        let found = contents(&wal, &recovered);
        assert!(holds(&found, &synced), "{found:?}");
        let next = recovered.groups[&1].last.index + 1;
        if !wal.reserve([10]).unwrap() {
            continue;
        }
        went_on += 1;
        durably(&mut wal, &[entry(next, 3, "more")]);
        disk.lose_unsynced();
        let (model, _) = recover(&disk).unwrap();
        assert_eq!(model.0[&1].entries[&next].1, "more");
        assert!(holds(&model, &synced), "{model:?}");
    }
    assert!(cut_short > 20, "{cut_short} starts were cut short");
    assert!(went_on > 100, "{went_on} logs had room in their last segment");
}

/// A disk that has no room to make the name of a new segment durable. This happens where directories are copied when
/// they are written.
fn without_room_for_names(disk: &MemDisk, has_renamed: Arc<AtomicBool>) -> Hooked {
    Hooked::new(disk.clone(), move |operation, _, _| {
        has_renamed.fetch_or(operation == DiskOp::Rename, Ordering::Relaxed);
        if operation == DiskOp::SyncDir && has_renamed.load(Ordering::Relaxed) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    })
}

#[test]
fn nothing_is_written_to_a_segment_that_has_a_successor() {
    let mut numbers = Numbers(3);
    let mut begun = 0;
    for _ in 0..50 {
        let (disk, records) = with_an_unfinished_tail(&mut numbers);
        disk.crash(&mut || numbers.next());
        let has_renamed = Arc::new(AtomicBool::new(false));
        let full = without_room_for_names(&disk, Arc::clone(&has_renamed));
        let opened = Wal::open(Arc::new(full), Path::new(DIR), options());
        begun += u32::from(has_renamed.load(Ordering::Relaxed));
        let written = opened.ok().map(|(mut wal, recovered)| {
            let next = recovered.groups[&1].last.index + 1;
            durably(&mut wal, &[entry(next, 3, "more")]);
            next
        });
        disk.kill_process();
        let (model, _) = recover(&disk).unwrap();
        assert!(holds(&model, &Model::of(&records)), "{model:?}");
        if let Some(index) = written {
            assert_eq!(model.0[&1].entries[&index].1, "more");
        }
    }
    assert!(begun > 5, "{begun} starts began a segment");
}

#[test]
fn a_segment_that_a_crash_cut_short_is_no_reserve() {
    let mut numbers = Numbers(11);
    let mut cuts = 0;
    for _ in 0..50 {
        let (disk, mut records) = with_an_unfinished_tail(&mut numbers);
        disk.crash(&mut || numbers.next());
        let (mut wal, recovered) = open(&disk).unwrap();
        cuts += u32::from(recovered.cut.is_some());
        let first = recovered.groups[&1].last.index + 1;
        for index in first..first + 14 {
            durably_noted(&mut wal, &mut records, entry(index, 3, body(index, 600)));
        }
        durably(&mut wal, &[compact(first + 12, 3)]);
        fill(&disk);
        let count = append_while_there_is_room(&mut wal, &mut records, first + 14);
        assert!(count > 0);
    }
    assert!(cuts > 5, "{cuts} logs were cut");
}
