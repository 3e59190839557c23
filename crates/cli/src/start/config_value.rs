//! Parses a configuration file as YAML, and keeps the characters of each value.

use quorate_ctl::usage_error::one_line;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{DuplicateKeyPolicy, Location, NonFiniteFloatPolicy, Options, Spanned};
use std::collections::BTreeMap;
use std::fmt;

/// The value of a key, or an item of a list.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Value {
    Nothing,
    Text(String),
    /// Characters without quotes that YAML takes for a number, or for true or false.
    Plain {
        written: String,
        /// The value as YAML reads it.
        meant: String,
    },
    List(Vec<Value>),
    Block(Vec<Pair>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: String,
    /// The line in the file, from 1.
    pub(super) line: u64,
    pub(super) value: Value,
}

impl Value {
    /// True if it says nothing, as the value of a template's line that was not filled in.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Value::Nothing => true,
            Value::Text(text) => text.is_empty(),
            Value::Plain { .. } => false,
            Value::List(values) => values.iter().all(Value::is_empty),
            Value::Block(pairs) => pairs.iter().all(|pair| pair.value.is_empty()),
        }
    }
}

impl Pair {
    /// True if its key is this one.
    pub(super) fn is_for(&self, key: &str) -> bool {
        self.key.eq_ignore_ascii_case(key)
    }
}

/// Reads a file, which is in UTF-8, or in UTF-16 if its first two bytes say so.
///
/// # Errors
///
/// One line that says why it is not text or not YAML.
pub(super) fn read(bytes: &[u8]) -> Result<Value, String> {
    let text = quorate_tls::decode_text(bytes);
    check_encoding(&text)?;
    let documents: Vec<Spanned<Parsed>> =
        serde_saphyr::from_multiple_with_options(&text, options()).map_err(|error| problem(&error, &text))?;
    let mut documents = documents.into_iter();
    match (documents.next(), documents.next()) {
        (None, _) => Ok(Value::Nothing),
        (Some(document), None) => kept(document, &text),
        (Some(_), Some(second)) => Err(format!(
            "line {}: found a second document; the configuration file must contain only one YAML document",
            second.defined.line()
        )),
    }
}

/// The options of the parser. Numbers are read as in etcd, where `010` is 8. The depth is limited, so that no
/// file can use up the stack.
fn options() -> Options {
    serde_saphyr::options! {
        legacy_octal_numbers: true,
        with_snippet: false,
        // Both are passed on, and compared in `kept`.
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        // `12e4567` is too large for a number, but a good token.
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        budget: serde_saphyr::budget! { max_depth: 20 },
    }
}

/// The error for a file that is not YAML, in one line.
fn problem(error: &serde_saphyr::Error, text: &str) -> String {
    let said = one_line(&error.to_string());
    let error_line = error.location().map_or(1, |location| location.line());
    if let Some(line) = line_with_tab(text, error_line, &said) {
        return format!("line {line}: YAML does not allow tabs for indentation; use spaces");
    }
    // The rest of the message is for programmers.
    let said = said.split(", set ").next().unwrap_or(&said);
    let said = match error.location() {
        Some(location) => format!("line {}: {said}", location.line()),
        None => said.to_owned(),
    };
    match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(before) => format!(
            "{said}; line {} contains a non-breaking space (U+00A0); replace it with a regular space",
            before + 1
        ),
        None => said,
    }
}

/// The line whose tab at the beginning is the reason for the error `said` at `error_line`. The parser can name the end
/// of what it understood, which is in a line above.
fn line_with_tab(text: &str, error_line: u64, said: &str) -> Option<usize> {
    let before = usize::try_from(error_line).ok()?.checked_sub(1)?;
    let lines = (1..).zip(text.lines()).skip(before);
    let mut lines = lines.filter(|(_, line)| !line.trim().is_empty()).take(2);
    let (line, _) = lines.find(|(_, line)| is_indented_by_tab(line))?;
    OF_TABS.iter().any(|reason| said.contains(reason)).then_some(line)
}

/// Parts of the parser's errors for a line that is indented by a tab.
const OF_TABS: [&str; 3] = [
    "found a tab",
    "tabs disallowed",
    "parsing a block mapping, did not find expected key",
];

fn is_indented_by_tab(line: &str) -> bool {
    line.trim_start_matches(' ').starts_with('\t')
}

/// Rejects text that did not survive decoding, because it could be part of a path or a name. Comments are exempt.
fn check_encoding(text: &str) -> Result<(), String> {
    let is_garbled = |line: &str| {
        let content = line.split(" #").next().unwrap_or(line);
        !content.trim_start().starts_with('#') && content.contains(['\0', char::REPLACEMENT_CHARACTER])
    };
    match text.lines().position(is_garbled) {
        Some(before) => Err(format!(
            "line {}: invalid UTF-8; save the file as UTF-8",
            before + 1
        )),
        None => Ok(()),
    }
}

