//! The decoders of this crate, for the fuzz target.

use prost::Message as _;

use crate::keys::Keys;
use crate::names::{BaseName, Lineage};
use crate::objects::{BaseEnd, LogObject, Part};

/// Reads `data` as a key file, as each kind of name, and as the contents of each kind of object in a sound envelope.
///
/// # Panics
/// If something is accepted, and is not written as it was read.
pub fn decode(data: &[u8]) {
    let (name, lineage) = (String::from_utf8_lossy(data), Lineage(1));
    let _ = (Lineage::parse(&name), lineage.parse_log_folder(&name));
    if let Some(number) = lineage.parse_log_object(&name) {
        assert_eq!(lineage.log_object(number), name);
    }
    if let Some((base, piece)) = BaseName::parse(lineage, &name) {
        assert_eq!(base.of(piece), name);
    }
    let _ = Keys::for_writing(data);
    let keys = Keys::default();
    let opened = keys
        .seal("name", data)
        .and_then(|object| keys.open("name", &object));
    let contents = opened.expect("any contents can be stored");
    assert_eq!(contents, data);
    if let Some(object) = LogObject::decode(contents.clone()) {
        let _ = (
            object.last(),
            object.bytes_through(),
            object.reached().to_string(),
        );
        assert_eq!(LogObject::decode(object.encode().into()), Some(object));
    }
    if let Some(end) = BaseEnd::decode(contents.clone()) {
        assert_eq!(BaseEnd::decode(end.encode().into()), Some(end));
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
