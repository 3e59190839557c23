//! The kind and the protobuf body of each frame.
//!
//! A body that is a plain number or plain bytes is a message with that value in field 1, as protobuf's wrapper types are.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_raft::Envelope;

use super::handshake::{WireHello, WireIntroduction, WireWelcome};
use super::{Frame, Inquiry, Refusal, SnapshotOffer, put};
use crate::codec::DecodeError;
use crate::codec::fetch::{WireFetch, WireFetched};
use crate::codec::wire::WireEnvelope;

/// Appends a frame to `out`.
pub fn encode(frame: &Frame, out: &mut BytesMut) {
    match frame {
        Frame::Message(envelope) => encode_message(envelope, out),
        Frame::Hello(hello) => put(HELLO, &WireHello::from(hello), out),
        Frame::Welcome(welcome) => put(WELCOME, &WireWelcome::from(welcome), out),
        Frame::Refusal(refusal) => put(REFUSAL, refusal, out),
        Frame::SnapshotOffer(offer) => put(SNAPSHOT_OFFER, &WireOffer::from(offer), out),
        Frame::SnapshotResume { next } => put(SNAPSHOT_RESUME, next, out),
        Frame::SnapshotChunk { number, data } => {
            let chunk = WireChunk {
                number: *number,
                data: data.clone(),
            };
            put(SNAPSHOT_CHUNK, &chunk, out);
        }
        Frame::ListOffer(offer) => put(LIST_OFFER, &WireOffer::from(offer), out),
        Frame::Fetch(fetch) => put(FETCH, &WireFetch::from(fetch), out),
        Frame::Fetched(parts) => put(FETCHED, &WireFetched::new(parts), out),
        Frame::Report(bytes) => put(REPORT, bytes, out),
        Frame::Request(bytes) => put(REQUEST, bytes, out),
        Frame::Response(bytes) => put(RESPONSE, bytes, out),
        Frame::Receipt { bytes } => put(RECEIPT, bytes, out),
        Frame::SnapshotDone => put(SNAPSHOT_DONE, &(), out),
        Frame::Inquiry(inquiry) => put(INQUIRY, inquiry, out),
        Frame::Introduction(introduction) => put(INTRODUCTION, &WireIntroduction::from(introduction), out),
        Frame::Ping { number } => put(PING, number, out),
        Frame::Pong { number } => put(PONG, number, out),
    }
}

/// Appends a message's frame to `out`; the same as [`encode`] of [`Frame::Message`].
pub fn encode_message(envelope: &Envelope, out: &mut BytesMut) {
    put(MESSAGE, &WireEnvelope::from(envelope), out);
}

pub(super) fn decode_body(kind: u8, body: Bytes) -> Result<Frame, DecodeError> {
    Ok(match kind {
        HELLO => Frame::Hello(WireHello::decode(body)?.try_into()?),
        WELCOME => Frame::Welcome(WireWelcome::decode(body)?.try_into()?),
        REFUSAL => Frame::Refusal(Refusal::decode(body)?),
        MESSAGE => Frame::Message(WireEnvelope::decode(body)?.try_into()?),
        SNAPSHOT_OFFER => Frame::SnapshotOffer(WireOffer::decode(body)?.try_into()?),
        SNAPSHOT_RESUME => Frame::SnapshotResume {
            next: u32::decode(body)?,
        },
        SNAPSHOT_CHUNK => {
            let WireChunk { number, data } = WireChunk::decode(body)?;
            Frame::SnapshotChunk { number, data }
        }
        SNAPSHOT_DONE => {
            <()>::decode(body)?;
            Frame::SnapshotDone
        }
        INQUIRY => Frame::Inquiry(Inquiry::decode(body)?),
        INTRODUCTION => Frame::Introduction(WireIntroduction::decode(body)?.try_into()?),
        PING => Frame::Ping {
            number: u64::decode(body)?,
        },
        PONG => Frame::Pong {
            number: u64::decode(body)?,
        },
        LIST_OFFER => Frame::ListOffer(WireOffer::decode(body)?.try_into()?),
        FETCH => Frame::Fetch(WireFetch::decode(body)?.try_into()?),
        FETCHED => Frame::Fetched(WireFetched::decode(body)?.into_parts()?),
        REPORT => Frame::Report(Bytes::decode(body)?),
        REQUEST => Frame::Request(Bytes::decode(body)?),
        RESPONSE => Frame::Response(Bytes::decode(body)?),
        RECEIPT => Frame::Receipt {
            bytes: u64::decode(body)?,
        },
        unknown => return Err(DecodeError::Kind(unknown)),
    })
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireOffer {
    #[prost(message, optional, tag = "1")]
    announcement: Option<WireEnvelope>,
    #[prost(uint32, tag = "2")]
    chunks: u32,
    #[prost(fixed64, tag = "3")]
    life: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireChunk {
    #[prost(uint32, tag = "1")]
    number: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

impl From<&SnapshotOffer> for WireOffer {
    fn from(offer: &SnapshotOffer) -> Self {
        Self {
            announcement: Some((&offer.announcement).into()),
            chunks: offer.chunks,
            life: offer.life,
        }
    }
}

impl TryFrom<WireOffer> for SnapshotOffer {
    type Error = DecodeError;

    fn try_from(wire: WireOffer) -> Result<Self, DecodeError> {
        let announcement = wire.announcement.ok_or(DecodeError::Missing("announcement"))?;
        Ok(Self {
            announcement: announcement.try_into()?,
            chunks: wire.chunks,
            life: wire.life,
        })
    }
}

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSAL: u8 = 3;
const MESSAGE: u8 = 4;
const SNAPSHOT_OFFER: u8 = 5;
const SNAPSHOT_RESUME: u8 = 6;
const SNAPSHOT_CHUNK: u8 = 7;
const SNAPSHOT_DONE: u8 = 8;
const INQUIRY: u8 = 9;
const INTRODUCTION: u8 = 10;
const PING: u8 = 11;
const PONG: u8 = 12;
const LIST_OFFER: u8 = 13;
const FETCH: u8 = 14;
const FETCHED: u8 = 15;
const REPORT: u8 = 16;
const RECEIPT: u8 = 17;
const REQUEST: u8 = 18;
const RESPONSE: u8 = 19;
