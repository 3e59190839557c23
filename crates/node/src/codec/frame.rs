//! The frames of a connection between peers.
//!
//! ```text
//! 0   4  magic "QRTE"
//! 4   1  kind
//! 5   3  zero
//! 8   4  length of the body, little-endian
//! 12  4  CRC-32C of bytes 0..12 and the body, little-endian
//! 16  n  body: protobuf
//! ```
//!
//! A connection begins with the dialer's [`Hello`], answered by [`Welcome`] or [`Refusal`]. A dialer that does not
//! know its own id yet may first ask with an [`Inquiry`], answered by an [`Introduction`].
//!
//! On a stream of messages only the dialer speaks afterwards, except for receipts and the answers to its pings. On a
//! stream of signals only the dialer speaks. On a bulk
//! stream the dialer offers a snapshot, the other end says from which chunk to continue, and confirms at the end
//! that it has all of it.
//!
//! A bulk stream also carries requests between the programs on two members. The question for the
//! [status](crate::managed::ProcessStatus) of a process, and the requests of a recovery, are sent instead of a
//! [`Hello`].
//!
//! Both ends state their [`Release`](super::Release) in the handshake. A release may send a new kind of frame, or
//! change the meaning of one, only to a peer whose release knows of that.

mod body;
mod handshake;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::Envelope;

pub use body::{encode, encode_message};
pub use handshake::{ClusterId, Hello, Incarnation, Inquiry, Introduction, Refusal, StreamKind, Welcome};

use super::{DecodeError, Fetch};

/// The largest [`Frame::Report`], in bytes.
pub const MAX_REPORT_BYTES: usize = 4000;
/// The bytes after which the answer to a [`Fetch`] ends.
pub const FETCH_BYTES: usize = 4 << 20;
/// The largest such answer, in bytes. Its last record may have 64 MiB.
pub const MAX_FETCHED_BYTES: usize = 72 << 20;
/// The size of a frame's header, in bytes.
pub const HEADER_BYTES: usize = 16;
/// The largest body that is accepted after a successful handshake, in bytes.
pub const MAX_BODY_BYTES: usize = 32 << 20;
/// The largest body that is accepted during a handshake, in bytes.
pub const MAX_HANDSHAKE_BYTES: usize = 4096;

/// The offer of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The message for the receiver's core. It is delivered when the whole snapshot is durable there.
    pub announcement: Envelope,
    /// The number of chunks.
    pub chunks: u32,
    /// A random number that identifies the dialer's run. Only chunks from the same run are combined into one file.
    pub life: u64,
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Opens a connection.
    Hello(Hello),
    /// Accepts the connection.
    Welcome(Welcome),
    /// Refuses a connection or an offer.
    Refusal(Refusal),
    /// A message of the consensus core.
    Message(Envelope),
    /// Offers a snapshot.
    SnapshotOffer(SnapshotOffer),
    /// Asks the sender to continue from this chunk.
    SnapshotResume {
        /// The first chunk that the receiver does not have, counted from 0.
        next: u32,
    },
    /// One chunk of a snapshot.
    SnapshotChunk {
        /// Its number, from 0.
        number: u32,
        /// Its bytes.
        data: Bytes,
    },
    /// Confirms that the receiver has the whole snapshot durably.
    SnapshotDone,
    /// Asks which node belongs to the dialer's address.
    Inquiry(Inquiry),
    /// Answers an inquiry.
    Introduction(Introduction),
    /// Asks for a [`Frame::Pong`], so that the dialer can measure the round trip.
    Ping {
        /// The number of the ping.
        number: u64,
    },
    /// Answers a ping.
    Pong {
        /// The number of the ping that is answered.
        number: u64,
    },
    /// Offers a snapshot with a list of segments. The offer counts the machine's chunks only.
    ListOffer(SnapshotOffer),
    /// Asks for parts of that snapshot, or for copies of records.
    Fetch(Fetch),
    /// Answers such a request.
    Fetched(Vec<Bytes>),
    /// The dialer's report on its own health. The transport does not interpret it.
    Report(Bytes),
    /// Tells the other end that its bytes are arriving, even within a frame.
    Receipt {
        /// The bytes that were read: on a stream of messages since the handshake, on a bulk stream of the present frame.
        bytes: u64,
    },
    /// A request to the program on the other end. The transport does not interpret it.
    Request(Bytes),
    /// Answers such a request.
    Response(Bytes),
}

