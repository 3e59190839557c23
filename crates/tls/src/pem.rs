//! Reads files in PEM form, as people make them, and explains why some cannot be read.
//!
//! - No error contains a part of the file or a parser's message: any file may contain a key.
//! - If a file cannot be parsed, its bytes are searched for common mistakes, and the error names the remedy.

use std::path::Path;

use rustls::pki_types::pem::PemObject;

use crate::files::{TlsError, malformed};
use crate::secret::ClusterSecret;
use crate::text::decode_text;

/// Reads all items of one kind from a file, in order.
///
/// # Errors
/// If the file is damaged, or is in another form that explains why it has no such item.
pub(crate) fn items<T: PemObject>(file: &Path, bytes: &[u8]) -> Result<Vec<T>, TlsError> {
    let found: Result<Vec<T>, _> = T::pem_slice_iter(decode_text(bytes).as_bytes()).collect();
    match found {
        Ok(items) if !items.is_empty() => Ok(items),
        found => match unreadable_pem(bytes) {
            Some(trouble) => Err(malformed(file, trouble)),
            None => found.map_err(|_| malformed(file, DAMAGED)),
        },
    }
}

/// The reason why a file that should be in PEM form cannot be read, if it can be recognized. The text contains
/// nothing from the file.
#[must_use]
pub fn unreadable_pem(bytes: &[u8]) -> Option<&'static str> {
    let text = decode_text(bytes);
    let has = |part: &str| text.contains(part);
    let lines = || text.split(['\n', '\r']);
    let is_marker = |line: &&str| line.starts_with(BEGIN) || line.starts_with(END);
    let markers = text.matches(BEGIN).count() + text.matches(END).count();
    if ClusterSecret::is_in(bytes) {
        Some("the file contains a cluster secret, but a PEM certificate or key is expected here")
    } else if is_pkcs12(bytes) {
        Some(
            "the file is in PKCS#12 format: convert it to PEM with \
             `openssl pkcs12 -in FILE -nodes -out NEW`",
        )
    } else if bytes.first() == Some(&DER_SEQUENCE) {
        Some(
            "the file is in DER format: convert it to PEM with \
             `openssl x509 -inform der -in FILE -out NEW` (for a private key, use `openssl pkey` with the \
             same options)",
        )
    } else if has("ENCRYPTED") {
        Some("the private key is encrypted: decrypt it with `openssl pkey -in FILE -out NEW`")
    } else if markers == 0 {
        None
    } else if has("-----\\n") || has("-----\\r\\n") {
        Some("the PEM file contains literal \\n sequences: replace them with line breaks")
    } else if lines().filter(is_marker).count() < markers || lines().any(|line| !is_alone(line)) {
        Some(
            "the PEM file has missing line breaks or indented lines: each BEGIN and END marker must be on \
             its own line, without indentation",
        )
    } else if !has(END) || !markers.is_multiple_of(2) {
        Some("the PEM file is incomplete: copy the entire file, including the BEGIN and END markers")
    } else {
        None
    }
}

/// True if a line that begins a section contains nothing else.
fn is_alone(line: &str) -> bool {
    let Some(label) = line.strip_prefix(BEGIN) else {
        return true;
    };
    let label = label.trim_ascii_end().strip_suffix("-----");
    label.is_some_and(|label| !label.contains('-'))
}

/// True if the bytes begin like a PKCS#12 file: a sequence with version 3, and then the type of its contents.
fn is_pkcs12(bytes: &[u8]) -> bool {
    let skipped = match bytes {
        [DER_SEQUENCE, 0x82, _, _, rest @ ..] | [DER_SEQUENCE, 0x80, rest @ ..] => rest,
        _ => return false,
    };
    skipped.starts_with(&[2, 1, 3, DER_SEQUENCE])
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
/// The first byte of every sequence in DER form, and so of certificates and keys.
pub(crate) const DER_SEQUENCE: u8 = 0x30;
const DAMAGED: &str = "the PEM file is malformed: cannot decode the data between the BEGIN and END markers";
