//! A hash of a serde value that does not depend on the order of hash maps and sets.
//!
//! Serde shows a `HashSet` as a sequence, like a `Vec`, and a hand-written `Serialize` may copy a hash map into a `Vec`.
//! So a digest has two parts. *Content* ignores the order of every sequence. *Order* respects it only where it is
//! certain to belong to the value: in a `Vec` or `VecDeque` that the value owns. A doubt thus hides a difference of
//! order, and never invents one.

use std::any::type_name;
use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use serde::ser::{self, Serializer};

use super::Blank;

/// The hash of a value. Compare two of them with [`Self::agrees_with`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Digest {
    #[prost(fixed64, tag = "1")]
    content: u64,
    #[prost(fixed64, tag = "2")]
    order: u64,
    /// The number of sequences whose order is in `order`.
    #[prost(uint64, tag = "3")]
    ordered: u64,
    /// The work that it took, in small values.
    #[prost(uint64, tag = "4")]
    pub(crate) work: u64,
}

impl Digest {
    /// True if the two values are equal, as far as serde shows them.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        self.content == other.content && (self.order == other.order || self.ordered != other.ordered)
    }
}

/// Hashes a value. All values whose `Serialize` fails have the same digest.
#[must_use]
pub fn digest(value: &impl Serialize) -> Digest {
    walk(value, None).0
}

/// As [`digest`], with the fields that a reader of the value may ignore.
pub(super) fn digest_with_blank(value: &impl Serialize) -> (Digest, Blank) {
    let (digest, walk) = walk(value, None);
    (digest, walk.blank)
}

/// As [`digest`], with a hash of the set of all field names that occur in the value.
pub(crate) fn digest_with_names(value: &impl Serialize) -> (Digest, u64) {
    let (digest, names) = digest_without(value, Vec::new());
    (digest, names.into_iter().fold(0, mix))
}

/// The digest of a value without the fields whose names have the hashes `left_out`, and the hashes of all names that occur.
pub(super) fn digest_without(value: &impl Serialize, left_out: Vec<u64>) -> (Digest, BTreeSet<u64>) {
    let seen = BTreeSet::new();
    let (digest, walk) = walk(value, Some(Names { left_out, seen }));
    (digest, walk.names.map(|names| names.seen).unwrap_or_default())
}

fn walk<T: Serialize>(value: &T, names: Option<Names>) -> (Digest, Walk) {
    #[inline(never)]
    fn in_new_frame<T: Serialize>(value: &T, walk: &mut Walk) -> Outcome {
        Place::root::<T>(walk).hash(value)
    }
    let marker = 0_u8;
    let mut walk = Walk {
        stack: address(std::hint::black_box(&marker)),
        ordered: 0,
        work: 0,
        filled: 0,
        blank: Blank::Empty,
        names,
    };
    let digest = in_new_frame(value, &mut walk).map(|Hash { content, order }| Digest {
        content,
        order,
        ordered: walk.ordered,
        work: walk.work,
    });
    (digest.unwrap_or_default(), walk)
}

struct Walk {
    /// An address on the stack from before the first call of `serialize`.
    stack: usize,
    ordered: u64,
    work: u64,
    /// The number of numbers, texts and variants so far that are not empty.
    filled: u64,
    blank: Blank,
    names: Option<Names>,
}

struct Names {
    left_out: Vec<u64>,
    seen: BTreeSet<u64>,
}

impl Walk {
    /// True if `at` is on the stack of a `serialize` that is under way: the value there is a copy made for serde.
    #[inline(never)]
    fn is_temporary(&self, at: usize) -> bool {
        let marker = 0_u8;
        let here = address(std::hint::black_box(&marker));
        (here.min(self.stack)..here.max(self.stack)).contains(&at)
    }
}

fn address<T: ?Sized>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}

#[derive(Clone, Copy, Default)]
struct Hash {
    content: u64,
    order: u64,
}

impl Hash {
    #[inline]
    fn of(kind: u64, value: u64) -> Self {
        let content = mix(kind, value);
        Self {
            content,
            order: content,
        }
    }

    #[inline]
    fn then(self, next: Self) -> Self {
        Self {
            content: mix(self.content, next.content),
            order: mix(self.order, next.order),
        }
    }

    #[inline]
    fn plus(self, other: Self) -> Self {
        Self {
            content: self.content.wrapping_add(other.content),
            order: self.order.wrapping_add(other.order),
        }
    }
}

/// The serializer of one value.
struct Place<'a> {
    walk: &'a mut Walk,
    /// The name of the value's type. `None` if the value is, or is within, a copy made for serde.
    owned: Option<&'static str>,
}

impl<'a> Place<'a> {
    fn root<T>(walk: &'a mut Walk) -> Self {
        let owned = Some(type_name::<T>());
        Self { walk, owned }
    }

