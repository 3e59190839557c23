//! States, responses and answers as text: where two states differ, and whether two answers do.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// An encoded state, without its type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Scalar(String),
    Text(String),
    List(Vec<Value>),
    Map(BTreeMap<Value, Value>),
}

/// An encoded state as one line of bounded length.
pub(super) fn show(state: &[u8]) -> String {
    shortened(Some(&Value::of(state)))
}

/// Says where two encoded states differ. Each comes with the words that say whose it is.
pub(super) fn difference((one, here): (&[u8], &str), (other, there): (&[u8], &str)) -> String {
    let (one, other) = (Value::of(one), Value::of(other));
    // A set is encoded as a list, in any order. So the order is blamed only if nothing else differs.
    let (sorted_one, sorted_other) = (one.sorted(), other.sorted());
    let (mut one, mut other) = match sorted_one == sorted_other {
        true => (Some(&one), Some(&other)),
        false => (Some(&sorted_one), Some(&sorted_other)),
    };
    let mut path = String::from("state");
    while let (Some(Value::Map(left)), Some(Value::Map(right))) = (one, other) {
        let mut keys = left.keys().chain(right.keys());
        let Some(key) = keys.find(|key| left.get(key) != right.get(key)) else {
            break;
        };
        path += &match key {
            Value::Text(name) => format!(".{}", name.escape_debug()),
            Value::Scalar(_) | Value::List(_) | Value::Map(_) => format!("[{key}]"),
        };
        (one, other) = (left.get(key), right.get(key));
    }
    if let (Some(Value::List(left)), Some(Value::List(right))) = (one, other)
        && left.len().max(right.len()) > SHORT_LIST
    {
        let only = |own: &[Value], others: &[Value]| {
            Vec::from_iter(own.iter().filter(|item| !others.contains(item)).cloned())
        };
        let (left, right) = (only(left, right), only(right, left));
        if !left.is_empty() || !right.is_empty() {
            let [left, right] = [left, right].map(|items| shortened(Some(&Value::List(items))));
            return format!("`{path}` contains {left} only {here}, and {right} only {there}");
        }
    }
    let (one, other) = (shortened(one), shortened(other));
    format!("`{path}` is {one} {here}, but {other} {there}")
}

/// True if two `Debug` texts are equal but for the order within braces and square brackets. An answer may list the
/// contents of a hash map in any order.
pub(super) fn are_alike(one: &str, other: &str) -> bool {
    one == other || sorted_text(one) == sorted_text(other)
}

fn sorted_text(text: &str) -> String {
    // For each open bracket: the text before it, and the items that are complete.
    let mut open: Vec<(String, Vec<String>)> = Vec::new();
    let (mut item, mut is_quoted, mut is_escaped) = (String::new(), false, false);
    for letter in text.chars() {
        match (letter, open.last_mut()) {
            _ if is_quoted => {
                is_quoted = is_escaped || letter != '"';
                is_escaped = !is_escaped && letter == '\\';
                item.push(letter);
            }
            ('{' | '[' | '(', _) => open.push((std::mem::take(&mut item), Vec::new())),
            (',', Some((_, items))) => items.push(std::mem::take(&mut item)),
            ('}' | ']' | ')', Some((before, items))) => {
                items.push(item);
                if letter != ')' {
                    items.sort();
                }
                item = format!("{before}({}{letter}", items.join(","));
                open.pop();
            }
            (' ', _) => {}
            _ => {
                is_quoted = letter == '"';
                item.push(letter);
            }
        }
    }
    format!("{open:?}{item}")
}

fn shortened(value: Option<&Value>) -> String {
    let text = value.map_or_else(|| "missing".to_owned(), ToString::to_string);
    match text.char_indices().nth(MOST_LETTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

impl Value {
    fn of(bytes: &[u8]) -> Self {
        rmp_serde::from_slice(bytes).unwrap_or_else(|_| Self::Scalar(format!("{bytes:02x?}")))
    }

    fn sorted(&self) -> Self {
        match self {
            Self::Scalar(_) | Self::Text(_) => self.clone(),
            Self::List(items) => {
                let mut items: Vec<Self> = items.iter().map(Self::sorted).collect();
                items.sort();
                Self::List(items)
            }
            Self::Map(map) => Self::Map(
                map.iter()
                    .map(|(key, value)| (key.clone(), value.sorted()))
                    .collect(),
            ),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(text) => f.write_str(text),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::List(items) => write!(
                f,
                "[{}]",
                Vec::from_iter(items.iter().map(Self::to_string)).join(", ")
            ),
            Self::Map(map) => {
                let pairs = map.iter().map(|(key, value)| format!("{key}: {value}"));
                write!(f, "{{{}}}", Vec::from_iter(pairs).join(", "))
            }
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! visit_scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(Value::Scalar(format!("{value:?}")))
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_bytes: &[u8]);

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Scalar("None".to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        items.collect::<Result<_, _>>().map(Value::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        let pairs = std::iter::from_fn(|| pairs.next_entry().transpose());
        pairs.collect::<Result<_, _>>().map(Value::Map)
    }
}

/// Of longer lists only the items that differ are shown.
const SHORT_LIST: usize = 8;
const MOST_LETTERS: usize = 400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_names_the_field_and_blames_the_order_last() {
        let state = |set: [u8; 2], count: u8| {
            let state = BTreeMap::from([("a", BTreeMap::from([(7, set)])), ("b", [(8, [count, 9])].into())]);
            rmp_serde::to_vec_named(&state).unwrap()
        };
        let text = difference((&state([1, 2], 0), "here"), (&state([2, 1], 1), "there"));
        assert_eq!(text, "`state.b[8]` is [0, 9] here, but [1, 9] there");
        let text = difference((&state([1, 2], 0), "here"), (&state([2, 1], 0), "there"));
        assert_eq!(text, "`state.a[7]` is [1, 2] here, but [2, 1] there");
    }

    #[test]
    fn answers_are_alike_in_any_order_of_their_lists_only() {
        assert!(are_alike(
            r#"Ok({"a": [1, 2], "b": []})"#,
            r#"Ok({"b": [], "a": [2, 1]})"#
        ));
        assert!(!are_alike("{a: 1, b: 2}", "{a: 2, b: 1}"));
        assert!(!are_alike("(1, 2)", "(2, 1)"));
        assert!(!are_alike(r#"["a\",b"]"#, r#"["b,a\""]"#));
        assert!(!are_alike("[1, '(']", "[2, '(']"));
    }
}
