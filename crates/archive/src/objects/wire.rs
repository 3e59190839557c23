//! The protobuf encoding of objects.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::codec::{Incarnation, stored};
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, EntryId, Index, Term};

use super::{BaseEnd, LogObject, Point, Recent, Writer, millis_of, time_at};
use crate::names::{Lineage, NUMBER_LIMIT};

impl LogObject {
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
