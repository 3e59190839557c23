//! The engine beside a plain map, under random calls, failures of the disk, crashes and reopenings.
//!
//! The rule is always the same. What can be read is what the map has, and after a reopening it is what the map had when
//! the newest kept list was begun. Some of the calls come while the background work writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::common::busy_disk::BusyDisk;
use crate::common::*;
use bytes::Bytes;
use quorate_segments::{Background, OpenError, Position, SegmentList, Segments, SegmentsError};
use quorate_wal::DiskOp::{Allocate, Create, Remove, SetLen, Sync, SyncDir, Write};
use quorate_wal::{Disk, MemDisk};

type Map = BTreeMap<Position, Bytes>;

/// The face of the engine, and what it must hold.
struct Front {
    numbers: Numbers,
    segments: Segments,
    map: Map,
    last: Position,
    /// What the map had when the pending list was begun.
    cut: Option<(Position, Map)>,
    seen: Vec<Rare>,
}

/// The things that must have happened often enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rare {
    Behind,
    DiskFull,
    Failure,
    ReopenedFromList,
    /// A list was finished some time after it was begun.
    LateList,
    /// There were fewer segments after a step.
    Merged,
}

impl Front {
    fn act(&mut self) {
        let acted = match self.numbers.below(20) {
            0..9 => self.push(),
            9..17 => self.remove(),
            17 => self.repair(),
            _ => self.begin_list(),
        };
        // Whoever does the background work will notice too.
        assert!(
            matches!(acted, Ok(()) | Err(SegmentsError::Stopped { .. })),
            "{acted:?}"
        );
    }

    fn push(&mut self) -> Result<(), SegmentsError> {
        for _ in 0..=self.numbers.below(20) {
            let Position { main, sub } = self.last;
            let next = match self.numbers.below(10) {
                0..2 => Position::new(main, sub + 1),
                2 => Position::new(main, sub + 3),
                3 => Position::new(main + 1 + self.numbers.below(300), 2),
                _ => Position::new(main + 1, 0),
            };
            let record = match self.numbers.below(20) {
                0 => Bytes::new(),
                1 => vec![7; 5000].into(),
                _ => object(self.numbers.next()),
            };
            match self.segments.push(next, record.clone()) {
                Err(SegmentsError::Behind { .. }) => {
                    self.seen.push(Rare::Behind);
                    return Ok(());
                }
                pushed => pushed?,
            }
            self.last = next;
            self.map.insert(next, record);
        }
        Ok(())
    }

    fn remove(&mut self) -> Result<(), SegmentsError> {
        if self.numbers.below(20) == 0 {
            let from = self.numbers.below(self.last.main + 2);
            return self.remove_from(Position::new(from, 0));
        }
        for _ in 0..=self.numbers.below(25) {
            // Half of the time among the newest, which may be on their way to a segment.
            let below = self.last.main + 2;
            let recent = below.min(50) * self.numbers.below(2);
            let from = match recent {
                0 => self.numbers.below(below),
                _ => below - 1 - self.numbers.below(recent),
            };
            let from = Position::new(from, 0);
            let chosen = self
                .map
                .range(from..)
                .next()
                .map_or(from, |(position, _)| *position);
            let removed = self.segments.remove(chosen)?;
            assert_eq!(removed, self.map.remove(&chosen).is_some(), "{chosen}");
        }
        Ok(())
    }

    fn remove_from(&mut self, from: Position) -> Result<(), SegmentsError> {
        for position in self.map.split_off(&from).into_keys() {
            assert!(self.segments.remove(position)?);
        }
        Ok(())
    }

    /// Replaces a sound record by itself, which has its segment rewritten.
    fn repair(&mut self) -> Result<(), SegmentsError> {
        let from = Position::new(self.numbers.below(self.last.main + 2), 0);
        if let Some((position, record)) = self.map.range(from..).next() {
            self.segments.repair(*position, record.clone())?;
        }
        Ok(())
    }

    fn begin_list(&mut self) -> Result<(), SegmentsError> {
        match self.segments.cut() {
            Err(SegmentsError::ListPending { through }) => {
                assert_eq!(Some(through), self.cut.as_ref().map(|(last, _)| *last));
                Ok(())
            }
            begun => {
                begun?;
                self.cut = Some((self.last, self.map.clone()));
                Ok(())
            }
        }
    }

    fn compare(&mut self) {
        assert_eq!(self.segments.last(), self.last);
        assert!(contents(&self.segments) == self.map, "the same records");
        let from = Position::new(self.numbers.below(self.last.main + 2), 0);
        let next = self.segments.from(from).unwrap().next();
        let next = next.map(|(position, record)| (position, record.unwrap()));
        assert_eq!(next, self.map.range(from..).next().map(|(p, r)| (*p, r.clone())));
        for (position, record) in self.map.range(from..).take(20) {
            let handle = self.segments.place(*position).unwrap().unwrap();
            assert_eq!(handle.read().unwrap(), record);
        }
        assert!(self.segments.damages().is_empty());
    }
}

struct Twins {
    numbers: Numbers,
    disk: BusyDisk,
    front: Arc<Mutex<Front>>,
    background: Background,
    kept: Vec<(SegmentList, Map)>,
}

impl Twins {
    fn new(seed: u64) -> Twins {
        let disk = BusyDisk::new(&MemDisk::new());
        let (segments, background) = disk.open(options(), &[]).unwrap();
        let front = Arc::new(Mutex::new(Front {
            numbers: Numbers(!seed),
            segments,
            map: Map::new(),
            last: Position::START,
            cut: None,
            seen: Vec::new(),
        }));
        let other = Arc::clone(&front);
        let mut numbers = Numbers(seed + 1000);
        disk.meanwhile(move || {
            // Not while the front itself is busy.
            if let Ok(mut front) = other.try_lock()
                && numbers.below(4) == 0
            {
                (0..4).for_each(|_| front.act());
            }
        });
        Twins {
            numbers: Numbers(seed),
            disk,
            front,
            background,
            kept: Vec::new(),
        }
    }

