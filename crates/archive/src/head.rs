//! The *head*: a summary of the last log chunk of a lineage, from which a leader builds the next chunk.
//!
//! A *lineage* is one cluster history without gaps, stored as consecutively numbered *log chunks* ([`LogChunk`]).
//!
//! A chunk's name and checksum do not identify its history. An operator can replace the bucket's contents with another
//! backup, and two copies of one backup can be continued separately. Both cases produce valid chunks with the same
//! names and different entries. The comparisons here detect that, so that a leader does not extend, expire or rely on
//! a history other than its own.
//!
//! Invariant: a head is derived from a chunk that was read or created, so `next.object` is at least 1.

use std::time::{Duration, SystemTime};

use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_raft::Index;

use crate::archive::Archive;
use crate::bucket::Object;
use crate::error::ArchiveError;
use crate::names::{Cursor, Lineage};
use crate::objects::{LogChunk, Point, Recent, millis_of};

/// The end of a lineage's log, as last seen by this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) lineage: Lineage,
    pub(crate) cluster: ClusterId,
    /// The data directory ID of the member that wrote the chunk.
    pub(crate) writer: Option<Incarnation>,
    /// The number of the next chunk, and the total size of the entries before it.
    pub(crate) next: Cursor,
    /// The index of the last entry.
    pub(crate) last: Index,
    /// The last restore point (index, revision and time) at or before `last`.
    pub(crate) reached: Point,
    /// The checksums of the last few entries.
    pub(crate) recent: Recent,
    /// A time at which `reached` was the cluster's latest state.
    pub(crate) as_of: SystemTime,
    /// The reading of the [retention clock](crate::retention_clock) when the chunk was written.
    pub(crate) retention_time: SystemTime,
    /// The highest revision in earlier lineages. Every chunk repeats it, so that it survives their expiry.
    pub(crate) highest_before: u64,
    /// Whether all earlier lineages count as closed (replaced by a successor), because release 0.2.0, which does not
    /// mark the lineages that it replaces, wrote to this one.
    pub(crate) closes_earlier: bool,
    /// The lease of the chunk at which this leader started: the time within which that chunk's writer, if it is still
    /// running, writes again. Expiry waits twice as long, so that a clone of the cluster deletes nothing before the
    /// original has noticed the clone.
    pub(crate) inherited_lease: Duration,
}

impl Head {
    /// Returns the head of a lineage that ends with `chunk`.
    pub(crate) fn after(lineage: Lineage, number: u64, chunk: &LogChunk) -> Self {
        Self {
            lineage,
            cluster: chunk.writer.cluster,
            writer: chunk.writer.directories.first().copied(),
            next: Cursor {
                object: number + 1,
                bytes: chunk.bytes_through(),
            },
            last: chunk.last(),
            reached: chunk.reached(),
            recent: chunk.recent,
            as_of: chunk.as_of,
            retention_time: chunk.retention_time(),
            highest_before: chunk.highest_before,
            closes_earlier: chunk.closes_earlier,
            // Release 0.2.0 records no lease and writes nothing while idle, so there is no interval to wait for.
            inherited_lease: chunk.lease.unwrap_or_default(),
        }
    }

    /// Returns the head after `chunk`, which is the next one.
    pub(crate) fn followed_by(self, chunk: &LogChunk) -> Self {
        Self {
            // Expiry waits for the previous writer's lease, which may be longer than this member's.
            inherited_lease: self.inherited_lease,
            ..Self::after(self.lineage, self.next.object, chunk)
        }
    }

    /// The number of the chunk from which this head was derived.
    pub(crate) fn last_chunk_number(&self) -> u64 {
        self.next
            .object
            .checked_sub(1)
            .expect("a head follows a log chunk")
    }

