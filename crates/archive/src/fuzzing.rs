//! The fuzz target for the parsers of object names, key files and object contents.
//!
//! A `Lineage` is the numbered directory of one cluster history. It holds `LogChunk`s (committed entries) and full
//! backups, each stored under a `BaseName` as `Part`s (snapshot data) and a `BaseEnd` (metadata). A parser that rejects
//! its input leaves nothing to check.
//!
//! These inputs come from a bucket or an operator. The target checks two invariants:
//!
//! - No input causes a panic. Otherwise one bad object could crash each member in turn as it becomes the leader.
//! - An accepted object name, `LogChunk` or `BaseEnd` survives a round trip through its encoder, so that readers and
//!   writers agree on its meaning. Directory names, key files and `Part`s are checked only for panics.

use bytes::Bytes;
use prost::Message as _;

use crate::keys::Keys;
use crate::names::{BaseName, Lineage};
use crate::objects::{BaseEnd, LogChunk, Part};

/// Parses `data` as each kind of name, as a key file, and as the contents of each kind of object.
///
/// # Panics
/// If an accepted input does not survive a round trip.
pub fn decode(data: &[u8]) {
    check_names(&String::from_utf8_lossy(data));
    let _ = Keys::for_writing(data);
    check_contents(round_trip_envelope(data));
}

/// An object must have only one accepted name. Otherwise a stray copy could be restored or deleted instead of it.
fn check_names(name: &str) {
    let lineage = Lineage(1);
    let _ = Lineage::parse(name);
    let _ = lineage.parse_log_directory(name);

    if let Some(number) = lineage.parse_log_object(name) {
        assert_eq!(lineage.log_object(number), name, "non-canonical log chunk name");
    }
    if let Some((base, piece)) = BaseName::parse(lineage, name) {
        assert_eq!(base.of(piece), name, "non-canonical full backup name");
    }
}

/// Adds and removes the envelope (compression and checksum). Treating `data` as a stored object instead would almost
/// always fail the checksum, and never reach the decoders.
fn round_trip_envelope(data: &[u8]) -> Bytes {
    let keys = Keys::default();
    let object = keys.seal("name", data).expect("any contents can be sealed");
    let contents = keys.open("name", &object).expect("a sealed object can be opened");
    assert_eq!(contents, data, "the envelope changed the contents");
    contents
}

/// Compares decoded values rather than bytes, because protobuf has several encodings of the same value.
fn check_contents(contents: Bytes) {
    if let Some(chunk) = LogChunk::decode(contents.clone()) {
        // These would overflow or fail to format if the decoder accepted numbers that are out of range.
        let _ = chunk.last();
        let _ = chunk.bytes_through();
        let _ = chunk.reached().to_string();

        let decoded = LogChunk::decode(chunk.encode().into());
        assert_eq!(decoded, Some(chunk), "encoding changed a log chunk");
    }
    if let Some(end) = BaseEnd::decode(contents.clone()) {
        let decoded = BaseEnd::decode(end.encode().into());
        assert_eq!(decoded, Some(end), "encoding changed a full backup's metadata");
    }
    let _ = Part::decode(contents);
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn any_bytes_cause_no_panic(data in proptest::collection::vec(0..=255_u8, 0..80)) {
            super::decode(&data);
        }
    }
}
