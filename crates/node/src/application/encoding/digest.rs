//! A hash of a serde value that does not depend on the order of hash maps and sets.
//!
//! Serde shows a `HashSet` as a sequence, like a `Vec`, and a hand-written `Serialize` may copy a hash map into a `Vec`.
//! So a digest has two parts. *Content* ignores the order of every sequence. *Order* respects it only where it is
//! certain to belong to the value: in a `Vec` or `VecDeque` that the value owns. So a digest may miss a difference in
//! order, but never reports a false one.
//!
//! The same walk can also fill in the [`Fields`] of the value.

use std::any::type_name;
use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use serde::ser::{self, Serializer};

use super::Blank;
use super::fields::{Field, Fields, Spot};
use super::hash::{hash_bytes, mix};

/// The hash of a value. Compare two of them with [`Self::agrees_with`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Digest {
    #[prost(fixed64, tag = "1")]
    pub(crate) content: u64,
    #[prost(fixed64, tag = "2")]
    order: u64,
    /// The number of sequences whose order is in `order`. If it differs between two digests, `order` is not compared.
    #[prost(uint64, tag = "3")]
    ordered: u64,
    /// The cost of hashing: one unit for each value, and one for every 32 bytes of a string or byte string. The
    /// supervisor uses it to space out the comparisons of the members' states, and to tell whether a state is large.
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
    Summary::whole(value).digest
}

/// All that a walk over a value has found.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) digest: Digest,
    /// A hash of what the digest ignores, because programs may differ in it: empty fields, and the types of numbers. It
    /// is compared when a program reads back what it has written itself.
    pub(super) form: u64,
    /// The unknown fields that a reader of the value may ignore.
    pub(crate) blank: Blank,
    /// True if a text such as "-0.00" was hashed without its sign. It is part of the layout that members compare.
    pub(crate) has_negative_zero: bool,
    /// A hash of the set of the names of all fields. It is zero, and `fields` is empty, after [`Self::whole`].
    pub(crate) names: u64,
    pub(crate) fields: Vec<Field>,
}

impl Summary {
    pub(crate) fn whole(value: &impl Serialize) -> Self {
        let mut walk = Walk::new(u64::MAX);
        let digest = walk.over(value, Spot::UNTRACKED);
        walk.finish(digest)
    }

    pub(crate) fn by_field(value: &impl Serialize) -> Self {
        Self::of_parts(value, &[], u64::MAX)
    }

    /// As [`Self::by_field`], for a tuple whose `parts` have these names. The walk is given up once its work exceeds
    /// `most_work`, and the result then tells only that.
    pub(crate) fn of_parts(value: &impl Serialize, parts: &'static [&'static str], most_work: u64) -> Self {
        let mut walk = Walk::new(most_work);
        walk.names = Some(BTreeSet::new());
        walk.parts = parts;
        let root = walk.fields.root();
        let digest = walk.over(value, root);
        walk.finish(digest)
    }
}

impl Fields {
    /// Adds one of a series of values, as an instance of the field `name`. Returns what [`Summary::whole`] does.
    pub(crate) fn add_value(&mut self, name: &str, position: u64, value: &impl Serialize) -> Summary {
        let root = self.root();
        let spot = self.enter(root, name_of(name).content, || name.to_owned());
        let mut walk = Walk::new(u64::MAX);
        std::mem::swap(&mut walk.fields, self);
        let digest = walk.over(value, spot.at(position));
        std::mem::swap(&mut walk.fields, self);
        walk.finish(digest)
    }

    /// As [`Self::add_value`], for a value of which only a hash is known. Only hashes of the same `origin` are compared.
    pub(crate) fn add_hash(&mut self, name: &str, origin: u64, position: u64, hash: u64) {
        let root = self.root();
        let spot = self.enter(root, mix(name_of(name).content, origin), || name.to_owned());
        self.note(spot.at(position), NUMBER, hash);
    }
}

struct Walk {
    /// An address on the stack from before the first call of `serialize`.
    stack: usize,
    ordered: u64,
    work: u64,
    most_work: u64,
    /// The number of numbers, texts and variants so far that are not empty.
    filled: u64,
    form: u64,
    blank: Blank,
    has_negative_zero: bool,
    names: Option<BTreeSet<u64>>,
    /// The names of the elements of the outermost tuple, until it is reached.
    parts: &'static [&'static str],
    fields: Fields,
}

