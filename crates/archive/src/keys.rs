//! Parses a key file, tolerating comments, PEM blocks, byte order marks and UTF-16.
//!
//! - Only a key encrypts: a line of random characters, or random bytes. A title or the frame of a PEM file is public.
//! - Everything decrypts that release 0.2.0 would have encrypted with: any long line, and a whole file that is no UTF-8.

use std::sync::Arc;

/// The keys of an archive. The first one encrypts, and any of them decrypts. Without one, nothing is encrypted.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("{} keys", self.0.len())]
pub struct Keys(pub(crate) Arc<[Vec<u8>]>);

/// The reason why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// It is empty, or has a line that is too short to be safe.
    #[error(
        "each of its lines must be a key of at least 32 characters: make one with `openssl rand -hex 32`"
    )]
    Short,
    /// It has nothing that is fit to encrypt.
    #[error(
        "it does not begin with a random key: put a line from `openssl rand -hex 32` at its top, and keep the rest if a \
         backup was written with it"
    )]
    NoKey,
}

impl Keys {
    /// Reads a key file for a restore: a text with one key on each line, or the bytes of one key, or both.
    ///
    /// # Errors
    /// If there is no key, or one is too short to be safe.
    pub fn parse(file: &[u8]) -> Result<Self, KeysError> {
        let (mut keys, others) = read(file)?;
        keys.extend(others);
        Ok(Self(keys.into()))
    }

    /// As [`Self::parse`], for a member.
    ///
    /// # Errors
    /// Also if nothing in the file is fit to encrypt.
    pub fn for_writing(file: &[u8]) -> Result<Self, KeysError> {
        read(file)?.0.first().ok_or(KeysError::NoKey)?;
        Self::parse(file)
    }
}

type Secrets = Vec<Vec<u8>>;

/// The keys in their order, and what else may decrypt.
fn read(file: &[u8]) -> Result<(Secrets, Secrets), KeysError> {
    let (mut keys, mut others) = (Vec::new(), Vec::new());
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
    let (mut is_framed, mut is_doubtful) = (false, false);
    // The lines as release 0.2.0 has read them, and as they are meant.
    let as_read = str::from_utf8(file).unwrap_or_default();
    for text in [as_read.trim_start_matches('\u{feff}'), &text] {
        let long = lines_of(text)
            .into_iter()
            .filter(|line| !is_blank(line) && line.len() >= SHORTEST);
        others.extend(long.filter(|line| is_utf8 || line.is_ascii()).map(Vec::from));
    }
    for line in lines_of(&text).into_iter().filter(|line| !is_blank(line)) {
        is_framed |= line.starts_with("-----BEGIN");
        let is_end = line.starts_with("-----END");
        match line.len() {
            ..SHORTEST if is_utf8 && !is_framed => return Err(KeysError::Short),
            ..SHORTEST => {}
            _ if !is_utf8 && !line.is_ascii() => {}
            _ if is_random(&line) && !is_framed => keys.push(Vec::from(line)),
            // It may be meant as a new key, and the next line must not encrypt in its place.
            _ => is_doubtful |= keys.is_empty() && !is_framed && !line.contains(' '),
        }
        is_framed &= !is_end;
    }
    keys.retain(|_| !is_doubtful);
    if !is_utf8 {
        // Lines may have been added before and after random bytes, or after any file of release 0.2.0.
        let is_key = |line: &&[u8]| {
            str::from_utf8(line).is_ok_and(|it| it.trim().len() >= SHORTEST && is_random(it.trim()))
        };
        let lines = || file.split_inclusive(|byte| *byte == b'\n');
        let before: usize = lines().take_while(is_key).map(<[u8]>::len).sum();
        let after: usize = lines().rev().take_while(is_key).map(<[u8]>::len).sum();
        let (rest, raw) = (&file[before..], &file[before..file.len() - after]);
        let key = raw.strip_suffix(b"\n").filter(|_| after > 0).unwrap_or(raw);
        let unprintable = key.iter().filter(|byte| !matches!(byte, 0 | b' '..=b'~')).count();
        if key.len() >= SHORTEST && unprintable >= key.len() / 4 && (keys.is_empty() || key[0] != b'#') {
            keys.insert(if before > 0 { keys.len() } else { 0 }, key.to_vec());
        }
        let earlier = [file, rest, raw, key, rest.get(..SHORTEST).unwrap_or(rest)];
        others.extend(
            earlier
                .into_iter()
                .filter(|it| it.len() >= SHORTEST)
                .map(Vec::from),
        );
    }
    (keys.len() + others.len() > 0)
        .then_some((keys, others))
        .ok_or(KeysError::Short)
}

/// True for hexadecimal digits, and for one word in which small letters, capitals and digits take turns as by chance.
fn is_random(line: &str) -> bool {
    let kind = |byte: &u8| byte.is_ascii_alphanumeric().then_some(byte >> 5);
    let kinds = Vec::from_iter(line.as_bytes().iter().filter_map(kind));
    let turns = kinds.windows(2).filter(|pair| pair[0] != pair[1]).count();
    let is_hexadecimal = line.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    line.bytes().all(|byte| byte.is_ascii_graphic())
        && turns >= if is_hexadecimal { 1 } else { line.len() / 6 }
}

const SHORTEST: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    const BASE64: &str = "n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=";
    const TITLE: &str = "Backup key of the production cluster";

    #[test]
    fn only_a_key_encrypts_and_whatever_has_encrypted_decrypts() {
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

    #[test]
    fn a_key_file_without_a_long_key_is_refused() {
        for file in ["", "\n# nothing\n", "password", &format!("{HEX}\nshort")] {
            assert!(Keys::parse(file.as_bytes()).is_err(), "{file}");
        }
        assert!(Keys::parse(&[0xff; 32]).is_ok() && Keys::parse(&[0xff; 31]).is_err());
    }
}