    fn act(&mut self) {
        match self.numbers.below(100) {
            0..50 => self.front.lock().unwrap().act(),
            50..85 => self.step(),
            85..89 => self.finish_list(),
            89 => self.release(),
            90..94 => self.fill_disk(),
            94 => self.fail_soon(),
            95 => self.reopen(),
            _ => self.front.lock().unwrap().compare(),
        }
    }

    fn step(&mut self) {
        let budget = usize::try_from(self.numbers.below(9000)).unwrap();
        let segments = self.front.lock().unwrap().segments.clone();
        let before = segments.usage().segments;
        let stepped = self.background.maintain(budget).map(|_| ());
        if segments.usage().segments < before {
            self.front.lock().unwrap().seen.push(Rare::Merged);
        }
        self.survive(stepped);
    }

    fn finish_list(&mut self) {
        {
            let mut front = self.front.lock().unwrap();
            if front.cut.is_none() {
                front.cut = Some((front.last, front.map.clone()));
            }
        }
        match self.background.list() {
            Ok(list) => {
                let mut front = self.front.lock().unwrap();
                let (through, map) = front.cut.take().unwrap();
                assert_eq!(list.through(), through);
                if through < front.last {
                    front.seen.push(Rare::LateList);
                }
                let list = SegmentList::decode(&list.encode()).unwrap();
                self.kept.push((list, map));
            }
            failed => self.survive(failed.map(|_| ())),
        }
    }

    /// Gives up the oldest list, if there is a newer one.
    fn release(&mut self) {
        if self.kept.len() > 1 {
            let (list, _) = self.kept.remove(0);
            self.background.release(list.number()).unwrap();
        }
    }

    fn fill_disk(&mut self) {
        let used = u64::MAX - self.disk.disk.free().unwrap();
        // Enough for the beginning of a file, at most.
        self.disk.disk.set_capacity(used + self.numbers.below(5000));
        for _ in 0..self.numbers.below(6) {
            self.step();
        }
        self.disk.disk.clear_faults();
        if self.numbers.below(2) == 0 {
            // What found no room is needed no more.
            let removed = self.front.lock().unwrap().remove_from(Position::START);
            self.survive(removed);
            self.finish_list();
        }
        self.front.lock().unwrap().compare();
    }

    fn fail_soon(&mut self) {
        let ops = [Create, Write, Allocate, SetLen, Sync, Remove, SyncDir];
        let op = ops[usize::try_from(self.numbers.below(7)).unwrap()];
        self.disk.disk.fail_nth(op, 1 + self.numbers.below(4));
    }

    /// A full disk changes nothing. After any other failure the engine must be opened again.
    fn survive(&mut self, result: Result<(), SegmentsError>) {
        match result {
            Ok(()) => {}
            Err(SegmentsError::DiskFull { .. }) => self.front.lock().unwrap().seen.push(Rare::DiskFull),
            Err(SegmentsError::Io { .. }) => {
                {
                    let mut front = self.front.lock().unwrap();
                    front.seen.push(Rare::Failure);
                    let handle = front.segments.place(front.last);
                    assert!(matches!(handle, Err(SegmentsError::Stopped { .. })));
                }
                assert!(matches!(
                    self.background.maintain(1),
                    Err(SegmentsError::Stopped { .. })
                ));
                self.reopen();
            }
            Err(other) => panic!("{other}"),
        }
    }

    fn reopen(&mut self) {
        match self.numbers.below(3) {
            0 => self.disk.disk.lose_unsynced(),
            1 => self.disk.disk.kill_process(),
            _ => self.disk.disk.crash(&mut || self.numbers.next()),
        }
        // The owner may have lost a list that it did not store yet.
        if self.kept.len() > 1 && self.numbers.below(3) == 0 {
            self.kept.pop();
        }
        let lists: Vec<SegmentList> = self.kept.iter().map(|(list, _)| list.clone()).collect();
        let mut front = self.front.lock().unwrap();
        let opened = self.disk.open(options(), &lists).or_else(|error| {
            assert!(matches!(error, OpenError::Io { .. }), "{error}");
            self.disk.disk.clear_faults();
            self.disk.open(options(), &lists)
        });
        (front.segments, self.background) = opened.unwrap();
        let newest = self.kept.last();
        front.map = newest.map_or_else(Map::new, |(_, map)| map.clone());
        front.last = newest.map_or(Position::START, |(list, _)| list.through());
        front.cut = None;
        if newest.is_some() {
            front.seen.push(Rare::ReopenedFromList);
        }
        front.compare();
    }
}

#[test]
fn the_engine_holds_what_a_map_holds() {
    use Rare::*;
    let mut all = Vec::new();
    for seed in 0..SEEDS {
        let mut twins = Twins::new(seed);
        for _ in 0..400 {
            twins.act();
        }
        let mut front = twins.front.lock().unwrap();
        front.compare();
        all.append(&mut front.seen);
    }
    for rare in [Behind, DiskFull, Failure, ReopenedFromList, LateList, Merged] {
        let count = all.iter().filter(|seen| **seen == rare).count() as u64;
        assert!(count > SEEDS / 2, "{rare:?} happened {count} times");
    }
}

const SEEDS: u64 = if option_env!("QUORATE_LONG_TESTS").is_some() {
    60
} else {
    10
};
