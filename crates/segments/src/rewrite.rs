//! Rewriting neighbouring segments into one without the removed records.
//!
//! - Living records are copied as they are stored. One that is damaged stays damaged, and is reported; one that was
//!   repaired is written anew. The new segment has the dictionary of the largest old one, and records of other
//!   dictionaries are packed anew.
//! - If the disk cannot read a living record, the old segments stay: it may be able to later. Only when the memory for
//!   repaired records is full, they are written without it.
//! - The new segment replaces its whole range at once, under the lock. Lists name either the old ones or the
//!   new one, so no crash shows a record twice.

use std::ops::RangeInclusive;
use std::sync::Arc;

use quorate_wal::disk_error::DiskError;

use crate::background::Background;
use crate::dead::DeadSet;
use crate::dictionary::Dictionary;
use crate::draft::{Batch, Draft};
use crate::layout::{Packing, RECORD_HEADER, decode_record};
use crate::packing::Packer;
use crate::place::SegmentFile;
use crate::plan::{self, DeadPart};
use crate::position::Position;
use crate::state::{Rewriting, Seal, Segment, State};
use crate::table::{Entry, Table};

/// Segments that are being rewritten.
pub(crate) struct Rewrite {
    sources: Vec<Source>,
    range: RangeInclusive<Position>,
    /// The next position to copy. `None` after the highest one.
    next: Option<Position>,
    /// The bytes of all living records.
    expected: u64,
    /// The new segment. There is none as long as no living record was found.
    draft: Option<Draft>,
    /// The copied records that were written anew.
    repaired: Vec<Position>,
    /// The copied records that are damaged.
    damaged: Vec<Position>,
    dictionary: Arc<Dictionary>,
    packer: Packer,
}

/// The outcome of copying a few records.
enum Copied {
    Some,
    /// Nothing is left to copy.
    All,
    /// The disk cannot read one that is needed.
    Unreadable,
}

/// A segment as it was when the rewriting began.
struct Source {
    file: Arc<SegmentFile>,
    table: Arc<Table>,
    dead: Arc<DeadSet>,
}

impl Background {
    /// Copies records of about `budget` bytes, or installs the new segment. Returns false if there was
    /// nothing to do. No rewrite is begun that would leave less than `keep_free` bytes of the disk.
    pub(crate) fn rewrite(
        &mut self,
        budget: usize,
        part: DeadPart,
        keep_free: u64,
    ) -> Result<bool, DiskError> {
        let Some(mut rewrite) = self
            .rewrite
            .take()
            .or_else(|| self.begin_rewrite(part, keep_free))
        else {
            return Ok(false);
        };
        let done = match self.copy(&mut rewrite, budget) {
            Ok(Copied::Some) => {
                self.rewrite = Some(rewrite);
                return Ok(true);
            }
            Ok(Copied::Unreadable) => {
                // `plan` passes over this range until the disk can read the record, or nobody needs it from
                // there.
                self.abandon(rewrite);
                return Ok(true);
            }
            Ok(Copied::All) => rewrite.draft.as_mut().map(Draft::seal).transpose(),
            Err(failure) => Err(failure),
        };
        match done {
            Ok(seal) => self.replace(rewrite, seal),
            Err(failure) => {
                self.abandon(rewrite);
                return Err(failure);
            }
        }
        Ok(true)
    }

    /// Gives back the room of an unfinished segment. The old ones are still in use.
    pub(crate) fn abandon(&mut self, rewrite: Rewrite) {
        self.state.lock().rewriting = None;
        if let Some(draft) = rewrite.draft {
            // What is left is removed by the next opening.
            let _ = self.directory.remove(draft.file.number);
        }
    }

