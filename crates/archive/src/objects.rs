//! The contents of backup objects, and the evidence in them that tells clusters and their histories apart.
//!
//! A *lineage* is one uninterrupted history of a cluster. It consists of numbered *log chunks* ([`LogChunk`]) with
//! committed entries, and of *bases*: full backups, each stored as [`Part`]s and a [`BaseEnd`]. A [`Point`] is a log
//! index with its revision and time.
//!
//! Mixing two histories in one lineage would restore a state that never existed. Three comparisons prevent that:
//!
//! | Comparison | Distinguishes |
//! |---|---|
//! | [`Writer::cluster`] | Clusters with different settings |
//! | [`Writer::directories`] | Clusters that were bootstrapped separately with the same settings |
//! | [`Recent`] | Clones of one cluster, once their logs have diverged |
//!
//! This file only provides the comparisons. A leader continues a lineage only if its last writer is related and its
//! `Recent` matches the local log. A restore rejects entries whose writer is unrelated to the previous one. A base
//! records no directory IDs, so the first chunk after it is checked only by cluster ID.
//!
//! Invariants of the chunks that a cluster writes:
//!
//! - Entries have consecutive indexes, and each chunk starts where the previous one ends.
//! - The last chunk alone is enough to continue the lineage, so earlier chunks can expire.

mod point;
mod wire;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::Successor;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index, Payload, SnapshotMeta};

pub use self::point::{Point, rfc3339};
pub(crate) use self::point::{distance, millis_of, time_at};
use crate::names::Lineage;

/// The identity of the cluster that wrote a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Writer {
    /// The cluster ID. Clusters with the same settings have the same ID.
    pub(crate) cluster: ClusterId,
    /// The random IDs of the members' data directories, as far as the writing member knows them. Its own is first.
    pub(crate) directories: Vec<Incarnation>,
}

/// A log chunk. Four kinds have no entries: chunk 0, which starts the lineage; an idle cluster's heartbeat; the claim
/// of a [takeover](crate::takeover); and the chunk that closes the lineage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogChunk {
    pub(crate) writer: Writer,
    /// The index before the first entry.
    pub(crate) after: Index,
    pub(crate) entries: Vec<Entry>,
    /// The last point up to `after`.
    pub(crate) start: Point,
    /// The points among the entries, in order.
    pub(crate) points: Vec<Point>,
    /// The total size of the entries in all earlier chunks. It helps to decide when a new base is due.
    pub(crate) bytes_before: u64,
    /// Checksums of the last entries up to this chunk's end. They extend into earlier chunks, because a heartbeat or a
    /// single no-op entry would not be enough to detect a diverged log.
    pub(crate) recent: Recent,
    /// A time at which its last point was the cluster's latest state. A restore to that time needs no later chunk.
    pub(crate) as_of: SystemTime,
    /// The time within which a running cluster writes its next chunk. `None` in chunks of release 0.2.0.
    pub(crate) lease: Option<Duration>,
    /// The successor's lineage, if this chunk closes its own.
    pub(crate) closed_for: Option<Lineage>,
    /// The highest revision of all earlier lineages, so that a restore does not reuse revisions after those have
    /// expired.
    pub(crate) highest_before: u64,
    /// Whether release 0.2.0 has written to this lineage. That release writes no closing chunks, so all earlier
    /// lineages count as closed.
    pub(crate) closes_earlier: bool,
    /// In the closing chunk of a takeover, the cluster that replaces the writer. It may have acknowledged writes.
    pub(crate) successor: Option<Successor>,
    /// In a claim, the random number of the takeover that has created it.
    pub(crate) claim: Option<u64>,
    /// Whether the writer's leader looks for claims while it is idle. False before release 0.3.0.
    pub(crate) watches_for_claims: bool,
    /// The peer addresses of the writer's voters, at which a recovery looks for it. Empty before release 0.2.3.
    pub(crate) addresses: BTreeSet<String>,
    /// The reading of the [retention clock](crate::retention_clock). `None` before release 0.3.0.
    pub(crate) retention_clock: Option<SystemTime>,
}

/// The checksums of the last entries up to some index. Comparing index and term is not enough for clones of a cluster:
/// each can elect a leader in the same term, and commit different commands at the same index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent {
    /// The newest first.
    sums: [u32; COMPARED_ENTRIES],
    /// The number of valid elements in `sums`. The rest are zero, so that the derived equality is correct.
    known: usize,
}

/// The metadata of a base. It is written last, so a crash during an upload never leaves a base that looks finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BaseEnd {
    pub(crate) cluster: ClusterId,
    /// The type of the state machine, which stops a restore from loading another application's data. `None` for the
    /// server and for a custom `Machine` that declares no kind, so those cannot be told apart.
    pub(crate) kind: Option<String>,
    pub(crate) meta: SnapshotMeta,
    /// The number of the state machine's snapshot chunks, if the records of segment files follow them.
    pub(crate) listed_chunks: Option<u32>,
    /// How the cluster was created, which relates the backup to members of the clusters that it replaced.
    pub(crate) ancestry: Ancestry,
}

