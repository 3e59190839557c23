//! Parses a backup key file, and decides which key encrypts and which keys are tried for decryption.
//!
//! A file has one key per line, the raw bytes of one key, or both. An operator rotates keys by adding a line at the
//! top. Comments, titles, PEM blocks, byte order marks and UTF-16 are tolerated.
//!
//! `key_line` provides the heuristics for text. A key has at least `MIN_KEY_BYTES` (32) bytes. `looks_random` accepts
//! one ASCII word that mixes digits and letters as a generated key does, and `embedded_keys` finds such words beside a
//! label, a comment or quotes.
//!
//! Invariants:
//!
//! - Only text or bytes that look random encrypt. A title or a PEM header is public, and would protect nothing. This is
//!   a heuristic: non-Latin text in an encoding other than UTF-8 can pass as random bytes.
//! - A member rejects a file in which a line above the first key may have been meant as a key. Skipping that line would
//!   leave a retired key in use. This includes a key followed by a comment: earlier releases read such a line
//!   differently, and could not decrypt what this release wrote with the same file.
//! - Anything that an earlier release may have encrypted with still decrypts. Release 0.2.0 used any long line, or the
//!   whole file if it was not UTF-8. An unnecessary candidate costs a key derivation, but a missing one makes a backup
//!   unreadable.
//! - Errors and debug output never contain key material.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use crate::key_line::{KeyLine, MIN_KEY_BYTES, embedded_keys, looks_random};

/// The keys of an archive. The first one encrypts, and any of them decrypts. Without one, nothing is encrypted.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("{} keys", self.current().len())]
pub struct Keys(Option<Arc<KeySource>>);

type KeySource = dyn Fn() -> Vec<Vec<u8>> + Send + Sync + RefUnwindSafe;

/// The reason why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// The file is empty, or too short to contain a key.
    #[error(
        "each line must contain an encryption key of at least 32 characters: generate a key with \
         `openssl rand -hex 32`"
    )]
    Short,
    /// The file contains no random key.
    #[error(
        "the file does not start with a random key: put the output of `openssl rand -hex 32` on the first \
         line. If a backup was already encrypted with this file, keep the existing contents below the new \
         key, because they are needed to decrypt that backup"
    )]
    NoKey,
    /// The line with this number is too short to be safe.
    #[error(
        "line {0} is too short for an encryption key (at least 32 characters): generate a key with \
         `openssl rand -hex 32`, or start the line with # if it is a comment"
    )]
    ShortLine(usize),
    /// The line with this number has a key and other text.
    #[error(
        "line {0} has a comment, a label or spaces in addition to a key: put the key alone on the first \
         line. If a backup was already encrypted with this file, also keep the original line below the \
         key, because the entire line may have been used as that backup's key"
    )]
    KeyWithText(usize),
    /// The line with this number names a secret instead of containing it.
    #[error(
        "line {0} is an unresolved reference to a secret, not a random key: put the secret's value or the \
         output of `openssl rand -hex 32` on the first line. If a backup was already encrypted with this \
         file, keep the reference below the new key, because the reference text may have been used as that \
         backup's key"
    )]
    Reference(usize),
    /// The line with this number is a word that could be guessed.
    #[error(
        "line {0} looks like a name, a path or a placeholder, not a random key: put the output of `openssl \
         rand -hex 32` on the first line. If a backup was already encrypted with this file, keep the \
         original line below the new key, because that line may be needed to decrypt the backup"
    )]
    Guessable(usize),
}

impl Keys {
    /// Reads a key file for a restore: a text with one key on each line, or the bytes of one key, or both.
    ///
    /// # Errors
    /// If nothing is long enough to be a key, or a UTF-8 file has a short, non-blank line outside comments and PEM
    /// blocks.
    pub fn parse(file: &[u8]) -> Result<Self, KeysError> {
        // Weak keys and mistakes are accepted, because a backup may already have been encrypted with them.
        Ok(KeyFile::parse(file)?.into_keys())
    }

