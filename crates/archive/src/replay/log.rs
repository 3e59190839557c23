//! Applies a backup's log to a restored *base* (full backup), and decides where to stop.
//!
//! The log consists of numbered *chunks* of committed entries. A chunk also has [`Point`]s, each giving the revision at
//! an index and a time by which that index had been applied. A point is *vague* if the member that recorded it was
//! lagging or paused, so that its entries may be much older than its time. The restore target is a [`Moment`].
//!
//! A chunk's `after` is the index before its first entry, and `as_of` is a time at which its last point was the
//! cluster's latest state. A *heartbeat* is an idle cluster's chunk without entries. `target.includes(point)` means
//! that the point is at or before the target.
//!
//! Invariants:
//!
//! - Entries are applied once, in order and without gaps.
//! - A missing or unreadable chunk is an error, unless a later chunk of the same cluster continues the log without it.
//! - A restore by time applies an entry only after a point shows that it was written by the target time.
//! - A target time counts as reached only with evidence that no earlier write is missing, apart from the one second of
//!   tolerance in [`Moment::is_well_after`].

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::SystemTime;

use quorate_node::contract::Machine;
use quorate_raft::{Entry, EntryId, Payload};

use super::{Moment, Replayed};
use crate::archive::{Archive, Base, LogListing, ProgressMeter};
use crate::error::{ArchiveError, Damage, DamageKind, or_unreadable};
use crate::objects::{LogChunk, Point, time_at};
use crate::provenance::Provenance;

/// The result of replaying an intact log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogOutcome {
    /// The state is the requested one.
    Reached,
    /// The log ends before the target, or never has exactly the requested revision.
    NotReached,
}

/// A replay in progress. It is given validated chunks, and does not access the bucket.
struct LogReplay<'a, M: Machine> {
    state: &'a mut Replayed<M>,
    target: Moment,
    /// Entries that have been read but not applied. The point that gives their time may be in a later chunk.
    pending: Vec<Entry>,
    /// The time up to which the log read so far accounts for all writes.
    covered_until: SystemTime,
}

/// Advances `state`, which was loaded from `base`, through the chunks of `log` up to `target`. The caller ensures that
/// the base is not after the target, and lists `log` from `base.name.log.object`, the first chunk that the base needs.
pub(super) fn apply_log<M: Machine>(
    archive: &Archive,
    state: &mut Replayed<M>,
    base: &Base,
    log: &LogListing,
    target: Moment,
    provenance: &mut Provenance,
    meter: &mut ProgressMeter<'_, '_>,
) -> Result<LogOutcome, ArchiveError> {
    let mut reading = archive.reading(log.values());
    let mut replay = LogReplay {
        state,
        target,
        pending: Vec::new(),
        covered_until: base.name.point.time,
    };
    let mut expected_number = base.name.log.object;
    // The first problem since the last usable chunk. Failing at once would refuse a restore over a chunk that had no
    // entries, or only entries that the base contains.
    let mut unresolved_damage = None;

    for (&number, listed) in log {
        // Corruption after the target must not fail the restore.
        if has_reached_revision(replay.state, target) {
            break;
        }

        meter.count(listed)?;
        // A failed request ends the restore. A missing, corrupt or undecryptable chunk becomes an inner error.
        let read = or_unreadable(&listed.name, reading.next_as(LogChunk::decode))?;
        // A chunk from another cluster's backup can have a valid checksum and matching indexes. `admit` returns an
        // error for it, or `None` if it is a heartbeat.
        let admitted = read.and_then(|chunk| provenance.admit(&listed.name, chunk));
        // The number, index and time of another cluster's heartbeat describe that cluster's log. Using them would hide
        // lost writes.
        let Some(admitted) = admitted.transpose() else {
            continue;
        };

        // Chunk numbers are consecutive. Without this check, an error would blame the intact chunk after a missing one,
        // and a loss just before a closing chunk (see below) could go unnoticed.
        if number != expected_number {
            unresolved_damage.get_or_insert(Damage::missing(&base.name.lineage.log_object(expected_number)));
        }
        expected_number = number + 1;

        let chunk = match admitted {
            Ok(chunk) => chunk,
            Err(damage) => {
                unresolved_damage.get_or_insert(damage);
                continue;
            }
        };
        let Some(chunk) = continuation(chunk, replay.last_read()) else {
            unresolved_damage.get_or_insert(Damage::new(&listed.name, DamageKind::DiscontiguousEntries));
            break;
        };

        // The log continues without a gap, so the skipped chunks were not needed. The condition is false only for the
        // closing chunk, which a successor appends to end this log. It proves nothing, because its writer may have
        // skipped the same chunks.
        if chunk.accounts_for_earlier_chunks() {
            unresolved_damage = None;
        }
        // The target has been passed. Later chunks must neither add writes nor fail the restore.
        if replay.apply_chunk(chunk)?.is_break() {
            break;
        }
    }

    // This includes corruption at the very end of the log. Ignoring it would present an older state as the latest.
    // `key_error` reports an encryption key mismatch as such, because the chunk may be intact.
    if let Some(damage) = unresolved_damage {
        let reached = replay.state.point;
        return Err(damage
            .key_error()
            .unwrap_or(ArchiveError::Broken { damage, reached }));
    }
    replay.state.replay.finish().map_err(ArchiveError::local)?;
    Ok(replay.outcome())
}

