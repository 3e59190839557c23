//! Parses a key file, tolerating comments, PEM blocks, byte order marks and UTF-16.
//!
//! - Only a key encrypts: a line of random characters, or random bytes. A title or the frame of a PEM file is public.
//! - A line above the first key that may be meant as a key is an error, because skipping it would leave a retired key in
//!   use. That includes a key with a comment after it: earlier releases read such a line differently, so they could not
//!   decrypt what this one wrote with the same file.
//! - Everything decrypts that an earlier release would have encrypted with: any long line, and a whole file that is no UTF-8.

use std::sync::Arc;

use crate::key_line::{KeyLine, MIN_KEY_BYTES, embedded_keys, looks_random};

/// The keys of an archive. The first one encrypts, and any of them decrypts. Without one, nothing is encrypted.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("{} keys", self.0.len())]
pub struct Keys(pub(crate) Arc<[Vec<u8>]>);

/// The reason why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// It is empty, or too short to be safe.
    #[error(
        "each line must contain an encryption key of at least 32 characters: generate a key with \
         `openssl rand -hex 32`"
    )]
    Short,
    /// It has nothing that is fit to encrypt.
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
    /// If there is no key, or one is too short to be safe.
    pub fn parse(file: &[u8]) -> Result<Self, KeysError> {
        let KeyFile { mut keys, others, .. } = read(file)?;
        keys.extend(others);
        Ok(Self(keys.into()))
    }

    /// As [`Self::parse`], for a member.
    ///
    /// # Errors
    /// Also if nothing in the file is fit to encrypt, or it is unclear which key should.
    pub fn for_writing(file: &[u8]) -> Result<Self, KeysError> {
        let parsed = read(file)?;
        if let Some(mistake) = parsed.mistake {
            return Err(mistake);
        }
        parsed.keys.first().ok_or(KeysError::NoKey)?;
        Self::parse(file)
    }
}

/// The contents of a key file.
struct KeyFile {
    /// The keys that are fit to encrypt, in their order.
    keys: Vec<Vec<u8>>,
    /// Everything else that may decrypt.
    others: Vec<Vec<u8>>,
    /// The first line above all keys that may have been meant as a key.
    mistake: Option<KeysError>,
}

/// Classifies the lines of `text`, which is the decoded `file`.
fn read_lines(file: &[u8], text: &str) -> Result<KeyFile, KeysError> {
    let is_utf8 = str::from_utf8(file).is_ok();
    let is_text = !text.contains(char::REPLACEMENT_CHARACTER);
    let mut parsed = KeyFile {
        keys: Vec::new(),
        others: Vec::new(),
        mistake: None,
    };
    let mut is_framed = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if is_framed || line.starts_with("-----BEGIN") {
            is_framed = !line.starts_with("-----END");
            continue;
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let embedded = Vec::from_iter(embedded_keys(line).map(Vec::from));
        let mistake = if line.len() < MIN_KEY_BYTES {
            if is_utf8 {
                return Err(KeysError::ShortLine(number));
            }
            is_text.then_some(KeysError::ShortLine(number))
        } else if !is_utf8 && !line.is_ascii() {
            // These are random bytes, or text in an encoding such as Latin-1.
            (!embedded.is_empty()).then_some(KeysError::KeyWithText(number))
        } else {
            match KeyLine::of(line) {
                KeyLine::Key => {
                    parsed.keys.push(Vec::from(line));
                    None
                }
                KeyLine::Title => None,
                KeyLine::KeyWithText => Some(KeysError::KeyWithText(number)),
                KeyLine::Reference => Some(KeysError::Reference(number)),
                KeyLine::Guessable => Some(KeysError::Guessable(number)),
            }
        };
        if parsed.keys.is_empty() {
            parsed.mistake = parsed.mistake.or(mistake);
        }
        parsed
            .others
            .extend(embedded.into_iter().filter(|key| key != line.as_bytes()));
    }
    Ok(parsed)
}

