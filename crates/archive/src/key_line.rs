//! Classifies one line of a key file: a key, a title, or something that was probably meant as a key and is not one.

/// The meaning of a line that is long enough to be a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLine {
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
    pub(crate) fn of(line: &str) -> Self {
        let has_spaces = line.contains(char::is_whitespace);
        let has_key = embedded_keys(line).next().is_some();
        let is_grouped_hex = line
            .chars()
            .all(|it| it.is_ascii_hexdigit() || it.is_whitespace());
        let has_text = has_spaces && (has_key || is_grouped_hex || line.contains(" #"));
        if is_reference(line) || is_labelled_reference(line) {
            Self::Reference
        } else if has_text {
            Self::KeyWithText
        } else if has_spaces {
            Self::Title
        } else if looks_random(line) && (has_key || !has_placeholder_word(line)) {
            Self::Key
        } else {
            Self::Guessable
        }
    }
}

/// The keys in a line that also has a comment, a label or quotes.
pub(crate) fn embedded_keys(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|it: char| it.is_whitespace() || "#\"',;:".contains(it));
    let value = line.split_once('=').map(|(_, value)| value);
    let candidates = line.split_whitespace().chain(words).chain(value);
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
    let is_one_word = !label.contains(char::is_whitespace);
    // Some secret managers use web addresses, such as `https://NAME.vault.azure.net/secrets/NAME`.
    let names_secret = SECRET_LABELS.iter().any(|word| label.contains(word)) || value.contains("/secret");
    let is_ordinary_link = !names_secret && LINK_PREFIXES.iter().any(|prefix| value.starts_with(prefix));
    is_one_word && is_reference(value) && !is_ordinary_link
}

fn is_reference(text: &str) -> bool {
    is_locator(text) || is_template(text)
}

/// True for a URL, and for the other ways in which secret managers name a secret.
fn is_locator(line: &str) -> bool {
    let line = line.trim_matches(['"', '\'']);
    let is_scheme = |text: &str| {
        text.chars()
            .all(|it| it.is_ascii_alphanumeric() || "+-_=\"".contains(it))
    };
    line.split_once("://")
        .is_some_and(|(scheme, _)| is_scheme(scheme))
        || LOCATOR_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
}

/// True for a variable or a template expression that was not expanded.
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

/// True for hexadecimal digits, and for one word in which small letters, capitals and digits take turns as by chance.
pub(crate) fn looks_random(line: &str) -> bool {
    let kind = |byte: &u8| byte.is_ascii_alphanumeric().then_some(byte >> 5);
    let kinds = Vec::from_iter(line.as_bytes().iter().filter_map(kind));
    let turns = kinds.windows(2).filter(|pair| pair[0] != pair[1]).count();
    let is_hexadecimal = line.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    line.bytes().all(|byte| byte.is_ascii_graphic())
        && turns >= if is_hexadecimal { 1 } else { line.len() / 6 }
}

/// The minimum length of a key.
pub(crate) const MIN_KEY_BYTES: usize = 32;
const SECRET_LABELS: [&str; 3] = ["key", "pass", "secret"];
const LINK_PREFIXES: [&str; 5] = ["http://", "https://", "s3://", "gs://", "az://"];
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
const TEMPLATE_BRACKETS: [(&str, &str); 7] = [
    ("${", "}"),
    ("$(", ")"),
    ("{{", "}}"),
    ("((", "))"),
    ("%{", "}"),
    ("<%", "%>"),
    ("<path:", ">"),
];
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