    /// Like [`Self::parse`], but for a member, which also encrypts.
    ///
    /// # Errors
    /// Also if the file has no random key, or if it is unclear which key should encrypt.
    pub fn for_writing(file: &[u8]) -> Result<Self, KeysError> {
        let parsed = KeyFile::parse(file)?;
        if let Some(mistake) = parsed.mistake {
            return Err(mistake);
        }
        // A decryption-only candidate, such as a title, would otherwise come first and encrypt.
        if parsed.random_keys.is_empty() {
            return Err(KeysError::NoKey);
        }
        Ok(parsed.into_keys())
    }

    /// Creates keys that can be rotated while they are in use. `source` is called for every object. It must not block,
    /// and must return at least one key.
    #[must_use]
    pub fn from_source(source: impl Fn() -> Vec<Vec<u8>> + Send + Sync + RefUnwindSafe + 'static) -> Self {
        Self(Some(Arc::new(source)))
    }

    /// Returns the keys, beginning with the one that encrypts. The list is empty only if encryption is disabled.
    pub(crate) fn current(&self) -> Vec<Vec<u8>> {
        let Some(source) = &self.0 else {
            return Vec::new();
        };
        let keys = source();
        assert!(
            !keys.is_empty(),
            "a source without keys would turn encryption off"
        );
        keys
    }
}

/// The contents of a key file.
#[derive(Default)]
struct KeyFile {
    /// The keys that may encrypt, in file order.
    random_keys: Vec<Vec<u8>>,
    /// Everything else that may have encrypted an existing backup.
    decryption_only: Vec<Vec<u8>>,
    /// The first line above all keys that may have been meant as a key.
    mistake: Option<KeysError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Utf8,
    /// Not UTF-8, but valid text once zero bytes and byte order marks are removed.
    Utf16,
    /// Raw bytes, or text in an encoding such as Latin-1.
    Binary,
}

/// The effect of one line on the choice of the encryption key.
enum LineRole {
    Key,
    Ignored,
    /// An error for a member, unless a key precedes the line.
    Mistake(KeysError),
}

impl KeyFile {
    fn parse(file: &[u8]) -> Result<Self, KeysError> {
        let text = normalize(file);
        let original_text = str::from_utf8(file).ok();
        let encoding = match original_text {
            Some(_) => Encoding::Utf8,
            // `normalize` produces this character for bytes that are still not valid text. Treating a raw key as UTF-16
            // would reject it whenever a newline byte makes a short line.
            None if text.contains(char::REPLACEMENT_CHARACTER) => Encoding::Binary,
            None => Encoding::Utf16,
        };

        let mut parsed = Self::default();
        parsed.add_text_keys(&text, encoding)?;
        if let Some(original_text) = original_text {
            // Release 0.2.0 removed only a leading byte order mark, so its keys can differ from the normalized lines.
            parsed.add_long_lines(original_text.trim_start_matches(BYTE_ORDER_MARK), encoding);
        }
        parsed.add_long_lines(&text, encoding);
        // UTF-8 must not be tried as a raw key: a title in a non-Latin script would pass as random bytes, and encrypt.
        if encoding != Encoding::Utf8 {
            parsed.add_binary_keys(file);
        }

        if parsed.random_keys.is_empty() && parsed.decryption_only.is_empty() {
            return Err(KeysError::Short);
        }
        Ok(parsed)
    }

    fn into_keys(self) -> Keys {
        let mut keys = self.random_keys;
        keys.extend(self.decryption_only);
        assert!(
            !keys.is_empty(),
            "accepting a key file without keys would turn encryption off"
        );
        Keys::from_source(move || keys.clone())
    }

