//! Divides a lineage into *spans*, which can be restored, and *losses*, which cannot.
//!
//! A *lineage* is one uninterrupted history of a cluster in a backup. It has *bases* (full backups) and a log of
//! numbered *chunks*. A restore needs a base and every entry from there to its target:
//!
//! ```text
//! bases    A       B               C
//! chunks   1   2   3   4   -   6   7   8      chunk 5 is missing
//!          |--- span ---|  loss    |span|
//! ```
//!
//! A [`Point`] is a log index with its revision and time. A base's name gives its point, and the first chunk to replay
//! after it (`name.log.object`). A chunk covers the indexes above `after` up to `last`, and its last point (`reached`)
//! was the cluster's latest state at the time `as_of`. A *heartbeat* is an idle cluster's chunk without entries. The
//! inventory's `tip` describes the newest readable chunk, and `log_end` is one more than the last chunk number.
//!
//! Operators choose restore targets from the result, so these invariants mirror the rules of a restore:
//!
//! - A span starts at a base that has all its parts and readable metadata.
//! - A span continues past a missing chunk only if no entry is missing, or if another base takes over.
//! - The last point of a span comes from a base or from a chunk that was read, never from a chunk's name.
//!
//! After `verify`, the [`Inventory`] has the *extent* (index range) of every chunk. `list` assumes that consecutively
//! numbered chunks are intact, and reads only the ends of each sequence. Neither modifies the backup.

use std::time::SystemTime;

use quorate_node::codec::frame::ClusterId;
use quorate_raft::Index;

use super::inventory::{Extent, Inventory};
use super::{Loss, Span, Survey};
use crate::archive::{Archive, Base, NumberedChunk};
use crate::error::{ArchiveError, Damage, DamageKind, or_unreadable};
use crate::objects::{LogChunk, Point};

/// A span that later bases may still extend.
#[derive(Clone, Copy)]
struct PendingSpan {
    span: Span,
    /// The number of the first chunk that is not part of the span.
    next_chunk: u64,
}

/// How far a restore from one base gets.
pub(super) struct Reach {
    pub(super) last_index: Index,
    /// The last restore point up to `last_index`.
    pub(super) point: Point,
    /// The last time at which that state is known to have been current.
    until: SystemTime,
    /// The number of the first chunk that has not been passed.
    pub(super) next_chunk: u64,
}

/// Adds the spans and losses of a lineage to `survey`. Consumes the inventory's bases, and adds any damage found to it.
pub(super) fn add_spans(
    archive: &Archive,
    inventory: &mut Inventory,
    survey: &mut Survey,
) -> Result<(), ArchiveError> {
    let lineage = inventory.lineage.0;
    let loss = |after, before| Loss {
        lineage,
        after,
        before,
    };
    let bases = std::mem::take(&mut inventory.bases);
    let mut pending: Option<PendingSpan> = None;

    for (position, finished) in bases.iter().enumerate() {
        // `verify` has already reported an unreadable object of this base. The checks below do not read its parts, and
        // could present it as restorable.
        if finished.failed_verification {
            continue;
        }
        // A base within the span adds no revisions, so the log need not be followed again.
        if let Some(pending) = &mut pending
            && pending.contains(&finished.base)
        {
            pending.count_base(finished.base.name.point);
            continue;
        }

        let Some(mut next) = span_from(archive, &finished.base, inventory)? else {
            continue;
        };
        match pending {
            // Every revision is restorable from one of the two bases, so there is no loss to report.
            Some(earlier) if earlier.adjoins(&next.span) => next.merge(&earlier.span),
            Some(earlier) => {
                // If the earlier span used the whole listed log, this base may simply have been finished after the log
                // was listed.
                if earlier.stops_before(inventory.log_end) {
                    survey
                        .losses
                        .push(loss(Some(earlier.span.last), Some(next.span.first)));
                }
                survey.spans.push(earlier.span);
            }
            // There are older bases, and none of them is usable.
            None if position > 0 => survey.losses.push(loss(None, Some(next.span.first))),
            // History before the oldest base is not retained, which is no loss.
            None => {}
        }
        pending = Some(next);
    }

    // Having no span is a loss if there are bases, which are then all unusable, or if `lacks_base` is set: the lineage
    // has a log and should have a base, but has none. That flag is not set if the first base may still be uploading, or
    // if the lineage may be being deleted after its retention period.
    let should_be_restorable = !bases.is_empty() || inventory.lacks_base;
    if let Some(last) = pending {
        if last.stops_before(inventory.log_end) {
            survey.losses.push(loss(Some(last.span.last), None));
        }
        survey.spans.push(last.span);
    } else if should_be_restorable {
        survey.losses.push(loss(None, None));
    }
    Ok(())
}

