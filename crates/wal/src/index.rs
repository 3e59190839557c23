//! The index of the log in memory: for each group, its state, its base, and the location of each entry.
//!
//! The writer updates the index after each write, recovery rebuilds it by replaying the log, and readers look up
//! locations in it.
//!
//! - The entries of a group have no gaps between them, and their locations are in the same order.
//! - An entry takes 16 bytes here, whatever the size of its body.
//! - During the replay of a log whose oldest segments are gone, a group may be incomplete: its first entries can
//!   come before the record of their base. [`Index::check`] ends the replay.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::DiskFile;
use crate::layout::{Kind, RecordHeader, SegmentId};
use crate::record::{LogId, Record, RecoveredGroup};

/// The location of an entry's record, and the checksum of its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: SegmentId,
    /// The offset of the record's header in the file.
    pub(crate) offset: u32,
    /// The length of the body.
    pub(crate) length: u32,
    pub(crate) body_crc: u32,
}

/// The effect of a record on the index. It has the location of the body instead of the body.
#[derive(Debug, Clone)]
pub(crate) struct IndexUpdate {
    pub(crate) kind: Kind,
    pub(crate) group: u64,
    pub(crate) id: LogId,
    pub(crate) location: Location,
    /// The body, if the record is a state.
    pub(crate) state: Option<Bytes>,
}

impl IndexUpdate {
    /// The effect of the record whose header is at `offset` in a segment.
    pub(crate) fn new(header: &RecordHeader, segment: SegmentId, offset: u64, state: Option<Bytes>) -> Self {
        IndexUpdate {
            kind: header.kind,
            group: header.group,
            id: LogId::new(header.index, header.term),
            location: Location {
                segment,
                offset: u32::try_from(offset).expect("segments are at most 1 GiB"),
                length: header.length,
                body_crc: header.body_crc,
            },
            state,
        }
    }
}

/// The index of a whole log.
#[derive(Default)]
pub(crate) struct Index {
    pub(crate) groups: BTreeMap<u64, Group>,
    pub(crate) segments: BTreeMap<SegmentId, Arc<dyn DiskFile>>,
}

impl Index {
    /// Applies one record. Fails if an entry would leave a gap.
    pub(crate) fn apply(&mut self, effect: IndexUpdate) -> Result<(), Gap> {
        let group = self.groups.entry(effect.group).or_default();
        let segment = effect.location.segment;
        match effect.kind {
            Kind::Entry => group.put(effect.id, effect.location)?,
            Kind::State => group.state = effect.state.map(|body| (body, segment)),
            Kind::Reset => group.reset(effect.id, segment),
            Kind::Compact => group.compact(effect.id, segment),
        }
        Ok(())
    }

