//! A snapshot of a typed machine: the user's state, and after it the supervisor's record.
//!
//! ```text
//! the state | the record, as protobuf | its length: 8, little-endian | "\xc1QUORSV" | version of the format: 1
//! ```
//!
//! Releases without a supervisor write only the state, and ignore what follows it.

use bytes::Bytes;
use prost::Message as _;

use super::changes::Change;
use super::comparison::Memory;
use crate::encoding::fields::Field;
use crate::machine::SnapshotError;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    /// The version in effect. Zero before the first command.
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    /// The encoded shape of the commands in effect. Empty if none is recorded.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) commands: Vec<u8>,
    /// Microseconds since 1970.
    #[prost(uint64, tag = "3")]
    pub(super) time: u64,
    #[prost(message, repeated, tag = "4")]
    pub(super) timers: Vec<Timer>,
    #[prost(uint64, tag = "5")]
    pub(super) forgotten_changes: u64,
    #[prost(message, repeated, tag = "6")]
    pub(super) changes: Vec<Change>,
    #[prost(message, required, tag = "7")]
    pub(super) comparison: Memory,
    /// The encoded shape of the state in effect. Empty if none is recorded.
    #[prost(bytes = "vec", tag = "8")]
    pub(super) state: Vec<u8>,
    /// The time up to which only shifts move the time. Zero if there was no rewind.
    #[prost(uint64, tag = "9")]
    pub(super) settles_at: u64,
    /// The fields of the state, if the program in effect has written it. A reader of the same version must keep them.
    #[prost(message, repeated, tag = "10")]
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Timer {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(uint64, tag = "2")]
    pub(super) due: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) command: Bytes,
}

impl Record {
    /// The record of a snapshot that has none.
    pub(super) fn of_earlier_release() -> Self {
        Self {
            version: 1,
            ..Self::default()
        }
    }

    pub(super) fn append_to(&self, state: &mut Vec<u8>) {
        let record = self.encode_to_vec();
        state.extend_from_slice(&record);
        state.extend_from_slice(&(record.len() as u64).to_le_bytes());
        state.extend_from_slice(END);
    }

    /// The bytes of the state, and the record.
    pub(super) fn split(snapshot: &[u8]) -> Option<(&[u8], Self)> {
        let (rest, length) = snapshot.strip_suffix(END)?.split_last_chunk()?;
        let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
        let (state, record) = rest.split_at(rest.len().checked_sub(length)?);
        Some((state, Self::decode(record).ok()?))
    }
}

/// A snapshot of a [`Typed`](crate::Typed) machine: the part of the encoded state that is still to be read.
#[derive(Debug)]
pub struct EncodedState(pub(super) Result<Bytes, SnapshotError>);

impl EncodedState {
    pub(crate) fn chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        let rest = self.0.as_mut().map_err(|error| error.clone())?;
        if rest.is_empty() {
            return Ok(None);
        }
        // At least one byte, or a limit of 0 would mean that the snapshot never ends.
        Ok(Some(rest.split_to(max_bytes.clamp(1, rest.len()))))
    }
}

const END: &[u8] = b"\xc1QUORSV\x01";
