//! Encodes watch events directly from the shared [`Event`], and many small watch responses into one buffer.
//!
//! A live watcher gets one response per revision, so a busy member sends very many small messages. Building a
//! protobuf struct, reserving memory and allocating a buffer for each would cost several times as much as its bytes.

use std::sync::Arc;

use prost::encoding::{WireType, encoded_len_varint};
use quorate_etcd_api::etcdserverpb::ResponseHeader;
use quorate_etcd_api::mvccpb::event::EventType;
use quorate_kv::{Event, KeyValue, Revision, WatchId, WatchOutput};

use super::body::QUICK_GZIP_BYTES;
use crate::routing::call::PREFIX;

/// Consecutive small responses of one watch stream. Each becomes a gRPC message of its own.
pub(crate) struct EventBatch {
    /// The encoded header fields before and after the revision, which all responses share.
    ids: Vec<u8>,
    term: Vec<u8>,
    responses: Vec<SmallResponse>,
    /// The length of all messages with their prefixes, before compression.
    pub(super) bytes: usize,
}

struct SmallResponse {
    watcher: WatchId,
    revision: Revision,
    events: Vec<Arc<Event>>,
    prev_kv: bool,
    length: usize,
}

impl EventBatch {
    /// Begins a batch whose responses have this header, each with its own revision.
    pub(crate) fn new(header: &ResponseHeader) -> EventBatch {
        let mut ids = Vec::with_capacity(IDS_BYTES);
        ids.number(1, header.cluster_id.cast_signed());
        ids.number(2, header.member_id.cast_signed());
        let mut term = Vec::new();
        term.number(4, header.raft_term.cast_signed());
        EventBatch {
            ids,
            term,
            responses: Vec::new(),
            bytes: 0,
        }
    }

    /// Moves the events out of `output` if it is a small response and the batch has room. Returns their number.
    pub(crate) fn take_from(&mut self, output: &mut WatchOutput) -> Option<usize> {
        let WatchOutput::Events {
            id,
            revision,
            events,
            prev_kv,
            fragment: false,
        } = output
        else {
            return None;
        };
        if self.bytes >= EVENT_BATCH_BYTES {
            return None;
        }
        let mut length = Length(0);
        self.write_head(*id, *revision, &mut length);
        for event in events.iter() {
            length.0 += event_length(event, *prev_kv);
            if length.0 > QUICK_GZIP_BYTES {
                return None;
            }
        }
        let count = events.len();
        self.bytes += PREFIX + length.0;
        self.responses.push(SmallResponse {
            watcher: *id,
            revision: *revision,
            events: std::mem::take(events),
            prev_kv: *prev_kv,
            length: length.0,
        });
        Some(count)
    }

    /// The length of each message, and a function that appends it to a buffer.
    pub(super) fn messages(&self) -> impl Iterator<Item = (usize, impl FnOnce(&mut Vec<u8>))> {
        self.responses.iter().map(move |response| {
            let append = move |bytes: &mut Vec<u8>| {
                self.write_head(response.watcher, response.revision, bytes);
                for event in &response.events {
                    append_event(event, response.prev_kv, bytes);
                }
            };
            (response.length, append)
        })
    }

    /// Writes the fields `header` and `watch_id` of a `WatchResponse`.
    fn write_head(&self, watcher: WatchId, revision: Revision, sink: &mut impl Sink) {
        sink.message(
            1,
            &Header {
                batch: self,
                revision,
            },
        );
        sink.number(2, watcher.0);
    }
}

/// The encoded length of an event as a field of a `WatchResponse`.
pub(super) fn event_length(event: &Event, prev_kv: bool) -> usize {
    let mut length = Length(0);
    length.message(EVENTS, &WatchEvent { event, prev_kv });
    length.0
}

/// Appends an event as a field of a `WatchResponse`.
pub(super) fn append_event(event: &Event, prev_kv: bool, bytes: &mut Vec<u8>) {
    bytes.message(EVENTS, &WatchEvent { event, prev_kv });
}

