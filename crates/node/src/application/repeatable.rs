//! The encoding of responses, which client sessions require of a machine.

use bytes::Bytes;

use crate::contract::{EncodeError, Machine};

/// A state machine whose responses can be serialized, so that [`crate::application::sessions::Sessions`] can cache them
/// for retried requests.
pub trait Repeatable: Machine {
    /// Encodes a response for the session's response cache.
    ///
    /// # Errors
    /// Fails if the response cannot be encoded, in which case it is not cached. Failure must depend only on the
    /// response; otherwise replicas cache different responses and diverge permanently.
    fn encode_response(response: &Self::Response) -> Result<Bytes, EncodeError>;

    /// Decodes a response that was encoded by [`Self::encode_response`].
    ///
    /// # Errors
    /// Fails if the bytes are not a response that this version supports.
    fn decode_response(bytes: Bytes) -> Result<Self::Response, DecodeResponseError>;
}

/// The error returned when a cached response cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to decode a cached session response: {0}")]
pub struct DecodeResponseError(pub String);
