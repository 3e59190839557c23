//! Removes secrets from messages, because they may quote a key or a password.

use std::borrow::Cow;

use crate::secret::LINE_PREFIX;

/// Returns `text` without the keys, certificates and passwords in it.
///
/// Hides text in PEM form, the base64 of a key or a certificate, and the user and password in a URL. Meant for
/// text that people typed, for example a key instead of the name of its file. Other messages about secrets must
/// not quote them at all.
#[must_use]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let text = without_sections(text.into());
    let text = without_base64(text);
    without_passwords(text)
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

/// Hides words that begin like the base64 of a key, a certificate or a PEM file, and the lines that continue them.
/// Also hides each line of a cluster secret.
fn without_base64(text: Cow<'_, str>) -> Cow<'_, str> {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let is_secret = |word: &str| {
        let starts_like_key = DER_AND_PEM.iter().any(|beginning| word.starts_with(beginning));
        (starts_like_key && word.len() >= MIN_BASE64) || word.contains(LINE_PREFIX)
    };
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