/// A protobuf message. The same code measures and encodes it, so that the two cannot disagree.
trait Fields {
    fn write(&self, sink: &mut impl Sink);

    fn length(&self) -> usize {
        let mut length = Length(0);
        self.write(&mut length);
        length.0
    }
}

/// `etcdserverpb.ResponseHeader`.
struct Header<'a> {
    batch: &'a EventBatch,
    revision: Revision,
}

impl Fields for Header<'_> {
    fn write(&self, sink: &mut impl Sink) {
        sink.raw(&self.batch.ids);
        sink.number(3, self.revision.0);
        sink.raw(&self.batch.term);
    }
}

/// `mvccpb.Event`.
struct WatchEvent<'a> {
    event: &'a Event,
    prev_kv: bool,
}

impl Fields for WatchEvent<'_> {
    fn write(&self, sink: &mut impl Sink) {
        match self.event {
            Event::Put { kv, .. } => sink.message(2, kv),
            Event::Delete { key, revision, .. } => {
                sink.number(1, EventType::Delete as i64);
                sink.message(2, &DeletedKey(key, *revision));
            }
        }
        if let Some(previous) = self.event.prev().filter(|_| self.prev_kv) {
            sink.message(3, previous);
        }
    }
}

impl Fields for KeyValue {
    fn write(&self, sink: &mut impl Sink) {
        sink.bytes(1, &self.key);
        sink.number(2, self.create_revision.0);
        sink.number(3, self.mod_revision.0);
        sink.number(4, self.version);
        sink.bytes(5, &self.value);
        sink.number(6, self.lease.map_or(0, |lease| lease.0));
    }
}

/// The two fields of `mvccpb.KeyValue` that etcd sends for a deletion.
struct DeletedKey<'a>(&'a [u8], Revision);

impl Fields for DeletedKey<'_> {
    fn write(&self, sink: &mut impl Sink) {
        sink.bytes(1, self.0);
        sink.number(3, self.1.0);
    }
}

/// The destination of protobuf fields. As in proto3, numbers and bytes with default values are left out.
trait Sink {
    /// Writes the key of a field, followed by its value or its length.
    fn head(&mut self, field: u32, wire_type: WireType, varint: u64);

    fn raw(&mut self, bytes: &[u8]);

    fn message(&mut self, field: u32, message: &impl Fields);

    #[inline]
    fn number(&mut self, field: u32, number: i64) {
        if number != 0 {
            self.head(field, WireType::Varint, number.cast_unsigned());
        }
    }

    #[inline]
    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.head(field, WireType::LengthDelimited, bytes.len() as u64);
            self.raw(bytes);
        }
    }
}

impl Sink for Vec<u8> {
    #[inline]
    fn head(&mut self, field: u32, wire_type: WireType, varint: u64) {
        push_varint(self, u64::from(field) << 3 | wire_type as u64);
        push_varint(self, varint);
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn message(&mut self, field: u32, message: &impl Fields) {
        self.head(field, WireType::LengthDelimited, message.length() as u64);
        message.write(self);
    }
}

/// Appends a protobuf varint. Unlike prost's function, this reduces to a single store for a constant field key.
#[inline]
fn push_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
}

/// A sink that only counts bytes.
struct Length(usize);

impl Sink for Length {
    fn head(&mut self, field: u32, _: WireType, varint: u64) {
        self.0 += prost::encoding::key_len(field) + encoded_len_varint(varint);
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn message(&mut self, field: u32, message: &impl Fields) {
        let length = message.length();
        self.head(field, WireType::LengthDelimited, length as u64);
        self.0 += length;
    }
}

/// The number of the field `events` in a `WatchResponse`.
const EVENTS: u32 = 11;
/// The longest encoding of the cluster id and the member id.
const IDS_BYTES: usize = 22;
/// Several HTTP/2 frames, so that a batch does not end in a nearly empty one each time.
const EVENT_BATCH_BYTES: usize = 60 << 10;
