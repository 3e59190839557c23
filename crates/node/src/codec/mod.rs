//! The encoding of messages between peers and of records in files. Pure functions, no I/O.
//!
//! - [`frame`]: the frames of a connection. [`frame::decode`] takes bytes from anybody: it never panics, and never
//!   takes more memory than its bound.
//! - [`stored`]: the records of the log, and the headers of snapshots.

mod context;
mod fetch;
pub mod frame;
mod members;
mod start;
pub mod stored;
mod wire;

use quorate_raft::{ConfigurationError, SliceError};

pub use context::MemberContext;
pub use fetch::Fetch;
pub use frame::{Frame, Hello, Incarnation, Inquiry, Introduction, Refusal, StreamKind, Welcome};
pub(crate) use members::WireConfiguration;
pub use start::{NAMED_STARTS, StartRecord};

/// The reason why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// A frame does not begin with the protocol's magic bytes.
    #[error("the frame begins with {0:02x?}: this is not the peer protocol")]
    Magic([u8; 4]),
    /// A frame's reserved bytes are in use.
    #[error("the frame's reserved bytes are not zero")]
    Reserved,
    /// A frame is larger than this end accepts.
    #[error("the frame's body has {length} bytes, more than {max}")]
    TooLarge {
        /// The length in the frame's header, in bytes.
        length: u64,
        /// The bound, in bytes.
        max: u64,
    },
    /// A frame's checksum is not that of its bytes.
    #[error("the frame's checksum does not match its bytes")]
    Checksum,
    /// There is no such kind of frame or record.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// There are no bytes where some are required.
    #[error("it is empty")]
    Empty,
    /// The bytes are not protobuf, or not of this type.
    #[error("malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A required field is missing.
    #[error("it has no {0}")]
    Missing(&'static str),
    /// An incarnation does not have 16 bytes.
    #[error("an incarnation has 16 bytes, not {0}")]
    Incarnation(usize),
    /// A run of entries cannot be part of a log.
    #[error(transparent)]
    Slice(#[from] SliceError),
    /// The indexes of a run of entries exceed the largest index.
    #[error("the entries' indexes overflow")]
    IndexOverflow,
    /// Sets of nodes do not make a valid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}
