//! A hash for each field of a serde value. Two programs can compare the fields that both have, and name one that differs.
//!
//! - A field is known by its path of names. All its instances share one hash: `accounts.balance` covers every account.
//! - An instance is hashed with its position, which is made of the keys of maps and the indexes in lists and tuples.
//! - The hash of a field leaves out the fields within it, so a new field changes the hash of no other.
//! - The hash of a field that is empty everywhere is zero.

use super::mix;

/// The hash of one field.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Field {
    /// A hash of the path.
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    /// One bit for each kind of value that it holds, such as numbers or text.
    #[prost(uint32, tag = "2")]
    kinds: u32,
    #[prost(fixed64, tag = "3")]
    hash: u64,
    /// The path. It is left out in the log.
    #[prost(string, tag = "4")]
    pub(crate) name: String,
}

impl Field {
    /// The same field among `others`, unless it has another type there.
    fn counterpart<'a>(&self, others: &'a [Self]) -> Option<&'a Self> {
        let other = &others[others.binary_search_by_key(&self.id, |it| it.id).ok()?];
        let has_same_type = self.kinds == other.kinds || self.kinds == 0 || other.kinds == 0;
        (has_same_type && self.id != UNTRACKED_ID).then_some(other)
    }
}

/// The outermost of `own` that `others` have too, with another content.
pub(crate) fn differing<'a>(own: &'a [Field], others: &[Field]) -> Option<&'a str> {
    outermost(own, |it| {
        it.counterpart(others).is_some_and(|other| other.hash != it.hash)
    })
}

/// The outermost of `own` that is not empty, and that `others` lack. It cannot be compared, so it does not count as a difference.
pub(crate) fn unmatched<'a>(own: &'a [Field], others: &[Field]) -> Option<&'a str> {
    outermost(own, |it| it.hash != 0 && it.counterpart(others).is_none())
}

/// The outermost of `written` that is not empty, and that `read` has under no name. A program that would drop such a
/// field refuses the snapshot, unless its machine has a later version.
pub(crate) fn lost<'a>(written: &'a [Field], read: &[Field]) -> Option<&'a str> {
    let has = |fields: &[Field], id| fields.binary_search_by_key(&id, |it| it.id).is_ok();
    // With too many fields, each walk may have kept other ones.
    if has(read, UNTRACKED_ID) {
        return None;
    }
    // `#[serde(alias)]` reads a field under one name, and writes it under another.
    let is_renamed = |it: &Field| {
        read.iter()
            .any(|new| new.hash == it.hash && !has(written, new.id))
    };
    // By name, because another kind of collection has another id and loses nothing.
    outermost(written, |it| {
        it.hash != 0 && read.iter().all(|new| new.name != it.name) && !is_renamed(it)
    })
}

/// The outermost field that is not exactly the same in both.
pub(super) fn changed<'a>(written: &'a [Field], read: &'a [Field]) -> Option<&'a str> {
    outermost(written, |it| !read.contains(it)).or_else(|| outermost(read, |it| !written.contains(it)))
}

fn outermost(fields: &[Field], is_meant: impl Fn(&Field) -> bool) -> Option<&str> {
    let names = fields.iter().filter(|it| is_meant(it)).map(|it| it.name.as_str());
    names.min_by_key(|name| (name.len(), *name))
}

/// The fields of the values that were walked so far.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    nodes: Vec<Node>,
    /// True if a field was too deep, or one too many.
    has_untracked: bool,
}

#[derive(Debug, Default)]
struct Node {
    field: Field,
    depth: usize,
    /// The step to each field within it, and the index of that field's node.
    children: Vec<(u64, usize)>,
}

/// One instance of a field.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spot {
    node: usize,
    position: u64,
}

impl Spot {
    /// A value that is hashed only as a part of the whole.
    pub(super) const UNTRACKED: Self = Self {
        node: usize::MAX,
        position: 0,
    };

    #[inline]
    pub(super) fn is_tracked(self) -> bool {
        self.node != Self::UNTRACKED.node
    }

    /// The element that has this key or index.
    #[inline]
    pub(super) fn at(mut self, key: u64) -> Self {
        if self.is_tracked() {
            self.position = mix(self.position, key);
        }
        self
    }
}

impl Fields {
    pub(super) fn root(&mut self) -> Spot {
        if self.nodes.is_empty() {
            self.nodes.push(Node::default());
        }
        Spot { node: 0, position: 0 }
    }

    /// The field within `spot` to which `step` leads. The name is empty for the content of a collection or an option.
    #[inline]
    pub(super) fn enter(&mut self, spot: Spot, step: u64, name: impl FnOnce() -> String) -> Spot {
        let Some(parent) = self.nodes.get(spot.node) else {
            return spot;
        };
        let node = match parent.children.iter().find(|(known, _)| *known == step) {
            Some((_, node)) => *node,
            None if parent.depth < MAX_DEPTH && self.nodes.len() < MAX_FIELDS => {
                self.add(spot.node, step, &name())
            }
            None => {
                self.has_untracked = true;
                Spot::UNTRACKED.node
            }
        };
        Spot { node, ..spot }
    }

    #[cold]
    fn add(&mut self, parent: usize, step: u64, name: &str) -> usize {
        let node = self.nodes.len();
        let Node {
            field,
            depth,
            children,
        } = &mut self.nodes[parent];
        children.push((step, node));
        let dot = if name.is_empty() || field.name.is_empty() {
            ""
        } else {
            "."
        };
        let field = Field {
            id: mix(field.id, step),
            name: format!("{}{dot}{name}", field.name),
            ..Field::default()
        };
        let depth = *depth + 1;
        self.nodes.push(Node {
            field,
            depth,
            children: Vec::new(),
        });
        node
    }

    /// Adds a value of a kind to the field of `spot`. Zero stands for an empty value.
    #[inline]
    pub(super) fn note(&mut self, spot: Spot, kind: u64, value: u64) {
        if let Some(Node { field, .. }) = self.nodes.get_mut(spot.node) {
            field.kinds |= 1 << kind;
            if value != 0 {
                field.hash = field.hash.wrapping_add(mix(spot.position, value));
            }
        }
    }

    /// The hashes, in the order of their ids.
    pub(crate) fn finish(self) -> Vec<Field> {
        let mut fields = Vec::from_iter(self.nodes.into_iter().map(|node| node.field));
        if self.has_untracked {
            fields.push(Field {
                id: UNTRACKED_ID,
                kinds: 0,
                hash: 1,
                name: format!("(the fields after the first {MAX_FIELDS}, or deeper than {MAX_DEPTH})"),
            });
        }
        fields.sort_by_key(|field| field.id);
        fields
    }
}

/// It bounds the size of a digest in the log, at about 12 KiB.
const MAX_FIELDS: usize = 512;
/// The limit on nesting, so that a recursive type does not use up `MAX_FIELDS` before later fields are reached.
const MAX_DEPTH: usize = 24;
const UNTRACKED_ID: u64 = u64::MAX;
