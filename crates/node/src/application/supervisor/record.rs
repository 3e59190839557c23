//! A snapshot of a typed machine: the user's state, and after it the supervisor's record.
//!
//! The [supervisor](super) stands between the log and the user's state. The record is its own replicated state. A
//! version or shape is "in effect" once the log has set it, even if this member runs a newer program.
//!
//! ```text
//! the state | the record, as protobuf | its length (u64, little-endian) | "\xc1QUORSV" | format version (u8) = 1
//! ```
//!
//! Releases without a supervisor write only the state, and ignore what follows it.

use bytes::Bytes;
use prost::Message as _;

use super::changes::Change;
use super::comparison::Memory;
use super::long_writes;
use super::trials::History;
use crate::application::encoding::fields::Field;
use crate::contract::SnapshotError;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    /// The `VERSION` of the user's machine that is in effect. Zero before the first command.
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
    /// The number of the last published change that is no longer kept.
    #[prost(uint64, tag = "5")]
    pub(super) forgotten_changes: u64,
    /// The latest changes that the machine has published to its subscribers.
    #[prost(message, repeated, tag = "6")]
    pub(super) changes: Vec<Change>,
    /// This member's progress in comparing its state with those of the others.
    #[prost(message, required, tag = "7")]
    pub(super) comparison: Memory,
    /// The encoded shape of the state in effect. Empty if none is recorded.
    #[prost(bytes = "vec", tag = "8")]
    pub(super) state: Vec<u8>,
    /// After `time` was set back, only `Shift` entries move it until it reaches this value. Other entries may still
    /// carry a time from before that rewind. Zero if there was no rewind.
    #[prost(uint64, tag = "9")]
    pub(super) settles_at: u64,
    /// The fields of the state. A program of the same version refuses the snapshot if it would lose one. Empty if the
    /// writer's program was not the one in effect, so that a rollback stays possible.
    #[prost(message, repeated, tag = "10")]
    pub(super) fields: Vec<Field>,
    /// The trials of a version that is not in effect yet.
    #[prost(message, optional, tag = "11")]
    pub(super) trials: Option<History>,
    /// Present if long writes can be canceled.
    #[prost(message, optional, tag = "12")]
    pub(super) long_writes: Option<long_writes::Memory>,
    /// The log indexes in the command IDs that an operator has had skipped.
    #[prost(uint64, repeated, tag = "13")]
    pub(super) skipped: Vec<u64>,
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

/// A snapshot of a [`Typed`](crate::application::Typed) state machine. It holds the serialized state that has not been
/// read yet.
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
