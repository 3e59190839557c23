//! The contents of objects, and their encoding as protobuf. Fields may be added with new tags.
//!
//! A *lineage* is one history without a gap. It consists of numbered log objects, which hold committed entries, and of
//! *bases*: full copies of the state, from which a restore begins.

use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::codec::{Incarnation, stored};
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, EntryId, Index, Payload, SnapshotMeta, Term};

use crate::names::{Lineage, NUMBER_LIMIT};

/// A restore point: a Raft log index with the corresponding revision and timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[non_exhaustive]
#[display("revision {} ({})", self.revision, self.rfc3339())]
pub struct Point {
    /// The index of the last Raft log entry included in this restore point.
    pub index: Index,
    /// The revision at this restore point. For a custom state machine, the revision equals the log index.
    pub revision: u64,
    /// A time by which a member had applied the entry, according to the clocks of a majority of the voting members.
    pub time: SystemTime,
    /// Set if the point is *vague*: the entries since the previous point may be much older than `time`, for example
    /// because the member was lagging. The value is their earliest possible time, in milliseconds since 1970.
    pub(crate) vague_since: Option<u64>,
}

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

impl Point {
    /// Creates a restore point. `since_1970` is the time since the Unix epoch, and is rounded up to whole
    /// milliseconds.
    #[must_use]
    pub fn new(index: Index, revision: u64, since_1970: Duration) -> Self {
        let millis = u64::try_from(since_1970.as_micros().div_ceil(1000));
        Self::at(index, revision, millis.unwrap_or(u64::MAX))
    }

    pub(crate) fn at(index: Index, revision: u64, millis: u64) -> Self {
        Self {
            index,
            revision,
            time: time_at(millis),
            vague_since: None,
        }
    }

    pub(crate) fn millis(&self) -> u64 {
        millis_of(self.time)
    }

    /// Formats the timestamp as RFC 3339 in UTC, for example `2026-01-31T12:00:00.250Z`.
    #[must_use]
    pub fn rfc3339(&self) -> String {
        rfc3339(self.time)
    }
}

pub(crate) fn time_at(millis: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis.min(LAST_MILLISECOND))
}

pub(crate) fn millis_of(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats `time` as RFC 3339 in UTC, for example `2026-01-31T12:00:00.250Z`.
#[must_use]
pub fn rfc3339(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time_at(millis_of(time))).to_string()
}

/// The absolute difference of two times, so that a clock that was set back neither delays work nor hides lag.
pub(crate) fn distance(now: SystemTime, then: SystemTime) -> Duration {
    now.duration_since(then).unwrap_or_else(|early| early.duration())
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

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bodies = BytesMut::with_capacity(usize::try_from(weight_of(&self.entries)).unwrap_or(0));
        let body = |entry: &Entry| {
            stored::encode_payload(&entry.payload, &mut bodies);
            bodies.split().freeze()
        };
        let directories = self.writer.directories.iter();
        let wire = WireLog {
            cluster: self.writer.cluster.0,
            directories: directories.flat_map(|name| name.0.to_le_bytes()).collect(),
            after: self.after.0,
            bytes_before: self.bytes_before,
            points: std::iter::once(&self.start)
                .chain(&self.points)
                .map(Into::into)
                .collect(),
            terms: self.entries.iter().map(|entry| entry.id.term.0).collect(),
            bodies: self.entries.iter().map(body).collect(),
            recent: self.recent.sums().to_vec(),
            as_of: millis_of(self.as_of),
            lease: self.lease.map(|it| it.as_secs().try_into().unwrap_or(u32::MAX)),
            closed_for: self.closed_for.map(|lineage| lineage.0),
            highest_before: self.highest_before,
            closes_earlier: self.closes_earlier,
        };
        wire.encode_to_vec()
    }

    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let wire = WireLog::decode(bytes).ok()?;
        let are_terms_possible = wire.terms.is_sorted() && wire.terms.len() == wire.bodies.len();
        (are_terms_possible && wire.after.max(wire.bytes_before) < NUMBER_LIMIT).then_some(())?;
        let entry = |((index, term), body)| {
            let (id, payload) = (
                EntryId::new(Index(index), Term(term)),
                stored::decode_payload(body).ok()?,
            );
            Some(Entry { id, payload })
        };
        let entries = (wire.after + 1..).zip(wire.terms).zip(wire.bodies).map(entry);
        let as_of = time_at(wire.points.last()?.millis.max(wire.as_of));
        let mut points = wire.points.into_iter().map(Point::from);
        let (names, _) = wire.directories.as_chunks();
        Some(Self {
            writer: Writer {
                cluster: ClusterId(wire.cluster),
                directories: names
                    .iter()
                    .map(|name| Incarnation(u128::from_le_bytes(*name)))
                    .collect(),
            },
            after: Index(wire.after),
            entries: entries.collect::<Option<_>>()?,
            start: points.next()?,
            points: points.collect(),
            bytes_before: wire.bytes_before,
            recent: Recent::of(wire.recent),
            as_of,
            lease: wire.lease.map(|seconds| Duration::from_secs(seconds.into())),
            closed_for: wire.closed_for.map(Lineage),
            highest_before: wire.highest_before,
            closes_earlier: wire.closes_earlier || wire.lease.is_none(),
        })
    }
}