    fn begin_rewrite(&mut self, part: DeadPart, keep_free: u64) -> Option<Rewrite> {
        // A disk that cannot tell shows its lack of room when the segment is created.
        let free = self
            .directory
            .disk
            .free()
            .unwrap_or(u64::MAX)
            .saturating_sub(keep_free);
        let mut state = self.state.lock();
        // A search looks at all segments under the lock, so a fruitless one is not repeated before a change.
        // If nothing was found with a quarter removed, there is nothing with half of it either.
        let nothing = |(changes, tried)| changes == state.changes && tried >= part;
        if self.nothing_at.is_some_and(nothing) {
            return None;
        }
        let Some(range) = plan::next(&state, self.options.segment_bytes, part) else {
            self.nothing_at = Some((state.changes, part));
            return None;
        };
        let live_bytes = |segments: &[Segment]| segments.iter().map(Segment::live_bytes).sum::<u64>();
        // The old files go only after the next list, which needs room too.
        let room = free.saturating_sub(state.tail.waiting_bytes() as u64);
        let range = match live_bytes(&state.segments[range.clone()]) <= room {
            true => range,
            false => plan::best_within(&state, room, part)?,
        };
        let segments = &state.segments[range];
        let expected = live_bytes(segments);
        let largest = segments.iter().max_by_key(|segment| segment.live_bytes());
        let dictionary = largest
            .map(|segment| &segment.file.dictionary)
            .filter(|dictionary| !dictionary.content.is_empty());
        let dictionary = Arc::clone(dictionary.unwrap_or(&self.dictionary));
        let first = segments[0].first;
        let last = segments[segments.len() - 1].table.last();
        let sources = segments.iter().map(|segment| Source {
            file: Arc::clone(&segment.file),
            table: Arc::clone(&segment.table),
            dead: Arc::clone(&segment.dead),
        });
        let rewrite = Rewrite {
            expected,
            packer: dictionary.packer(),
            dictionary,
            sources: sources.collect(),
            range: first..=last,
            next: Some(first),
            draft: None,
            repaired: Vec::new(),
            damaged: Vec::new(),
        };
        // Under the same lock as the copies of `dead`, so that each removal is in one of the two.
        state.rewriting = Some(Rewriting {
            first,
            last,
            died: Vec::new(),
        });
        Some(rewrite)
    }

    fn copy(&mut self, rewrite: &mut Rewrite, budget: usize) -> Result<Copied, DiskError> {
        let Some((source, entries)) = rewrite.next_entries(budget) else {
            return Ok(Copied::All);
        };
        let (first, last) = (entries[0], entries[entries.len() - 1]);
        let file = Arc::clone(&source.file);
        let stretch = self.read_stretch(&file, &entries)?;
        // Only after the reading, which may have found records that the disk cannot read.
        let repairs = {
            let state = self.state.lock();
            if state.waits_for_disk(*rewrite.range.start(), *rewrite.range.end()) {
                return Ok(Copied::Unreadable);
            }
            let repairs = state.repairs.range(first.position..=last.position);
            repairs
                .map(|(position, record)| (*position, record.clone()))
                .collect::<Vec<_>>()
        };
        let draft = match &mut rewrite.draft {
            Some(draft) => draft,
            // Room for all records is reserved at once, so that a full disk is found before they are copied.
            None => rewrite.draft.insert(Draft::create(
                &self.directory,
                Arc::clone(&rewrite.dictionary),
                self.options,
                rewrite.expected,
            )?),
        };
        let mut batch = Batch::default();
        let (mut repaired, mut damaged) = (Vec::new(), Vec::new());
        let is_foreign = file.dictionary.content != rewrite.dictionary.content;
        for entry in &entries {
            let Entry { position, .. } = entry;
            let stored = stretch.record(entry);
            if let Ok(at) = repairs.binary_search_by_key(position, |(position, _)| *position) {
                batch.push(*position, &repairs[at].1, &mut rewrite.packer);
                repaired.push(*position);
                continue;
            }
            match decode_record(*position, stored) {
                Some(header) if is_foreign && header.packing == Packing::Dictionary => {
                    match file.unpack(*position, entry.offset, stored) {
                        Ok(record) => batch.push(*position, &record, &mut rewrite.packer),
                        Err(_) => {
                            // With its checksum it would pass for a record of the new dictionary.
                            damaged.push(*position);
                            batch.copy(*position, &[0; RECORD_HEADER]);
                        }
                    }
                }
                Some(_) => batch.copy(*position, stored),
                None => {
                    damaged.push(*position);
                    batch.copy(*position, stored);
                }
            }
        }
        draft.append(&batch)?;
        rewrite.repaired.extend(repaired);
        rewrite.damaged.extend(damaged);
        rewrite.next = last.position.next();
        Ok(Copied::Some)
    }

