//! The encoding of messages between peers and of records in files. Pure functions, no I/O.
//!
//! - [`frame`]: the frames of a connection. [`frame::decode`] takes bytes from anybody: it never panics, and never
//!   takes more memory than its bound.
//! - [`stored`]: the records of the log, and the headers of snapshots.

mod context;
mod fetch;
pub mod frame;
mod members;
mod origin;
mod release;
pub(crate) mod standby;
mod start;
pub mod stored;
mod wire;

use quorate_raft::{ConfigurationError, SliceError};

pub use context::MemberContext;
pub use fetch::Fetch;
pub use frame::{Frame, Hello, Incarnation, Inquiry, Introduction, Refusal, StreamKind, Welcome};
pub(crate) use members::WireConfiguration;
pub use origin::Origin;
pub use release::{Release, TooOld};
pub use start::{NAMED_STARTS, StartRecord};

/// The reason why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// A frame does not begin with the protocol's magic bytes.
    #[error("invalid frame magic {0:02x?}: the remote end is not using the Quorate peer protocol")]
    Magic([u8; 4]),
    /// A frame's reserved bytes are in use.
    #[error("reserved bytes in the frame header are not zero")]
    Reserved,
    /// A frame is larger than this end accepts.
    #[error("frame body of {length} bytes exceeds the limit of {max} bytes")]
    TooLarge {
        /// The length in the frame's header, in bytes.
        length: u64,
        /// The bound, in bytes.
        max: u64,
    },
    /// A frame's checksum is not that of its bytes.
    #[error("frame checksum mismatch")]
    Checksum,
    /// There is no such kind of frame or record.
    #[error("unknown frame or record type {0}")]
    Kind(u8),
    /// There are no bytes where some are required.
    #[error("unexpected empty input")]
    Empty,
    /// The bytes are not protobuf, or not of this type.
    #[error("malformed data: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A required field is missing.
    #[error("no {0} found")]
    Missing(&'static str),
    /// An incarnation does not have 16 bytes.
    #[error("invalid data directory ID: expected 16 bytes, got {0}")]
    Incarnation(usize),
    /// A run of entries cannot be part of a log.
    #[error(transparent)]
    Slice(#[from] SliceError),
    /// The indexes of a run of entries exceed the largest index.
    #[error("log entry index overflow")]
    IndexOverflow,
    /// Sets of nodes do not make a valid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}
