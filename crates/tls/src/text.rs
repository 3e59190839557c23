//! Decodes text files that an editor or shell may have re-encoded.

/// Decodes UTF-8, or UTF-16 with a byte order mark. Removes the mark and keeps the line endings. Bytes that are not
/// UTF-8 are read as Latin-1, in which an editor may have saved a comment. Returns `None` for binary data.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> Option<String> {
    match bytes {
        [0xff, 0xfe, text @ ..] => decode_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decode_utf16(text, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => decode_bytes(text),
    }
}

fn decode_bytes(bytes: &[u8]) -> Option<String> {
    let is_binary = bytes.contains(&0) && str::from_utf8(bytes).is_err();
    if is_binary {
        return None;
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    Some(text)
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else {
        return None;
    };
    let units = pairs.iter().copied().map(unit);
    char::decode_utf16(units).map(Result::ok).collect()
}