    /// Checks, after a replay, that every group's entries follow its base. Returns the first gap.
    pub(crate) fn check(&self) -> Result<(), (u64, Gap)> {
        for (number, group) in &self.groups {
            if !group.entries.is_empty() && group.first != group.base.index.saturating_add(1) {
                return Err((
                    *number,
                    Gap {
                        index: group.first,
                        last: group.base,
                    },
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn recovered(&self) -> BTreeMap<u64, RecoveredGroup> {
        self.groups
            .iter()
            .map(|(number, group)| (*number, group.recovered()))
            .collect()
    }

    /// The lowest segment that holds an entry still needed, or `active` if there is none.
    pub(crate) fn lowest_needed(&self, active: SegmentId) -> SegmentId {
        // Locations are in the order of the entries, so the first entry is in the group's lowest segment.
        let firsts = self.groups.values().filter_map(|group| group.entries.front());
        firsts.map(|location| location.segment).min().unwrap_or(active)
    }

    /// The records that must be written again before the segments below `floor` can be removed.
    pub(crate) fn carry(&self, floor: SegmentId) -> Vec<Record> {
        let mut records = Vec::new();
        for (&group, state) in &self.groups {
            // If its base were lost, the group's first entry would look like one after a gap: see `check`.
            if state.base_segment.is_some_and(|segment| segment < floor) {
                let LogId { index, term } = state.base;
                records.push(Record::Compact { group, index, term });
            }
            if let Some((body, segment)) = &state.state
                && *segment < floor
            {
                records.push(Record::State {
                    group,
                    body: body.clone(),
                });
            }
        }
        records
    }
}

/// A gap: an entry that does not follow the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) index: u64,
    pub(crate) last: LogId,
}

/// The log of one group.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) state: Option<(Bytes, SegmentId)>,
    base: LogId,
    /// The segment in which the base was last written. `None` for a fresh log, which begins at the default base.
    pub(crate) base_segment: Option<SegmentId>,
    /// The index of the first entry in `entries`.
    pub(crate) first: u64,
    pub(crate) entries: VecDeque<Location>,
    /// The first entry of each run of equal terms.
    pub(crate) terms: VecDeque<LogId>,
}

impl Group {
    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    /// The last entry, or the base if there are no entries.
    pub(crate) fn last(&self) -> LogId {
        match self.terms.back() {
            Some(run) => LogId::new(self.end() - 1, run.term),
            None => self.base,
        }
    }

    /// The term and location of an entry.
    pub(crate) fn entry(&self, index: u64) -> Option<(u64, Location)> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let location = self.entries.get(at)?;
        let run = self.terms.partition_point(|run| run.index <= index);
        // `terms` begins with the first entry, so at least one run begins at or before this one.
        Some((self.terms[run - 1].term, *location))
    }

    /// The index of the last entry in a segment, with the locations of the first and the last one.
    pub(crate) fn entries_in(&self, segment: SegmentId) -> Option<(u64, Location, Location)> {
        let start = self.entries.partition_point(|entry| entry.segment < segment);
        let end = self.entries.partition_point(|entry| entry.segment <= segment);
        (start < end).then(|| {
            (
                self.first + (end - 1) as u64,
                self.entries[start],
                self.entries[end - 1],
            )
        })
    }

    pub(crate) fn recovered(&self) -> RecoveredGroup {
        RecoveredGroup {
            state: self.state.as_ref().map(|(body, _)| body.clone()),
            base: self.base,
            last: self.last(),
            terms: self.terms.iter().copied().collect(),
        }
    }

    /// The index after the last entry.
    fn end(&self) -> u64 {
        self.first.saturating_add(self.entries.len() as u64)
    }

    fn put(&mut self, id: LogId, location: Location) -> Result<(), Gap> {
        // During a replay, entries may come before the record of their base, so any index can be the first.
        if self.entries.is_empty() || id.index < self.first {
            self.clear();
            self.first = id.index;
        } else if id.index > self.end() {
            return Err(Gap {
                index: id.index,
                last: self.last(),
            });
        }
        // An entry replaces those at and after its index, as `Record::Entry` promises.
        self.truncate(id.index);
        if self.terms.back().is_none_or(|run| run.term != id.term) {
            self.terms.push_back(id);
        }
        self.entries.push_back(location);
        Ok(())
    }

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: u64) {
        let kept = usize::try_from(index - self.first).expect("no more than there are entries");
        self.entries.truncate(kept);
        while self.terms.back().is_some_and(|run| run.index >= index) {
            self.terms.pop_back();
        }
    }

    fn reset(&mut self, base: LogId, segment: SegmentId) {
        self.clear();
        self.base = base;
        self.base_segment = Some(segment);
    }

    fn compact(&mut self, base: LogId, segment: SegmentId) {
        // An equal base is not skipped: it was written again, and its segment has changed.
        if base.index < self.base.index {
            return;
        }
        self.base = base;
        self.base_segment = Some(segment);
        while !self.entries.is_empty() && self.first <= base.index {
            self.entries.pop_front();
            self.first += 1;
        }
        self.trim_terms();
    }

    /// Makes `terms` begin at the first entry.
    fn trim_terms(&mut self) {
        if self.entries.is_empty() {
            self.clear();
            return;
        }
        while self.terms.get(1).is_some_and(|run| run.index <= self.first) {
            self.terms.pop_front();
        }
        let first = self.first;
        if let Some(run) = self.terms.front_mut() {
            run.index = run.index.max(first);
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.terms.clear();
        // The base may have the highest possible index, because nothing limits what a caller appends.
        self.first = self.base.index.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(kind: Kind, index: u64, term: u64) -> IndexUpdate {
        let location = Location {
            segment: SegmentId(1),
            offset: 0,
            length: 0,
            body_crc: 0,
        };
        IndexUpdate {
            kind,
            group: 1,
            id: LogId::new(index, term),
            location,
            state: None,
        }
    }

    fn replay(effects: &[(Kind, u64, u64)]) -> Result<Index, Gap> {
        let mut index = Index::default();
        for &(kind, at, term) in effects {
            index.apply(effect(kind, at, term))?;
        }
        Ok(index)
    }

    #[test]
    fn entries_may_come_before_the_base_they_follow_but_not_without_it() {
        let lost_beginning = [(Kind::Entry, 5, 1), (Kind::Entry, 6, 2), (Kind::Entry, 7, 2)];
        let index = replay(&lost_beginning).unwrap();
        assert_eq!(
            index.check(),
            Err((
                1,
                Gap {
                    index: 5,
                    last: LogId::default()
                }
            ))
        );
        let carried = [&lost_beginning[..], &[(Kind::Compact, 5, 1)]].concat();
        let index = replay(&carried).unwrap();
        assert_eq!(index.check(), Ok(()));
        let group = &index.groups[&1];
        assert_eq!((group.base(), group.last()), (LogId::new(5, 1), LogId::new(7, 2)));
        assert_eq!(group.recovered().terms, [LogId::new(6, 2)]);
        assert_eq!(group.entry(5), None);
    }

    #[test]
    fn a_gap_between_entries_is_told() {
        let gap = replay(&[(Kind::Entry, 1, 1), (Kind::Entry, 3, 1)]).map(|_| ());
        assert_eq!(
            gap,
            Err(Gap {
                index: 3,
                last: LogId::new(1, 1)
            })
        );
    }

    #[test]
    fn the_highest_index_there_is_does_no_harm() {
        let index = replay(&[(Kind::Reset, u64::MAX - 1, 1), (Kind::Entry, u64::MAX, 1)]).unwrap();
        assert_eq!(index.check(), Ok(()));
        let index = replay(&[(Kind::Reset, u64::MAX, 1), (Kind::Entry, u64::MAX, 1)]).unwrap();
        assert!(index.groups[&1].entry(0).is_none());
    }
}
