//! Bringing the records of a list to another member.
//!
//! The receiver has the sender's list, which names all living positions. It keeps each segment of its own that has all
//! of them within its range, and asks for the ranges in between. The sender keeps no state.
//!
//! - The resulting list has exactly the living records of the sender's. Each received record is checked.
//! - Records travel as they are stored, with their dictionary.
//! - A record that no member has may travel as lost: its position with a checksum that is wrong in a known way. It is
//!   then a damaged record at the receiver too, and is repaired there if a copy turns up.
//! - Received segments outlast a transfer that breaks, and a restart. The next one keeps them, whoever sends it.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;

use crate::dead::DeadSet;
use crate::draft::{Batch, Draft};
use crate::error::{ReadError, SegmentsError};
use crate::layout::{
    MAX_DICTIONARY, Packing, RECORD_HEADER, decode_record, encode_plain, split_record,
    split_unverified_record,
};
use crate::list::{Living, SegmentList};
use crate::packing::CAN_UNPACK;
use crate::place::Place;
use crate::position::Position;
use crate::rewrite::near_entries;
use crate::segments::Segments;
use crate::state::Segment;
use crate::store::{Hold, Store};

/// A range of records that a [`Receiver`] is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first position in the range.
    pub from: Position,
    /// The exclusive end of the range, or `None` if the range has no upper bound.
    pub before: Option<Position>,
    /// Whether the receiver supports zstd-compressed records.
    pub can_unpack: bool,
}

/// A batch of records from the start of a [`Gap`], in their on-disk encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packed {
    /// The compression dictionary for the records. May be empty.
    pub dictionary: Bytes,
    /// The concatenated records.
    pub records: Bytes,
}

impl Segments {
    /// Returns approximately `budget` bytes of records from the start of `gap`. Call this method on a
    /// [`Store::view`]. Corrupt records are first fetched from other members.
    pub fn packed(&self, gap: Gap, budget: usize) -> Result<Packed, ReadError> {
        self.pack(gap, budget, &mut |handle| handle.read().map(Some))
    }

    /// Returns the part of `gap` that a [`Receiver`] requests next, after it has taken `records`, or `None` if they
    /// complete the gap. `records` must come from a [`Packed`] batch that this view returned for `gap`.
    pub fn rest_of_gap(&self, gap: Gap, records: &[u8]) -> Option<Gap> {
        let start = positions_in(records).last()?.next()?;
        let state = self.state.lock();
        let mut segments = state.segments.iter().skip(state.segment_of(start)?);
        let from = segments.find_map(|segment| segment.from(start).next())?.position;
        let is_in_gap = gap.before.is_none_or(|end| from < end);
        is_in_gap.then_some(Gap { from, ..gap })
    }

    /// Returns all records in `list` in batches of approximately `budget` bytes, suitable for a [`Receiver`] that
    /// has no existing segments.
    pub fn all_packed(
        &self,
        list: &SegmentList,
        budget: usize,
    ) -> impl Iterator<Item = Result<Packed, ReadError>> + use<> {
        let own = self.clone();
        let mut living = list.living();
        std::iter::from_fn(move || {
            let gap = Gap {
                from: living.next()?,
                before: None,
                can_unpack: true,
            };
            Some(own.packed(gap, budget).inspect(|packed| {
                let further = positions_in(&packed.records).count().saturating_sub(1);
                living.by_ref().take(further).for_each(drop);
            }))
        })
    }

    /// Like [`Self::packed`], but tolerates unrecoverable records. A live record that can be neither read nor
    /// fetched is marked as lost in the batch and counted in `lost`. After the first lost record, no more fetches
    /// are attempted, because each attempt can take seconds.
    pub fn packed_despite_losses(
        &self,
        gap: Gap,
        budget: usize,
        lost: &mut usize,
    ) -> Result<Packed, ReadError> {
        let current = self.directory.repairer.current();
        self.pack(gap, budget, &mut |handle| {
            let read = if *lost == 0 {
                handle.read()
            } else {
                handle.read_here()
            };
            let Err(error) = read else { return read.map(Some) };
            // If the record has been removed since, a new list is better than a loss.
            let present = current
                .as_ref()
                .and_then(|state| state.lock().handle(handle.position()));
            let present = present.filter(|_| !matches!(error, ReadError::NotSupported { .. }));
            let record = present.ok_or(error)?.read_here().ok();
            *lost += usize::from(record.is_none());
            Ok(record)
        })
    }

