//! Requests and responses for the parts of a snapshot that lists segment files, and for copies of damaged records.

use bytes::{Buf, BufMut, Bytes};
use quorate_raft::Index;
use quorate_segments::{Gap, Position};

use super::DecodeError;

/// A request that [`Frame::Fetched`](super::Frame::Fetched) answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// Chunks of the offered snapshot: those of the machine, then those of the list. An empty answer ends them.
    Chunks {
        /// The number of the first one, from 0.
        first: u32,
    },
    /// Records of the offered snapshot. The answer has two parts: a dictionary, and the records.
    Records(Gap),
    /// Copies of records that are damaged at the asking member. The answer has one part for each that was found.
    Copies(Vec<Position>),
    /// A snapshot for a member whose data is damaged or has diverged. The answer is an offer or a refusal.
    Snapshot {
        /// The index that it must reach.
        least: Index,
    },
}

impl Fetch {
    /// The most parts of an answer.
    pub const MAX_PARTS: usize = 4096;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireFetch {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint32, tag = "2")]
    first: u32,
    /// Twelve bytes each.
    #[prost(bytes = "bytes", tag = "3")]
    positions: Bytes,
    #[prost(bool, tag = "4")]
    can_unpack: bool,
    #[prost(uint64, tag = "5")]
    least: u64,
}

/// No field is repeated, so that a frame of empty parts takes no more memory than its bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireFetched {
    /// Each part after its length of four bytes.
    #[prost(bytes = "bytes", tag = "1")]
    parts: Bytes,
}

impl From<&Fetch> for WireFetch {
    fn from(fetch: &Fetch) -> Self {
        match fetch {
            Fetch::Chunks { first } => Self {
                kind: CHUNKS,
                first: *first,
                ..Self::default()
            },
            Fetch::Records(gap) => Self {
                kind: RECORDS,
                positions: encode_positions([&gap.from].into_iter().chain(&gap.before)),
                can_unpack: gap.can_unpack,
                ..Self::default()
            },
            Fetch::Snapshot { least } => Self {
                kind: SNAPSHOT,
                least: least.0,
                ..Self::default()
            },
            Fetch::Copies(positions) => Self {
                kind: COPIES,
                positions: encode_positions(positions.iter()),
                ..Self::default()
            },
        }
    }
}

impl TryFrom<WireFetch> for Fetch {
    type Error = DecodeError;

    fn try_from(wire: WireFetch) -> Result<Self, DecodeError> {
        let (encoded, remainder) = wire.positions.as_chunks::<12>();
        if !remainder.is_empty() || encoded.len() > Self::MAX_PARTS {
            return Err(DecodeError::Missing("valid position list"));
        }
        let mut positions = encoded.iter().map(|bytes| {
            let mut bytes = bytes.as_slice();
            Position::new(bytes.get_u64_le(), bytes.get_u32_le())
        });
        match wire.kind {
            CHUNKS => Ok(Self::Chunks { first: wire.first }),
            RECORDS => Ok(Self::Records(Gap {
                from: positions.next().ok_or(DecodeError::Missing("start position"))?,
                before: positions.next(),
                can_unpack: wire.can_unpack,
            })),
            COPIES => Ok(Self::Copies(positions.collect())),
            SNAPSHOT => Ok(Self::Snapshot {
                least: Index(wire.least),
            }),
            _ => Err(DecodeError::Missing("supported request type")),
        }
    }
}

impl WireFetched {
    pub(super) fn new(parts: &[Bytes]) -> Self {
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| 4 + part.len()).sum());
        for part in parts {
            bytes.put_u32_le(u32::try_from(part.len()).expect("a frame has less than 4 GiB"));
            bytes.put_slice(part);
        }
        Self { parts: bytes.into() }
    }

    pub(super) fn into_parts(self) -> Result<Vec<Bytes>, DecodeError> {
        let (mut rest, mut parts) = (self.parts, Vec::new());
        while !rest.is_empty() {
            let length = rest.try_get_u32_le().map_or(usize::MAX, |length| length as usize);
            if length > rest.len() || parts.len() == Fetch::MAX_PARTS {
                return Err(DecodeError::Missing("valid part list"));
            }
            parts.push(rest.split_to(length));
        }
        Ok(parts)
    }
}

fn encode_positions<'a>(positions: impl Iterator<Item = &'a Position>) -> Bytes {
    let mut bytes = Vec::new();
    for position in positions {
        bytes.put_u64_le(position.main);
        bytes.put_u32_le(position.sub);
    }
    bytes.into()
}

const CHUNKS: u32 = 1;
const RECORDS: u32 = 2;
const COPIES: u32 = 3;
const SNAPSHOT: u32 = 4;