impl Frame {
    /// The name of the frame in logs.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Hello(_) => "Hello",
            Self::Welcome(_) => "Welcome",
            Self::Refusal(_) => "Refusal",
            Self::Message(_) => "Message",
            Self::SnapshotOffer(_) => "SnapshotOffer",
            Self::SnapshotResume { .. } => "SnapshotResume",
            Self::SnapshotChunk { .. } => "SnapshotChunk",
            Self::SnapshotDone => "SnapshotDone",
            Self::Inquiry(_) => "Inquiry",
            Self::Introduction(_) => "Introduction",
            Self::Ping { .. } => "Ping",
            Self::Pong { .. } => "Pong",
            Self::ListOffer(_) => "ListOffer",
            Self::Fetch(_) => "Fetch",
            Self::Fetched(_) => "Fetched",
            Self::Report(_) => "Report",
            Self::Receipt { .. } => "Receipt",
            Self::Request(_) => "Request",
            Self::Response(_) => "Response",
        }
    }
}

/// Takes the first frame out of `buffer`. `None` as long as the frame is incomplete.
///
/// # Errors
/// If the bytes are not a frame, or its body has more than `max_body` bytes. Close the connection then: the bytes
/// that follow cannot be interpreted.
pub fn decode(buffer: &mut BytesMut, max_body: usize) -> Result<Option<Frame>, DecodeError> {
    let Some(header) = Header::parse(buffer, max_body)? else {
        return Ok(None);
    };
    let frame_bytes = HEADER_BYTES + header.body_bytes;
    if buffer.len() < frame_bytes {
        return Ok(None);
    }
    let checksum = crc32c::crc32c(&buffer[..CHECKED_HEADER_BYTES]);
    let checksum = crc32c::crc32c_append(checksum, &buffer[HEADER_BYTES..frame_bytes]);
    if checksum != header.checksum {
        return Err(DecodeError::Checksum);
    }
    let body = take_body(buffer, frame_bytes);
    body::decode_body(header.kind, body).map(Some)
}

/// Takes a frame out of `buffer` and returns its body. Commands are views of that body.
///
/// A small body is copied. As a view, one short command that is kept would keep the whole buffer in memory, with
/// all the heartbeats around it.
fn take_body(buffer: &mut BytesMut, frame_bytes: usize) -> Bytes {
    if frame_bytes < COPIED_BELOW {
        let body = Bytes::copy_from_slice(&buffer[HEADER_BYTES..frame_bytes]);
        buffer.advance(frame_bytes);
        return body;
    }
    let mut frame = buffer.split_to(frame_bytes).freeze();
    frame.advance(HEADER_BYTES);
    frame
}

/// The fields of a frame's header, checked as far as they can be without the body.
struct Header {
    kind: u8,
    body_bytes: usize,
    checksum: u32,
}

impl Header {
    fn parse(mut bytes: &[u8], max_body: usize) -> Result<Option<Self>, DecodeError> {
        // Bytes that cannot become a frame are refused at once, rather than waiting for a whole header.
        let magic = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            let mut found = [0; 4];
            found[..magic.len()].copy_from_slice(magic);
            return Err(DecodeError::Magic(found));
        }
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        bytes.advance(MAGIC.len());
        let kind = bytes.get_u8();
        if bytes.get_uint(3) != 0 {
            return Err(DecodeError::Reserved);
        }
        let length = bytes.get_u32_le();
        let body_bytes = usize::try_from(length).unwrap_or(usize::MAX);
        // Before the body arrives, because otherwise a peer could make this end buffer any amount.
        if body_bytes > max_body {
            return Err(DecodeError::TooLarge {
                length: length.into(),
                max: max_body as u64,
            });
        }
        Ok(Some(Self {
            kind,
            body_bytes,
            checksum: bytes.get_u32_le(),
        }))
    }
}

fn put(kind: u8, body: &impl prost::Message, out: &mut BytesMut) {
    let start = out.len();
    let body_bytes = body.encoded_len();
    // Commands and chunks have limits of their own, far below this.
    let length = u32::try_from(body_bytes).expect("a frame has less than 4 GiB");
    out.reserve(HEADER_BYTES + body_bytes);
    out.put_slice(&MAGIC);
    out.put_u8(kind);
    out.put_bytes(0, 3);
    out.put_u32_le(length);
    // A placeholder for the checksum, which covers the body and so comes last.
    out.put_u32_le(0);
    body.encode(out).expect("a BytesMut grows as needed");
    let checksum = crc32c::crc32c(&out[start..start + CHECKED_HEADER_BYTES]);
    let checksum = crc32c::crc32c_append(checksum, &out[start + HEADER_BYTES..]);
    out[start + CHECKED_HEADER_BYTES..start + HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

const MAGIC: [u8; 4] = *b"QRTE";
const CHECKED_HEADER_BYTES: usize = 12;
const COPIED_BELOW: usize = 16 << 10;