    /// Adds the keys on the lines of `text`, and records the first mistake.
    fn add_text_keys(&mut self, text: &str, encoding: Encoding) -> Result<(), KeysError> {
        let mut is_in_pem_block = false;
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            // The lines of a PEM block look random, but can be a fixed header or a public certificate.
            if is_in_pem_block || line.starts_with("-----BEGIN") {
                is_in_pem_block = !line.starts_with("-----END");
                continue;
            }
            if is_blank_or_comment(line) {
                continue;
            }

            match classify_line(line, number, encoding)? {
                LineRole::Key => self.random_keys.push(Vec::from(line)),
                LineRole::Mistake(mistake) if self.random_keys.is_empty() => {
                    self.mistake.get_or_insert(mistake);
                }
                // Below a key, a faulty line must be allowed to stay, because older objects may need it.
                LineRole::Mistake(_) | LineRole::Ignored => {}
            }

            // An operator may have added a label or a comment to a key after it was used. The filter only avoids a
            // duplicate.
            let embedded = embedded_keys(line).filter(|key| *key != line);
            self.decryption_only.extend(embedded.map(Vec::from));
        }
        Ok(())
    }

    /// Adds every line that an earlier release may have used as a key, including titles and the lines of PEM blocks.
    fn add_long_lines(&mut self, text: &str, encoding: Encoding) {
        // `trim` also removes Unicode whitespace, as release 0.2.0 did.
        for line in text.lines().map(str::trim) {
            // These tests only omit lines that cannot have encrypted anything. They also keep a file of comments from
            // being accepted for a restore.
            let is_candidate = !is_blank_or_comment(line) && line.len() >= MIN_KEY_BYTES;
            if is_candidate && is_text_line(line, encoding) {
                self.decryption_only.push(Vec::from(line));
            }
        }
    }

    /// Adds the keys of a file that is not UTF-8. Text keys may have been added above and below its original bytes.
    fn add_binary_keys(&mut self, file: &[u8]) {
        let lines = file.split_inclusive(|byte| *byte == b'\n');
        let prefix_len = leading_text_key_bytes(lines.clone());
        let suffix_len = leading_text_key_bytes(lines.rev());
        assert!(
            prefix_len + suffix_len < file.len(),
            "a file that consists of text keys is valid UTF-8"
        );

        let without_prefix = &file[prefix_len..];
        let middle = &file[prefix_len..file.len() - suffix_len];
        // A newline before an appended key is a separator. At the end of the file, it is one of the random bytes.
        let key = if suffix_len > 0 {
            middle.strip_suffix(b"\n").unwrap_or(middle)
        } else {
            middle
        };

        // A comment in a legacy encoding must not take precedence over a real key. Without another key, a leading `#`
        // is taken as a random byte.
        let is_comment = key.starts_with(b"#") && !self.random_keys.is_empty();
        if looks_like_random_bytes(key) && !is_comment {
            // The key at the top of the file encrypts.
            let position = if prefix_len > 0 { self.random_keys.len() } else { 0 };
            self.random_keys.insert(position, key.to_vec());
        }

        // Release 0.2.0 used the whole file, so try each form that the file may have had before it was edited. The last
        // form is a 32-byte key to which text was appended without a newline.
        let first_bytes = without_prefix.get(..MIN_KEY_BYTES).unwrap_or(without_prefix);
        for candidate in [file, without_prefix, middle, key, first_bytes] {
            // Shorter keys were never accepted, and would let an almost empty file pass as a key file.
            if candidate.len() >= MIN_KEY_BYTES {
                self.decryption_only.push(candidate.to_vec());
            }
        }
    }
}

/// Classifies the line with this `number`. An error rejects the whole file, even for a restore.
fn classify_line(line: &str, number: usize, encoding: Encoding) -> Result<LineRole, KeysError> {
    if line.len() < MIN_KEY_BYTES {
        return match encoding {
            // The line may be a password or a truncated key.
            Encoding::Utf8 => Err(KeysError::ShortLine(number)),
            // Release 0.2.0 may have used this whole file as a key, so a restore must accept it.
            Encoding::Utf16 => Ok(LineRole::Mistake(KeysError::ShortLine(number))),
            // Random bytes can contain newlines.
            Encoding::Binary => Ok(LineRole::Ignored),
        };
    }

    if !is_text_line(line, encoding) {
        // A key followed by a Latin-1 comment must not be skipped as if it were random bytes.
        if embedded_keys(line).next().is_some() {
            return Ok(LineRole::Mistake(KeysError::KeyWithText(number)));
        }
        return Ok(LineRole::Ignored);
    }

    Ok(match KeyLine::of(line) {
        KeyLine::Key => LineRole::Key,
        // A title has several words, none of which resembles a key. The other kinds are described in `KeysError`.
        KeyLine::Title => LineRole::Ignored,
        KeyLine::KeyWithText => LineRole::Mistake(KeysError::KeyWithText(number)),
        KeyLine::Reference => LineRole::Mistake(KeysError::Reference(number)),
        KeyLine::Guessable => LineRole::Mistake(KeysError::Guessable(number)),
    })
}