    fn replace(&mut self, rewrite: Rewrite, seal: Option<Seal>) {
        let mut new = rewrite
            .draft
            .zip(seal)
            .map(|(draft, seal)| draft.into_segment(&self.directory, seal));
        // A compaction may have removed many records meanwhile. Most of them are marked here, without the lock.
        let died = self
            .state
            .lock()
            .rewriting
            .as_mut()
            .map(|rewriting| std::mem::take(&mut rewriting.died));
        if let Some((segment, died)) = new.as_mut().zip(died) {
            for position in died {
                segment.remove(position);
            }
        }
        let mut state = self.state.lock();
        state.replace(&rewrite.range, new);
        state.has_unlisted_repair |= !rewrite.repaired.is_empty();
        // The lock is still held, so no reader comes between and finds the damaged record.
        for position in rewrite.repaired {
            state.forget_repair(position);
        }
        state.needs_repairs_written &= !state.repairs.is_empty();
        for position in rewrite.damaged {
            // The new segment was written without it, so there is no disk to wait for any more.
            state.unreadable.remove(&position);
            state.note_damage(position);
        }
    }
}

impl Rewrite {
    /// The next living records that are read at once.
    fn next_entries(&self, budget: usize) -> Option<(&Source, Vec<Entry>)> {
        let next = self.next?;
        self.sources.iter().find_map(|source| {
            let living = source
                .table
                .from(next)
                .filter(|entry| !source.dead.contains(entry.number));
            Some((source, near_entries(living, budget)?))
        })
    }
}

/// The first records: as many as lie within `budget` bytes of a file, and at least one. They are read at once, with the
/// removed ones between them.
pub(crate) fn near_entries(mut living: impl Iterator<Item = Entry>, budget: usize) -> Option<Vec<Entry>> {
    let first = living.next()?;
    let mut end = first.offset + u64::from(first.length);
    let near = living.take_while(|entry| {
        let gap = entry.offset - end;
        end = entry.offset + u64::from(entry.length);
        gap <= MAX_GAP && end - first.offset <= budget as u64
    });
    Some(std::iter::once(first).chain(near).collect())
}

impl State {
    /// Replaces all segments in a range with one segment.
    fn replace(&mut self, range: &RangeInclusive<Position>, mut new: Option<Segment>) {
        let died = self
            .rewriting
            .take()
            .map_or(Vec::new(), |rewriting| rewriting.died);
        if let Some(segment) = &mut new {
            // They may have been copied before they were removed, and would come back.
            for position in died {
                segment.remove(position);
            }
        }
        let first = self
            .segments
            .partition_point(|segment| segment.first < *range.start());
        let end = self
            .segments
            .partition_point(|segment| segment.first <= *range.end());
        let live = self.segments[first..end].iter().map(Segment::live_records);
        assert_eq!(
            new.as_ref().map_or(0, Segment::live_records),
            live.sum::<usize>(),
            "the rewriting of {range:?} has lost live records, or brought removed ones back"
        );
        // Kept lists may still need the old files. Their claims decide that.
        for old in self.segments.splice(first..end, new) {
            self.has_unlisted_repair |= old.worn;
        }
        self.changes += 1;
    }
}

/// The most bytes of removed records that are read only because living ones follow.
const MAX_GAP: u64 = 64 << 10;
