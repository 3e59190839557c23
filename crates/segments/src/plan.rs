//! The choice of segments to rewrite.
//!
//! - A segment is rewritten when half of it is removed records, so files have at most twice the living bytes. When
//!   there is nothing else to do, a quarter is enough. Thin neighbours that fit into the same new segment go along.
//! - One without any living record goes first: that needs no room, which may be short.
//! - Small neighbours become one segment, so the number of files follows the number of bytes. Each of them is at most
//!   half of the new one, so a record is copied few times for that.
//! - A segment with repaired records or a damaged table is rewritten too.
//! - If the disk has no room for that choice, the segment goes first that frees the most and fits.
//! - One with unreadable records is left alone.

use std::ops::Range;

use crate::layout::MAX_SEGMENT;
use crate::packing::CAN_UNPACK;
use crate::state::{Segment, State};

/// The part of a segment that must be removed records before it is rewritten for them, as its denominator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadPart(u64);

impl DeadPart {
    /// While records wait to be written.
    pub(crate) const WHEN_BUSY: DeadPart = DeadPart(2);
    /// While nothing else is to be done.
    pub(crate) const WHEN_IDLE: DeadPart = DeadPart(4);
    /// While room is scarce too. A segment has fewer bytes than this, so one removed record is enough.
    pub(crate) const ANY: DeadPart = DeadPart(MAX_SEGMENT);
}

/// The segment that frees the most among those that are worth rewriting and whose copy has at most `room` bytes.
pub(crate) fn best_within(state: &State, room: u64, part: DeadPart) -> Option<Range<usize>> {
    let fits = |segment: &Segment| segment.live_bytes() <= room && needs_rewriting(state, segment, part);
    let fitting = state
        .segments
        .iter()
        .enumerate()
        .filter(|(_, segment)| fits(segment));
    let (at, _) = fitting.max_by_key(|(_, segment)| segment.dead_bytes)?;
    Some(at..at + 1)
}

/// Returns the next neighbours that are worth rewriting into one segment of about `limit` bytes.
pub(crate) fn next(state: &State, limit: u64, part: DeadPart) -> Option<Range<usize>> {
    let segments = &state.segments;
    let empty = |segment: &Segment| segment.seal.is_some() && segment.live_records() == 0;
    if let Some(at) = segments.iter().position(empty) {
        return Some(at..at + 1);
    }
    let urgent = |at: &usize| needs_rewriting(state, &segments[*at], part);
    if let Some(first) = (0..segments.len()).find(urgent) {
        // Copying a neighbour that has lost less than a tenth would free next to nothing.
        let thin = |segment: &Segment| segment.dead_bytes * 10 >= segment.record_bytes();
        return Some(first..first + 1 + fitting(state, first, limit, thin));
    }
    // Joining frees no room, so under load it waits until the open files are many.
    if part == DeadPart::WHEN_BUSY && segments.len() < MANY_SEGMENTS {
        return None;
    }
    (0..segments.len()).find_map(|first| {
        let rest = 1 + fitting(state, first, limit, |_| true);
        let range = first..first + rest;
        let sizes = segments[range.clone()].iter().map(Segment::live_bytes);
        let (sum, largest) = (sizes.clone().sum::<u64>(), sizes.max().unwrap_or(0));
        // Otherwise a large segment would be copied again for every few small ones behind it.
        let worth_it =
            can_be_rewritten(state, &segments[first]) && rest >= SMALL_NEIGHBOURS && largest * 2 <= sum;
        worth_it.then_some(range)
    })
}

fn needs_rewriting(state: &State, segment: &Segment, part: DeadPart) -> bool {
    let thin = segment.dead_bytes * part.0 >= segment.record_bytes();
    (thin || segment.worn || state.has_repairs(segment)) && can_be_rewritten(state, segment)
}

fn can_be_rewritten(state: &State, segment: &Segment) -> bool {
    segment.seal.is_some()
        && !state.waits_for_members(segment)
        && !state.waits_for_disk(segment.first, segment.table.last())
}

/// The number of segments after the one at `first` that fit into a new one with it.
fn fitting(state: &State, first: usize, limit: u64, suits: impl Fn(&Segment) -> bool) -> usize {
    let mut sum = state.segments[first].live_bytes();
    state.segments[first + 1..]
        .iter()
        .take_while(|segment| {
            sum += segment.live_bytes();
            // The size of a lost segment is unknown, and records of another dictionary must be packed anew.
            let (own, other) = (&state.segments[first].file, &segment.file);
            let can_join = !own.is_lost()
                && !other.is_lost()
                && (CAN_UNPACK || own.dictionary.content == other.dictionary.content);
            sum <= limit && can_join && suits(segment) && can_be_rewritten(state, segment)
        })
        .count()
}

/// The fewest small segments that are made one.
const SMALL_NEIGHBOURS: usize = 4;
const MANY_SEGMENTS: usize = 64;
