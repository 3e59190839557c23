//! The bytes of a user's serde types: MessagePack with named fields, and the checks that keep members equal.
//!
//! - What [`encode`] returns was read back, and is the value that was written.
//! - [`decode_whole`] drops nothing that matters: neither a field with content, nor bytes after the value.
//! - [`digest()`] tells whether two values are equal, whatever the order of their hash maps and sets.
//! - A [`Shape`] holds the fields and variants that a type knows, so that a member can judge a command by the type of
//!   another program.
//!
//! A field is *empty* if it is `None`, `false`, zero, without elements, or a struct of empty fields. A program may
//! ignore an unknown field that is empty: that is what `#[serde(default)]` gives to a program that knows it.
//! `Some(0)` has the bytes of zero and is not the default, so a command that contains such a value says so in its stamp.

mod digest;
mod dummy;
mod extension;
mod shape;
mod trace;
mod whole;

#[cfg(test)]
mod tests;

use rmp_serde::config::BytesMode;
use rmp_serde::decode::Error;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

pub use digest::{Digest, digest};
pub(crate) use digest::{digest_with_names, hash_bytes, mix};
pub(crate) use extension::Extension;
pub use shape::Shape;
pub(crate) use whole::{Blank, decode_except, parse};
pub use whole::{decode_untrusted, decode_whole};

use crate::machine::EncodeError;

/// Encodes a value, and checks that it is read back as it was written.
///
/// # Errors
/// If serde cannot write the value, cannot read it, or reads another one.
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, EncodeError> {
    Ok(encode_with_blank(value)?.0)
}

/// As [`encode`], with the fields that a reader may ignore.
pub(crate) fn encode_with_blank<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<(Vec<u8>, Blank), EncodeError> {
    let (written, blank) = digest::digest_with_blank(value);
    let attempt = |lists| {
        let bytes = write(value, lists)?;
        read_back::<T>(&bytes, &written).map(|()| bytes)
    };
    let encoded = attempt(ByteLists::Binary).or_else(|_| attempt(ByteLists::Numbers));
    Ok((encoded.map_err(EncodeError)?, blank))
}

/// A command or another encoded value as text that resembles JSON. Bytes after the value are left out.
#[must_use]
pub fn describe(mut bytes: &[u8]) -> String {
    let length = bytes.len();
    if let Some(own) = crate::supervisor::describe(bytes) {
        return own;
    }
    match rmpv::decode::read_value(&mut bytes) {
        Ok(value) => value.to_string(),
        Err(_) => format!("{length} bytes that are not MessagePack"),
    }
}

/// The way in which a `Vec<u8>` is written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ByteLists {
    /// As bytes. Serde cannot read these inside an untagged, internally tagged or flattened type.
    Binary,
    /// As a list of numbers, which takes up to twice the space.
    Numbers,
}

pub(crate) fn write(value: &impl Serialize, lists: ByteLists) -> Result<Vec<u8>, String> {
    let mode = match lists {
        ByteLists::Binary => BytesMode::ForceIterables,
        ByteLists::Numbers => BytesMode::Normal,
    };
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    let mut serializer = rmp_serde::Serializer::new(&mut bytes)
        .with_struct_map()
        .with_bytes(mode);
    value
        .serialize(&mut serializer)
        .map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Decodes a value that fills `bytes`. Unknown fields are ignored.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    let value = T::deserialize(&mut deserializer).map_err(|error| error.to_string())?;
    match IgnoredAny::deserialize(&mut deserializer) {
        Err(Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err("other bytes follow the value: it was written by another kind of machine, such as one with sessions"
            .to_owned()),
    }
}

/// Checks that `bytes` decode to the value whose digest is `written`.
pub(crate) fn read_back<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    written: &Digest,
) -> Result<(), String> {
    let name = std::any::type_name::<T>();
    let read: T = decode(bytes).map_err(|error| {
        format!(
            "a `{name}` cannot be read back ({error}). The usual cause is `#[serde(tag)]`, `untagged` or `flatten` \
             around a type such as an address: remove that attribute"
        )
    })?;
    match digest(&read).agrees_with(written) {
        true => Ok(()),
        false => Err(format!(
            "a `{name}` is read back as another value. The usual cause is `Some(None)` or `Some(())`, which arrive as \
             `None`: use an enum there"
        )),
    }
}

/// Most commands fit into this, with their stamp.
const USUAL_BYTES: usize = 128;