impl Walk {
    #[inline]
    fn new(most_work: u64) -> Self {
        Self {
            stack: 0,
            ordered: 0,
            work: 0,
            most_work,
            filled: 0,
            form: 0,
            blank: Blank::Empty,
            has_negative_zero: false,
            names: None,
            parts: &[],
            fields: Fields::default(),
        }
    }

    fn over<T: Serialize>(&mut self, value: &T, spot: Spot) -> Digest {
        #[inline(never)]
        fn in_new_frame<T: Serialize>(value: &T, walk: &mut Walk, spot: Spot) -> Outcome {
            let owned = Some(type_name::<T>());
            ValueHasher { walk, owned, spot }.hash(value)
        }
        let marker = 0_u8;
        self.stack = address(std::hint::black_box(&marker));
        let hashed = in_new_frame(value, self, spot);
        if hashed.is_err() {
            // What was reached before the failure depends on the order of hash maps.
            self.ordered = 0;
            self.names = None;
            self.fields = Fields::default();
        }
        let Hash { content, order } = hashed.unwrap_or_default();
        Digest {
            content,
            order,
            ordered: self.ordered,
            work: self.work,
        }
    }

    #[inline]
    fn finish(self, digest: Digest) -> Summary {
        let (names, fields) = match self.names {
            Some(names) => (names.into_iter().fold(0, mix), self.fields.finish()),
            None => (0, Vec::new()),
        };
        Summary {
            digest,
            form: self.form,
            blank: self.blank,
            has_negative_zero: self.has_negative_zero,
            names,
            fields,
        }
    }

    #[inline]
    fn add_work(&mut self, work: u64) -> Result<(), Failed> {
        self.work += work;
        if self.work > self.most_work {
            Err(Failed)
        } else {
            Ok(())
        }
    }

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
struct ValueHasher<'a> {
    walk: &'a mut Walk,
    /// The name of the value's type. `None` if the value is, or is within, a copy made for serde.
    owned: Option<&'static str>,
    spot: Spot,
}

impl<'a> ValueHasher<'a> {
    fn hash<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        self.walk.add_work(1)?;
        value.serialize(self)
    }

    /// Hashes a field. Serde passes its real address, which shows whether it is a temporary copy.
    fn field<T: Serialize + ?Sized>(&mut self, value: &T, spot: Spot) -> Outcome {
        let is_owned = self.owned.is_some() && !self.walk.is_temporary(address(value));
        self.part(value, is_owned, spot)
    }

    /// Hashes an element of this collection. Serde shows only a reference to it, which is always on the stack.
    fn element<T: Serialize + ?Sized>(&mut self, value: &T, spot: Spot) -> Outcome {
        self.part(value, self.owned.is_some(), spot)
    }

    fn part<T: Serialize + ?Sized>(&mut self, value: &T, is_owned: bool, spot: Spot) -> Outcome {
        let owned = is_owned.then(type_name::<T>);
        let walk = &mut *self.walk;
        ValueHasher { walk, owned, spot }.hash(value)
    }

    fn is_one_of(&self, types: &[&str]) -> bool {
        let name = self.owned.unwrap_or_default().trim_start_matches('&');
        types.iter().any(|prefix| name.starts_with(prefix))
    }

    /// The spot of the field or variant `name` within this value.
    #[inline(always)]
    fn named(&mut self, name: &str) -> Spot {
        self.walk
            .fields
            .enter(self.spot, name_of(name).content, || name.to_owned())
    }

    /// Notes that this value is the variant `name`, and moves on to its content.
    #[inline(always)]
    fn variant(mut self, name: &str) -> Self {
        self.walk.fields.note(self.spot, VARIANT, name_of(name).content);
        self.spot = self.named(name);
        self
    }

    /// Ends at a value without parts.
    #[inline]
    fn leaf(self, kind: u64, hash: Hash, is_empty: bool) -> Outcome {
        self.walk.form = self.walk.form.wrapping_add(mix(kind, 0));
        let content = if is_empty { 0 } else { hash.content };
        self.walk.fields.note(self.spot, kind, content);
        Ok(hash)
    }

    #[inline]
    fn number(self, kind: u64, value: u64) -> Outcome {
        self.walk.filled += u64::from(value != 0);
        self.leaf(NUMBER, Hash::of(kind, value), value == 0)
    }

    #[inline]
    fn bytes(&mut self, kind: u64, bytes: &[u8]) -> Outcome {
        self.walk.add_work(bytes.len() as u64 / 32)?;
        self.walk.filled += u64::from(!bytes.is_empty());
        Ok(Hash::of(kind, hash_bytes(bytes)))
    }

    #[inline]
    fn parts(self, head: Hash) -> Result<Parts<'a>, Failed> {
        Ok(Parts {
            head,
            sum: Hash::default(),
            sequence: None,
            key: Hash::default(),
            count: 0,
            labels: std::mem::take(&mut self.walk.parts),
            next: self.spot,
            hasher: self,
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
    hasher: ValueHasher<'a>,
    /// The kind of the value, followed by the parts that have a fixed position.
    head: Hash,
    /// The parts whose order does not count.
    sum: Hash,
    /// The elements in their order, if that counts.
    sequence: Option<u64>,
    key: Hash,
    /// The spot of the value that belongs to `key`.
    next: Spot,
    /// The number of parts so far that have no name.
    count: u64,
    /// The names of the positions, if this is the outermost tuple.
    labels: &'static [&'static str],
}

