//! Translates a JSON request to protobuf in a single pass, with memory proportional to the size of the text.
//!
//! A tree of a whole request would take up to 85 times its size. Here, each nested message is encoded as soon as it
//! ends, and unknown fields are skipped. Only the scalar fields of one message at a time go to `prost_reflect`, which
//! knows the mapping of their values.

use std::collections::BTreeMap;
use std::fmt;

use prost::Message;
use prost::encoding::bytes::encode as encode_nested;
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::json::JsonError;

/// Encodes `json` as a message of this type.
pub(crate) fn encode(message: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, JsonError> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let mut out_of_range = None;
    let seed = MessageSeed {
        message: message.clone(),
        out_of_range: &mut out_of_range,
    };
    let encoded = seed
        .deserialize(&mut parser)
        .and_then(|encoded| parser.end().map(|()| encoded));
    encoded.map_err(|problem| match out_of_range {
        Some(error) => error,
        None if problem.is_data() => JsonError::NotTheMessage {
            message: message.name().to_owned(),
            problem,
        },
        None => JsonError::NotJson(problem),
    })
}

/// Discards the value of an unknown field. Unlike serde's `IgnoredAny`, it checks the text, numbers and depth.
#[derive(Clone, Copy)]
struct Unknown;

impl<'de> DeserializeSeed<'de> for Unknown {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Unknown {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while map.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }
}

/// Reads an object, and returns the encoded message.
struct MessageSeed<'a> {
    message: MessageDescriptor,
    /// serde's errors can carry only text.
    out_of_range: &'a mut Option<JsonError>,
}

impl<'de> DeserializeSeed<'de> for MessageSeed<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for MessageSeed<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<u8>, A::Error> {
        let mut scalars = Map::new();
        let mut nested = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            let field = self.message.get_field_by_json_name(&name);
            let Some(field) = field.or_else(|| self.message.get_field_by_name(&name)) else {
                map.next_value_seed(Unknown)?;
                continue;
            };
            let seed = FieldSeed {
                field: &field,
                is_list: field.is_list(),
                out_of_range: &mut *self.out_of_range,
            };
            match map.next_value_seed(seed)? {
                Field::Scalar(value) => drop(scalars.insert(name, value)),
                Field::Encoded(bytes) => {
                    // The placeholder lets the library detect a second field of the same oneof.
                    if field.containing_oneof().is_some() {
                        scalars.insert(name, Value::Object(Map::new()));
                    }
                    nested.insert(field.number(), bytes);
                }
            }
        }

        let mut encoded = Vec::new();
        if !scalars.is_empty() {
            // Unknown fields are gone already. The library refuses unknown values of enums by the same option.
            let options = DeserializeOptions::new().deny_unknown_fields(true);
            let mut message =
                DynamicMessage::deserialize_with_options(self.message, Value::Object(scalars), &options)
                    .map_err(de::Error::custom)?;
            for number in nested.keys() {
                message.clear_field_by_number(*number);
            }
            encoded = message.encode_to_vec();
        }
        let parts = [encoded].into_iter().chain(nested.into_values());
        Ok(parts.reduce(join).unwrap_or_default())
    }
}

/// The value of a field.
enum Field {
    /// A scalar, a list of scalars, or null.
    Scalar(Value),
    /// One or more messages, each with its tag and length.
    Encoded(Vec<u8>),
}

/// Reads the value of a field, or one element of it.
struct FieldSeed<'a> {
    field: &'a FieldDescriptor,
    /// False for an element.
    is_list: bool,
    out_of_range: &'a mut Option<JsonError>,
}

impl<'de> DeserializeSeed<'de> for FieldSeed<'_> {
    type Value = Field;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Field, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldSeed<'_> {
    type Value = Field;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a value of the field {}", self.field.name())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Field, A::Error> {
        let (Kind::Message(message), false) = (self.field.kind(), self.is_list) else {
            return Err(de::Error::invalid_type(de::Unexpected::Map, &self));
        };
        let seed = MessageSeed {
            message,
            out_of_range: self.out_of_range,
        };
        let mut encoded = Vec::new();
        encode_nested(self.field.number(), &seed.visit_map(map)?, &mut encoded);
        Ok(Field::Encoded(encoded))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Field, A::Error> {
        if !self.is_list {
            return Err(de::Error::invalid_type(de::Unexpected::Seq, &self));
        }
        let mut scalars = Vec::new();
        let mut encoded = Vec::new();
        while let Some(element) = elements.next_element_seed(FieldSeed {
            field: self.field,
            is_list: false,
            out_of_range: &mut *self.out_of_range,
        })? {
            match element {
                Field::Encoded(bytes) => encoded = join(encoded, bytes),
                Field::Scalar(value) if scalars.len() < MAX_SCALARS => scalars.push(value),
                Field::Scalar(_) => {
                    let name = self.field.name();
                    return Err(de::Error::custom(format!(
                        "{name} can have at most {MAX_SCALARS} elements"
                    )));
                }
            }
        }
        // The library refuses scalars in a list of messages.
        if scalars.is_empty() {
            Ok(Field::Encoded(encoded))
        } else {
            Ok(Field::Scalar(scalars.into()))
        }
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Field, E> {
        if number.abs() <= EXACT {
            return Ok(Field::Scalar(number.into()));
        }
        *self.out_of_range = Some(JsonError::OutOfRange {
            field: self.field.name().to_owned(),
            number: Value::from(number).to_string(),
        });
        Err(E::custom("the number would be rounded"))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Field, E> {
        Ok(Field::Scalar(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Field, E> {
        Ok(Field::Scalar(number.into()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Field, E> {
        Ok(Field::Scalar(value.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Field, E> {
        Ok(Field::Scalar(text.into()))
    }

    fn visit_unit<E>(self) -> Result<Field, E> {
        Ok(Field::Scalar(Value::Null))
    }
}

/// Concatenates two encodings, without a copy if the first is empty.
fn join(mut first: Vec<u8>, second: Vec<u8>) -> Vec<u8> {
    if first.is_empty() {
        return second;
    }
    first.extend(second);
    first
}

/// The limit up to which every integer has an exact floating-point representation: 2 to the 53rd.
const EXACT: f64 = 9_007_199_254_740_992.0;
/// The lists of scalars in requests are a member's URLs and a watcher's filters.
const MAX_SCALARS: usize = 1024;