    /// `read` is called for a record that cannot be copied as it is stored. It returns `None` for a lost one.
    fn pack(
        &self,
        gap: Gap,
        budget: usize,
        read: &mut dyn FnMut(Place) -> Result<Option<Bytes>, ReadError>,
    ) -> Result<Packed, ReadError> {
        let state = self.state.lock();
        let Some(segment) = state.segment_of(gap.from).map(|at| state.segments[at].clone()) else {
            return Ok(Packed::default());
        };
        drop(state);
        let (mut records, mut next) = (Vec::new(), Some(gap.from));
        while let Some(from) = next.filter(|_| records.len() < budget.max(1)) {
            let living = segment
                .from(from)
                .take_while(|entry| gap.before.is_none_or(|end| entry.position < end));
            let Some(entries) = near_entries(living, budget - records.len()) else {
                break;
            };
            // After an error the records are read one by one.
            let stretch = segment
                .file
                .read_stretch(&entries)
                .ok()
                .filter(|_| gap.can_unpack);
            for entry in entries {
                let stored = stretch.as_ref().map(|stretch| stretch.record(&entry));
                match stored.filter(|stored| decode_record(entry.position, stored).is_some()) {
                    Some(stored) => records.extend_from_slice(stored),
                    None => match read(Place::in_file(Arc::clone(&segment.file), entry))? {
                        Some(record) => encode_plain(entry.position, &record, &mut records),
                        None => records.extend(lost_record(entry.position)),
                    },
                }
                next = entry.position.next();
                if records.len() >= budget {
                    break;
                }
            }
        }
        let dictionary = gap.can_unpack.then(|| segment.file.dictionary.content.clone());
        Ok(Packed {
            dictionary: dictionary.unwrap_or_default(),
            records: records.into(),
        })
    }
}

/// The positions of the records in a batch that this member has packed, including the lost records.
fn positions_in(mut records: &[u8]) -> impl Iterator<Item = Position> {
    std::iter::from_fn(move || {
        let (position, stored) = split_unverified_record(records)?;
        records = &records[stored.len()..];
        Some(position)
    })
}

/// The bytes that stand for a lost record: an empty one with an inverted checksum.
fn lost_record(position: Position) -> Vec<u8> {
    let mut record = Vec::new();
    encode_plain(position, &[], &mut record);
    record[..4].iter_mut().for_each(|byte| *byte = !*byte);
    record
}

/// Receives the records in another member's segment list and builds an equivalent list in the local store. A
/// receiver must be dropped after any error.
pub struct Receiver {
    store: Store,
    through: Position,
    /// The positions that are in no segment of `done`, nor in the draft.
    wanted: Peekable<Living>,
    /// The segments that were here already, after those in `done`.
    kept: VecDeque<Segment>,
    done: Vec<Segment>,
    draft: Option<Draft>,
}

impl Store {
    /// Starts receiving the records in another member's segment list.
    pub fn receive(&self, list: &SegmentList) -> Result<Receiver, SegmentsError> {
        let kept = choose(self.sound_segments(), list);
        let is_kept = |segment: &Segment| kept.iter().any(|kept| kept.file.number == segment.file.number);
        self.directory.received.lock().retain(is_kept);
        let mut receiver = Receiver {
            store: self.clone(),
            through: list.through,
            wanted: list.living().peekable(),
            kept,
            done: Vec::new(),
            draft: None,
        };
        receiver.pass_kept()?;
        Ok(receiver)
    }

    /// The finished segments without known damage. Their ranges may overlap.
    fn sound_segments(&self) -> Vec<Segment> {
        let mut segments = self.directory.received.lock().clone();
        if let Some(state) = self.directory.repairer.current() {
            let state = state.lock();
            let sound = state.segments.iter().filter(|segment| {
                segment.seal.is_some()
                    && !segment.worn
                    && segment.damaged_records == 0
                    && !state.has_repairs(segment)
            });
            segments.extend(sound.cloned());
        }
        segments
    }
}

/// The segments that have all of the list's records within their ranges, with exactly those alive.
fn choose(mut segments: Vec<Segment>, list: &SegmentList) -> VecDeque<Segment> {
    segments.sort_by_key(|segment| (segment.first, std::cmp::Reverse(segment.table.last())));
    let (mut chosen, mut end) = (VecDeque::new(), Position::START);
    let mut wanted = list.living().peekable();
    for mut segment in segments {
        if segment.first <= end || segment.table.last() > list.through {
            continue;
        }
        while wanted.next_if(|position| *position < segment.first).is_some() {}
        let (mut rest, mut dead) = (wanted.clone(), DeadSet::default());
        // A record that was removed here and is still in the file is alive again if the sender has it.
        for entry in segment.table.from(Position::START) {
            if rest.next_if_eq(&entry.position).is_none() {
                dead.insert(entry.number);
            }
        }
        segment.set_dead(Arc::new(dead));
        // `rest` has stopped at the first position that the segment lacks.
        if segment.live_records() > 0 && rest.peek().is_none_or(|next| *next > segment.table.last()) {
            (wanted, end) = (rest, segment.table.last());
            chosen.push_back(segment);
        }
    }
    chosen
}