impl Parts<'_> {
    fn positional<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        self.count += 1;
        let spot = match self.labels.split_off_first() {
            Some(label) => self.hasher.named(label),
            None => self.hasher.spot.at(self.count),
        };
        self.head = self.head.then(self.hasher.field(value, spot)?);
        Ok(())
    }

    /// Inlined, so that the name is hashed when the program is built.
    #[inline(always)]
    fn named<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Failed> {
        let spot = self.hasher.named(name);
        let name = hash_bytes(name.as_bytes());
        self.hasher.walk.form = self.hasher.walk.form.wrapping_add(name);
        if let Some(names) = &mut self.hasher.walk.names {
            names.insert(name);
        }
        // An empty field counts as a missing one, because another program may have `skip_serializing_if` there.
        let value = self.hasher.field(value, spot)?;
        if !EMPTY.contains(&value.content) {
            self.sum = self.sum.plus(Hash::of(TEXT, name).then(value));
        }
        Ok(())
    }

    /// Counts an element of a collection in the collection's own field, and returns the spot that all elements share.
    #[inline]
    fn next_element(&mut self, kind: u64, key: u64) -> Spot {
        let ValueHasher { walk, spot, .. } = &mut self.hasher;
        self.count += 1;
        walk.fields.note(*spot, kind, key);
        let step = kind + u64::from(self.sequence.is_some()) * ORDER;
        walk.fields.enter(*spot, step, String::new)
    }

    fn in_list<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        let spot = self.next_element(LIST, 1);
        let spot = if self.sequence.is_some() {
            spot.at(self.count)
        } else {
            spot
        };
        let element = self.hasher.element(value, spot)?;
        self.sum = self.sum.plus(element);
        self.sequence = self.sequence.map(|before| mix(before, element.order));
        Ok(())
    }

    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Failed> {
        self.key = self.hasher.element(key, Spot::UNTRACKED)?;
        let ValueHasher { walk, spot, .. } = &mut self.hasher;
        // Serde shows a struct with a flattened field as a map. The keys of real maps are never of this type.
        self.next = if type_name::<T>() == "str" {
            walk.fields.enter(*spot, self.key.content, || super::text_of(key))
        } else {
            self.next_element(MAP, self.key.content).at(self.key.content)
        };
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
            self.walk.form = self.walk.form.wrapping_add(name_of(stringify!($type)).content);
            self.$to(value.into())
        }
    )*};
}

