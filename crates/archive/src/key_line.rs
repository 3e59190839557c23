//! Classifies one line of a backup encryption key file.
//!
//! The first key in the file encrypts, and an operator rotates keys by adding a line at the top. Two mistakes would go
//! unnoticed, because backups would still succeed:
//!
//! - Accepting public text as a key, such as a title or an unexpanded `${VARIABLE}`, lets anyone decrypt the backup.
//! - Skipping a line that was meant as the new key leaves the retired key below it in use.
//!
//! So only a [`KeyLine::Key`] encrypts, and only a [`KeyLine::Title`] is skipped. Any other line above the first key
//! stops the member from starting.
//!
//! The caller, the key file parser, enforces this. It handles blank lines, `#` comments and short lines itself.
//!
//! The rules are heuristics against accidents, not a measure of entropy. A wrong result cannot make a backup
//! unreadable, because every line that is classified here is also tried for decryption.

/// The meaning of a line that is long enough to be a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLine {
    /// A single word that looks random.
    Key,
    /// A sentence that describes the file.
    Title,
    /// A key with a comment, a label or spaces on the same line.
    KeyWithText,
    /// The name or location of a secret, which some tool should have replaced with its value.
    Reference,
    /// A single word that is not random.
    Guessable,
}

impl KeyLine {
    /// Classifies a trimmed line of at least [`MIN_KEY_BYTES`] bytes.
    pub(crate) fn of(line: &str) -> Self {
        // References come first: one with spaces would pass as a title, and one with a random ID as a key.
        if is_reference(line) || is_labelled_reference(line) {
            return Self::Reference;
        }

        // A usable key never has whitespace, and a single word is never skipped, because it may be meant as a key.
        if line.contains(char::is_whitespace) {
            if may_contain_key(line) {
                Self::KeyWithText
            } else {
                Self::Title
            }
        } else if is_usable_key(line) {
            Self::Key
        } else {
            Self::Guessable
        }
    }
}

/// Returns `true` if a line with whitespace may have been meant as a key, and so must not be skipped as a title.
fn may_contain_key(line: &str) -> bool {
    // A hex dump splits a key into groups that are each too short to be recognized.
    let is_grouped_hex = line
        .chars()
        .all(|it| it.is_ascii_hexdigit() || it.is_whitespace());
    // A trailing comment suggests that the text before it is a value, even if that value is a weak key.
    let has_trailing_comment = line.contains(" #");
    has_embedded_key(line) || is_grouped_hex || has_trailing_comment
}

/// Returns `true` if a line without whitespace may encrypt.
fn is_usable_key(word: &str) -> bool {
    // `ReplaceMeWithARealKeyBeforeGoingLive` changes case often enough to look random. In contrast, `BACKUP_KEY=`
    // followed by a real key is as strong as that key, despite its label.
    let is_placeholder = has_placeholder_word(word) && !has_embedded_key(word);
    looks_random(word) && !is_placeholder
}

fn has_embedded_key(line: &str) -> bool {
    embedded_keys(line).next().is_some()
}

/// The possible keys in a line that may also have a comment, a label or quotes. The result can contain duplicates.
pub(crate) fn embedded_keys(line: &str) -> impl Iterator<Item = &str> {
    // Punctuation may delimit a key or be part of it, so both readings are tried.
    let words = line.split_whitespace();
    let unquoted = line.split(|it: char| it.is_whitespace() || "#\"',;:".contains(it));
    // Only the first `=` separates a label, because Base64 uses it as padding.
    let assigned = line.split_once('=').map(|(_, value)| value);

    let candidates = words.chain(unquoted).chain(assigned);
    // Without these tests, a short token, a long word or a name in a title would count as a key, and the title would
    // stop the member. The last test also keeps a placeholder from being its own embedded key.
    candidates.filter(|word| word.len() >= MIN_KEY_BYTES && looks_random(word) && !has_placeholder_word(word))
}

/// True for a line of the form `LABEL=REFERENCE` or `LABEL: REFERENCE`, but not for a title such as
/// `Docs: https://...`.
fn is_labelled_reference(line: &str) -> bool {
    let Some((label, value)) = line.trim_start_matches("export ").split_once(['=', ':']) else {
        return false;
    };
    let label = label.trim().to_ascii_lowercase();
    let value = value.trim();

    // Several words before a colon are prose, and rejecting them would stop a member over a harmless title.
    let is_one_word = !label.contains(char::is_whitespace);
    // Some secret managers use web addresses, such as `https://NAME.vault.azure.net/secrets/NAME`.
    let names_secret = SECRET_LABELS.iter().any(|word| label.contains(word)) || value.contains("/secret");
    let is_ordinary_link = !names_secret && LINK_PREFIXES.iter().any(|prefix| value.starts_with(prefix));
    // An ordinary link is part of a title. Treating a link to a secret as one would skip the intended key.
    is_one_word && is_reference(value) && !is_ordinary_link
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

/// Returns `true` for one printable ASCII word that alternates between digits, uppercase and lowercase letters as often
/// as a generated key does. Names and phrases have long runs of one class.
pub(crate) fn looks_random(word: &str) -> bool {
    // Key generators print ASCII without spaces. Other characters indicate prose or raw bytes, and may change when an
    // editor saves the file in another encoding.
    if !word.bytes().all(|byte| byte.is_ascii_graphic()) {
        return false;
    }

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

/// The length of 128 bits in hexadecimal. Keys are not stretched, so short ones would be open to brute force.
pub(crate) const MIN_KEY_BYTES: usize = 32;
/// Random Base64 changes class at more than every second character, so this leaves a wide margin for real keys.
const MAX_BYTES_PER_TRANSITION: usize = 6;
/// Words in a label which indicate that the link after it points to a secret.
const SECRET_LABELS: [&str; 3] = ["key", "pass", "secret"];
/// The schemes of links to documentation or to the backup location, which are common in titles.
const LINK_PREFIXES: [&str; 5] = ["http://", "https://", "s3://", "gs://", "az://"];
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labelled_link_is_a_title() {
        for line in [
            "Docs: https://wiki.example.com/runbooks/backups",
            "Bucket: s3://example-backups/production",
        ] {
            assert_eq!(KeyLine::of(line), KeyLine::Title, "{line}");
        }
    }
}
