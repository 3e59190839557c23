//! Checks that a key is random before it encrypts.
//!
//! With a placeholder or an unexpanded `${VARIABLE}` as the key, backups would succeed, and anyone could decrypt them.
//! These rules guard against such accidents. They do not measure entropy.

use super::MIN_KEY_BYTES;

/// True if the line has the form of a text key. Key generators print ASCII without spaces.
pub(super) fn is_word(line: &str) -> bool {
    line.len() >= MIN_KEY_BYTES && line.bytes().all(|byte| byte.is_ascii_graphic())
}

/// True if a word may encrypt. `BACKUP_KEY=` followed by a real key is as strong as that key.
pub(super) fn is_random_text(word: &str) -> bool {
    let value = word.split_once(['=', ':']).map_or(word, |(_label, value)| value);
    let is_strong = |text: &str| is_word(text) && looks_random(text) && !has_placeholder_word(text);
    !is_reference(word) && !is_reference(value) && (is_strong(word) || is_strong(value))
}

/// Distinguishes a raw key from text with a few accented letters. About five in eight random bytes are unprintable, so
/// a quarter leaves a wide margin. Zero bytes do not count, because UTF-16 text is full of them.
pub(super) fn is_random_bytes(key: &[u8]) -> bool {
    let unprintable = key.iter().filter(|byte| !matches!(byte, 0 | b' '..=b'~')).count();
    key.len() >= MIN_KEY_BYTES && unprintable >= key.len() / 4
}

fn is_reference(text: &str) -> bool {
    is_locator(text) || is_template(text)
}

/// True for a URL, and for the other ways in which secret managers name a secret.
fn is_locator(line: &str) -> bool {
    let line = line.trim_matches(['"', '\'']);
    // A random key can contain `://` after other punctuation. `=` and `"` allow for `NAME="scheme://..."`.
    let is_scheme = |text: &str| {
        text.chars()
            .all(|it| it.is_ascii_alphanumeric() || "+-_=\"".contains(it))
    };
    let is_url = line
        .split_once("://")
        .is_some_and(|(scheme, _)| is_scheme(scheme));
    is_url || LOCATOR_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
}

/// True for a variable or a template expression that was not expanded. Both brackets are required, because a random
/// key can start with an opening one.
fn is_template(line: &str) -> bool {
    let line = line.trim_matches(['"', '\'']);
    TEMPLATE_BRACKETS
        .iter()
        .any(|(open, close)| line.starts_with(open) && line.ends_with(close))
}

/// True if the text has a word that is common in names, paths and placeholders. Fewer than one in a million random keys
/// contains one.
fn has_placeholder_word(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    PLACEHOLDER_WORDS.iter().any(|word| text.contains(word))
}

/// True if a word alternates between digits, uppercase and lowercase letters as often as a generated key does. Names
/// and phrases have long runs of one class.
pub(super) fn looks_random(word: &str) -> bool {
    let classes = Vec::from_iter(word.bytes().filter_map(CharacterClass::of));
    let transitions = classes.windows(2).filter(|pair| pair[0] != pair[1]).count();
    let is_hex_or_uuid = word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    if is_hex_or_uuid {
        // Long hexadecimal text is not a phrase, so only fillers such as all zeros need to be rejected.
        transitions >= 1
    } else {
        transitions >= word.len() / MAX_BYTES_PER_TRANSITION
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CharacterClass {
    Digit,
    Uppercase,
    Lowercase,
}

impl CharacterClass {
    /// Punctuation has no class. Otherwise the separators in a path or a hyphenated name would count as randomness.
    fn of(byte: u8) -> Option<Self> {
        match byte {
            b'0'..=b'9' => Some(Self::Digit),
            b'A'..=b'Z' => Some(Self::Uppercase),
            b'a'..=b'z' => Some(Self::Lowercase),
            _ => None,
        }
    }
}

/// Random Base64 changes class at more than every second character, so this leaves a wide margin for real keys.
const MAX_BYTES_PER_TRANSITION: usize = 6;
/// The prefixes of secret references and still-encrypted values that are not URLs.
const LOCATOR_PREFIXES: [&str; 10] = [
    "arn:",
    "vault:",
    "file:",
    "env:",
    "ssm:",
    "projects/",
    "ENC[",
    "ENC(",
    "@Microsoft.KeyVault",
    "$ANSIBLE_VAULT",
];
/// The opening and closing delimiters of shell variables and common template languages.
const TEMPLATE_BRACKETS: [(&str, &str); 7] = [
    ("${", "}"),
    ("$(", ")"),
    ("{{", "}}"),
    ("((", "))"),
    ("%{", "}"),
    ("<%", "%>"),
    ("<path:", ">"),
];
/// Each has at least six letters, so that it is unlikely to occur in a random key.
const PLACEHOLDER_WORDS: [&str; 10] = [
    "backup",
    "change",
    "encrypt",
    "example",
    "password",
    "placeholder",
    "production",
    "quorate",
    "replace",
    "secret",
];
