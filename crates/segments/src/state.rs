//! The state that the front and the background work share, under one lock that is never held during I/O.
//!
//! - `segments` are in order of position, and their ranges do not overlap. Only the last one can be unfinished.
//! - Records after the tail's floor are looked up in the tail, others in the segments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::dead::DeadSet;
use crate::directory::Claim;
use crate::error::SegmentsError;
use crate::list::ListedSegment;
use crate::place::{Place, SegmentFile};
use crate::position::Position;
use crate::positions::Positions;
use crate::table::{Entry, Table};
use crate::tail::Tail;

/// The records of an engine, and what is known of its files.
pub(crate) struct State {
    pub(crate) tail: Tail,
    /// The number of records that were pushed.
    pub(crate) pushed: u64,
    /// True if a record was refused because too many wait to be written. Then all of them are.
    pub(crate) behind: bool,
    pub(crate) segments: Vec<Segment>,
    /// The list that was begun and is not finished.
    pub(crate) cut: Option<Cut>,
    /// Records that replace damaged ones until their segments are rewritten.
    pub(crate) repairs: BTreeMap<Position, Bytes>,
    /// True if a repair was refused because too many wait to be written. Then their segments are rewritten without the
    /// unreadable records, which can be repaired afterwards.
    pub(crate) needs_repairs_written: bool,
    /// The memory of `repairs`.
    pub(crate) repair_bytes: usize,
    /// True if a damaged file was replaced since the last list was begun.
    pub(crate) has_unlisted_repair: bool,
    /// The records that the disk could not read when it last tried. Their segments are not rewritten.
    pub(crate) unreadable: BTreeSet<Position>,
    /// The range that is being rewritten, and the records that were removed from it since.
    pub(crate) rewriting: Option<Rewriting>,
    /// The text of the error that stopped the engine.
    pub(crate) stopped: Option<String>,
    /// Counts the changes that may give the background something to rewrite.
    pub(crate) changes: u64,
}

/// A segment, finished or not.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) first: Position,
    pub(crate) table: Arc<Table>,
    pub(crate) dead: Arc<DeadSet>,
    pub(crate) dead_records: usize,
    pub(crate) dead_bytes: u64,
    /// `None` while it is being written.
    pub(crate) seal: Option<Seal>,
    /// True if its file is damaged outside of the records, or lost. The table in memory is sound.
    pub(crate) worn: bool,
    /// The living records that are known to be damaged, and are not repaired.
    pub(crate) damaged: DeadSet,
    pub(crate) damaged_records: usize,
    /// The positions for lists, once it is finished.
    pub(crate) positions: Positions,
}

/// The length and the checksum of a finished segment, by which a list recognizes its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) length: u64,
    pub(crate) crc: u32,
}

/// A list that was begun: everything that existed at `through`.
pub(crate) struct Cut {
    pub(crate) through: Position,
    pub(crate) segments: Vec<ListedSegment>,
    /// Keeps the files of `segments`, which may be rewritten meanwhile.
    pub(crate) claims: Vec<Arc<Claim>>,
    /// The records that were removed from the unfinished segment at the time of the cut.
    pub(crate) unfinished: Arc<DeadSet>,
    /// True once everything in it is in finished segments.
    pub(crate) complete: bool,
}

/// The range that is being rewritten.
pub(crate) struct Rewriting {
    pub(crate) first: Position,
    pub(crate) last: Position,
    pub(crate) died: Vec<Position>,
}

impl Segment {
    /// A segment that is not finished.
    pub(crate) fn new(file: Arc<SegmentFile>, first: Position, table: Arc<Table>) -> Segment {
        Segment {
            file,
            first,
            table,
            dead: Arc::default(),
            dead_records: 0,
            dead_bytes: 0,
            seal: None,
            worn: false,
            damaged: DeadSet::default(),
            damaged_records: 0,
            positions: Positions::default(),
        }
    }

    /// A finished segment, which has at least one record.
    pub(crate) fn finished(file: Arc<SegmentFile>, table: Arc<Table>, seal: Seal) -> Segment {
        let first = table.first().expect("no segment is empty");
        Segment {
            seal: Some(seal),
            ..Segment::new(file, first, table)
        }
    }

