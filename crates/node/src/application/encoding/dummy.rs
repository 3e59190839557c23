//! A deserializer that makes up a value of almost any type. A trace needs one for the key before a map's value, and
//! for the first elements of a tuple.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, Visitor};

#[derive(Clone, Copy, Default)]
pub(super) struct Dummy {
    depth: u8,
}

impl Dummy {
    /// The dummy for a part. It fails at some depth, because the first variant of an enum may contain that enum.
    fn inner(self) -> Result<Self, Error> {
        match self.depth + 1 {
            depth @ ..MAX_DEPTH => Ok(Self { depth }),
            _ => Err(Error::custom("too deep")),
        }
    }
}

macro_rules! values {
    ($($visit:ident($($value:expr)?) => $($method:ident)*;)*) => {$(values!(@ $visit($($value)?) $($method)*);)*};
    (@ $visit:ident $arguments:tt $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit $arguments
        }
    )*};
}

impl<'de> Deserializer<'de> for Dummy {
    type Error = Error;

    // Integers are 1 because some types refuse zero. Byte strings have 16 bytes, as UUIDs need.
    values! {
        visit_u64(1) => deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128;
        visit_i64(1) => deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128;
        visit_f64(1.0) => deserialize_f32 deserialize_f64;
        visit_bool(false) => deserialize_bool;
        visit_str("a") => deserialize_any deserialize_char deserialize_str deserialize_string deserialize_identifier;
        visit_bytes(&[1; 16]) => deserialize_bytes deserialize_byte_buf;
        visit_none() => deserialize_option;
        visit_unit() => deserialize_unit deserialize_ignored_any;
        visit_map(MapDeserializer::new(std::iter::empty::<((), ())>())) => deserialize_map;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _name: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.inner()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(0, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(std::iter::repeat_n(self.inner()?, length)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &str,
        _variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.inner()?)
    }
}

impl IntoDeserializer<'_, Error> for Dummy {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> de::EnumAccess<'de> for Dummy {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::new(0))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Dummy {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

const MAX_DEPTH: u8 = 16;
