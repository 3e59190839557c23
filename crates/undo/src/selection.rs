//! The keys that an undo is about.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use tonic::Status;

use crate::kubernetes::{self, REGISTRY};

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// One key.
    Key(Bytes),
    /// The keys that begin with these bytes.
    Prefix(Bytes),
    /// The keys whose beginning matches.
    Pattern(Pattern),
    /// A namespace of Kubernetes: its own object, and all objects in it.
    Namespace(String),
}

impl Selection {
    /// The keys whose beginning matches a pattern. `/registry/*/NAME/` means the namespace of that name, which is of no
    /// use without its own object.
    pub fn pattern(text: &[u8]) -> Selection {
        let name = text
            .strip_prefix(b"/registry/*/")
            .and_then(|rest| rest.strip_suffix(b"/"));
        if let Some(namespace) = name.and_then(|name| Selection::namespace(name).ok()) {
            return namespace;
        }
        let mut pattern = Pattern::parse(text);
        if pattern.parts.len() == 1 {
            return Selection::Prefix(pattern.parts.remove(0).into());
        }
        pattern.parts.push(Vec::new());
        Selection::Pattern(pattern)
    }

    /// A namespace of Kubernetes.
    ///
    /// # Errors
    /// If no namespace can have this name.
    pub fn namespace(name: &[u8]) -> Result<Selection, Status> {
        let is_allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        match !name.is_empty() && name.iter().all(is_allowed) {
            true => Ok(Selection::Namespace(String::from_utf8_lossy(name).into_owned())),
            false => Err(Status::invalid_argument(
                "invalid Kubernetes namespace name: expected lowercase letters, digits and hyphens",
            )),
        }
    }

    /// A range that has all selected keys.
    pub fn range(&self) -> RangeRequest {
        let (key, range_end) = match self {
            Selection::Key(key) => (key.clone(), Bytes::new()),
            Selection::Prefix(prefix) => prefixed(prefix),
            Selection::Pattern(pattern) => prefixed(&pattern.parts[0]),
            Selection::Namespace(_) => prefixed(REGISTRY),
        };
        RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        }
    }

    /// True if the range may have far more keys than are selected.
    pub(crate) fn is_sparse(&self) -> bool {
        matches!(self, Selection::Pattern(_) | Selection::Namespace(_))
    }

    /// True if a key of the range is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Selection::Key(_) | Selection::Prefix(_) => true,
            Selection::Pattern(pattern) => pattern.matches(key),
            Selection::Namespace(name) => kubernetes::belongs_to(key, name),
        }
    }
}

fn prefixed(prefix: &[u8]) -> (Bytes, Bytes) {
    let key = if prefix.is_empty() { b"\0" } else { prefix };
    let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    };
    (Bytes::copy_from_slice(key), end.into())
}

/// Bytes in which `*` stands for any bytes, slashes too. `\*` is a star, and `\\` a backslash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// The bytes before, between and after the stars. There is at least one part.
    parts: Vec<Vec<u8>>,
}

impl Pattern {
    fn parse(text: &[u8]) -> Pattern {
        let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), text.iter().copied().peekable());
        while let Some(byte) = bytes.next() {
            match byte {
                b'*' => parts.push(std::mem::take(&mut part)),
                b'\\' => part.push(bytes.next_if(|next| b"*\\".contains(next)).unwrap_or(byte)),
                _ => part.push(byte),
            }
        }
        parts.push(part);
        Pattern { parts }
    }

    /// True if the whole key matches. The first offset at which a part fits is the best, so nothing is tried twice.
    fn matches(&self, key: &[u8]) -> bool {
        let [first, middle @ .., last] = self.parts.as_slice() else {
            return self.parts[0] == key;
        };
        let rest = key
            .strip_prefix(first.as_slice())
            .and_then(|rest| rest.strip_suffix(last.as_slice()));
        let mut middle = middle.iter().filter(|part| !part.is_empty());
        let rest = rest.and_then(|rest| {
            middle.try_fold(rest, |rest, part| {
                let offset = rest.windows(part.len()).position(|window| window == part)?;
                Some(&rest[offset + part.len()..])
            })
        });
        rest.is_some()
    }
}

/// Keys that are left out: those that match one of some patterns as a whole.
#[derive(Default)]
pub struct Exceptions {
    keys: BTreeSet<Vec<u8>>,
    patterns: Vec<Pattern>,
}

impl Exceptions {
    /// Adds the keys that match a [`Pattern`].
    pub fn add(&mut self, pattern: &[u8]) {
        let mut pattern = Pattern::parse(pattern);
        match pattern.parts.len() {
            1 => self.add_key(pattern.parts.remove(0)),
            _ => self.patterns.push(pattern),
        }
    }

    /// Adds one key.
    pub fn add_key(&mut self, key: Vec<u8>) {
        self.keys.insert(key);
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key) || self.patterns.iter().any(|pattern| pattern.matches(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn naive(pattern: &[u8], key: &[u8]) -> bool {
        match pattern {
            [] => key.is_empty(),
            [b'*', rest @ ..] => (0..=key.len()).any(|skipped| naive(rest, &key[skipped..])),
            [b'\\', byte @ (b'*' | b'\\'), rest @ ..] | [byte, rest @ ..] => {
                key.first() == Some(byte) && naive(rest, &key[1..])
            }
        }
    }

    proptest! {
        #[test]
        fn a_pattern_matches_as_the_naive_search_does(pattern in r"[ab**\\]{0,6}", key in r"(a|b|a|b|\*|\\){0,5}") {
            let (pattern, key) = (pattern.as_bytes(), key.as_bytes());
            prop_assert_eq!(Pattern::parse(pattern).matches(key), naive(pattern, key));
        }
    }

    #[test]
    fn a_pattern_selects_by_the_beginning_and_can_mean_a_namespace() {
        let jobs = Selection::pattern(b"app/*/jobs/");
        assert!(jobs.contains(b"app/a/b/jobs/1") && !jobs.contains(b"app/a/jobs"));
        assert_eq!(
            (&jobs.range().key[..], &jobs.range().range_end[..]),
            (&b"app/"[..], &b"app0"[..])
        );
        assert_eq!(Selection::pattern(br"a\*"), Selection::Prefix("a*".into()));
        assert_eq!(
            Selection::pattern(b"/registry/*/shop/"),
            Selection::Namespace("shop".to_owned())
        );
        assert!(Selection::namespace(b"shop/").is_err() && Selection::namespace(b"").is_err());
    }
}