    /// Replaces the set of removed records.
    pub(crate) fn set_dead(&mut self, dead: Arc<DeadSet>) {
        (self.dead_records, self.dead_bytes) = (0, 0);
        let entries = self.table.from(Position::START).take(dead.as_bytes().len() * 8);
        for entry in entries.filter(|entry| dead.contains(entry.number)) {
            self.dead_records += 1;
            self.dead_bytes += u64::from(entry.length);
        }
        self.dead = dead;
    }

    /// The bytes of all records, removed or not.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.table.end() - crate::layout::HEADER as u64
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.record_bytes() - self.dead_bytes
    }

    pub(crate) fn live_records(&self) -> usize {
        self.table.len() - self.dead_records
    }

    /// Marks a record as removed. Returns false if it is not there, or was removed before.
    pub(crate) fn remove(&mut self, position: Position) -> bool {
        let Some(entry) = self.find(position) else {
            return false;
        };
        // Lists and the rewriting share the set, and need it as it was. This copies it if they do.
        Arc::make_mut(&mut self.dead).insert(entry.number);
        self.dead_records += 1;
        self.dead_bytes += u64::from(entry.length);
        true
    }

    /// The living record at a position.
    pub(crate) fn find(&self, position: Position) -> Option<Entry> {
        let entry = self.table.find(position)?;
        (!self.dead.contains(entry.number)).then_some(entry)
    }

    /// The living records at and after a position.
    pub(crate) fn from(&self, position: Position) -> impl Iterator<Item = Entry> {
        self.table
            .from(position)
            .filter(|entry| !self.dead.contains(entry.number))
    }

    pub(crate) fn listed(&self, seal: Seal, dead: &Arc<DeadSet>) -> ListedSegment {
        ListedSegment {
            number: self.file.number,
            length: seal.length,
            crc: seal.crc,
            dead: Arc::clone(dead),
            positions: self.positions.clone(),
        }
    }
}

impl State {
    /// The state of an engine without segments.
    pub(crate) fn empty(tail: Tail) -> State {
        State {
            tail,
            behind: false,
            pushed: 0,
            segments: Vec::new(),
            cut: None,
            repairs: BTreeMap::new(),
            needs_repairs_written: false,
            repair_bytes: 0,
            has_unlisted_repair: false,
            unreadable: BTreeSet::new(),
            rewriting: None,
            stopped: None,
            changes: 0,
        }
    }

    /// Fails if the engine has stopped.
    pub(crate) fn check(&self) -> Result<(), SegmentsError> {
        match &self.stopped {
            Some(first) => Err(SegmentsError::Stopped { first: first.clone() }),
            None => Ok(()),
        }
    }

    pub(crate) fn handle(&self, position: Position) -> Option<Place> {
        if position > self.tail.floor() {
            let record = self.tail.get(position)?;
            return Some(Place::of_record(position, record.clone()));
        }
        let segment = &self.segments[self.segment_of(position)?];
        Some(self.handle_of(segment, segment.find(position)?))
    }

    /// Returns handles for about `budget` bytes of records from `position` on, and the position to continue from, or
    /// `None` if there is nothing more. If many records were removed, there may be no handle among the next ones.
    pub(crate) fn handles(&self, position: Position, budget: usize) -> (Vec<Place>, Option<Position>) {
        let floor = self.tail.floor();
        let first = self.segment_of(position).unwrap_or(0);
        // Looking at each removed record of an empty segment would take long under the lock.
        let living = self.segments[first..]
            .iter()
            .filter(|segment| segment.live_records() > 0);
        let stored = living.flat_map(|segment| {
            segment.table.from(position).map(|entry| {
                let alive = !segment.dead.contains(entry.number);
                (entry.position, alive.then(|| self.handle_of(segment, entry)))
            })
        });
        let tail = self.tail.from(position).map(|(position, record)| {
            let handle = record.map(|record| Place::of_record(position, record.clone()));
            (position, handle)
        });
        let mut bytes = 0;
        let mut handles = Vec::new();
        // After the floor, written records are in the tail too, and would come twice.
        let stored = stored.take_while(|(position, _)| *position <= floor);
        for (looked_at, (position, handle)) in (1..).zip(stored.chain(tail)) {
            if let Some(handle) = handle {
                bytes += handle.stored_length();
                handles.push(handle);
            }
            if bytes >= budget || looked_at >= MAX_LOOKED_AT {
                return (handles, position.next());
            }
        }
        (handles, None)
    }