/// Adds the characters of the file to the values that were parsed. A key may be repeated with the same value only.
fn kept(parsed: Spanned<Parsed>, text: &str) -> Result<Value, String> {
    Ok(match parsed.value {
        Parsed::Nothing => Value::Nothing,
        Parsed::Text(text) => Value::Text(text),
        Parsed::Plain(meant) => Value::Plain {
            written: characters(text, &parsed.defined).unwrap_or(&meant).to_owned(),
            meant,
        },
        Parsed::List(values) => {
            let values = values.into_iter().map(|value| kept(value, text));
            Value::List(values.collect::<Result<_, _>>()?)
        }
        Parsed::Block(parsed) => {
            let mut pairs = Vec::<Pair>::new();
            let mut indexes = BTreeMap::new();
            for (key, value) in parsed {
                let (line, key, value) = (key.defined.line(), key.value, kept(value, text)?);
                let index = *indexes.entry(key.to_ascii_lowercase()).or_insert(pairs.len());
                match pairs.get(index) {
                    None => pairs.push(Pair { key, line, value }),
                    Some(first) if first.value == value => {}
                    Some(first) => {
                        return Err(format!(
                            "line {line}: duplicate key {key:?} conflicts with the value on line {}; remove one of them",
                            first.line
                        ));
                    }
                }
            }
            Value::Block(pairs)
        }
    })
}

fn characters<'a>(text: &'a str, location: &Location) -> Option<&'a str> {
    let start = usize::try_from(location.span().byte_offset()?).ok()?;
    let length = usize::try_from(location.span().byte_len()?).ok()?;
    text.get(start..start.checked_add(length)?)
}

/// A value as the YAML library reads it.
enum Parsed {
    Nothing,
    Text(String),
    Plain(String),
    List(Vec<Spanned<Parsed>>),
    Block(Vec<(Spanned<String>, Spanned<Parsed>)>),
}

impl<'de> Deserialize<'de> for Parsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Parsed, D::Error> {
        deserializer.deserialize_any(Anything)
    }
}

struct Anything;

impl<'de> Visitor<'de> for Anything {
    type Value = Parsed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, a list or a block")
    }

    fn visit_unit<E: Error>(self) -> Result<Parsed, E> {
        Ok(Parsed::Nothing)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(value.to_string()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Parsed, E> {
        Ok(Parsed::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Parsed, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = sequence.next_element()? {
            values.push(value);
        }
        Ok(Parsed::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Parsed, A::Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = map.next_entry()? {
            pairs.push(pair);
        }
        Ok(Parsed::Block(pairs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_characters() {
        for (written, meant) in [
            ("0017", "15"),
            ("1e3", "1000"),
            ("yes", "true"),
            ("0x1f", "31"),
            ("1.50", "1.5"),
            ("+5", "5"),
            ("Off", "false"),
            ("1_000", "1000"),
        ] {
            let expected = || Value::Plain {
                written: written.to_owned(),
                meant: meant.to_owned(),
            };
            let file = format!("# \u{e9}\na: &x {written} # why\nb: [*x, {written}]\nc: '{written}'\n");
            let Value::Block(pairs) = read(file.as_bytes()).unwrap() else {
                panic!("{written}");
            };
            assert_eq!(pairs[0].value, expected());
            assert_eq!(pairs[1].value, Value::List(vec![expected(), expected()]));
            assert_eq!(pairs[2].value, Value::Text(written.to_owned()));
        }
        for (written, value) in [
            ("2001-01-01", Value::Text("2001-01-01".to_owned())),
            ("null", Value::Nothing),
            ("~", Value::Nothing),
            ("", Value::Nothing),
        ] {
            let file = format!("a: {written}\n---\n");
            let expected = vec![Pair {
                key: "a".to_owned(),
                line: 1,
                value,
            }];
            assert_eq!(read(file.as_bytes()), Ok(Value::Block(expected)), "{written}");
        }
    }

    #[test]
    fn what_is_no_yaml_is_told_in_a_line() {
        let said = |text: &str| read(text.as_bytes()).unwrap_err();
        let twice = "line 2: duplicate key \"a\" conflicts with the value on line 1; remove one of them";
        assert_eq!(said("a: 1\na: 2\n"), twice);
        assert!(said("a:\u{a0}1\nb: 2\n").contains("line 1 contains a non-breaking space"));
        assert!(said("a: 1\n---\nb: 2\n").contains("second document"));
        let tab = "line 3: YAML does not allow tabs for indentation; use spaces";
        assert_eq!(said("a:\n  b: c\n\td: e\n"), tab);
        assert_eq!(said("a:\n\n\tb: c\n"), tab);
        assert_eq!(said("a:\n  b: c\n  \td: e\n"), tab);
        assert_eq!(said("a: 1\n\n\tb: c\n"), tab);
        assert!(said("a: 1\na: [2,\n\t3]\n").starts_with("line 2: duplicate"));
        assert!(!said("{\n\t\"a\": 1,\n\t\"b\": [\n}\n").contains("spaces"));
    }

    #[test]
    fn byte_order_marks_and_legacy_comments_are_accepted() {
        let text = "a: \u{e9}\r\n";
        let expected = read(text.as_bytes());
        assert!(expected.is_ok());
        let with_mark = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
        let little: Vec<u8> = with_mark().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = with_mark().flat_map(u16::to_be_bytes).collect();
        let utf_8 = format!("\u{feff}{text}").into_bytes();
        let legacy_comments = b"a: \xc3\xa9 # cl\xe9\r\n# \xe9\r\n".to_vec();
        for bytes in [&little, &big, &utf_8, &legacy_comments] {
            assert_eq!(read(bytes), expected, "{bytes:?}");
        }
        for bytes in [
            &little[2..],
            &big[2..],
            &little[..little.len() - 1],
            b"a: b\nc: \xe9\n",
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.contains("UTF-8"), "{error}");
        }
    }
}
