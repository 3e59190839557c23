//! Encodes backup objects as protobuf, and decides whether decoded contents are well-formed.
//!
//! A [`LogChunk`] is a *log chunk*: consecutive committed entries, with *points* that give the revision and time at
//! some of their indexes. A [`BaseEnd`] is the metadata of a full backup. Their fields are documented on those types
//! and in `docs/internals/formats/archive.md`.
//!
//! Invariants:
//!
//! - Tags never change their meaning, because old backups must stay readable. A new field gets a new tag, and the
//!   decoder must handle its absence. Release 0.2.0 wrote only tags 1 to 8 of a chunk.
//! - Malformed contents decode to `None`, never to a panic. A valid checksum does not make them trustworthy, because
//!   anyone who can write to the bucket can compute one.
//! - A decoded chunk has a start point, consecutive indexes and non-decreasing terms. Whether it continues the previous
//!   chunk is for the caller to check.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::codec::{Incarnation, stored};
use quorate_node::recovery::Successor;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, EntryId, Index, Term};

use super::{BaseEnd, LogChunk, Point, Recent, Writer, millis_of, time_at};
use crate::names::{Lineage, NUMBER_LIMIT};

impl LogChunk {
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Indexes are not stored, so the decoder would silently renumber entries that do not follow `after`.
        // `self.last()` is `after` plus the number of entries. An idle cluster writes chunks without entries.
        if let Some(last) = self.entries.last() {
            assert_eq!(
                last.id.index,
                self.last(),
                "the entries of a log chunk must be consecutive"
            );
        }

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
            successor_cluster: match self.successor {
                Some(Successor::Cluster(cluster)) => Some(cluster.0),
                Some(Successor::Recovery(_)) | None => None,
            },
            successor_recovery: match self.successor {
                Some(Successor::Recovery(nonce)) => Some(nonce),
                Some(Successor::Cluster(_)) | None => None,
            },
            claim: self.claim,
            watches_for_claims: self.watches_for_claims,
            addresses: self.addresses.iter().cloned().collect(),
            retention_clock: self.retention_clock.map(millis_of),
        };
        wire.encode_to_vec()
    }

    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let wire = WireLog::decode(bytes).ok()?;
        if !wire.is_well_formed() {
            return None;
        }

        // `as_of` is a time at which the last point was the cluster's latest state. Release 0.2.0 did not write it, so
        // it decodes as zero, and a restore by time would not match that backup. The point's own time is the best
        // substitute.
        let as_of = time_at(wire.points.last()?.millis.max(wire.as_of));
        // Only that release wrote no `lease` (the deadline for the writer's next chunk). It never marked older lineages
        // (histories) as superseded, so `closes_earlier` does that for it. Otherwise they would look like competing
        // histories, and make a restore ambiguous.
        let closes_earlier = wire.closes_earlier || wire.lease.is_none();

        let after = Index(wire.after);
        let entries = decode_entries(after, wire.terms, wire.bodies)?;
        let mut points = wire.points.into_iter().map(Point::from);
        let start = points.next()?;

        Some(Self {
            writer: Writer {
                cluster: ClusterId(wire.cluster),
                directories: decode_directories(&wire.directories),
            },
            after,
            entries,
            start,
            points: points.collect(),
            bytes_before: wire.bytes_before,
            recent: Recent::of(wire.recent),
            as_of,
            lease: wire.lease.map(|seconds| Duration::from_secs(seconds.into())),
            closed_for: wire.closed_for.map(Lineage),
            highest_before: wire.highest_before,
            closes_earlier,
            successor: wire
                .successor_cluster
                .map(|id| Successor::Cluster(ClusterId(id)))
                .or(wire.successor_recovery.map(Successor::Recovery)),
            claim: wire.claim,
            watches_for_claims: wire.watches_for_claims,
            addresses: wire.addresses.into_iter().collect(),
            retention_clock: wire.retention_clock.map(time_at),
        })
    }
}

