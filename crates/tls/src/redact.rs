//! Removes secrets from messages, because they may quote a key or a password.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};

use crate::secret::LINE_PREFIX;

/// Returns `text` without the keys, certificates and passwords in it.
///
/// Hides text in PEM form, long words of base64, and the user and password in a URL. Meant for text that people
/// typed, for example a key instead of the name of its file. Other messages about secrets must not quote them at all.
#[must_use]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let text = without_sections(text.into());
    let text = without_base64(text);
    without_passwords(text)
}

/// True if `text` contains a PEM block or a line of a cluster secret, either directly or encoded in base64. Unlike
/// [`without_secrets`], this does not guess, so a random token or file name never counts.
#[must_use]
pub fn contains_key_material(text: &str) -> bool {
    if text.contains(BEGIN) || text.contains(LINE_PREFIX) {
        return true;
    }
    let unwrapped = text.replace("\\n", "").replace(char::is_whitespace, "");
    let words = unwrapped.split(|c| !is_base64(c) || c == '=');
    words
        .filter_map(encoded_text)
        .any(|inner| contains_key_material(&inner))
}

/// Hides everything from `-----BEGIN` to the end of its section, or to the end of the text.
fn without_sections(text: Cow<'_, str>) -> Cow<'_, str> {
    let Some(start) = text.find(BEGIN) else {
        return text;
    };
    let rest = &text[start..];
    let after = rest.find(END).and_then(|end| {
        let label = &rest[end + END.len()..];
        // The dashes after the label end the section.
        label.find("-----").map(|dashes| &label[dashes + 5..])
    });
    let after = without_sections(after.unwrap_or_default().into());
    format!("{}{HIDDEN}{after}", &text[..start]).into()
}

/// Hides words that may be base64 or a line of a cluster secret, and the lines that continue them.
fn without_base64(text: Cow<'_, str>) -> Cow<'_, str> {
    let mut kept = String::new();
    let mut rest = &*text;
    let mut is_hiding = false;
    while let Some(start) = rest.find(is_base64) {
        let (before, from) = rest.split_at(start);
        let (word, after) = from.split_at(from.find(|c| !is_base64(c)).unwrap_or(from.len()));
        let goes_on = is_hiding && before.trim().is_empty() && word.len() >= MIN_CONTINUED;
        match (goes_on, is_secret(word)) {
            (true, _) => {}
            (false, true) => kept.extend([before, HIDDEN]),
            (false, false) => kept.extend([before, word]),
        }
        is_hiding = goes_on || is_secret(word);
        rest = after;
    }
    match kept.contains(HIDDEN) {
        true => format!("{kept}{rest}").into(),
        false => text,
    }
}

fn is_base64(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+/=".contains(character)
}

/// Paths use the alphabet of base64 too, and must stay readable.
fn is_secret(word: &str) -> bool {
    let is_encoded = |part: &str| {
        let starts_like_key = DER_AND_PEM.iter().any(|beginning| part.starts_with(beginning));
        part.len() >= MIN_BASE64 && (starts_like_key || looks_random(part) || encoded_text(part).is_some())
    };
    word.contains(LINE_PREFIX) || word.split('=').any(is_encoded)
}

/// In base64, about half of all adjacent characters differ in whether they are capitals. In names, few do.
fn looks_random(word: &str) -> bool {
    let pairs = word.as_bytes().windows(2);
    let changes = pairs.filter(|pair| pair[0].is_ascii_uppercase() != pair[1].is_ascii_uppercase());
    let has_lowercase = word.bytes().any(|byte| byte.is_ascii_lowercase());
    has_lowercase && word.contains(|c: char| c.is_ascii_digit()) && changes.count() * 10 >= word.len() * 3
}

/// Returns the text that `word` encodes, if it is mostly ASCII. The word may be cut off, or follow a directory name.
fn encoded_text(word: &str) -> Option<String> {
    if word.len() < MIN_BASE64 {
        return None;
    }
    (0..4).find_map(|offset| {
        let (groups, _) = word.as_bytes()[offset..].as_chunks::<4>();
        let mut bytes = BASE64_STANDARD_NO_PAD.decode(groups.as_flattened()).ok()?;
        // This turns ASCII in UTF-16 into plain ASCII.
        bytes.retain(|byte| *byte != 0);
        let length = bytes.len();
        bytes.retain(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
        (bytes.len() * 10 > length * 9).then(|| bytes.into_iter().map(char::from).collect())
    })
}

/// Hides the user and the password in each URL.
fn without_passwords(text: Cow<'_, str>) -> Cow<'_, str> {
    let ends = |c: char| c.is_whitespace() || "\"',;<>".contains(c);
    let mut kept = String::new();
    let mut rest = &*text;
    while let Some((before, after)) = rest.split_once("://") {
        let (url, next) = after.split_at(after.find(ends).unwrap_or(after.len()));
        kept.extend([before, "://"]);
        match url.rsplit_once('@') {
            Some((_, host)) => kept.extend(["...@", host]),
            None => kept.push_str(url),
        }
        rest = next;
    }
    match kept.is_empty() {
        true => text,
        false => format!("{kept}{rest}").into(),
    }
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const HIDDEN: &str = "(redacted key or certificate)";
/// The beginnings of sequences in DER form, and of PEM files, in base64.
const DER_AND_PEM: [&str; 4] = ["MC", "MF", "MI", "LS0tLS1"];
/// The shortest word that counts as a secret. An Ed25519 key has 64 characters.
const MIN_BASE64: usize = 40;
const MIN_CONTINUED: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_files_are_recognized_and_each_of_their_lines_is_hidden() {
        let file = format!("# Zürich\n{}", include_str!("../tests/golden/secret-v1"));
        let utf16 = Vec::from_iter(file.encode_utf16().flat_map(u16::to_le_bytes));
        let once = BASE64_STANDARD_NO_PAD.encode(&file);
        for bytes in [file.as_bytes(), &utf16, once.as_bytes()] {
            let encoded = BASE64_STANDARD_NO_PAD.encode(bytes);
            let (lines, _) = encoded.as_bytes().as_chunks::<76>();
            let lines = Vec::from_iter(lines.iter().map(|line| String::from_utf8_lossy(line)));
            assert!(contains_key_material(&lines.join("\n")));
            assert!(contains_key_material(&format!("/srv/{encoded}")));
            for line in &lines[1..] {
                assert_eq!(without_secrets(line), HIDDEN);
            }
        }
    }

    #[test]
    fn random_token_is_hidden_but_is_not_key_material() {
        let token = "q3ZpX0vB7nLr+Ye2TkWc9uHs1MdA/f8GjN4oVx6RbEw=";
        assert_eq!(without_secrets(token), HIDDEN);
        assert!(!contains_key_material(token));
    }

    #[test]
    fn long_paths_and_checksums_stay_readable() {
        for text in [
            "/Users/Alice/Documents/Projects/Quorate/Production2/cluster.conf",
            "/mnt/PROD/EU1/backups/quorate/production/cluster1/members",
            &"0123456789abcdef".repeat(4),
        ] {
            assert_eq!(without_secrets(text), text);
        }
    }

    #[test]
    fn keys_and_passwords_are_hidden_and_nothing_else() {
        let body = format!("MII{}", "aB3+/".repeat(12));
        let section = format!("-----BEGIN PRIVATE KEY-----\n{body}\n{body}==\n-----END PRIVATE KEY-----");
        for (text, expected) in [
            ("cannot read /var/lib/Quorate1/a.key", None),
            ("no such member: http://10.0.0.1:2380, https://b:1", None),
            (
                &*format!("{section}: not found"),
                Some(format!("{HIDDEN}: not found")),
            ),
            (&section.replace('\n', " ")[..60], Some(HIDDEN.to_owned())),
            (
                &format!("a {body}\n{body} b {section} c"),
                Some(format!("a {HIDDEN} b {HIDDEN} c")),
            ),
            (
                "http://root:pass/wo@rd@h:1, http://h:2 and 'https://u@h'",
                Some("http://...@h:1, http://h:2 and 'https://...@h'".to_owned()),
            ),
        ] {
            assert_eq!(without_secrets(text), expected.as_deref().unwrap_or(text));
        }
    }
}
