//! Renders log entries as text, for diagnostics.

use super::supervisor;

/// A command or another encoded value as text that resembles JSON. Bytes after the value are left out.
#[must_use]
pub fn describe(mut bytes: &[u8]) -> String {
    let length = bytes.len();
    if let Some(own) = supervisor::describe(bytes) {
        return own;
    }
    match rmpv::decode::read_value(&mut bytes) {
        Ok(value) => value.to_string(),
        Err(_) => format!("{length} bytes (not valid MessagePack)"),
    }
}
