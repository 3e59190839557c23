//! The bytes of a user's serde types: MessagePack with named fields, and the checks that keep members equal.
//!
//! - What [`encode`] returns was read back, and is the value that was written.
//! - [`decode_whole`] drops nothing that matters: neither a field with content, nor bytes after the value.
//! - [`digest()`] tells whether two values are equal, whatever the order of their hash maps and sets. It also
//!   hashes each field by itself (`fields`), for values of different programs.
//! - A [`Shape`] holds the fields and variants that a type knows, so that a member can judge a command by the type of
//!   another program.
//!
//! A field is *empty* if it is `None`, `false`, zero, without elements, or a struct of empty fields. A program may
//! ignore an unknown field that is empty: that is what `#[serde(default)]` gives to a program that knows it.
//! `Some(0)` has the bytes of zero and is not the default, so a command that contains such a value says so in its
//! *stamp*: the metadata that the proposer adds to a command, such as its time and its version.

mod digest;
mod dummy;
mod error;
pub(crate) mod fields;
mod hash;
mod shape;
mod trace;
mod whole;

#[cfg(test)]
mod tests;

use std::any::type_name;
use std::mem::discriminant;

use rmp_serde::config::BytesMode;
use rmp_serde::decode::Error;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_path_to_error::Segment;

pub(crate) use digest::Summary;
pub use digest::{Digest, digest};
pub use error::DecodeError;
use error::RoundTripError;
pub(crate) use hash::{hash_bytes, hash_unordered, mix};
pub use shape::Shape;
pub(crate) use whole::{Blank, decode_except, parse};
pub use whole::{decode_untrusted, decode_whole};

use crate::contract::EncodeError;

/// Encodes a value, and checks that it is read back as it was written.
///
/// # Errors
/// If serde cannot write the value, cannot read it, or reads another one.
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, EncodeError> {
    encode_summarized(value, &Summary::whole(value))
}

/// As [`encode`], for a value that has been walked already.
pub(crate) fn encode_summarized<T: Serialize + DeserializeOwned>(
    value: &T,
    written: &Summary,
) -> Result<Vec<u8>, EncodeError> {
    let attempt = |lists| {
        let bytes = write(value, lists)?;
        let read = decode_again::<T>(&bytes)?;
        // Two variants of an untagged enum can look alike to serde.
        let is_same_variant = discriminant(&read) == discriminant(value);
        if is_same_variant && is_same(&Summary::whole(&read), written) {
            Ok(bytes)
        } else {
            Err(another_value(&read, &Summary::by_field(value)))
        }
    };
    let encoded = attempt(ByteLists::Binary).or_else(|_| attempt(ByteLists::Numbers));
    encoded.map_err(|error| EncodeError(error.to_string()))
}

/// The way in which a `Vec<u8>` is written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ByteLists {
    /// As bytes. Serde cannot read these inside an untagged, internally tagged or flattened type.
    Binary,
    /// As a list of numbers, which takes up to twice the space.
    Numbers,
}

pub(crate) fn write(
    value: &(impl Serialize + ?Sized),
    lists: ByteLists,
) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mode = match lists {
        ByteLists::Binary => BytesMode::ForceIterables,
        ByteLists::Numbers => BytesMode::Normal,
    };
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    let mut serializer = rmp_serde::Serializer::new(&mut bytes)
        .with_struct_map()
        .with_bytes(mode);
    value.serialize(&mut serializer)?;
    Ok(bytes)
}

/// Decodes a value that fills `bytes`. Unknown fields are ignored.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    let value =
        T::deserialize(&mut deserializer).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    match IgnoredAny::deserialize(&mut deserializer) {
        Err(Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(DecodeError::TrailingBytes),
    }
}

/// Checks that `bytes` decode to the value that was `written`.
pub(crate) fn read_back<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    written: &Summary,
) -> Result<(), RoundTripError> {
    let read = decode_again::<T>(bytes)?;
    if is_same(&Summary::whole(&read), written) {
        Ok(())
    } else {
        Err(another_value(&read, written))
    }
}

fn is_same(read: &Summary, written: &Summary) -> bool {
    read.digest.agrees_with(&written.digest) && read.form == written.form
}

fn decode_again<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RoundTripError> {
    decode(bytes).map_err(|cause| {
        // Tracking the path is slow, so it is done only now.
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
        let failure = serde_path_to_error::deserialize::<_, T>(&mut deserializer).err();
        let names = failure
            .iter()
            .flat_map(|it| it.path())
            .filter_map(|step| match step {
                Segment::Map { key: name } | Segment::Enum { variant: name } => Some(name.as_str()),
                Segment::Seq { .. } | Segment::Unknown => None,
            });
        RoundTripError::Deserialize {
            type_name: type_name::<T>(),
            field: Vec::from_iter(names).join("."),
            cause,
        }
    })
}

fn another_value<T: Serialize>(read: &T, written: &Summary) -> RoundTripError {
    let read = Summary::by_field(read);
    let field = fields::changed(&written.fields, &read.fields).unwrap_or_default();
    RoundTripError::Changed {
        type_name: type_name::<T>(),
        field: field.to_owned(),
    }
}

/// The words that name a field in a sentence. The value itself has no name, and gets none.
pub(crate) fn in_field(name: &str) -> String {
    match name {
        "" => String::new(),
        name => format!(" in `{name}`"),
    }
}

/// The text that a value of the type `str` has.
fn text_of(value: &(impl Serialize + ?Sized)) -> String {
    match write(value, ByteLists::Numbers) {
        Ok(bytes) => decode(&bytes).unwrap_or_default(),
        Err(_) => String::new(),
    }
}

/// Most commands fit into this, with their stamp.
const USUAL_BYTES: usize = 128;
