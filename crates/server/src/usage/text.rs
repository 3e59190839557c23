//! Keys, names and sizes as text for people.

use std::fmt::Write;

use base64::prelude::{BASE64_STANDARD, Engine};

/// Bytes as one line that is safe in a terminal. Invisible characters are escaped, and a long text is cut.
pub(super) fn shown(bytes: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _infallible = write!(text, "\\x{byte:02x}");
        }
    };
    for chunk in bytes[..bytes.len().min(MAX_BYTES)].utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.is_ascii_graphic() || letter.escape_debug().len() == 1 {
                true => text.push(letter),
                false => escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    if bytes.len() > MAX_BYTES {
        text.push_str("...");
    }
    text
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// A size in decimal units, as the dashboard shows sizes.
pub(super) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().si().to_string()
}

/// A number of seconds in words.
pub(super) fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} minutes", seconds / 60),
        _ => format!("{} hours", seconds / 3600),
    }
}

const MAX_BYTES: usize = 400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_invisible_is_shown() {
        assert_eq!(shown("a b/\"ü\\".as_bytes()), "a b/\"ü\\");
        assert_eq!(
            shown(b"\x1b[2J\n\xff\xe2\x80\xae"),
            r"\x1b[2J\x0a\xff\xe2\x80\xae"
        );
        assert_eq!(shown(&[b'x'; 9999]).len(), MAX_BYTES + 3);
    }
}