impl Receiver {
    /// Returns the next range of records to request, or `None` if all records have been received.
    pub fn gap(&mut self) -> Option<Gap> {
        Some(Gap {
            from: *self.wanted.peek()?,
            before: self.kept.front().map(|segment| segment.first),
            can_unpack: CAN_UNPACK,
        })
    }

    /// Validates and writes a batch of records received for the range returned by [`Receiver::gap`].
    pub fn take(&mut self, packed: &Packed) -> Result<(), SegmentsError> {
        let (batch, lost) = self.check(packed).map_err(SegmentsError::BadTransfer)?;
        let content = Some(&packed.dictionary).filter(|content| content.len() <= MAX_DICTIONARY);
        let dictionary = content.and_then(|content| self.store.directory.dictionary(content));
        let dictionary = dictionary.ok_or(SegmentsError::BadTransfer("invalid compression dictionary"))?;
        if self
            .draft
            .as_ref()
            .is_some_and(|draft| draft.file.dictionary.content != dictionary.content)
        {
            self.save()?;
        }
        let mut draft = match self.draft.take() {
            Some(draft) => draft,
            None => Draft::create(&self.store.directory, dictionary, self.store.options, 0)?,
        };
        draft.append(&batch)?;
        self.store
            .directory
            .repairer
            .expect_damage(draft.file.number, lost);
        if self.draft.insert(draft).table.end() >= self.store.options.segment_bytes {
            self.save()?;
        }
        self.pass_kept()
    }

    /// Makes the records received so far durable, so that an interrupted transfer can resume without requesting
    /// them again.
    pub fn save(&mut self) -> Result<(), SegmentsError> {
        if let Some(mut draft) = self.draft.take() {
            let seal = draft.seal()?;
            let segment = draft.into_segment(&self.store.directory, seal);
            self.done.push(segment.clone());
            self.store.directory.add_received(segment)?;
        }
        Ok(())
    }

    /// Completes the transfer. Returns the local segment list, whose files are all durable, and a guard that
    /// retains those files.
    pub fn finish(mut self) -> Result<(SegmentList, Hold), SegmentsError> {
        self.save()?;
        let listed = self
            .done
            .iter()
            .filter_map(|segment| Some(segment.listed(segment.seal?, &segment.dead)));
        let list = SegmentList {
            number: 1,
            through: self.through,
            segments: listed.collect(),
        };
        if self.wanted.peek().is_some() {
            return Err(SegmentsError::BadTransfer("records are missing"));
        }
        // The name of a kept segment is not durable yet if no list has named it.
        self.store.directory.sync()?;
        let hold = self.store.hold(&list);
        Ok((list, hold))
    }

    /// Returns the records, and the positions of the lost ones among them.
    fn check(&mut self, packed: &Packed) -> Result<(Batch, Vec<Position>), &'static str> {
        let before = self.kept.front().map(|segment| segment.first);
        let (mut batch, mut rest, mut lost) = (Batch::default(), &packed.records[..], Vec::new());
        loop {
            let (position, packing, stored) = match (split_record(rest), self.wanted.peek()) {
                (Some((position, header, stored)), _) => (position, header.packing, stored),
                (None, Some(&next)) if rest.starts_with(&lost_record(next)) => {
                    lost.push(next);
                    (next, Packing::Plain, &rest[..RECORD_HEADER])
                }
                (None, _) => return Err("a record is corrupt or missing"),
            };
            if before.is_some_and(|end| position >= end) || self.wanted.next_if_eq(&position).is_none() {
                return Err("a record is out of order or was not requested");
            }
            let lacks_dictionary = packing == Packing::Dictionary && packed.dictionary.is_empty();
            if lacks_dictionary || !CAN_UNPACK && packing != Packing::Plain {
                return Err(
                    "cannot decompress a record: the dictionary is missing, or this binary was built \
                     without zstd support",
                );
            }
            batch.copy(position, stored);
            rest = &rest[stored.len()..];
            if rest.is_empty() {
                return Ok((batch, lost));
            }
        }
    }

    /// Goes past the kept segments before which nothing is missing.
    fn pass_kept(&mut self) -> Result<(), SegmentsError> {
        while let Some(&next) = self.wanted.peek()
            && let Some(segment) = self.kept.pop_front_if(|segment| segment.first <= next)
        {
            self.save()?;
            while self
                .wanted
                .next_if(|position| *position <= segment.table.last())
                .is_some()
            {}
            self.done.push(segment);
        }
        Ok(())
    }
}