    /// Removes a record. Returns false if there was none.
    pub(crate) fn remove(&mut self, position: Position) -> bool {
        let listed = self.pending_cut().map(|cut| cut.through);
        if position > self.tail.floor() {
            let Some(written) = self.tail.remove(position, listed) else {
                return false;
            };
            // The segment has to know it as well, because it is asked once the tail has let go of the record.
            return !written || self.remove_stored(position);
        }
        self.remove_stored(position)
    }

    /// Marks a record in a segment as removed.
    pub(crate) fn remove_stored(&mut self, position: Position) -> bool {
        let Some(at) = self.segment_of(position) else {
            return false;
        };
        let removed = self.segments[at].remove(position);
        if removed {
            self.changes += 1;
            self.forget_repair(position);
            self.forget_damage(position);
            // The rewriting goes by an older set, and would bring the record back.
            if let Some(rewriting) = &mut self.rewriting
                && (rewriting.first..=rewriting.last).contains(&position)
            {
                rewriting.died.push(position);
            }
        }
        removed
    }

    /// The list that was begun, as long as some of its records are in no finished segment.
    pub(crate) fn pending_cut(&mut self) -> Option<&mut Cut> {
        self.cut.as_mut().filter(|cut| !cut.complete)
    }

    /// Begins a list of everything that exists now.
    pub(crate) fn begin_cut(&mut self) {
        self.has_unlisted_repair = false;
        // The sets of removed records are shared instead of copied, so the lock is held only shortly.
        let finished = self.segments.iter().filter_map(|segment| {
            let seal = segment.seal?;
            Some(segment.listed(seal, &segment.dead))
        });
        let unfinished = self.segments.last().filter(|segment| segment.seal.is_none());
        self.cut = Some(Cut {
            through: self.tail.last(),
            segments: finished.collect(),
            claims: self
                .segments
                .iter()
                .map(|segment| Arc::clone(&segment.file.claim))
                .collect(),
            unfinished: unfinished.map_or_else(Arc::default, |segment| Arc::clone(&segment.dead)),
            complete: false,
        });
    }

    /// As [`State::handle`], and finds a removed record too while its segment has it.
    pub(crate) fn handle_even_if_removed(&self, position: Position) -> Option<Place> {
        self.handle(position).or_else(|| {
            let segment = &self.segments[self.segment_of(position)?];
            Some(self.handle_of(segment, segment.table.find(position)?))
        })
    }

    /// True if a segment has a living record at this position.
    pub(crate) fn is_stored(&self, position: Position) -> bool {
        self.segment_of(position)
            .is_some_and(|at| self.segments[at].find(position).is_some())
    }

    /// The index of the only segment that can hold the position.
    pub(crate) fn segment_of(&self, position: Position) -> Option<usize> {
        self.segments
            .partition_point(|segment| segment.first <= position)
            .checked_sub(1)
    }

    fn handle_of(&self, segment: &Segment, entry: Entry) -> Place {
        match self.repairs.get(&entry.position) {
            Some(record) => Place::of_record(entry.position, record.clone()),
            None => Place::in_file(Arc::clone(&segment.file), entry),
        }
    }
}

/// The most records, removed or not, that are looked at under the lock at once.
const MAX_LOOKED_AT: usize = 1024;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorate_wal::MemDisk;

    use super::*;
    use crate::{Options, SegmentList, Segments};

    /// They are skipped under the lock, which pushing needs too.
    #[test]
    fn few_removed_records_are_skipped_at_once() {
        let disk = Arc::new(MemDisk::new());
        let open = |kept: &[SegmentList]| {
            Segments::open(disk.clone(), Path::new("state"), Options::default(), kept).unwrap()
        };
        let (in_tail, mut background) = open(&[]);
        for main in 1..=5000 {
            in_tail.push(Position::new(main, 0), Bytes::new()).unwrap();
        }
        let list = background.list().unwrap();
        let (in_file, _background) = open(&[list]);
        for segments in [in_tail, in_file] {
            for main in 1..5000 {
                assert!(segments.remove(Position::new(main, 0)).unwrap());
            }
            let (handles, next) = segments.state.lock().handles(Position::START, 1);
            assert_eq!((handles.len(), next), (0, Some(Position::new(1024, 1))));
            assert_eq!(segments.from(Position::START).unwrap().count(), 1);
        }
    }
}