impl BaseEnd {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let wire = WireEnd {
            cluster: self.cluster.0,
            kind: self.kind.clone(),
            meta: stored::encode_snapshot_meta(&self.meta),
            listed_chunks: self.listed_chunks,
        };
        wire.encode_to_vec()
    }

    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let wire = WireEnd::decode(bytes).ok()?;
        Some(Self {
            cluster: ClusterId(wire.cluster),
            kind: wire.kind,
            meta: stored::decode_snapshot_meta(&wire.meta).ok()?,
            listed_chunks: wire.listed_chunks,
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireLog {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    /// 16 bytes for each.
    #[prost(bytes, tag = "2")]
    directories: Vec<u8>,
    #[prost(uint64, tag = "3")]
    after: u64,
    #[prost(uint64, tag = "4")]
    bytes_before: u64,
    /// The start comes first.
    #[prost(message, repeated, tag = "5")]
    points: Vec<WirePoint>,
    #[prost(uint64, repeated, tag = "6")]
    terms: Vec<u64>,
    /// As the log stores them.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    bodies: Vec<Bytes>,
    #[prost(fixed32, repeated, tag = "8")]
    recent: Vec<u32>,
    /// In milliseconds since 1970.
    #[prost(uint64, tag = "9")]
    as_of: u64,
    /// In seconds.
    #[prost(uint32, optional, tag = "10")]
    lease: Option<u32>,
    #[prost(uint64, optional, tag = "11")]
    closed_for: Option<u64>,
    #[prost(uint64, tag = "12")]
    highest_before: u64,
    #[prost(bool, tag = "13")]
    closes_earlier: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct WirePoint {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint64, tag = "3")]
    millis: u64,
    #[prost(uint64, optional, tag = "4")]
    vague_since: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireEnd {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(string, optional, tag = "2")]
    kind: Option<String>,
    /// As the file of a snapshot stores it.
    #[prost(bytes, tag = "3")]
    meta: Vec<u8>,
    #[prost(uint32, optional, tag = "4")]
    listed_chunks: Option<u32>,
}

impl From<&Point> for WirePoint {
    fn from(point: &Point) -> Self {
        Self {
            index: point.index.0,
            revision: point.revision,
            millis: point.millis(),
            vague_since: point.vague_since,
        }
    }
}

impl From<WirePoint> for Point {
    fn from(wire: WirePoint) -> Self {
        Self {
            vague_since: wire.vague_since,
            ..Self::at(Index(wire.index), wire.revision, wire.millis)
        }
    }
}

/// The number of entries at the end of a lineage that are compared with a member's log.
pub(crate) const COMPARED: usize = 16;
/// The end of the year 9999. Later times cannot be printed.
const LAST_MILLISECOND: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_fields_of_a_log_object_cause_no_panic(
            (after, bytes_before, millis) in any::<(u64, u64, u64)>(),
            directories in prop::collection::vec(any::<u8>(), 0..40),
            entries in prop::collection::vec((0..3_u64, prop::collection::vec(0..4_u8, 0..4)), 0..4),
        ) {
            let (terms, bodies) = entries.into_iter().map(|(term, body)| (term, Bytes::from(body))).unzip();
            let points = vec![WirePoint { index: after, revision: 0, millis, vague_since: Some(millis) }];
            let recent = vec![7; directories.len()];
            let rest = WireLog { as_of: !millis, lease: Some(u32::MAX), closed_for: Some(after), ..WireLog::default() };
            let wire = WireLog { recent, directories, after, bytes_before, points, terms, bodies, ..rest };
            if let Some(object) = LogObject::decode(wire.encode_to_vec().into()) {
                prop_assert!(object.last() >= object.after && object.bytes_through() >= bytes_before);
                prop_assert!(object.reached().to_string().ends_with("Z)"));
                prop_assert_eq!(LogObject::decode(object.encode().into()), Some(object));
            }
        }
    }
}