    fn hash<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        self.walk.work += 1;
        value.serialize(self)
    }

    /// Hashes a part of this value that serde shows where it is.
    fn field<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome {
        let is_owned = self.owned.is_some() && !self.walk.is_temporary(address(value));
        self.part(value, is_owned)
    }

    /// Hashes an element of this collection. Serde shows only a reference to it, which is always on the stack.
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome {
        self.part(value, self.owned.is_some())
    }

    fn part<T: Serialize + ?Sized>(&mut self, value: &T, is_owned: bool) -> Outcome {
        let owned = is_owned.then(type_name::<T>);
        let walk = &mut *self.walk;
        Place { walk, owned }.hash(value)
    }

    fn is_one_of(&self, types: &[&str]) -> bool {
        let name = self.owned.unwrap_or_default().trim_start_matches('&');
        types.iter().any(|prefix| name.starts_with(prefix))
    }

    #[inline]
    fn bytes(self, kind: u64, bytes: &[u8]) -> Outcome {
        self.walk.work += bytes.len() as u64 / 32;
        self.walk.filled += u64::from(!bytes.is_empty());
        Ok(Hash::of(kind, hash_bytes(bytes)))
    }

    #[inline]
    fn parts(self, head: Hash) -> Result<Parts<'a>, Failed> {
        Ok(Parts {
            place: self,
            head,
            sum: Hash::default(),
            sequence: None,
            key: Hash::default(),
        })
    }

    fn collection(mut self, kind: u64) -> Result<Parts<'a>, Failed> {
        let is_ordered = self.is_one_of(ORDERED);
        if !is_ordered && !self.is_one_of(COLLECTIONS) {
            self.owned = None;
        }
        self.walk.ordered += u64::from(is_ordered);
        let mut parts = self.parts(Hash::of(kind, 0))?;
        parts.sequence = is_ordered.then_some(0);
        Ok(parts)
    }
}

/// The serializer of the parts of a value.
struct Parts<'a> {
    place: Place<'a>,
    /// The kind of the value, followed by the parts that have a fixed position.
    head: Hash,
    /// The parts whose order does not count.
    sum: Hash,
    /// The elements in their order, if that counts.
    sequence: Option<u64>,
    key: Hash,
}

impl Parts<'_> {
    fn positional<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        self.head = self.head.then(self.place.field(value)?);
        Ok(())
    }

    /// Inlined, so that the name is hashed when the program is built.
    #[inline(always)]
    fn named<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Failed> {
        let name = hash_bytes(name.as_bytes());
        if let Some(names) = &mut self.place.walk.names {
            names.seen.insert(name);
            if names.left_out.contains(&name) {
                return Ok(());
            }
        }
        // An empty field counts as a missing one, because another program may have `skip_serializing_if` there.
        let value = self.place.field(value)?;
        if !EMPTY.contains(&value.content) {
            self.sum = self.sum.plus(Hash::of(TEXT, name).then(value));
        }
        Ok(())
    }

    #[inline]
    fn finish(mut self) -> Outcome {
        self.sum.order = self.sequence.unwrap_or(self.sum.order);
        Ok(self.head.then(self.sum))
    }
}

type Outcome = Result<Hash, Failed>;

#[derive(Debug, thiserror::Error)]
#[error("the value cannot be serialized")]
struct Failed;

impl ser::Error for Failed {
    fn custom<T: fmt::Display>(_message: T) -> Self {
        Self
    }
}

macro_rules! widen {
    ($to:ident: $($method:ident $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Outcome {
            self.$to(value.into())
        }
    )*};
}

