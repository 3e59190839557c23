//! Recognizes what a supervisor adds to the log: entries of its own, and a trailer on each command (the *stamp*).
//!
//! A member needs this to route entries, and to detect which kind of machine wrote a log. Only the supervisor decodes
//! the contents.

use bytes::Bytes;
use quorate_raft::Index;

/// True if these bytes of a command entry are for a supervisor, if the machine has one.
pub(crate) fn is_own(entry: &[u8]) -> bool {
    entry.first() == Some(&OWN_ENTRY_PREFIX)
}

/// Pins an entry of the supervisor's own: the leader appends it at `index` or not at all, and no follower forwards it.
pub(crate) fn pin(entry: &[u8], index: Index) -> Bytes {
    [entry, PIN, &index.0.to_le_bytes()].concat().into()
}

/// The only index at which this entry may be appended, if a supervisor has pinned it.
#[inline]
#[must_use]
pub fn pinned_index(entry: &[u8]) -> Option<Index> {
    if !is_own(entry) {
        return None;
    }
    let (rest, index) = entry.split_last_chunk()?;
    rest.ends_with(PIN).then(|| Index(u64::from_le_bytes(*index)))
}

/// The serde value in the bytes that a typed machine has encoded for a command.
#[must_use]
pub fn without_stamp(command: &[u8]) -> &[u8] {
    split_stamp(command).map_or(command, |(value, _)| value)
}

/// Splits a command into the bytes before its stamp and the stamp. `None` if it does not end like a stamp.
#[inline]
pub(crate) fn split_stamp(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (command, stamp) = bytes.split_at(bytes.len().checked_sub(STAMP_BYTES)?);
    stamp.ends_with(STAMP_END).then_some((command, stamp))
}

/// The first byte of a supervisor's own entries. No MessagePack value and no session command begins with it.
pub(crate) const OWN_ENTRY_PREFIX: u8 = 0xc1;
/// Precedes the index of a pinned entry. Together they form protobuf field 15, of 16 bytes, which decoders skip.
const PIN: &[u8] = b"\x7a\x10\xc1QUORPN\x01";
/// The length of a stamp, including [`STAMP_END`].
pub(crate) const STAMP_BYTES: usize = 24;
/// The end of every stamp. Its last byte is the version of the format.
pub(crate) const STAMP_END: &[u8] = b"\xc1S\x01";
