//! The bytes of a long message, in order, without having all of them at once.
//!
//! Protobuf puts the length of a message before it. The index has the length of every key and value, so all lengths
//! are known before a value is read.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};
use quorate_etcd_api::etcdserverpb as pb;
use quorate_etcd_api::etcdserverpb::response_op::Response as Outline;
use quorate_kv::{Error, Event, KeyOutline, Listing, ListingPart, Reader};

use super::Unread;
use super::events::{append_event, event_length};
use crate::translate;

/// A long message whose length may not be known yet.
#[expect(clippy::large_enum_variant, reason = "a draft is boxed as a whole")]
pub(super) enum Draft {
    Keys(Outline, Unread),
    Measured(Layout),
}

/// The kind of request whose keys are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Read,
    /// It has taken effect, even if its keys cannot be read.
    Write,
}

/// The rest of a message.
#[derive(Clone, Default)]
pub(super) struct Layout {
    parts: VecDeque<Part>,
    /// The length of the whole message.
    pub(super) bytes: usize,
}

#[derive(Clone)]
enum Part {
    Encoded(Bytes),
    /// The field with this number, once for each key.
    Keys(u32, Box<Listing>),
    /// The events of a watch, and whether they have their previous versions.
    Events(VecDeque<Arc<Event>>, bool),
}

/// The contents of one piece. Encoding them needs no reader, so any thread can do it at any time.
#[derive(Default)]
pub(super) struct Cut {
    contents: Vec<Content>,
    /// An upper bound for the length of the piece, and for the memory of the contents.
    pub(super) bytes: usize,
}

enum Content {
    Encoded(Bytes),
    Keys(u32, ListingPart),
    Events(Vec<Arc<Event>>, bool),
}

/// What a step needs to read keys.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) reader: &'a Reader,
    pub(super) sort_bytes: usize,
}

type Listings = Peekable<std::vec::IntoIter<(usize, Listing)>>;

impl Draft {
    pub(super) fn events(head: &pb::WatchResponse, events: Vec<Arc<Event>>, prev_kv: bool) -> Draft {
        let mut layout = Layout::of(head);
        layout.push(
            events.iter().map(|event| event_length(event, prev_kv)).sum(),
            Part::Events(events.into(), prev_kv),
        );
        Draft::Measured(layout)
    }
}

impl Layout {
    /// A message that is encoded already.
    pub(super) fn encoded(bytes: Vec<u8>) -> Layout {
        let mut layout = Layout::default();
        layout.push(bytes.len(), Part::Encoded(bytes.into()));
        layout
    }

    /// Lays out a response around the keys that it lacks.
    pub(super) fn measure(
        outline: Outline,
        listings: Vec<(usize, Listing)>,
        source: Source<'_>,
    ) -> Result<Layout, Error> {
        Self::of_operation(outline, &mut 0, &mut listings.into_iter().peekable(), source)
    }

    /// Cuts off the next piece, of at most `max_bytes`. Keys are taken only with a `source`.
    pub(super) fn cut(&mut self, max_bytes: usize, source: Option<Source<'_>>) -> Result<Cut, Error> {
        let mut cut = Cut::default();
        while let Some(part) = self.parts.front_mut() {
            let room = max_bytes.saturating_sub(cut.bytes);
            let (bytes, content, is_done) = match (part, source) {
                (Part::Encoded(bytes), _) => {
                    let first = bytes.split_to(room.min(bytes.len()));
                    (first.len(), Content::Encoded(first), bytes.is_empty())
                }
                (Part::Keys(field, listing), Some(source)) => {
                    let keys = listing.take(source.reader, room, source.sort_bytes)?;
                    (keys.bytes(), Content::Keys(*field, keys), listing.is_done())
                }
                (Part::Keys(..), None) => break,
                (Part::Events(events, prev_kv), _) => {
                    let (mut first, mut bytes) = (Vec::new(), 0);
                    while let Some(length) = events.front().map(|event| event_length(event, *prev_kv))
                        && bytes + length <= room
                    {
                        first.extend(events.pop_front());
                        bytes += length;
                    }
                    (bytes, Content::Events(first, *prev_kv), events.is_empty())
                }
            };
            cut.bytes += bytes;
            cut.contents.push(content);
            if !is_done {
                break;
            }
            self.parts.pop_front();
        }
        Ok(cut)
    }

    /// The fewest bytes with which [`Self::cut`] can go on, as far as that is known.
    pub(super) fn next_bytes(&self) -> usize {
        match self.parts.front() {
            Some(Part::Keys(_, listing)) => listing.next_bytes(),
            Some(Part::Events(events, prev_kv)) => {
                events.front().map_or(0, |event| event_length(event, *prev_kv))
            }
            Some(Part::Encoded(_)) | None => 0,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn has_keys(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Keys(..)))
    }

