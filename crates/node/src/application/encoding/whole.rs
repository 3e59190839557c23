//! Decoding that notices what serde drops. A value is decoded and encoded again, and must not have lost a field.

use std::collections::BTreeMap;

use rmpv::ValueRef;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ByteLists, DecodeError, decode, write};

/// Decodes a value that fills `bytes`, and of which `T` knows every field that is not empty.
///
/// # Errors
/// See [`DecodeError`].
pub fn decode_whole<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_except(bytes, Blank::Empty)
}

/// The values of unknown fields that a reader may ignore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Blank {
    /// All that are empty.
    #[default]
    Empty,
    /// Only `None`, because a value such as `Some(0)` is encoded like the empty value inside it.
    OnlyNone,
}

impl Blank {
    pub(super) fn covers(self, value: &ValueRef<'_>) -> bool {
        match self {
            Self::Empty => is_empty(value),
            Self::OnlyNone => *value == ValueRef::Nil,
        }
    }
}

/// Decodes a value that fills `bytes`, and of which `T` knows every field that is not blank.
pub(crate) fn decode_except<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    blank: Blank,
) -> Result<T, DecodeError> {
    let value = decode(bytes)?;
    // A value that cannot be written has nothing to compare. Its writer has checked its own.
    let Ok(again) = write(&value, ByteLists::Numbers) else {
        return Ok(value);
    };
    if again == bytes {
        return Ok(value);
    }
    let (given, kept) = (parse(bytes), parse(&again));
    match given
        .zip(kept)
        .and_then(|(given, kept)| lost_field(&given, &kept, blank))
    {
        Some(field) => Err(DecodeError::UnknownField(field)),
        None => Ok(value),
    }
}

/// As [`decode_whole`], for bytes from a client. Serde follows a recursive type until the stack is full, so the depth of
/// the value is bounded first. An unknown field must be `None`.
///
/// # Errors
/// As [`decode_whole`].
pub fn decode_untrusted<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match rmpv::decode::read_value_ref_with_max_depth(&mut &*bytes, MAX_UNTRUSTED_DEPTH) {
        Ok(_) => decode_except(bytes, Blank::OnlyNone),
        Err(error) => Err(DecodeError::Malformed(error.to_string())),
    }
}

/// The one value that fills `bytes`, whatever its type.
pub(crate) fn parse(mut bytes: &[u8]) -> Option<ValueRef<'_>> {
    let value = rmpv::decode::read_value_ref(&mut bytes).ok()?;
    bytes.is_empty().then_some(value)
}

fn is_empty(value: &ValueRef<'_>) -> bool {
    match value {
        ValueRef::Nil => true,
        ValueRef::Boolean(value) => !value,
        ValueRef::Integer(value) => value.as_u64() == Some(0),
        ValueRef::F32(value) => *value == 0.0,
        ValueRef::F64(value) => *value == 0.0,
        ValueRef::String(text) => text.as_bytes().is_empty(),
        ValueRef::Binary(bytes) | ValueRef::Ext(_, bytes) => bytes.is_empty(),
        ValueRef::Array(elements) => elements.is_empty(),
        // A map with one key may be an enum variant, whose name is information even if its fields are empty.
        ValueRef::Map(fields) => fields.len() != 1 && fields.iter().all(|(_, value)| is_empty(value)),
    }
}

/// The name of a field or variant.
pub(super) fn name_of<'a>(key: &'a ValueRef<'_>) -> Option<&'a str> {
    let ValueRef::String(name) = key else { return None };
    name.as_str()
}

fn lost_field(given: &ValueRef<'_>, kept: &ValueRef<'_>, blank: Blank) -> Option<String> {
    match (given, kept) {
        (ValueRef::Map(given), ValueRef::Map(kept)) => lost_of_map(given, kept, blank),
        (ValueRef::Array(given), ValueRef::Array(kept)) => {
            given.iter().zip(kept).find_map(|(element, at_same_index)| {
                let lost = lost_field(element, at_same_index, blank)?;
                // A set comes back in another order.
                kept.iter()
                    .all(|other| !is_same_kind(element, other) || lost_field(element, other, blank).is_some())
                    .then_some(lost)
            })
        }
        _ => None,
    }
}

fn lost_of_map(given: &Fields<'_>, kept: &Fields<'_>, blank: Blank) -> Option<String> {
    let (given, kept) = (by_key(given), by_key(kept));
    given.iter().find_map(|(key, (name, value))| {
        if let Some((_, kept)) = kept.get(key) {
            return lost_field(value, kept, blank);
        }
        // `#[serde(alias)]` reads a field under one name, and writes it under another.
        let mut others = kept.iter().filter(|(key, _)| !given.contains_key(*key));
        let is_renamed = others.any(|(_, (_, other))| is_same_value(value, other, blank));
        let name = name_of(name).filter(|_| !is_renamed && !blank.covers(value));
        name.map(str::to_owned)
    })
}

type Fields<'a> = [(ValueRef<'a>, ValueRef<'a>)];

fn by_key<'a>(fields: &'a Fields<'a>) -> BTreeMap<String, &'a (ValueRef<'a>, ValueRef<'a>)> {
    fields.iter().map(|field| (field.0.to_string(), field)).collect()
}

fn is_same_kind(one: &ValueRef<'_>, other: &ValueRef<'_>) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

fn is_same_value(given: &ValueRef<'_>, kept: &ValueRef<'_>, blank: Blank) -> bool {
    match (given, kept) {
        (ValueRef::Map(_), ValueRef::Map(_)) => lost_field(given, kept, blank).is_none(),
        (ValueRef::Array(one), ValueRef::Array(other)) => {
            one.len() == other.len() && lost_field(given, kept, blank).is_none()
        }
        (ValueRef::Binary(bytes), ValueRef::Array(numbers)) => bytes.len() == numbers.len(),
        _ => given == kept,
    }
}

/// The parser counts each list or map as two levels.
const MAX_UNTRUSTED_DEPTH: usize = 200;