    /// Whether a leader with this head could have written `chunk` next.
    pub(crate) fn is_continued_by(&self, chunk: &LogChunk) -> bool {
        // Replaying another cluster's entries would produce a state that never existed.
        let is_same_cluster = chunk.writer.cluster == self.cluster;
        // A gap stops a restore. An overlap shows that the chunk belongs to another copy of the backup. `after` is the
        // index before the chunk's first entry, and `bytes_before` is the size of all earlier entries.
        let is_contiguous = chunk.after == self.last && chunk.bytes_before == self.next.bytes;

        // Clones, which run on copies of the same data directories, share the cluster ID, and their indexes and sizes
        // can coincide. Two values distinguish them: `start`, which repeats the previous chunk's last restore point
        // with its millisecond timestamp, and the entry checksums, which extend back into earlier chunks.
        is_same_cluster
            && is_contiguous
            && chunk.start.is_same_observation(&self.reached)
            && chunk.recent == self.recent.after(&chunk.entries)
    }

    /// Whether both heads have the same next chunk number and agree on all that [`Self::is_continued_by`] compares.
    /// Verification compares the end of the stored log with the leader's head in this way. If any of these fields
    /// differs, the leader's next chunk would not continue that log, so the log must not be reported as restorable.
    pub(crate) fn is_same_end(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && self.next == other.next
            && self.last == other.last
            && self.reached.is_same_observation(&other.reached)
            && self.recent == other.recent
    }

    fn is_derived_from(&self, chunk: &LogChunk) -> bool {
        // Other entries under the same name belong to another history, which this leader must not extend or expire.
        let has_same_entries = chunk.last() == self.last && chunk.recent == self.recent;
        // Two new or idle clusters can have identical entries, and a clone also has the same cluster ID. Times are
        // stored with millisecond precision.
        let has_same_time = millis_of(chunk.as_of) == millis_of(self.as_of);
        chunk.writer.cluster == self.cluster && has_same_entries && has_same_time
    }
}

impl Archive {
    /// Whether the bucket still contains the chunk from which `head` was derived. Returns `false` if that chunk is
    /// missing, corrupt or replaced.
    ///
    /// This is not a lock: later chunks may exist, and the bucket may change after the call.
    pub(crate) fn has_head(&self, head: &Head) -> Result<bool, ArchiveError> {
        let stored = self.chunk(head.lineage, head.last_chunk_number())?;
        Ok(stored.is_some_and(|chunk| head.is_derived_from(&chunk)))
    }

    /// Reads a chunk by its number. Returns `None` if it is missing or corrupt. An error proves neither.
    pub(crate) fn chunk(&self, lineage: Lineage, number: u64) -> Result<Option<LogChunk>, ArchiveError> {
        let object = Object::unlisted(lineage.log_object(number), ASSUMED_CHUNK_BYTES);
        Ok(self.log_object(&object)?.ok())
    }
}

/// A size hint for the read. Finding the exact size would cost an additional listing.
const ASSUMED_CHUNK_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::TestBackup;

    #[test]
    fn chunk_of_release_0_2_0_continues_a_vague_point() {
        let (head, mut next) = vague_head_and_next_chunk();
        next.start.vague_since = None;
        assert!(head.is_continued_by(&next));
    }

    #[test]
    fn chunk_that_starts_at_another_point_is_rejected() {
        let changes: [fn(&mut Point); 3] = [
            |point| point.index = point.index.next(),
            |point| point.revision += 1,
            |point| point.time += Duration::from_millis(1),
        ];
        for change in changes {
            let (head, mut next) = vague_head_and_next_chunk();
            change(&mut next.start);
            assert!(!head.is_continued_by(&next), "{:?}", next.start);
        }
    }

    #[test]
    fn end_is_compared_by_restore_point_without_its_vagueness() {
        let (head, _) = vague_head_and_next_chunk();
        let mut other = head;
        other.reached.vague_since = None;
        assert!(head.is_same_end(&other));

        other.reached.revision += 1;
        assert!(!head.is_same_end(&other));
    }

    fn vague_head_and_next_chunk() -> (Head, LogChunk) {
        let mut chunk = TestBackup::load().chunk(2);
        chunk.points.last_mut().unwrap().vague_since = Some(1);
        let head = Head::after(Lineage(1), 2, &chunk);
        let next = chunk.next();
        assert!(head.is_continued_by(&next));
        (head, next)
    }
}