/// Returns the part of `chunk` after the entry `last`, or `None` if the chunk does not continue that entry.
fn continuation(mut chunk: LogChunk, last: EntryId) -> Option<LogChunk> {
    // The writes between `last` and the start of the chunk would be lost.
    let leaves_gap = chunk.after > last.index;
    // A committed entry never changes, so another term at the same index means a diverged log.
    let conflicts = |entry: &Entry| entry.id.index == last.index && entry.id != last;
    if leaves_gap || chunk.entries.iter().any(conflicts) {
        return None;
    }

    // The first chunks can overlap the base, whose entries must not be applied twice.
    chunk.entries.retain(|entry| entry.id.index > last.index);
    // Their points would move the restored point back before the base, or end the replay early.
    chunk.points.retain(|point| point.index > last.index);

    if let Some(first) = chunk.entries.first() {
        // The decoder numbers entries consecutively after `chunk.after`, whatever the object contains.
        assert_eq!(first.id.index, last.index.next(), "the replay would skip entries");
        // Terms never decrease in a Raft log. This can reveal a diverged log when there is no overlap to compare.
        if first.id.term < last.term {
            return None;
        }
    }
    Some(chunk)
}

impl<M: Machine> LogReplay<'_, M> {
    /// The entry that the next chunk must continue.
    fn last_read(&self) -> EntryId {
        self.pending.last().map_or(self.state.last(), |entry| entry.id)
    }

    /// Applies the entries up to the target. Breaks if the chunk has a point after the target.
    fn apply_chunk(&mut self, chunk: LogChunk) -> Result<ControlFlow<()>, ArchiveError> {
        // Stop at the first point after the target, even if a clock went backwards and later points seem to qualify.
        let included_count = chunk
            .points
            .iter()
            .take_while(|point| self.target.includes(point))
            .count();
        let (included, excluded) = chunk.points.split_at(included_count);

        self.pending.extend(chunk.entries);
        self.apply_pending(self.applicable_count(included))?;

        // A restore by revision stops at the first entry with that revision, which can precede an included point.
        let last_applied = self.state.last().index;
        if let Some(&point) = included.iter().rfind(|point| point.index <= last_applied) {
            self.state.point = point;
            // This may move the time backwards. A lagging member can save a base long after its entries were written,
            // and the base's time proves nothing about the entries after it.
            self.covered_until = point.time;
        }

        if let Some(&next) = excluded.first() {
            self.check_no_undated_writes(next)?;
            // The log extends past the target, so no earlier write can have missed the upload.
            self.covered_until = next.time;
            return Ok(ControlFlow::Break(()));
        }

        // Heartbeats have no points. Their `as_of` shows that the state was still current. A chunk from before the base
        // must not reduce the time that the base covers.
        self.covered_until = self.covered_until.max(chunk.as_of);
        Ok(ControlFlow::Continue(()))
    }

    /// The number of pending entries that may be applied, given the current chunk's points up to the target.
    fn applicable_count(&self, included: &[Point]) -> usize {
        match self.target {
            // Entries after the last included point may have been written after the target time.
            Moment::Time(_) => {
                let limit = included.last().unwrap_or(&self.state.point).index;
                self.pending.partition_point(|entry| entry.id.index <= limit)
            }
            Moment::Latest | Moment::Revision(_) => self.pending.len(),
        }
    }

    fn apply_pending(&mut self, count: usize) -> Result<(), ArchiveError> {
        for entry in self.pending.drain(..count) {
            // Most revisions lie between points, so only the state machine can tell when to stop.
            if has_reached_revision(self.state, self.target) {
                break;
            }
            if let Err(failure) = self.state.replay.apply(entry) {
                // An operator needs the ID in order to skip the command.
                let command = self.state.replay.current_command().id();
                let note = command.map(|id| format!(". The command's ID is {id}"));
                return Err(ArchiveError::local(format!(
                    "{failure}{}",
                    note.unwrap_or_default()
                )));
            }
            self.state.members = Arc::clone(&self.state.replay.members);
        }
        Ok(())
    }

    /// Refuses a target time if the writes up to `next`, the first point after it, could lie on either side of it.
    /// Omitting them could lose acknowledged writes, and applying them could repeat the write that is to be undone.
    fn check_no_undated_writes(&self, next: Point) -> Result<(), ArchiveError> {
        // The entries of a precise point were written within the tolerance of its time, so they may be omitted.
        let Some(vague_since) = next.vague_since else {
            return Ok(());
        };

        let earliest = self.earliest_pending_write(time_at(vague_since));
        // Writes that cannot precede the target by more than the tolerance may be omitted.
        if self.target.is_well_after(earliest) && self.has_pending_writes_through(next) {
            return Err(ArchiveError::Undated {
                before: self.state.point,
                after: next,
            });
        }
        Ok(())
    }

    /// The earliest possible time of the pending entries, given the lower bound that their vague point records.
    fn earliest_pending_write(&self, vague_since: SystemTime) -> SystemTime {
        // They were written after the restored state was last current. But a vague point does not show that its state
        // was current at its time, because the member may still have been catching up. That takes a later confirmation.
        let point = self.state.point;
        let is_confirmed = point.vague_since.is_none() || self.covered_until > point.time;
        if is_confirmed {
            // Both are lower bounds. Using the earlier one would refuse times at which the cluster is known to have
            // been idle.
            self.covered_until.max(vague_since)
        } else {
            vague_since
        }
    }

    /// Returns `true` if the pending entries up to `next` include writes. Without this check, the entries that every
    /// restart and election add would make the preceding downtime unrestorable.
    fn has_pending_writes_through(&self, next: Point) -> bool {
        // The server has commands that change no key, and these keep the revision.
        let changes_revision = next.revision != self.state.revision();
        // A custom state machine's revision is the log index, which no-op entries also advance.
        let mut entries = self
            .pending
            .iter()
            .take_while(|entry| entry.id.index <= next.index);
        changes_revision && entries.any(|entry| matches!(entry.payload, Payload::Command(_)))
    }

    fn outcome(&self) -> LogOutcome {
        let is_reached = match self.target {
            Moment::Latest => true,
            // If the revision jumped over the target, the requested state never existed.
            Moment::Revision(revision) => self.state.revision() == revision,
            // After `covered_until`, the cluster may have acknowledged writes that it never uploaded.
            Moment::Time(_) => !self.target.is_well_after(self.covered_until),
        };
        if is_reached {
            LogOutcome::Reached
        } else {
            LogOutcome::NotReached
        }
    }
}

fn has_reached_revision<M: Machine>(state: &Replayed<M>, target: Moment) -> bool {
    matches!(target, Moment::Revision(revision) if state.revision() >= revision)
}