impl PendingSpan {
    /// Returns `true` if `base` is complete and cannot extend this span.
    fn contains(&self, base: &Base) -> bool {
        // A base that starts at a later chunk, or has later entries, may get past the chunk that ended this span.
        let starts_within_log = base.name.log.object <= self.next_chunk;
        let is_state_covered = base.name.point.index <= self.span.last.index;
        // `end` fails if a part is missing. Such a base must be reported instead of counted. It checks only the
        // listing, so `list` counts a contained base even if its metadata is corrupt.
        starts_within_log && is_state_covered && base.end().is_ok()
    }

    fn count_base(&mut self, point: Point) {
        self.span.bases += 1;
        // Only a base of the span's final state shows that this state was still current at the base's time.
        if point.index == self.span.last.index {
            self.span.until = self.span.until.max(point.time);
        }
    }

    /// Returns `true` if no revision lies between this span and `later`, even if the log between them is corrupt.
    fn adjoins(&self, later: &Span) -> bool {
        later.first.revision <= self.span.last.revision.saturating_add(1)
    }

    fn merge(&mut self, earlier: &Span) {
        self.span.first = earlier.first;
        // A restore from the earlier base may get further than one from the later base.
        self.span.last = self.span.last.max(earlier.last);
        self.span.bases += earlier.bases;
    }

    /// Returns `true` if the log has chunks that this span could not reach.
    fn stops_before(&self, log_end: u64) -> bool {
        self.next_chunk < log_end
    }
}

impl Reach {
    /// Advances over a chunk. The first chunks can end before the base, and must not move the reach backwards.
    fn advance(&mut self, extent: Extent) {
        self.last_index = self.last_index.max(extent.last);
        if extent.reached.index > self.point.index {
            self.point = extent.reached;
        }
    }

    /// Advances the time to that of the last chunk passed.
    fn update_time(&mut self, chunk: &LogChunk, base: Point) {
        if chunk.last() > base.index {
            // A lagging member can save a base long after its entries were written. The base's time proves nothing
            // about later entries, so it is replaced even if it is later.
            self.until = chunk.as_of;
        } else {
            // The state is still that of the base, so an older chunk must not reduce the time that the base covers.
            self.until = self.until.max(chunk.as_of);
        }
    }
}

/// Computes the span that starts at `base`. If the base is unusable, records the damage and returns `None`.
fn span_from(
    archive: &Archive,
    base: &Base,
    inventory: &mut Inventory,
) -> Result<Option<PendingSpan>, ArchiveError> {
    let cluster = match or_unreadable(base.label(), archive.own_base_end(base))? {
        Ok(end) => end.cluster,
        Err(damage) => {
            inventory.damage.push(damage);
            return Ok(None);
        }
    };

    let first = base.name.point;
    let reach = follow_log(archive, base, cluster, inventory)?;
    assert!(
        reach.point.index >= first.index,
        "the span from {first} ends before its base, at {}",
        reach.point
    );

    let span = Span {
        lineage: inventory.lineage.0,
        cluster: cluster.0,
        first,
        last: reach.point,
        until: reach.until,
        bases: 1,
    };
    Ok(Some(PendingSpan {
        span,
        next_chunk: reach.next_chunk,
    }))
}

