//! Decodes text files that an editor or shell may have re-encoded.

use std::borrow::Cow;

/// Decodes UTF-8, or the encoding that a byte order mark names. Removes the mark and keeps the line endings. An invalid
/// byte, such as an accented letter in a legacy encoding, becomes U+FFFD.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}