/// A part of a base: consecutive responses of a recorded snapshot transfer. See
/// [`Outgoing::into_answers`](quorate_node::storage::Outgoing::into_answers).
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Part {
    #[prost(message, repeated, tag = "1")]
    pub(crate) answers: Vec<Answer>,
}

/// One response of a snapshot transfer.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Answer {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) pieces: Vec<Bytes>,
}

impl Writer {
    /// True if both are members of one cluster, or of copies of one.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        // Defensive: a data directory gets its random ID together with its cluster ID, so different clusters are not
        // expected to share one.
        if self.cluster != other.cluster {
            return false;
        }

        // One shared directory is enough. Requiring all would lock a cluster out of its backup after it replaced a
        // member.
        self.directories.iter().any(|own| other.directories.contains(own))
    }
}

impl Recent {
    /// Keeps the newest [`COMPARED_ENTRIES`] checksums.
    pub(crate) fn of(newest_first: impl IntoIterator<Item = u32>) -> Self {
        let mut recent = Self::default();
        for (slot, sum) in recent.sums.iter_mut().zip(newest_first) {
            *slot = sum;
            recent.known += 1;
        }
        recent
    }

    /// The checksums after `entries` have been appended to the log.
    pub(crate) fn after(&self, entries: &[Entry]) -> Self {
        let newer = entries.iter().rev().map(Self::checksum);
        Self::of(newer.chain(self.sums().iter().copied()))
    }

    pub(crate) fn sums(&self) -> &[u32] {
        &self.sums[..self.known]
    }

    /// The checksum of an entry's term and command. Other payloads are excluded because releases may encode them
    /// differently, which would make an upgraded member's log look diverged.
    pub(crate) fn checksum(entry: &Entry) -> u32 {
        let term = crc32c::crc32c(&entry.id.term.0.to_le_bytes());
        match &entry.payload {
            Payload::Command(command) => crc32c::crc32c_append(term, command),
            // `Stripped` is a command without its data, so its checksum differs from that of the full command. Only
            // witnesses (voters without application data) store it. They never upload their log or compare it with a
            // backup, and `log_prefix::answer` does not pass such checksums on.
            Payload::Noop | Payload::Configuration(_) | Payload::Stripped => term,
        }
    }
}

impl LogChunk {
    /// The index of the last entry, or `after` if there are none.
    pub(crate) fn last(&self) -> Index {
        Index(self.after.0 + self.entries.len() as u64)
    }

    /// The last point up to the last entry. In a chunk that was cut at its size limit, further entries can follow it.
    pub(crate) fn reached(&self) -> Point {
        self.points.last().copied().unwrap_or(self.start)
    }

    /// The reading of the retention clock when this chunk was written.
    pub(crate) fn retention_time(&self) -> SystemTime {
        self.retention_clock.unwrap_or(self.as_of)
    }

    /// The total size of the entries in this chunk and all earlier ones.
    pub(crate) fn bytes_through(&self) -> u64 {
        self.bytes_before + weight_of(&self.entries)
    }

    /// Stands for the end of a lineage whose last chunks are all corrupt.
    pub(crate) fn of_unknown_writer(highest_revision: u64) -> Self {
        Self {
            writer: Writer {
                cluster: ClusterId(0),
                directories: Vec::new(),
            },
            after: Index::ZERO,
            entries: Vec::new(),
            start: Point::at(Index::ZERO, 0, 0),
            points: Vec::new(),
            bytes_before: 0,
            recent: Recent::default(),
            as_of: SystemTime::UNIX_EPOCH,
            lease: Some(Duration::ZERO),
            closed_for: None,
            highest_before: highest_revision,
            closes_earlier: false,
            successor: None,
            claim: None,
            watches_for_claims: true,
            addresses: BTreeSet::new(),
            retention_clock: None,
        }
    }

    /// Whether `after` shows where the preceding chunks end, even if they are unreadable. A claim or closing chunk is
    /// built from the newest readable chunk, so it omits the entries of any corrupt chunks in between. A restore that
    /// trusted it would silently lose those writes.
    pub(crate) fn accounts_for_earlier_chunks(&self) -> bool {
        self.closed_for.is_none() && self.claim.is_none()
    }

    /// An empty chunk that continues this one. It keeps the writer and `as_of`, so a successor that closes the lineage
    /// with it neither becomes its owner nor claims that its state was current for longer.
    pub(crate) fn next(&self) -> Self {
        Self {
            writer: self.writer.clone(),
            after: self.last(),
            entries: Vec::new(),
            start: self.reached(),
            points: Vec::new(),
            bytes_before: self.bytes_through(),
            claim: None,
            addresses: self.addresses.clone(),
            ..*self
        }
    }
}

/// The number of entries at the end of a lineage that are compared with a member's log. Clones can end with a few
/// identical entries, such as no-ops after elections, so one is too few. Each costs four bytes per chunk.
pub(crate) const COMPARED_ENTRIES: usize = 16;