/// Decodes a file so that its text keys stay the same when an editor saves it in another encoding.
fn normalize(file: &[u8]) -> String {
    // Text keys are ASCII. To read UTF-16, drop its zero bytes and its byte order mark, whose bytes never occur in
    // UTF-8.
    let mut bytes = file.to_vec();
    bytes.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
    // A UTF-8 byte order mark can be in the middle, if a line was prepended to the file.
    String::from_utf8_lossy(&bytes).replace(BYTE_ORDER_MARK, "")
}

fn is_blank_or_comment(line: &str) -> bool {
    line.is_empty() || line.starts_with('#')
}

/// Returns `true` if the line was decoded reliably. [`normalize`] garbles non-ASCII characters in other encodings.
fn is_text_line(line: &str, encoding: Encoding) -> bool {
    encoding == Encoding::Utf8 || line.is_ascii()
}

/// The total length of the lines before the first one that is not a random text key. Counting a short or non-random
/// line could cut off part of a raw key that contains a newline byte.
fn leading_text_key_bytes<'a>(lines: impl Iterator<Item = &'a [u8]>) -> usize {
    let is_key = |text: &str| text.len() >= MIN_KEY_BYTES && looks_random(text);
    let keys = lines.take_while(|line| str::from_utf8(line).map(str::trim).is_ok_and(is_key));
    keys.map(<[u8]>::len).sum()
}

/// Distinguishes a raw key from guessable text with a few accented letters. About five in eight random bytes are
/// unprintable, so requiring a quarter leaves a wide margin. Zero bytes do not count, because UTF-16 text is full of
/// them.
fn looks_like_random_bytes(key: &[u8]) -> bool {
    let unprintable = key.iter().filter(|byte| !matches!(byte, 0 | b' '..=b'~')).count();
    key.len() >= MIN_KEY_BYTES && unprintable >= key.len() / 4
}

