//! Finds the shape of a type by asking its `Deserialize`.
//!
//! A type tells a deserializer what it expects, but only one level at a time. So each part is visited by its own
//! attempt: a [`Probe`] leads `Deserialize` along a path of fields and variants, notes what is expected at its end, and
//! gives up. No whole value is ever made, so types that check their contents are no obstacle.

use std::any::type_name;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Visitor};

use super::dummy::Dummy;
use super::shape::Part;

pub(super) fn parts_of<T: DeserializeOwned>() -> Vec<Part> {
    let mut tracer = Tracer {
        attempt: |probe| drop(T::deserialize(probe)),
        path: Vec::new(),
        parts: Vec::new(),
        named: BTreeMap::new(),
    };
    tracer.trace();
    tracer.parts
}

struct Tracer {
    attempt: fn(Probe<'_>),
    /// The position of the field, variant or element to enter at each level.
    path: Vec<usize>,
    parts: Vec<Part>,
    /// The parts of the named types so far, so that a type that contains itself is traced once.
    named: BTreeMap<Identity, usize>,
}

/// The name that a type gives to serde, and the name of its visitor's type.
type Identity = (&'static str, &'static str);

/// What a type expects. The positions of the inner parts are still to be filled in.
type Expected = Option<(Part, Option<Identity>)>;

impl Tracer {
    /// Adds the part at the end of the path and all within it. Returns its position.
    fn trace(&mut self) -> usize {
        let mut expected = None;
        if self.path.len() < MAX_DEPTH && self.parts.len() < MAX_PARTS {
            let probe = Probe {
                path: &self.path,
                expected: &mut expected,
            };
            // A hand-written `Deserialize` may panic at a dummy. Its structure then stays unknown.
            let _ = catch_unwind(AssertUnwindSafe(|| (self.attempt)(probe)));
        }
        let (mut part, identity) = expected.unwrap_or((Part::Unknown, None));
        let position = self.parts.len();
        let first = identity.map_or(position, |identity| {
            *self.named.entry(identity).or_insert(position)
        });
        if first != position {
            return first;
        }
        self.parts.push(Part::Unknown);
        for (step, inner) in inner_parts(&mut part).into_iter().enumerate() {
            self.path.push(step);
            *inner = self.trace();
            self.path.pop();
        }
        self.parts[position] = part;
        position
    }
}

fn inner_parts(part: &mut Part) -> Vec<&mut usize> {
    match part {
        Part::Optional(inner) | Part::Newtype(inner) | Part::List(inner) => vec![inner],
        Part::Map(key, value) => vec![key, value],
        Part::Tuple(parts) => parts.iter_mut().collect(),
        Part::Struct(named) | Part::Enum(named) => named.iter_mut().map(|(_, part)| part).collect(),
        Part::Unknown
        | Part::Nothing
        | Part::Boolean
        | Part::Integer(..)
        | Part::Float
        | Part::Text
        | Part::Bytes => Vec::new(),
    }
}

struct Probe<'a> {
    path: &'a [usize],
    expected: &'a mut Expected,
}

impl<'a> Probe<'a> {
    /// Returns the next step and the probe for it. At the end of the path it notes `part`, and fails.
    fn enter(self, part: Part, identity: Option<Identity>) -> Result<(usize, Probe<'a>), Error> {
        let Some((step, path)) = self.path.split_first() else {
            *self.expected = Some((part, identity));
            return Err(Error::custom("traced"));
        };
        Ok((*step, Probe { path, ..self }))
    }

    fn leaf<T>(self, part: Part) -> Result<T, Error> {
        self.enter(part, None).and(Err(Error::custom("no inner part")))
    }

    fn fields<'de, V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        identity: Option<Identity>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (step, probe) = self.enter(Part::Struct(untraced(names)), identity)?;
        visitor.visit_map(Named(names[step], Some(probe)))
    }
}

fn untraced(names: &[&str]) -> Vec<(String, usize)> {
    names.iter().map(|name| ((*name).to_owned(), 0)).collect()
}

macro_rules! leaves {
    ($($part:expr => $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
            self.leaf($part)
        }
    )*)*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    leaves! {
        Part::Unknown => deserialize_any deserialize_ignored_any;
        Part::Nothing => deserialize_unit;
        Part::Boolean => deserialize_bool;
        Part::Integer(0, u8::MAX.into()) => deserialize_u8;
        Part::Integer(0, u16::MAX.into()) => deserialize_u16;
        Part::Integer(0, u32::MAX.into()) => deserialize_u32;
        Part::Integer(0, u64::MAX) => deserialize_u64;
        Part::Integer(i8::MIN.into(), i8::MAX as u64) => deserialize_i8;
        Part::Integer(i16::MIN.into(), i16::MAX as u64) => deserialize_i16;
        Part::Integer(i32::MIN.into(), i32::MAX as u64) => deserialize_i32;
        Part::Integer(i64::MIN, i64::MAX as u64) => deserialize_i64;
        Part::Float => deserialize_f32 deserialize_f64;
        Part::Text => deserialize_char deserialize_str deserialize_string deserialize_identifier;
        Part::Bytes => deserialize_bytes deserialize_byte_buf deserialize_u128 deserialize_i128;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _name: &str, _visitor: V) -> Result<V::Value, Error> {
        self.leaf(Part::Nothing)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self.enter(Part::Optional(0), None)?.1)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.enter(Part::Newtype(0), Some((name, type_name::<V>())))?.1)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (step, probe) = self.enter(Part::List(0), None)?;
        visitor.visit_seq(AfterDummies(step, Some(probe)))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let (step, probe) = self.enter(Part::Tuple(vec![0; length.min(MAX_PARTS)]), None)?;
        visitor.visit_seq(AfterDummies(step, Some(probe)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (step, probe) = self.enter(Part::Map(0, 0), None)?;
        visitor.visit_map(AfterDummies(step, Some(probe)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(fields, Some((name, type_name::<V>())), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (step, probe) = self.enter(Part::Enum(untraced(variants)), Some((name, type_name::<V>())))?;
        visitor.visit_enum(Named(variants[step], Some(probe)))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.leaf(Part::Nothing)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(fields, None, visitor)
    }
}

/// One field or variant, whose value is the probe.
struct Named<'a>(&'static str, Option<Probe<'a>>);

impl<'de> de::MapAccess<'de> for Named<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let key = self
            .1
            .is_some()
            .then(|| seed.deserialize(StrDeserializer::new(self.0)));
        key.transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(take(&mut self.1)?)
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Named<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(mut self, seed: V) -> Result<(V::Value, Probe<'a>), Error> {
        Ok((
            seed.deserialize(StrDeserializer::new(self.0))?,
            take(&mut self.1)?,
        ))
    }
}

/// A number of dummies, and then the probe: as elements, or as keys and values in turn.
struct AfterDummies<'a>(usize, Option<Probe<'a>>);

impl AfterDummies<'_> {
    fn next<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        let Some(left) = self.0.checked_sub(1) else {
            return seed.deserialize(take(&mut self.1)?);
        };
        self.0 = left;
        seed.deserialize(Dummy::default())
    }
}

impl<'de> de::SeqAccess<'de> for AfterDummies<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.next(seed).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for AfterDummies<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next(seed).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.next(seed)
    }
}

fn take<'a>(probe: &mut Option<Probe<'a>>) -> Result<Probe<'a>, Error> {
    probe.take().ok_or_else(|| Error::custom("traced"))
}

const MAX_DEPTH: usize = 48;
const MAX_PARTS: usize = 10_000;
