//! The bookkeeping of damaged and repaired records.
//!
//! A record counts as damaged from its discovery until it is repaired, removed, or read after all.

use bytes::Bytes;

use crate::error::{Damage, SegmentsError};
use crate::position::Position;
use crate::state::{Segment, State};
use crate::tail::Tail;

impl State {
    /// Serves these bytes instead of a damaged record, until its segment is rewritten with them. All such records
    /// take at most `limit` bytes.
    pub(crate) fn repair(
        &mut self,
        position: Position,
        record: Bytes,
        limit: usize,
    ) -> Result<bool, SegmentsError> {
        self.check()?;
        let (waiting, size) = (self.repair_bytes, Tail::size_of(record.len()));
        if waiting > 0 && waiting + size > limit {
            self.needs_repairs_written = true;
            // The background may have given up on segments that it can rewrite under this new rule.
            self.changes += 1;
            return Err(SegmentsError::Behind { waiting, limit });
        }
        let found = self.is_stored(position);
        if found {
            self.forget_damage(position);
            self.forget_repair(position);
            self.repairs.insert(position, record);
            self.repair_bytes += size;
            self.changes += 1;
        }
        Ok(found)
    }

    pub(crate) fn forget_repair(&mut self, position: Position) {
        if let Some(record) = self.repairs.remove(&position) {
            self.repair_bytes -= Tail::size_of(record.len());
        }
    }

    /// Remembers a damaged record, unless it was removed or repaired meanwhile.
    pub(crate) fn note_damage(&mut self, position: Position) {
        if self.needs_stored(position)
            && let Some((segment, number)) = self.stored(position)
            && !segment.damaged.contains(number)
        {
            segment.damaged.insert(number);
            segment.damaged_records += 1;
        }
    }

    /// Notes that a record was repaired or removed, or is sound after all.
    pub(crate) fn forget_damage(&mut self, position: Position) {
        let has_any = self
            .segment_of(position)
            .is_some_and(|at| self.segments[at].damaged_records > 0);
        if has_any && let Some((segment, number)) = self.stored(position) {
            segment.damaged_records -= usize::from(segment.damaged.remove(number));
        }
        // Its segment may have been passed over only for this record.
        if self.unreadable.remove(&position) {
            self.changes += 1;
        }
    }

    /// The first damaged records at and after a position.
    pub(crate) fn damages(&self, from: Position, most: usize) -> Vec<Damage> {
        let segments = self.segments.iter().filter(|segment| segment.damaged_records > 0);
        let damages = segments.flat_map(|segment| {
            let entries = segment
                .table
                .from(from)
                .filter(|entry| segment.damaged.contains(entry.number));
            entries.map(|entry| segment.file.damage(entry.position, entry.offset))
        });
        damages.take(most).collect()
    }

    /// True if the bytes of a record in its file are needed: it was neither removed nor repaired.
    pub(crate) fn needs_stored(&self, position: Position) -> bool {
        !self.repairs.contains_key(&position) && self.handle(position).is_some()
    }

    /// True if the segments between these positions must not be rewritten, because the disk could not read one of their
    /// records and may be able to later.
    pub(crate) fn waits_for_disk(&self, first: Position, last: Position) -> bool {
        let repaired = || self.repairs.range(first..=last).next().is_some();
        self.unreadable.range(first..=last).next().is_some() && !(self.needs_repairs_written && repaired())
    }

    /// True if a lost segment must not be rewritten yet. Its file may be the last copy of its records.
    pub(crate) fn waits_for_members(&self, segment: &Segment) -> bool {
        segment.file.is_lost()
            && segment.damaged_records > 0
            && !(self.needs_repairs_written && self.has_repairs(segment))
    }

    pub(crate) fn has_repairs(&self, segment: &Segment) -> bool {
        self.repairs
            .range(segment.first..=segment.table.last())
            .next()
            .is_some()
    }

    /// The segment with a record, and the record's number in it.
    fn stored(&mut self, position: Position) -> Option<(&mut Segment, usize)> {
        let at = self.segment_of(position)?;
        let number = self.segments[at].table.find(position)?.number;
        Some((&mut self.segments[at], number))
    }
}