    /// The memory of the rest in bytes. Events are counted by their hub.
    pub(super) fn memory(&self) -> usize {
        let memory = |part: &Part| match part {
            Part::Encoded(bytes) => bytes.len(),
            Part::Keys(_, listing) => size_of::<Listing>() + listing.memory(),
            Part::Events(events, _) => events.capacity() * size_of::<Arc<Event>>(),
        };
        self.parts.iter().map(memory).sum()
    }

    /// Frees the memory that only saves time.
    pub(super) fn shrink(&mut self) {
        for part in &mut self.parts {
            if let Part::Keys(_, listing) = part {
                listing.shrink();
            }
        }
    }

    fn of(message: &impl Message) -> Layout {
        Layout::encoded(message.encode_to_vec())
    }

    /// `number` counts the puts, deletions and ranges so far.
    fn of_operation(
        outline: Outline,
        number: &mut usize,
        listings: &mut Listings,
        source: Source<'_>,
    ) -> Result<Layout, Error> {
        let is_range = matches!(outline, Outline::ResponseRange(_));
        let (mut layout, field) = match outline {
            Outline::ResponseTxn(txn) => return Self::of_txn(txn, number, listings, source),
            Outline::ResponseRange(range) => (Layout::of(&range), RANGE_KVS),
            Outline::ResponsePut(put) => (Layout::of(&put), PUT_PREV_KV),
            Outline::ResponseDeleteRange(delete) => (Layout::of(&delete), DELETE_PREV_KVS),
        };
        if let Some((_, mut listing)) = listings.next_if(|(operation, _)| operation == number) {
            let summary =
                listing.measure(source.reader, source.sort_bytes, |key| field_length(field, key))?;
            layout.push(summary.bytes, Part::Keys(field, Box::new(listing)));
            if is_range {
                // The outline had the defaults in these fields, which protobuf leaves out.
                layout.append(Layout::of(&pb::RangeResponse {
                    more: summary.more,
                    count: i64::try_from(summary.count).unwrap_or(i64::MAX),
                    ..pb::RangeResponse::default()
                }));
            }
        }
        *number += 1;
        Ok(layout)
    }

    fn of_txn(
        mut txn: pb::TxnResponse,
        number: &mut usize,
        listings: &mut Listings,
        source: Source<'_>,
    ) -> Result<Layout, Error> {
        let operations = std::mem::take(&mut txn.responses);
        let mut layout = Layout::of(&txn);
        for outline in operations.into_iter().filter_map(|operation| operation.response) {
            let field = match outline {
                Outline::ResponseRange(_) => 1,
                Outline::ResponsePut(_) => 2,
                Outline::ResponseDeleteRange(_) => 3,
                Outline::ResponseTxn(_) => 4,
            };
            let inner = Self::of_operation(outline, number, listings, source)?;
            layout.append(inner.into_field(field).into_field(TXN_RESPONSES));
        }
        Ok(layout)
    }

    fn into_field(self, field: u32) -> Layout {
        let mut head = Vec::new();
        encode_key(field, WireType::LengthDelimited, &mut head);
        encode_varint(self.bytes as u64, &mut head);
        let mut layout = Layout::encoded(head);
        layout.append(self);
        layout
    }

    fn push(&mut self, bytes: usize, part: Part) {
        if bytes > 0 {
            self.bytes += bytes;
            self.parts.push_back(part);
        }
    }

    fn append(&mut self, mut other: Layout) {
        self.bytes += other.bytes;
        self.parts.append(&mut other.parts);
    }
}

impl Cut {
    /// Appends the bytes to `piece`. Each value is copied there as soon as it is unpacked.
    pub(super) fn encode(self, piece: &mut Vec<u8>) -> Result<(), Error> {
        piece.reserve_exact(self.bytes);
        for content in self.contents {
            match content {
                Content::Encoded(bytes) => piece.extend_from_slice(&bytes),
                Content::Keys(field, keys) => {
                    keys.read(|kv| message::encode(field, &translate::key_value(kv), piece))?;
                }
                Content::Events(events, prev_kv) => {
                    for event in events {
                        append_event(&event, prev_kv, piece);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The encoded length of a key as a field of a response. No field of a key has a number above 15.
fn field_length(field: u32, key: &KeyOutline) -> usize {
    let number = |number: i64| match number {
        0 => 0,
        _ => 1 + encoded_len_varint(number.cast_unsigned()),
    };
    let bytes = |length: usize| match length {
        0 => 0,
        _ => 1 + encoded_len_varint(length as u64) + length,
    };
    let numbers = [
        key.create_revision.0,
        key.mod_revision.0,
        key.version,
        key.lease.map_or(0, |lease| lease.0),
    ];
    let length =
        bytes(key.key_bytes) + bytes(key.value_bytes) + numbers.into_iter().map(number).sum::<usize>();
    key_len(field) + encoded_len_varint(length as u64) + length
}

const RANGE_KVS: u32 = 2;
const PUT_PREV_KV: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