impl<'a> Serializer for Place<'a> {
    type Ok = Hash;
    type Error = Failed;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    widen!(serialize_u64: serialize_bool bool, serialize_char char, serialize_u8 u8, serialize_u16 u16, serialize_u32 u32);
    widen!(serialize_i64: serialize_i8 i8, serialize_i16 i16, serialize_i32 i32);
    widen!(serialize_f64: serialize_f32 f32);

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline]
    fn serialize_u64(self, value: u64) -> Outcome {
        self.walk.filled += u64::from(value != 0);
        Ok(Hash::of(NUMBER, value))
    }

    #[inline]
    fn serialize_i64(self, value: i64) -> Outcome {
        self.walk.filled += u64::from(value != 0);
        Ok(Hash::of(
            if value < 0 { NEGATIVE } else { NUMBER },
            value.unsigned_abs(),
        ))
    }

    fn serialize_u128(self, value: u128) -> Outcome {
        self.bytes(NUMBER, &value.to_le_bytes())
    }

    fn serialize_i128(self, value: i128) -> Outcome {
        self.bytes(NEGATIVE, &value.to_le_bytes())
    }

    fn serialize_f64(self, value: f64) -> Outcome {
        self.walk.filled += u64::from(value != 0.0);
        // Processors differ in the bits of a NaN.
        Ok(Hash::of(
            FLOAT,
            if value.is_nan() { u64::MAX } else { value.to_bits() },
        ))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Outcome {
        self.bytes(TEXT, value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Outcome {
        self.bytes(TEXT, value)
    }

    fn serialize_none(self) -> Outcome {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Outcome {
        let before = self.walk.filled;
        let inner = self.field(value)?;
        if self.walk.filled == before {
            self.walk.blank = Blank::OnlyNone;
        }
        Ok(Hash::of(SOME, 0).then(inner))
    }

    fn serialize_unit(self) -> Outcome {
        Ok(Hash::of(NOTHING, 0))
    }

    fn serialize_unit_struct(self, _name: &'static str) -> Outcome {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _name: &'static str, _index: u32, variant: &'static str) -> Outcome {
        self.walk.filled += 1;
        Ok(name_of(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(mut self, _name: &'static str, value: &T) -> Outcome {
        self.field(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        value: &T,
    ) -> Outcome {
        Ok(name_of(variant).then(self.field(value)?))
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Parts<'a>, Failed> {
        self.collection(LIST)
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Parts<'a>, Failed> {
        self.collection(MAP)
    }

    #[inline]
    fn serialize_tuple(self, _length: usize) -> Result<Parts<'a>, Failed> {
        self.parts(Hash::of(TUPLE, 0))
    }

    fn serialize_tuple_struct(self, _name: &'static str, length: usize) -> Result<Parts<'a>, Failed> {
        self.serialize_tuple(length)
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        _length: usize,
    ) -> Result<Parts<'a>, Failed> {
        self.parts(name_of(variant))
    }

    #[inline]
    fn serialize_struct(self, _name: &'static str, _length: usize) -> Result<Parts<'a>, Failed> {
        self.parts(Hash::of(MAP, 0))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        _length: usize,
    ) -> Result<Parts<'a>, Failed> {
        self.parts(name_of(variant))
    }
}

/// Implements one of serde's traits for parts, with the given methods beside `end`.
macro_rules! parts {
    ($trait:ident: $(fn $method:ident($self:ident, $($name:ident: $type:ty,)? & $value:ident) $body:block)*) => {
        impl ser::$trait for Parts<'_> {
            type Ok = Hash;
            type Error = Failed;

            $(#[inline] fn $method<T: Serialize + ?Sized>(&mut $self, $($name: $type,)? $value: &T) -> Result<(), Failed> $body)*

            #[inline]
            fn end(self) -> Outcome {
                self.finish()
            }
        }
    };
}

parts!(SerializeTuple: fn serialize_element(self, &value) { self.positional(value) });
parts!(SerializeTupleStruct: fn serialize_field(self, &value) { self.positional(value) });
parts!(SerializeTupleVariant: fn serialize_field(self, &value) { self.positional(value) });
parts!(SerializeStruct: fn serialize_field(self, name: &'static str, &value) { self.named(name, value) });
parts!(SerializeStructVariant: fn serialize_field(self, name: &'static str, &value) { self.named(name, value) });
parts!(SerializeSeq: fn serialize_element(self, &value) {
    let element = self.place.element(value)?;
    self.sum = self.sum.plus(element);
    self.sequence = self.sequence.map(|before| mix(before, element.order));
    Ok(())
});
parts!(SerializeMap:
    fn serialize_key(self, &key) {
        self.key = self.place.element(key)?;
        Ok(())
    }
    fn serialize_value(self, &value) {
        self.sum = self.sum.plus(self.key.then(self.place.element(value)?));
        Ok(())
    }
);

#[inline]
fn name_of(name: &str) -> Hash {
    Hash::of(TEXT, hash_bytes(name.as_bytes()))
}

/// A hash of bytes. Like [`mix`] it is part of the log's format, and no defense against an attacker.
#[inline]
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    mix(words.fold(bytes.len() as u64, mix), last)
}

/// A hash of two numbers, with the constants of SplitMix64.
#[inline]
pub(crate) const fn mix(first: u64, second: u64) -> u64 {
    let mut bits = first.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ second;
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

/// The contents of `None`, zero, and a text, a list and a map without elements.
const EMPTY: [u64; 6] = [
    mix(NOTHING, 0),
    mix(NUMBER, 0),
    mix(FLOAT, 0),
    mix(TEXT, mix(0, 0)),
    mix(mix(LIST, 0), 0),
    mix(mix(MAP, 0), 0),
];

const ORDERED: &[&str] = &["alloc::vec::Vec<", "alloc::collections::vec_deque::"];
const COLLECTIONS: &[&str] = &["alloc::collections::", "std::collections::"];

const NOTHING: u64 = 0;
const NUMBER: u64 = 1;
const NEGATIVE: u64 = 2;
const FLOAT: u64 = 3;
const TEXT: u64 = 4;
const SOME: u64 = 5;
const LIST: u64 = 6;
const MAP: u64 = 7;
const TUPLE: u64 = 8;
