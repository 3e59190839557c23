//! Writing the records of the tail to segments.
//!
//! - A segment never reaches across the last position of a pending list.
//! - A record leaves the tail's memory only after it was written.

use std::sync::Arc;

use quorate_wal::disk_error::DiskError;

use crate::background::Background;
use crate::draft::{Batch, Draft};
use crate::layout::HEADER;
use crate::position::Position;
use crate::positions::Positions;
use crate::state::{Segment, State};
use crate::table::Table;
use crate::tail::{RemovedMeanwhile, Waiting};

impl Background {
    /// Writes waiting records of about `budget` bytes, or finishes a segment. Returns false if there was nothing to
    /// do.
    pub(crate) fn write_tail(&mut self, budget: usize) -> Result<bool, DiskError> {
        let (waiting, slots, listing) = {
            let mut state = self.state.lock();
            let through = state.pending_cut().map(|cut| cut.through);
            let waiting_bytes = state.tail.waiting_bytes();
            // Once nothing waits, there is room for new records again.
            state.behind &= waiting_bytes > 0;
            // A new segment keeps the dictionary that it begins with, so it waits for the samples of a training.
            let lacks_samples = self.draft.is_none()
                && self.training.left == 0
                && state.tail.bytes() < self.options.least_samples();
            let due = state.behind || (waiting_bytes >= self.options.write_at() && !lacks_samples);
            if through.is_none() && !due {
                return Ok(false);
            }
            let (waiting, slots) = state.tail.waiting(through.unwrap_or(Position::LAST), budget);
            (waiting, slots, through.is_some())
        };
        if slots == 0 {
            if listing {
                // All records of the list are written. Finishing their last segment makes them durable.
                self.finish_segment()?;
                let mut state = self.state.lock();
                let waiting = state.tail.first_waiting();
                if let Some(cut) = state.pending_cut() {
                    // A later list may have replaced that one meanwhile.
                    cut.complete = waiting.is_none_or(|first| first > cut.through);
                }
            }
            return Ok(listing);
        }
        // All of them may have been removed before they were written.
        if !waiting.is_empty() {
            self.write_records(&waiting)?;
        }
        self.take_over(&waiting, slots);
        let size = self.draft.as_ref().map_or(0, |draft| draft.table.end());
        if size >= self.options.segment_bytes {
            self.finish_segment()?;
        }
        Ok(true)
    }

    fn write_records(&mut self, waiting: &[Waiting]) -> Result<(), DiskError> {
        if self.draft.is_none() {
            // A segment has one dictionary, so another can come into use only here.
            self.train();
            self.draft = Some(Draft::create(
                &self.directory,
                Arc::clone(&self.dictionary),
                self.options,
                0,
            )?);
        }
        let mut batch = Batch::default();
        for Waiting { position, record } in waiting {
            batch.push_with(*position, record, |record, out| {
                self.small_records.pack(&mut self.packer, record, out)
            });
            self.training.left = self.training.left.saturating_sub(record.len() as u64);
        }
        self.draft.as_mut().map_or(Ok(()), |draft| draft.append(&batch))
    }

    /// Shows the written records in their segment instead of the tail.
    fn take_over(&mut self, waiting: &[Waiting], slots: usize) {
        // All of this is under one lock, so that a reader finds each record in the tail or in its segment.
        let mut state = self.state.lock();
        if let (Some(draft), Some(first)) = (&self.draft, waiting.first()) {
            if state.segments.last().is_none_or(|segment| segment.seal.is_some()) {
                state.segments.push(Segment::new(
                    Arc::clone(&draft.file),
                    first.position,
                    Arc::new(Table::new(HEADER as u64)),
                ));
            }
            let segment = state
                .segments
                .last_mut()
                .expect("one was pushed if there was none");
            let table = Arc::make_mut(&mut segment.table);
            // The draft has a table of its own, so that writing needs no lock.
            for entry in draft.table.from(first.position) {
                table.push(entry.position, entry.length);
            }
        }
        let removed = state.tail.set_written(slots);
        state.remove_meanwhile(&removed);
        let freed = state.tail.trim(self.options.tail_bytes);
        drop(state);
        // Freeing a batch of records takes longer than everything that needs the lock.
        drop(freed);
    }

    /// Finishes the segment that takes records from the tail, if there is one.
    pub(crate) fn finish_segment(&mut self) -> Result<(), DiskError> {
        let Some(draft) = &mut self.draft else {
            return Ok(());
        };
        if draft.table.len() == 0 {
            // There was no room for its first records, and they were removed since.
            self.directory.remove(draft.file.number)?;
            self.draft = None;
            return Ok(());
        }
        // If there is no room for this, the draft stays, and is finished by a later step.
        let seal = draft.seal()?;
        let (positions, written) = (
            Positions::of(&draft.table),
            (draft.file.number, draft.table.len()),
        );
        self.draft = None;
        let mut state = self.state.lock();
        let State { segments, cut, .. } = &mut *state;
        let segment = segments.last_mut().expect("the draft is the last segment");
        assert!(
            segment.seal.is_none() && (segment.file.number, segment.table.len()) == written,
            "the draft {written:?} is not what readers see of it: segment {} with {} records",
            segment.file.number,
            segment.table.len()
        );
        segment.seal = Some(seal);
        Arc::make_mut(&mut segment.table).shrink();
        segment.positions = positions;
        self.directory.note(segment, seal);
        if let Some(cut) = cut.as_mut().filter(|cut| !cut.complete) {
            // The list gets what was removed before it was begun, and nothing that was removed since.
            let dead = std::mem::take(&mut cut.unfinished);
            cut.segments.push(segment.listed(seal, &dead));
            cut.claims.push(Arc::clone(&segment.file.claim));
        }
        state.changes += 1;
        Ok(())
    }
}

impl State {
    /// Removes records from their segment that were removed from the tail while they were being written.
    fn remove_meanwhile(&mut self, removed: &RemovedMeanwhile) {
        for position in removed.before_cut.iter().chain(&removed.after_cut) {
            self.remove_stored(*position);
        }
        let State { segments, cut, .. } = self;
        // The pending list has to forget those that were gone when it was begun.
        if let (Some(segment), Some(cut)) = (segments.last(), cut.as_mut().filter(|cut| !cut.complete)) {
            for position in &removed.before_cut {
                if let Some(entry) = segment.table.find(*position) {
                    Arc::make_mut(&mut cut.unfinished).insert(entry.number);
                }
            }
        }
    }
}
