//! Power failures at every step. Whatever a crash leaves, an engine opens from each kept list as it was at that list.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::common::*;
use bytes::Bytes;
use quorate_segments::{Background, Position, SegmentList, Segments, SegmentsError};
use quorate_wal::{DiskOp, MemDisk};

type Map = BTreeMap<Position, Bytes>;

/// What happened until the disk failed, if it did.
struct Run {
    lists: Vec<(SegmentList, Map)>,
    error: Option<SegmentsError>,
}

impl Run {
    fn new(disk: &MemDisk) -> Run {
        let mut lists = Vec::new();
        let error = match open(disk, &[]) {
            Ok((segments, mut background)) => act(&segments, &mut background, &mut lists).err(),
            Err(_) => None,
        };
        Run { lists, error }
    }

    /// Opens the engine from the newest list, and from each older one alone.
    fn check(&self, disk: &MemDisk) {
        let lists: Vec<SegmentList> = self.lists.iter().map(|(list, _)| list.clone()).collect();
        let newest = self.lists.last().map_or_else(Map::new, |(_, map)| map.clone());
        let (segments, background) = open(disk, &lists).unwrap();
        assert!(contents(&segments) == newest);
        drop((segments, background));
        for (list, map) in &self.lists {
            let disk = disk.fork();
            disk.lose_unsynced();
            let (segments, mut background) = open(&disk, std::slice::from_ref(list)).unwrap();
            assert!(contents(&segments) == *map);
            go_on(&segments, &mut background, &disk, map);
        }
    }
}

/// Pushes after a crash what was pushed before it, as the owner's log would have it.
fn go_on(segments: &Segments, background: &mut Background, disk: &MemDisk, map: &Map) {
    let mut map = map.clone();
    let next = segments.last().main + 1;
    for main in next..next + 30 {
        segments.push(at(main), object(main)).unwrap();
        map.insert(at(main), object(main));
        background.maintain(1000).unwrap();
    }
    assert!(contents_after_restart(disk, background) == map);
}

/// Fills several segments, takes two lists, and has most of the first rewritten in between.
fn act(
    segments: &Segments,
    background: &mut Background,
    lists: &mut Vec<(SegmentList, Map)>,
) -> Result<(), SegmentsError> {
    let mut map = Map::new();
    let push = |range: Range<u64>, map: &mut Map, background: &mut Background| {
        for main in range {
            let position = at(main);
            segments.push(position, object(main))?;
            map.insert(position, object(main));
            background.maintain(3000)?;
        }
        Ok(())
    };
    push(1..120, &mut map, background)?;
    lists.push((background.list()?, map.clone()));
    for main in (1..90).filter(|main| main % 4 > 0) {
        segments.remove(at(main))?;
        map.remove(&at(main));
    }
    push(120..200, &mut map, background)?;
    while background.maintain(2000)? {}
    segments.cut()?;
    let at_cut = map.clone();
    segments.remove(at(199))?;
    push(200..230, &mut map, background)?;
    lists.push((background.list()?, at_cut));
    push(230..300, &mut map, background)
}

fn crash(disk: &MemDisk, outcome: u64) -> MemDisk {
    let disk = disk.fork();
    let mut numbers = Numbers(outcome);
    match outcome {
        0 => disk.lose_unsynced(),
        1 => disk.kill_process(),
        // Everything that was asked of the disk has happened.
        2 => disk.crash_choosing(&mut |choices| choices - 1),
        _ => disk.crash(&mut || numbers.next()),
    }
    disk
}

#[test]
fn any_torn_sectors_leave_the_lists_whole() {
    let disk = MemDisk::new();
    let run = Run::new(&disk);
    assert!(run.error.is_none());
    assert_eq!(run.lists.len(), 2);
    for outcome in 0..40 {
        run.check(&crash(&disk, outcome));
    }
}

/// Makes the calls of `op` fail one after the other. After each failure, the power fails too.
fn fail_every(op: DiskOp) {
    for nth in 1.. {
        let disk = MemDisk::new();
        disk.fail_nth(op, nth);
        let run = Run::new(&disk);
        disk.clear_faults();
        for outcome in 0..5 {
            run.check(&crash(&disk, outcome));
        }
        if disk.count(op) < nth {
            assert!(nth > 2, "{op:?} was called");
            return;
        }
        let stopped = matches!(run.error, Some(SegmentsError::Io { .. }) | None);
        assert!(stopped, "{op:?} {nth}: {:?}", run.error);
    }
}

#[test]
fn a_crash_after_a_failed_create() {
    fail_every(DiskOp::Create);
}

#[test]
fn a_crash_after_a_failed_write() {
    fail_every(DiskOp::Write);
}

#[test]
fn a_crash_after_a_failed_reservation() {
    fail_every(DiskOp::Allocate);
}

#[test]
fn a_crash_after_a_failed_sync() {
    fail_every(DiskOp::Sync);
}

#[test]
fn a_crash_after_a_failed_sync_of_names() {
    fail_every(DiskOp::SyncDir);
}
