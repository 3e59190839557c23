//! The contents of objects, and their encoding as protobuf. Fields may be added with new tags.
//!
//! A *lineage* is one history without a gap. It consists of numbered log objects, which hold committed entries, and of
//! *bases*: full copies of the state, from which a restore begins.

mod point;
mod wire;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index, Payload, SnapshotMeta};

pub use self::point::{Point, rfc3339};
pub(crate) use self::point::{distance, millis_of, time_at};
use crate::names::Lineage;

/// The member that has written an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Writer {
    /// The id of its cluster.
    pub(crate) cluster: ClusterId,
    /// The random names of the members' data directories, as far as it knows them. They tell apart two clusters whose
    /// settings give them the same id.
    pub(crate) directories: Vec<Incarnation>,
}

/// An object of the log. The first one of a lineage has no entries, nor has a heartbeat, nor the one that closes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogObject {
    pub(crate) writer: Writer,
    /// The index before the first entry.
    pub(crate) after: Index,
    pub(crate) entries: Vec<Entry>,
    /// The last point up to `after`.
    pub(crate) start: Point,
    /// The points among the entries, in order.
    pub(crate) points: Vec<Point>,
    /// The bytes of the entries in all earlier objects of the lineage. They help to decide when a new base is due.
    pub(crate) bytes_before: u64,
    /// Checksums of the last entries up to this object's end. Some may be from earlier objects, or predate the lineage.
    pub(crate) recent: Recent,
    /// A time at which its last point was the cluster's latest state. A restore to that time needs no later object.
    pub(crate) as_of: SystemTime,
    /// The time within which a living cluster writes the next object. Release 0.2.0 promises none. A successor waits
    /// this long for another object before it takes the writer for stopped.
    pub(crate) lease: Option<Duration>,
    /// The lineage that follows, if this object ends its own.
    pub(crate) closed_for: Option<Lineage>,
    /// The highest revision of the lineages before this one. A restore needs it even after those have expired.
    pub(crate) highest_before: u64,
    /// True if release 0.2.0 has written to this lineage, so that all earlier ones count as closed.
    pub(crate) closes_earlier: bool,
}

/// The checksums of the last entries up to some index. They tell copies of a cluster apart, which ids do not: both
/// can elect a leader of the same term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent {
    /// The newest first.
    sums: [u32; COMPARED],
    known: usize,
}

/// The last object of a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BaseEnd {
    pub(crate) cluster: ClusterId,
    /// The kind of the machine. The server has none. A restore refuses a base of another kind.
    pub(crate) kind: Option<String>,
    pub(crate) meta: SnapshotMeta,
    /// The number of the machine's chunks, if segments follow them.
    pub(crate) listed_chunks: Option<u32>,
}

/// A part of a base: some answers of [`Outgoing::into_answers`](quorate_node::storage::Outgoing::into_answers).
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Part {
    #[prost(message, repeated, tag = "1")]
    pub(crate) answers: Vec<Answer>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Answer {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) pieces: Vec<Bytes>,
}

impl Writer {
    /// True if both are members of one cluster, or of copies of one.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.directories.iter().any(|own| other.directories.contains(own))
    }
}

impl Recent {
    /// Takes the first checksums, which are those of the newest entries.
    pub(crate) fn of(newest_first: impl IntoIterator<Item = u32>) -> Self {
        let mut recent = Self::default();
        for (place, sum) in recent.sums.iter_mut().zip(newest_first) {
            *place = sum;
            recent.known += 1;
        }
        recent
    }

    /// The checksums after these further entries.
    pub(crate) fn after(&self, entries: &[Entry]) -> Self {
        let newer = entries.iter().rev().map(Self::checksum);
        Self::of(newer.chain(self.sums().iter().copied()))
    }

    pub(crate) fn sums(&self) -> &[u32] {
        &self.sums[..self.known]
    }

    /// The checksum of an entry's term and command. Other payloads are left out: releases may encode them differently.
    pub(crate) fn checksum(entry: &Entry) -> u32 {
        let term = crc32c::crc32c(&entry.id.term.0.to_le_bytes());
        match &entry.payload {
            Payload::Command(command) => crc32c::crc32c_append(term, command),
            Payload::Noop | Payload::Configuration(_) | Payload::Stripped => term,
        }
    }
}

impl LogObject {
    /// The index of its last entry.
    pub(crate) fn last(&self) -> Index {
        Index(self.after.0 + self.entries.len() as u64)
    }

    /// The last point up to its last entry.
    pub(crate) fn reached(&self) -> Point {
        self.points.last().copied().unwrap_or(self.start)
    }

    /// The bytes of the entries in this object and all earlier ones.
    pub(crate) fn bytes_through(&self) -> u64 {
        self.bytes_before + weight_of(&self.entries)
    }

    /// An object without entries that continues this one.
    pub(crate) fn next(&self) -> Self {
        Self {
            writer: self.writer.clone(),
            after: self.last(),
            entries: Vec::new(),
            start: self.reached(),
            points: Vec::new(),
            bytes_before: self.bytes_through(),
            ..*self
        }
    }
}

/// The number of entries at the end of a lineage that are compared with a member's log.
pub(crate) const COMPARED: usize = 16;
