//! Lists everything in a key file that may have encrypted a stored backup.
//!
//! Release 0.2.0 encrypted with any long line, or with the whole file if it was not UTF-8. The file may also have been
//! edited since. An unnecessary candidate costs a key derivation, but a missing one makes a backup unreadable.

use std::collections::BTreeSet;

use super::{MIN_KEY_BYTES, RawKey, key_lines};

/// Returns the candidates for decryption, without duplicates.
pub(super) fn in_file(file: &[u8]) -> Vec<Vec<u8>> {
    let mut found: Vec<&[u8]> = Vec::new();
    let ascii = ascii_lines(file);
    let words = key_lines(&ascii).flat_map(|(_, line)| readings(line));
    let intact = words.filter(|word| !word.contains(char::REPLACEMENT_CHARACTER));
    found.extend(intact.map(str::as_bytes));

    if let Ok(text) = str::from_utf8(file) {
        let lines = key_lines(text.trim_start_matches(BYTE_ORDER_MARK));
        found.extend(lines.map(|(_, line)| line.as_bytes()));
    }
    if let Some(raw) = RawKey::of(file) {
        found.extend([file, raw.without_keys_above, raw.without_text_keys, raw.key]);
        // Text may have been appended to a key without a newline.
        found.extend(raw.without_keys_above.get(..MIN_KEY_BYTES));
    }

    let mut seen = BTreeSet::new();
    found.retain(|key| key.len() >= MIN_KEY_BYTES && seen.insert(*key));
    found.into_iter().map(Vec::from).collect()
}

/// Makes ASCII lines readable in a file that mixes encodings, as it does once a key is prepended to a UTF-16 file.
fn ascii_lines(file: &[u8]) -> String {
    let mut bytes = file.to_vec();
    bytes.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
    String::from_utf8_lossy(&bytes).replace(BYTE_ORDER_MARK, "")
}

/// The line itself, and the key in it if a label, quotes or a comment were added after the key was used.
fn readings(line: &str) -> impl Iterator<Item = &str> {
    let unquoted = line.split(|it: char| it.is_whitespace() || "#\"',;:".contains(it));
    // Only the first `=` separates a label, because Base64 uses it as padding.
    let assigned = line.split_once('=').map(|(_, value)| value);
    [line]
        .into_iter()
        .chain(line.split_whitespace())
        .chain(unquoted)
        .chain(assigned)
}

const BYTE_ORDER_MARK: char = '\u{feff}';
