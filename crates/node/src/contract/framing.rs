//! Recognizes what a supervisor adds to the log: entries of its own, and a trailer on each command (the *stamp*).
//!
//! A member needs this to route entries, and to detect which kind of machine wrote a log. Only the supervisor decodes
//! the contents.

/// True if these bytes of a command entry are for a supervisor, if the machine has one.
pub(crate) fn is_own(entry: &[u8]) -> bool {
    entry.first() == Some(&OWN_ENTRY_PREFIX)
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
/// The length of a stamp, including [`STAMP_END`].
pub(crate) const STAMP_BYTES: usize = 24;
/// The end of every stamp. Its last byte is the version of the format.
pub(crate) const STAMP_END: &[u8] = b"\xc1S\x01";
