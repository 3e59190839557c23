//! Reads a backup key file: one key on each line, or the raw bytes of one key. Lines that start with `#` are comments.
//!
//! - The first key encrypts. A member refuses a file that starts with anything else: skipping a faulty line would leave
//!   a retired key in use, and accepting it could encrypt with public text.
//! - Whatever any release may have encrypted with still decrypts, as listed in [`candidates`].
//! - Errors and debug output never contain key material.

mod candidates;
mod strength;

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use strength::{is_random_bytes, is_random_text, is_word, looks_random};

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
    /// The line with this number should contain the key that encrypts, but does not.
    #[error(
        "line {0} is not a random key of at least 32 characters, alone on its line. If the key is further down, move \
         it to the first line. If the file is in UTF-16, save it as UTF-8. If it has no key, put the output of \
         `openssl rand -hex 32` on the first line, and keep the other lines, which may decrypt an existing backup"
    )]
    NotAKey(usize),
}

impl Keys {
    /// Reads a key file for a restore. Weak keys are accepted, because a backup may already be encrypted with them.
    ///
    /// # Errors
    /// If nothing is long enough to be a key.
    pub fn parse(file: &[u8]) -> Result<Self, KeysError> {
        Self::starting_with(encryption_key(file).ok(), file)
    }

    /// Like [`Self::parse`], but for a member, which also encrypts.
    ///
    /// # Errors
    /// If the file does not start with a random key.
    pub fn for_writing(file: &[u8]) -> Result<Self, KeysError> {
        Self::starting_with(Some(encryption_key(file)?), file)
    }

    fn starting_with(first: Option<Vec<u8>>, file: &[u8]) -> Result<Self, KeysError> {
        let mut others = candidates::in_file(file);
        others.retain(|key| Some(key) != first.as_ref());
        let keys = Vec::from_iter(first.into_iter().chain(others));
        if keys.is_empty() {
            return Err(KeysError::Short);
        }
        Ok(Self::from_source(move || keys.clone()))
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

/// Returns the key at the top of the file.
fn encryption_key(file: &[u8]) -> Result<Vec<u8>, KeysError> {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    let first = key_lines(&text).next();
    // Random bytes are never one long word, so such a line is meant as a text key.
    if let Some((number, line)) = first.filter(|(_, line)| is_word(line)) {
        let key = is_random_text(line).then(|| Vec::from(line));
        return key.ok_or(KeysError::NotAKey(number));
    }
    match RawKey::of(file) {
        Some(raw) if raw.may_encrypt() => Ok(raw.key.to_vec()),
        _ => Err(first.map_or(KeysError::Short, |(number, _)| KeysError::NotAKey(number))),
    }
}

/// The lines that are neither blank nor comments, trimmed, with their numbers.
fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The parts of a file that is not UTF-8. A rotation adds text keys above or below its original bytes.
struct RawKey<'a> {
    without_keys_above: &'a [u8],
    without_text_keys: &'a [u8],
    /// The same bytes without the newline that separates them from a key below.
    key: &'a [u8],
}

impl<'a> RawKey<'a> {
    /// Returns `None` for UTF-8, in which a title in a non-Latin script would pass as random bytes.
    fn of(file: &'a [u8]) -> Option<Self> {
        if str::from_utf8(file).is_ok() {
            return None;
        }
        // Counting any other line could cut off part of the bytes that a stored backup was encrypted with.
        let is_key = |line: &str| is_word(line) && looks_random(line);
        let is_text_key = |line: &&[u8]| str::from_utf8(line).map(str::trim).is_ok_and(is_key);
        let lines = file.split_inclusive(|byte| *byte == b'\n');
        let above: usize = lines.clone().take_while(is_text_key).map(<[u8]>::len).sum();
        let below: usize = lines.rev().take_while(is_text_key).map(<[u8]>::len).sum();

        let without_text_keys = &file[above..file.len() - below];
        // At the end of the file, a newline is one of the random bytes.
        let separated = without_text_keys.strip_suffix(b"\n").filter(|_| below > 0);
        Some(Self {
            without_keys_above: &file[above..],
            without_text_keys,
            key: separated.unwrap_or(without_text_keys),
        })
    }

    /// Text in a legacy encoding can pass as random bytes. It shows itself by a long run of ASCII outside the comments,
    /// or by a comment above a text key.
    fn may_encrypt(&self) -> bool {
        let is_ascii_text = |run: &[u8]| run.iter().all(|byte| matches!(byte, b'\t' | b' '..=b'~'));
        let has_ascii_text = key_lines(&String::from_utf8_lossy(self.key))
            .any(|(_, line)| line.as_bytes().windows(MIN_KEY_BYTES).any(is_ascii_text));
        let has_key_below = self.without_text_keys.len() < self.without_keys_above.len();
        let is_comment = has_key_below && self.key.starts_with(b"#");
        is_random_bytes(self.key) && !has_ascii_text && !is_comment
    }
}

/// The length of 128 bits in hexadecimal. Keys are not stretched, so short ones would be open to brute force.
const MIN_KEY_BYTES: usize = 32;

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
        let cyrillic = &[&b"# "[..], &[0xea; 40]].concat()[..];
        let commented = [hex, b" # new"].concat();
        let ruled = [&[b'#'; 40][..], &latin1].join(&b'\n');
        let commented_raw = [b"# ", title, b"\n", raw].concat();

        // The lines of a file, the key that encrypts, and what release 0.2.0 has used.
        for (lines, first, old) in [
            (&[hex, new][..], Some(hex), hex),
            (&[title, hex], None, hex),
            (&[hex, title], Some(hex), title),
            (&[title], None, title),
            (&[slug, hex], None, slug),
            (&[&utf16[2..130]], None, &utf16[2..130]),
            (&[new, &utf16[2..130]], Some(new), hex),
            (&[frame, new, b"-----END", hex], None, hex),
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
            (&[&commented_raw], Some(&commented_raw), &commented_raw),
            (&[cyrillic, title, hex], None, hex),
            (&[cyrillic, b"keys", hex], None, hex),
            (
                &[cyrillic, b"{{ vault_quorate_backup_key_prod }}"],
                None,
                b"{{ vault_quorate_backup_key_prod }}",
            ),
            (&[&commented, raw, raw], None, hex),
            (&[new, &ruled], Some(new), &ruled),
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
            assert_eq!(error, Some(KeysError::NotAKey(2)), "{line}");
            let below = Keys::for_writing(format!("{BASE64}\n{line}").as_bytes());
            for keys in [Keys::parse(file.as_bytes()).unwrap(), below.unwrap()] {
                assert!(
                    [HEX, BASE64, &line].iter().all(|it| decrypts(&keys, it)),
                    "{line}"
                );
            }
        }
        let latin1 = [HEX.as_bytes(), b" # cl\xe9\n", BASE64.as_bytes()].concat();
        assert_eq!(Keys::for_writing(&latin1).err(), Some(KeysError::NotAKey(1)));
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
        for file in ["", "\n# nothing\n", "password"] {
            assert!(Keys::parse(file.as_bytes()).is_err(), "{file}");
            assert!(Keys::for_writing(file.as_bytes()).is_err(), "{file}");
        }
        assert!(Keys::parse(&[0xff; 32]).is_ok() && Keys::parse(&[0xff; 31]).is_err());
    }
}