/// Follows the log from `base`, which `cluster` wrote, until it ends or entries are missing.
pub(super) fn follow_log(
    archive: &Archive,
    base: &Base,
    cluster: ClusterId,
    inventory: &mut Inventory,
) -> Result<Reach, ArchiveError> {
    let start = base.name.point;
    let mut reach = Reach {
        last_index: start.index,
        point: start,
        until: start.time,
        next_chunk: base.name.log.object,
    };

    loop {
        // Chunk names contain no indexes or times, so the end of the sequence has to be read.
        let sequence_end = pass_consecutive_chunks(inventory, &mut reach);
        let newest_first = (reach.next_chunk..sequence_end).rev();
        if let Some(last) = first_readable(archive, newest_first, cluster, inventory)? {
            reach.next_chunk = last.number + 1;
            reach.advance(Extent::of(&last.chunk));
            reach.update_time(&last.chunk, start);
        }

        let Some(next) = next_regular_chunk(archive, reach.next_chunk, cluster, inventory)? else {
            break;
        };
        // No entry is missing if the skipped chunks were heartbeats, or the base contains their entries.
        let has_all_entries = next.chunk.after <= reach.last_index;
        // If no chunk was skipped, this is the one that verification found discontiguous. It may have been replaced
        // since, but its recorded extent would stop every further pass, and the loop would never end.
        let makes_progress = next.number > reach.next_chunk;
        if !has_all_entries || !makes_progress {
            break;
        }
        reach.next_chunk = next.number;
    }

    // If one backup was copied over another, the lineage has bases of both clusters, and verification keeps heartbeats
    // of both. A restore from this base ignores those of the other cluster, so not reaching them is no loss.
    if inventory.has_only_foreign_heartbeats_from(reach.next_chunk, cluster) {
        reach.next_chunk = reach.next_chunk.max(inventory.log_end);
    }

    // An idle cluster's base can follow its last heartbeat, yet have the time of an older snapshot. The heartbeat then
    // gives the later time. A tip of another cluster or at another index describes a different state, and would extend
    // the span over times whose writes it lacks.
    if let Some(tip) = inventory.tip
        && tip.cluster == cluster
        && tip.last == reach.last_index
    {
        reach.until = reach.until.max(tip.as_of);
    }
    Ok(reach)
}

/// Returns the number of the first chunk from `reach.next_chunk` on that is absent or is known to skip entries.
/// Advances the index and point of `reach` over the verified chunks before it.
fn pass_consecutive_chunks(inventory: &mut Inventory, reach: &mut Reach) -> u64 {
    let mut number = reach.next_chunk;
    while let Some(listed) = inventory.log.get(&number) {
        if let Some(&extent) = inventory.extents.get(&number) {
            // A chunk from another copy of the backup can have the right number but start at a later index. It stays
            // in the inventory, because it may continue a later base.
            if extent.after > reach.last_index {
                inventory
                    .damage
                    .push(Damage::new(&listed.name, DamageKind::DiscontiguousChunk));
                break;
            }
            reach.advance(extent);
        }
        number += 1;
    }
    number
}

/// Returns the first readable chunk from the number `first` on that shows where the preceding chunks end.
///
/// A chunk that closes the lineage does not, because its writer may have skipped the same chunks. It is followed by
/// others if one copy of the backup was written over another.
fn next_regular_chunk(
    archive: &Archive,
    first: u64,
    cluster: ClusterId,
    inventory: &mut Inventory,
) -> Result<Option<NumberedChunk>, ArchiveError> {
    let numbers = Vec::from_iter(inventory.log.range(first..).map(|(number, _)| *number));
    let mut numbers = numbers.into_iter();
    while let Some(next) = first_readable(archive, &mut numbers, cluster, inventory)? {
        if next.chunk.accounts_for_earlier_chunks() {
            return Ok(Some(next));
        }
    }
    Ok(None)
}

/// Reads the listed chunks with these `numbers` until one is readable. The unreadable ones are recorded as damage and
/// removed from the inventory, so that no later pass assumes them to be intact. Foreign heartbeats are removed too.
fn first_readable(
    archive: &Archive,
    numbers: impl IntoIterator<Item = u64>,
    cluster: ClusterId,
    inventory: &mut Inventory,
) -> Result<Option<NumberedChunk>, ArchiveError> {
    for number in numbers {
        let listed = &inventory.log[&number];
        let read = archive.reading([listed]).next_as(LogChunk::decode);
        match or_unreadable(&listed.name, read)? {
            Ok(chunk) => {
                // Another cluster's heartbeat describes that cluster's log, so its index and time could hide lost
                // writes. `verify` has already removed those with a stricter check. `list` can compare only the cluster
                // ID. It accepts another cluster's chunk that has entries, which `verify` and a restore reject.
                let is_verified = inventory.extents.contains_key(&number);
                let is_foreign_heartbeat = chunk.entries.is_empty() && chunk.writer.cluster != cluster;
                if is_verified || !is_foreign_heartbeat {
                    return Ok(Some(NumberedChunk { number, chunk }));
                }
                inventory.ignore_foreign_heartbeat(number);
            }
            Err(damage) => {
                inventory.log.remove(&number);
                inventory.damage.push(damage);
            }
        }
    }
    Ok(None)
}