const BYTE_ORDER_MARK: char = '\u{feff}';

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    const BASE64: &str = "n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=";
    const TITLE: &str = "Backup key of the production cluster";

    #[test]
    fn first_random_key_encrypts_and_legacy_keys_still_decrypt() {
        let hex = HEX.as_bytes();
        let new = BASE64.as_bytes();
        let raw = &Vec::from_iter(140..172)[..];
        let utf16 = Vec::from_iter(
            format!("\u{feff}{HEX}\r\n")
                .encode_utf16()
                .flat_map(u16::to_le_bytes),
        );
        let latin1 = [b"# cl\xe9\n", hex].concat();
        let title = TITLE.as_bytes();
        let frame = b"-----BEGIN OPENSSH PRIVATE KEY-----";
        let slug = b"quorate-production-backup-key-2026";

        // The lines of a file, the key that encrypts, and what release 0.2.0 has used.
        for (lines, first, old) in [
            (&[hex, new][..], Some(hex), hex),
            (&[title, hex], Some(hex), title),
            (&[title], None, title),
            (&[slug, hex], None, slug),
            (&[&utf16[2..130]], Some(hex), &utf16[2..130]),
            (&[frame, new, b"-----END", hex], Some(hex), frame),
            (&[frame, new, b"short"], None, frame),
            (&[hex, frame, new], Some(hex), frame),
            (&[new, &[b"\xef\xbb\xbf", hex].concat()], Some(new), hex),
            (&[&utf16], Some(hex), &utf16),
            (&[new, &utf16], Some(new), hex),
            (&[&utf16, new], Some(hex), new),
            (&[&latin1], Some(hex), &latin1),
            (&[new, &latin1], Some(new), &latin1),
            (&[raw], Some(raw), raw),
            (&[raw, hex, b""], Some(raw), raw),
            (&[hex, raw], Some(hex), raw),
        ] {
            let file = lines.join(&b'\n');
            let writing = Keys::for_writing(&file).ok();
            let encrypting = writing.as_ref().map(|keys| keys.current().remove(0));
            assert_eq!(encrypting.as_deref(), first, "{lines:?}");
            assert!(
                Keys::parse(&file).unwrap().current().iter().any(|key| key == old),
                "{lines:?}"
            );
        }
    }

    fn decrypts(keys: &Keys, secret: &str) -> bool {
        keys.current().iter().any(|key| key == secret.as_bytes())
    }

    #[test]
    fn key_with_other_text_is_rejected_on_top_and_decrypts_below() {
        for line in [
            format!("{HEX}  # since January"),
            format!("{HEX}\t# new"),
            format!("{HEX} (new)"),
            format!("{HEX}; new"),
            format!("{HEX}  -"),
            format!("key: \"{HEX}\""),
            format!("export BACKUP_KEY={HEX}"),
        ] {
            let file = format!("# keys\r\n{line}\r\n{BASE64}\r\n");
            let error = Keys::for_writing(file.as_bytes()).err();
            assert_eq!(error, Some(KeysError::KeyWithText(2)), "{line}");
            let below = Keys::for_writing(format!("{BASE64}\n{line}").as_bytes());
            for keys in [Keys::parse(file.as_bytes()).unwrap(), below.unwrap()] {
                assert!(
                    [HEX, BASE64, &line].iter().all(|it| decrypts(&keys, it)),
                    "{line}"
                );
            }
        }
        let latin1 = [HEX.as_bytes(), b" # cl\xe9\n", BASE64.as_bytes()].concat();
        assert_eq!(Keys::for_writing(&latin1).err(), Some(KeysError::KeyWithText(1)));
    }

    #[test]
    fn references_and_placeholders_decrypt_but_never_encrypt() {
        for line in [
            "op://Production/Quorate/BackupKey",
            "\"op://Team Vault/Cluster One/Key Material\"",
            "ref+vault://kv/Team1/Cluster2#/Key3x",
            "arn:aws:ssm:eu-west-1:123456789012:parameter/Key-a1B2c3",
            "@Microsoft.KeyVault(VaultName=Kv1;SecretName=Key2)",
            "ENC[AES256_GCM,data:n4bQgYhMfWWaLqgxVrQFaOTxsrC4Is0V1s,type:str]",
            "{{ lookup('env', 'THE_KEY_OF_THE_CLUSTER') }}",
            "${KeyOfTheClusterInEuWest1AndUsEast2}",
            "BACKUP_KEY={{ vault_quorate_backup_key }}",
            "current: ${QUORATE_BACKUP_ENCRYPTION_KEY}",
            "passphrase: op://production/quorate/backup",
            "new: https://example.vault.azure.net/secrets/backup",
            "key: op://vault/quorate/credential-2027",
            "/run/secrets/KeyOfTheClusterInEuWest1",
            "ReplaceMeWithARealKeyBeforeGoingLive",
        ] {
            for file in [line.to_owned(), format!("{line}\n{HEX}")] {
                let error = Keys::for_writing(file.as_bytes()).unwrap_err().to_string();
                assert!(
                    error.starts_with("line 1 ") && !error.contains(line),
                    "{line}: {error}"
                );
                assert!(decrypts(&Keys::parse(file.as_bytes()).unwrap(), line));
            }
            let rotated = Keys::for_writing(format!("{HEX}\n{line}").as_bytes()).unwrap();
            assert!(decrypts(&rotated, line));
        }
    }

    #[test]
    fn random_words_that_earlier_releases_accepted_still_encrypt_unchanged() {
        for line in [
            &format!("BACKUP_KEY={HEX}"),
            &format!("\"{HEX}\""),
            "x7#Kq$2m{Zr9:/Tb4!nW8&cY1(pL5;vD3",
        ] {
            assert_eq!(
                Keys::for_writing(line.as_bytes()).unwrap().current()[0],
                line.as_bytes()
            );
        }
    }

    #[test]
    fn a_key_file_without_a_long_key_is_refused() {
        for file in ["", "\n# nothing\n", "password", &format!("{HEX}\nshort")] {
            assert!(Keys::parse(file.as_bytes()).is_err(), "{file}");
        }
        assert!(Keys::parse(&[0xff; 32]).is_ok() && Keys::parse(&[0xff; 31]).is_err());
    }
}
