//! A type that has only gained fields. Its values can be compared with those of the earlier type.

use std::collections::BTreeSet;

use serde::Serialize;

use super::digest::{Digest, digest_without};
use super::hash_bytes;
use super::shape::{Part, Shape};

/// The fields that a type has gained.
#[derive(Debug, Default)]
pub(crate) struct Extension {
    /// The hash of each new field's name, and those of the old fields beside it.
    added: Vec<(u64, Vec<u64>)>,
}

impl Extension {
    /// What `new` adds to `old`. `None` if anything else differs or is unknown, or if a new field has the name of an old
    /// one elsewhere.
    pub(crate) fn between(old: &Shape, new: &Shape) -> Option<Self> {
        let (mut extension, mut old_names) = (Self::default(), BTreeSet::new());
        let (mut seen, mut pairs) = (BTreeSet::new(), vec![(0, 0)]);
        while let Some(pair) = pairs.pop() {
            if !seen.insert(pair) {
                continue;
            }
            match (old.part(pair.0)?, new.part(pair.1)?) {
                (Part::Unknown, _) => return None,
                (Part::Optional(old), Part::Optional(new))
                | (Part::Newtype(old), Part::Newtype(new))
                | (Part::List(old), Part::List(new)) => pairs.push((*old, *new)),
                (Part::Map(key, value), Part::Map(new_key, new_value)) => {
                    pairs.extend([(*key, *new_key), (*value, *new_value)]);
                }
                (Part::Tuple(old), Part::Tuple(new)) if old.len() == new.len() => {
                    pairs.extend(old.iter().copied().zip(new.iter().copied()));
                }
                // A further variant may be a new name of an old one.
                (Part::Enum(old), Part::Enum(new)) if old.len() == new.len() => {
                    pairs.extend(by_name(old, new)?)
                }
                (Part::Struct(old), Part::Struct(new)) => {
                    pairs.extend(by_name(old, new)?);
                    let beside = hashes(old);
                    let added = hashes(new).into_iter().filter(|name| !beside.contains(name));
                    extension.added.extend(added.map(|name| (name, beside.clone())));
                    old_names.extend(beside);
                }
                (Part::Tuple(_) | Part::Enum(_), _) => return None,
                (old, new) => (old == new).then_some(())?,
            }
        }
        let is_ambiguous = extension.added.iter().any(|(name, _)| old_names.contains(name));
        (!is_ambiguous).then_some(extension)
    }

    /// The digest that `value` has in the earlier type. `None` if a new field has replaced an old one, which is then only
    /// its alias.
    pub(crate) fn digest(&self, value: &impl Serialize) -> Option<Digest> {
        let (digest, names) = digest_without(value, self.added.iter().map(|(name, _)| *name).collect());
        let mut present = self.added.iter().filter(|(name, _)| names.contains(name));
        present
            .all(|(_, beside)| beside.iter().all(|name| names.contains(name)))
            .then_some(digest)
    }
}

/// The part of each old field or variant, with that of the new one of its name. `None` if one is gone.
fn by_name(old: &[(String, usize)], new: &[(String, usize)]) -> Option<Vec<(usize, usize)>> {
    let pair = |(name, part): &(String, usize)| Some((*part, new.iter().find(|(other, _)| other == name)?.1));
    old.iter().map(pair).collect()
}

fn hashes(fields: &[(String, usize)]) -> Vec<u64> {
    fields
        .iter()
        .map(|(name, _)| hash_bytes(name.as_bytes()))
        .collect()
}