fn read(file: &[u8]) -> Result<KeyFile, KeysError> {
    let is_utf8 = str::from_utf8(file).is_ok();
    // Keys are ASCII. To read UTF-16, drop its zero bytes and its byte order mark, whose bytes never occur in UTF-8.
    let unpadded = Vec::from_iter(
        file.iter()
            .copied()
            .filter(|byte| !matches!(byte, 0 | 0xfe | 0xff)),
    );
    // A UTF-8 byte order mark can be in the middle, if a line was prepended to the file.
    let text = String::from_utf8_lossy(&unpadded).replace('\u{feff}', "");
    // Trim Unicode whitespace too, as release 0.2.0 did.
    let lines_of = |text: &str| Vec::from_iter(text.lines().map(|line| line.trim().to_owned()));
    let is_blank = |line: &String| line.is_empty() || line.starts_with('#');
    let KeyFile {
        mut keys,
        mut others,
        mistake,
    } = read_lines(file, &text)?;
    // The lines as release 0.2.0 has read them, and as they are meant.
    let as_read = str::from_utf8(file).unwrap_or_default();
    for text in [as_read.trim_start_matches('\u{feff}'), &text] {
        let long = lines_of(text)
            .into_iter()
            .filter(|line| !is_blank(line) && line.len() >= MIN_KEY_BYTES);
        others.extend(long.filter(|line| is_utf8 || line.is_ascii()).map(Vec::from));
    }
    if !is_utf8 {
        // Lines may have been added before and after random bytes, or after any file of release 0.2.0.
        let is_key = |line: &&[u8]| {
            str::from_utf8(line).is_ok_and(|it| it.trim().len() >= MIN_KEY_BYTES && looks_random(it.trim()))
        };
        let lines = || file.split_inclusive(|byte| *byte == b'\n');
        let before: usize = lines().take_while(is_key).map(<[u8]>::len).sum();
        let after: usize = lines().rev().take_while(is_key).map(<[u8]>::len).sum();
        let (rest, raw) = (&file[before..], &file[before..file.len() - after]);
        let key = raw.strip_suffix(b"\n").filter(|_| after > 0).unwrap_or(raw);
        let unprintable = key.iter().filter(|byte| !matches!(byte, 0 | b' '..=b'~')).count();
        if key.len() >= MIN_KEY_BYTES && unprintable >= key.len() / 4 && (keys.is_empty() || key[0] != b'#') {
            keys.insert(if before > 0 { keys.len() } else { 0 }, key.to_vec());
        }
        let earlier = [file, rest, raw, key, rest.get(..MIN_KEY_BYTES).unwrap_or(rest)];
        others.extend(
            earlier
                .into_iter()
                .filter(|it| it.len() >= MIN_KEY_BYTES)
                .map(Vec::from),
        );
    }
    (keys.len() + others.len() > 0)
        .then_some(KeyFile {
            keys,
            others,
            mistake,
        })
        .ok_or(KeysError::Short)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    const BASE64: &str = "n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=";
    const TITLE: &str = "Backup key of the production cluster";

    #[test]
    fn first_random_key_encrypts_and_legacy_keys_still_decrypt() {
        let (hex, new, raw) = (HEX.as_bytes(), BASE64.as_bytes(), &Vec::from_iter(140..172)[..]);
        let utf16 = Vec::from_iter(
            format!("\u{feff}{HEX}\r\n")
                .encode_utf16()
                .flat_map(u16::to_le_bytes),
        );
        let (latin1, title) = ([b"# cl\xe9\n", hex].concat(), TITLE.as_bytes());
        let (frame, slug) = (
            b"-----BEGIN OPENSSH PRIVATE KEY-----",
            b"quorate-production-backup-key-2026",
        );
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
            assert_eq!(writing.as_ref().map(|keys| &keys.0[0][..]), first, "{lines:?}");
            assert!(
                Keys::parse(&file).unwrap().0.iter().any(|key| key == old),
                "{lines:?}"
            );
        }
    }

    fn decrypts(keys: &Keys, secret: &str) -> bool {
        keys.0.iter().any(|key| key == secret.as_bytes())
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
            assert_eq!(Keys::for_writing(line.as_bytes()).unwrap().0[0], line.as_bytes());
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