impl WireLog {
    fn is_well_formed(&self) -> bool {
        // Terms never decrease in a Raft log, and a restore checks this only between chunks.
        let are_terms_ordered = self.terms.is_sorted();
        // Pairing lists of different lengths would silently drop entries.
        let has_term_per_body = self.terms.len() == self.bodies.len();
        // The number of entries is added to `after`, and their size to `bytes_before`. The limit of 2^63 prevents an
        // overflow.
        let are_counters_in_range = self.after < NUMBER_LIMIT && self.bytes_before < NUMBER_LIMIT;
        are_terms_ordered && has_term_per_body && are_counters_in_range
    }
}

/// Decodes the entries that follow `after`. One invalid payload rejects them all, because skipping it would lose a
/// write.
fn decode_entries(after: Index, terms: Vec<u64>, bodies: Vec<Bytes>) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut index = after;
    for (term, body) in terms.into_iter().zip(bodies) {
        index = index.next();
        let id = EntryId::new(index, Term(term));
        let payload = stored::decode_payload(body).ok()?;
        entries.push(Entry { id, payload });
    }
    Some(entries)
}

/// Decodes data directory IDs. An incomplete ID is ignored, which cannot make a foreign cluster look like the owner.
fn decode_directories(bytes: &[u8]) -> Vec<Incarnation> {
    let (ids, _incomplete) = bytes.as_chunks();
    ids.iter()
        .map(|id| Incarnation(u128::from_le_bytes(*id)))
        .collect()
}

impl BaseEnd {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let wire = WireEnd {
            cluster: self.cluster.0,
            kind: self.kind.clone(),
            meta: stored::encode_snapshot_meta(&self.meta),
            listed_chunks: self.listed_chunks,
            ancestry: (self.ancestry != Ancestry::default()).then(|| self.ancestry.format()),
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
            // A restore does not need the ancestry, so an unknown format must not prevent it.
            ancestry: wire
                .ancestry
                .as_deref()
                .and_then(Ancestry::parse)
                .unwrap_or_default(),
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireLog {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    /// The IDs of the members' data directories, 16 little-endian bytes each.
    #[prost(bytes, tag = "2")]
    directories: Vec<u8>,
    /// The index before the first entry.
    #[prost(uint64, tag = "3")]
    after: u64,
    /// The total size of the entries in all earlier chunks.
    #[prost(uint64, tag = "4")]
    bytes_before: u64,
    /// The last point before this chunk, followed by the points within it.
    #[prost(message, repeated, tag = "5")]
    points: Vec<WirePoint>,
    #[prost(uint64, repeated, tag = "6")]
    terms: Vec<u64>,
    /// The entries' payloads, encoded as in the WAL.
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
    #[prost(fixed64, optional, tag = "14")]
    successor_cluster: Option<u64>,
    #[prost(string, repeated, tag = "15")]
    addresses: Vec<String>,
    // Release 0.2.3 wrote tag 16.
    /// In milliseconds since 1970.
    #[prost(uint64, optional, tag = "17")]
    retention_clock: Option<u64>,
    #[prost(fixed64, optional, tag = "18")]
    successor_recovery: Option<u64>,
    #[prost(fixed64, optional, tag = "19")]
    claim: Option<u64>,
    #[prost(bool, tag = "20")]
    watches_for_claims: bool,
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
    /// The snapshot metadata, encoded as in a snapshot file.
    #[prost(bytes, tag = "3")]
    meta: Vec<u8>,
    #[prost(uint32, optional, tag = "4")]
    listed_chunks: Option<u32>,
    /// The text of the file `ANCESTRY`.
    #[prost(string, optional, tag = "5")]
    ancestry: Option<String>,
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
            if let Some(object) = LogChunk::decode(wire.encode_to_vec().into()) {
                prop_assert!(object.last() >= object.after && object.bytes_through() >= bytes_before);
                prop_assert!(object.reached().to_string().ends_with("Z)"));
                prop_assert_eq!(LogChunk::decode(object.encode().into()), Some(object));
            }
        }
    }
}
