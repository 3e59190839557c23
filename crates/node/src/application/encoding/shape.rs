//! The fields and variants that a serde type knows, as data that the log can keep.
//!
//! The supervisor records the shape of the commands in the log. When a committed command does not fit that shape, all
//! members skip it, so old and new programs keep the same state.

use rmpv::ValueRef;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::whole::{Blank, name_of};
use super::{ByteLists, hash_bytes, trace};

/// The structure of a type: a list of parts that refer to each other by position. The first is the type itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Part {
    /// A type that does not tell its structure, such as an untagged enum.
    Unknown,
    /// `()`, a unit struct, or the content of a unit variant.
    Nothing,
    Boolean,
    /// An integer between these two, inclusive.
    Integer(i64, u64),
    Float,
    Text,
    Bytes,
    Optional(usize),
    Newtype(usize),
    List(usize),
    Map(usize, usize),
    Tuple(Vec<usize>),
    Struct(Vec<(String, usize)>),
    Enum(Vec<(String, usize)>),
}

impl Shape {
    /// The shape of `T`, as its `Deserialize` shows it.
    #[must_use]
    pub fn of<T: DeserializeOwned>() -> Self {
        Self(trace::parts_of::<T>())
    }

    /// True if no part of the type hides its structure.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.0.contains(&Part::Unknown)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        super::write(self, ByteLists::Numbers).expect("a shape has only names and numbers")
    }

    pub(crate) fn hash(&self) -> u64 {
        hash_bytes(&self.encode())
    }

    /// The names of the fields, if the type is a struct.
    pub(crate) fn fields(&self) -> Vec<&str> {
        match self.0.first() {
            Some(Part::Struct(fields)) => fields.iter().map(|(name, _)| name.as_str()).collect(),
            _ => Vec::new(),
        }
    }

    /// The first thing in `value` that a type of this shape could not read, such as "the field `note`".
    /// `blank` says which values of unknown fields are ignored.
    pub(crate) fn misfit(&self, value: &ValueRef<'_>, blank: Blank) -> Option<String> {
        Fitting {
            parts: &self.0,
            blank,
        }
        .misfit_at(0, value)
    }
}

/// A check of a value against a shape.
struct Fitting<'a> {
    parts: &'a [Part],
    blank: Blank,
}

impl Fitting<'_> {
    fn misfit_at(&self, part: usize, value: &ValueRef<'_>) -> Option<String> {
        match (self.unwrapped(part, value)?, value) {
            (Part::Integer(least, most), ValueRef::Integer(number)) => {
                let fits = match number.as_u64() {
                    Some(number) => number <= *most,
                    None => number.as_i64().is_some_and(|number| number >= *least),
                };
                (!fits).then(|| "an integer of a wider type".to_owned())
            }
            (Part::List(element), ValueRef::Array(values)) => {
                values.iter().find_map(|value| self.misfit_at(*element, value))
            }
            (Part::Tuple(parts), ValueRef::Array(values)) if values.len() <= parts.len() => {
                let mut pairs = parts.iter().zip(values);
                pairs.find_map(|(part, value)| self.misfit_at(*part, value))
            }
            (Part::Map(keys, values), ValueRef::Map(entries)) => entries.iter().find_map(|(key, value)| {
                let in_key = self.misfit_at(*keys, key);
                in_key.or_else(|| self.misfit_at(*values, value))
            }),
            (Part::Struct(fields), ValueRef::Map(entries)) => entries.iter().find_map(|(key, value)| {
                let name = name_of(key)?;
                match find(fields, name) {
                    Some(part) => self.misfit_at(part, value),
                    None => (!self.blank.covers(value)).then(|| format!("the field `{name}`")),
                }
            }),
            (Part::Enum(variants), ValueRef::String(_)) => self.variant(variants, value, &ValueRef::Nil),
            (Part::Enum(variants), ValueRef::Map(entries)) => {
                let (key, value) = entries.first()?;
                self.variant(variants, key, value)
            }
            (Part::Unknown, _)
            | (Part::Nothing, ValueRef::Nil | ValueRef::Array(_))
            | (Part::Boolean, ValueRef::Boolean(_))
            | (Part::Float, ValueRef::F32(_) | ValueRef::F64(_) | ValueRef::Integer(_))
            | (Part::Text | Part::Bytes, ValueRef::String(_) | ValueRef::Binary(_))
            | (Part::Bytes | Part::Struct(_), ValueRef::Array(_))
            | (Part::List(_) | Part::Tuple(_), ValueRef::Binary(_)) => None,
            _ => Some("a value of a different type".to_owned()),
        }
    }

    /// The part inside options and newtypes. `None` if there is nothing to check.
    fn unwrapped(&self, mut part: usize, value: &ValueRef<'_>) -> Option<&Part> {
        // Bounded, because `struct A(Option<Box<A>>)` could be unwrapped forever.
        for _ in 0..self.parts.len() {
            match (self.parts.get(part)?, value) {
                (Part::Optional(_), ValueRef::Nil) => return None,
                (Part::Optional(inner) | Part::Newtype(inner), _) => part = *inner,
                (other, _) => return Some(other),
            }
        }
        None
    }

    fn variant(
        &self,
        variants: &[(String, usize)],
        key: &ValueRef<'_>,
        value: &ValueRef<'_>,
    ) -> Option<String> {
        let name = name_of(key)?;
        match find(variants, name) {
            Some(part) => self.misfit_at(part, value),
            None => Some(format!("the variant `{name}`")),
        }
    }
}

fn find(named: &[(String, usize)], name: &str) -> Option<usize> {
    let found = named.iter().find(|(known, _)| known == name);
    found.map(|(_, part)| *part)
}