impl<'a> Serializer for ValueHasher<'a> {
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
        self.number(NUMBER, value)
    }

    #[inline]
    fn serialize_i64(self, value: i64) -> Outcome {
        self.walk.form = self.walk.form.wrapping_add(name_of("i64").content);
        self.number(if value < 0 { NEGATIVE } else { NUMBER }, value.unsigned_abs())
    }

    fn serialize_u128(mut self, value: u128) -> Outcome {
        let hash = self.bytes(NUMBER, &value.to_le_bytes())?;
        self.leaf(WIDE, hash, value == 0)
    }

    fn serialize_i128(mut self, value: i128) -> Outcome {
        let hash = self.bytes(NEGATIVE, &value.to_le_bytes())?;
        self.leaf(WIDE, hash, value == 0)
    }

    fn serialize_f64(self, value: f64) -> Outcome {
        self.walk.filled += u64::from(value != 0.0);
        // Processors differ in the bits of a NaN.
        let bits = if value.is_nan() { u64::MAX } else { value.to_bits() };
        self.leaf(FLOAT, Hash::of(FLOAT, bits), bits == 0)
    }

    #[inline]
    fn serialize_str(mut self, value: &str) -> Outcome {
        // Decimal types write themselves as text, and read a negative zero as zero.
        let unsigned = value.strip_prefix('-').unwrap_or(value);
        let is_zero = is_decimal_zero(unsigned);
        self.walk.has_negative_zero |= is_zero && unsigned.len() < value.len();

        let text = if is_zero { unsigned } else { value };
        let hash = self.bytes(TEXT, text.as_bytes())?;
        self.leaf(TEXT, hash, value.is_empty() || is_zero)
    }

    #[inline]
    fn serialize_bytes(mut self, value: &[u8]) -> Outcome {
        let hash = self.bytes(TEXT, value)?;
        self.leaf(BYTES, hash, value.is_empty())
    }

    fn serialize_none(self) -> Outcome {
        self.leaf(SOME, Hash::of(NOTHING, 0), true)
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Outcome {
        let before = self.walk.filled;
        let spot = self.walk.fields.enter(self.spot, SOME, String::new);
        self.walk.fields.note(self.spot, SOME, 1);
        let inner = self.field(value, spot)?;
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
        self.leaf(VARIANT, name_of(variant), false)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(mut self, _name: &'static str, value: &T) -> Outcome {
        self.field(value, self.spot)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        value: &T,
    ) -> Outcome {
        let mut hasher = self.variant(variant);
        Ok(name_of(variant).then(hasher.field(value, hasher.spot)?))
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
        self.variant(variant).parts(name_of(variant))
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
        self.variant(variant).parts(name_of(variant))
    }
}

/// Implements one of serde's traits for parts, with the given methods beside `end`.
macro_rules! parts {
    ($trait:ident: $(fn $method:ident($self:ident, $($name:ident: $type:ty,)? & $value:ident) $body:block)* $(; $skip:ident)?) => {
        impl ser::$trait for Parts<'_> {
            type Ok = Hash;
            type Error = Failed;

            $(#[inline] fn $method<T: Serialize + ?Sized>(&mut $self, $($name: $type,)? $value: &T) -> Result<(), Failed> $body)*

            // The program knows the field, so another member's content there is a difference.
            $(#[inline] fn $skip(&mut self, name: &'static str) -> Result<(), Failed> {
                self.hasher.named(name);
                Ok(())
            })?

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
parts!(SerializeStruct: fn serialize_field(self, name: &'static str, &value) { self.named(name, value) }; skip_field);
parts!(SerializeStructVariant: fn serialize_field(self, name: &'static str, &value) { self.named(name, value) }; skip_field);
parts!(SerializeSeq: fn serialize_element(self, &value) { self.in_list(value) });
parts!(SerializeMap:
    fn serialize_key(self, &key) { self.key(key) }
    fn serialize_value(self, &value) {
        self.sum = self.sum.plus(self.key.then(self.hasher.element(value, self.next)?));
        Ok(())
    }
);

/// True for "0", "0.0", "0.00" and so on.
#[inline]
fn is_decimal_zero(text: &str) -> bool {
    match text.as_bytes() {
        [b'0'] => true,
        [b'0', b'.', digits @ ..] => !digits.is_empty() && digits.iter().all(|digit| *digit == b'0'),
        _ => false,
    }
}

#[inline]
fn name_of(name: &str) -> Hash {
    Hash::of(TEXT, hash_bytes(name.as_bytes()))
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
// Only fields tell these apart from the kinds above.
const VARIANT: u64 = 9;
const BYTES: u64 = 10;
const WIDE: u64 = 11;
/// Added to the kind of a collection whose order counts.
const ORDER: u64 = 16;
