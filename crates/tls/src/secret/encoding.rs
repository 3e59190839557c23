//! The text form of a cluster secret, specified in `docs/internals/formats/secret.md`.
//!
//! Every data line starts with a fixed prefix. A line can therefore be recognized and redacted on its own, even if
//! another parser quotes it or the BEGIN line is lost.

use std::ops::Range;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};

use super::{Authority, ClusterSecret, Generation, Port, SecretError, SecretId, SecretStage};
use crate::text::decode_text;

impl ClusterSecret {
    /// Parses the contents of a file. Accepts surrounding text, CRLF line endings, a byte order mark and UTF-16.
    ///
    /// # Errors
    /// If the bytes do not contain exactly one intact secret.
    pub fn parse(bytes: &[u8]) -> Result<Self, SecretError> {
        Self::split(&decode_text(bytes)).map(|(_, secret, _)| secret)
    }

    /// Returns the text before the secret, the secret, and the text after it. Neither text contains a line of a secret.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn split(text: &str) -> Result<(&str, Self, &str), SecretError> {
        if !Self::is_in(text.as_bytes()) {
            return Err(SecretError::Missing);
        }
        let begin = find_line(text, BEGIN).ok_or(SecretError::Truncated)?;
        let before = &text[..begin.start];
        let rest = &text[begin.end..];
        let end = find_line(rest, END).ok_or(SecretError::Truncated)?;
        let after = &rest[end.end..];
        if Self::is_in(before.as_bytes()) || Self::is_in(after.as_bytes()) {
            return Err(SecretError::Duplicate);
        }
        let bytes = decode_lines(&rest[..end.start]).ok_or(SecretError::Corrupt)?;
        Ok((before, decode(&bytes)?, after))
    }

    /// Returns `true` if the bytes contain any line of a secret, even of a damaged one.
    #[must_use]
    pub fn is_in(bytes: &[u8]) -> bool {
        // Dropping zero bytes finds ASCII in UTF-16 of either byte order, even if the file is truncated.
        let text = String::from_utf8_lossy(bytes).replace('\0', "");
        [BEGIN, END, LINE_PREFIX]
            .iter()
            .any(|marker| text.contains(marker))
    }

    /// Formats the secret, including its private keys, as a block of lines.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = format!("{BEGIN}\n");
        for line in encode(self).chunks(LINE_BYTES) {
            text.extend([LINE_PREFIX, &BASE64_STANDARD_NO_PAD.encode(line), "\n"]);
        }
        text + END + "\n"
    }
}

/// The position of the first line that consists of `marker`, including its line ending.
fn find_line(text: &str, marker: &str) -> Option<Range<usize>> {
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        if line.trim() == marker {
            return Some(start..start + line.len());
        }
        start += line.len();
    }
    None
}

fn decode_lines(body: &str) -> Option<Vec<u8>> {
    let lines = body.split_whitespace().map(|line| line.strip_prefix(LINE_PREFIX));
    BASE64_STANDARD_NO_PAD
        .decode(lines.collect::<Option<String>>()?)
        .ok()
}

fn encode(secret: &ClusterSecret) -> Vec<u8> {
    let stage = secret.stage();
    let mut bytes = vec![VERSION];
    bytes.extend(stage.id.0.to_be_bytes());
    bytes.extend(stage.generation.to_be_bytes());
    bytes.push(u8::from(stage.rotating));
    for generation in secret.generations() {
        bytes.extend(generation.stage.fingerprint.to_be_bytes());
        for authority in [&generation.peer_authority, &generation.client_authority] {
            put_field(&mut bytes, &authority.key);
            put_field(&mut bytes, &authority.certificate);
        }
        bytes.extend(generation.backup_key);
    }
    bytes.extend(secret.retired_backup_keys.as_flattened());
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    bytes
}

fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    let length = u16::try_from(field.len()).expect("keys and CA certificates are shorter than 64 KiB");
    bytes.extend(length.to_be_bytes());
    bytes.extend(field);
}

fn decode(bytes: &[u8]) -> Result<ClusterSecret, SecretError> {
    let (covered, checksum) = bytes.split_last_chunk().ok_or(SecretError::Corrupt)?;
    if crc32c::crc32c(covered) != u32::from_be_bytes(*checksum) {
        return Err(SecretError::Corrupt);
    }
    match covered {
        [VERSION, body @ ..] => Reader(body).secret().ok_or(SecretError::Corrupt),
        [version, ..] => Err(SecretError::Version(*version)),
        [] => Err(SecretError::Corrupt),
    }
}

/// The bytes that remain to be decoded.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn secret(mut self) -> Option<ClusterSecret> {
        let id = SecretId(u64::from_be_bytes(self.array()?));
        let generation = u32::from_be_bytes(self.array()?);
        let previous = match self.array()? {
            [0] => None,
            [1] => Some(self.generation(id, generation.checked_sub(1)?)?),
            [_] => return None,
        };
        let current = self.generation(id, generation)?;
        let (retired, remainder) = self.0.as_chunks();
        remainder.is_empty().then(|| ClusterSecret {
            current,
            previous,
            retired_backup_keys: retired.to_vec(),
        })
    }

    fn generation(&mut self, id: SecretId, generation: u32) -> Option<Generation> {
        let stage = SecretStage {
            id,
            generation,
            fingerprint: u32::from_be_bytes(self.array()?),
            rotating: false,
        };
        Some(Generation {
            stage,
            peer_authority: self.authority(stage, Port::Peer)?,
            client_authority: self.authority(stage, Port::Client)?,
            backup_key: self.array()?,
        })
    }

    fn authority(&mut self, stage: SecretStage, port: Port) -> Option<Authority> {
        let authority = Authority {
            stage,
            port,
            key: self.field()?,
            certificate: self.field()?,
        };
        authority.key_pair().is_ok().then_some(authority)
    }

    fn field(&mut self) -> Option<Vec<u8>> {
        let length = usize::from(u16::from_be_bytes(self.array()?));
        self.0.split_off(..length).map(<[u8]>::to_vec)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}

const VERSION: u8 = 1;
const BEGIN: &str = "-----BEGIN QUORATE CLUSTER SECRET-----";
const END: &str = "-----END QUORATE CLUSTER SECRET-----";
pub(crate) const LINE_PREFIX: &str = "QSECRET";
/// A multiple of three, so that the lines concatenate to one base64 text.
const LINE_BYTES: usize = 48;

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_with_checksum(body: &[u8]) -> Result<ClusterSecret, SecretError> {
        decode(&[body, &crc32c::crc32c(body).to_be_bytes()].concat())
    }

    #[test]
    fn short_body_with_valid_checksum_is_corrupt() {
        let bytes = encode(&ClusterSecret::generate().unwrap().rotate().unwrap());
        let body = &bytes[..bytes.len() - 4];
        decode_with_checksum(body).unwrap();
        for length in 0..body.len() {
            assert_eq!(decode_with_checksum(&body[..length]), Err(SecretError::Corrupt));
        }
    }

    #[test]
    fn later_version_is_reported() {
        assert_eq!(decode_with_checksum(&[2]), Err(SecretError::Version(2)));
    }
}
