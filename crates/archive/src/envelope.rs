//! The *envelope* around every backup object: compression, optional encryption and a checksum. Sizes are in bytes.
//!
//! ```text
//! plain       QUORARC\n | version: 4 | 0 |                                zstd of the contents            | CRC: 4
//! encrypted   QUORARC\n | version: 4 | 1 | salt: 32 | key check: 8   | AES-256-GCM of the same, tag: 16 | CRC: 4
//! ```
//!
//! The first of the operator's [`Keys`] encrypts, and any of them decrypts. The *key check* identifies the right key
//! without revealing it, which distinguishes a missing key from modified contents.
//!
//! Invariants:
//!
//! - The checksum and the authentication tag cover the object's name. Names determine the order of the log, so an
//!   object that was copied to another name must be rejected.
//! - The checksum is verified first, so a flipped bit is never reported as a wrong key or a newer format.
//! - Each object is encrypted with its own key, derived from the operator's key and a random salt.
//! - If keys are configured, only authenticated contents are returned.

use std::io::Read;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::error::{ArchiveError, Damage, DamageKind};
use crate::keys::Keys;

/// The key material of one object.
struct ObjectKey {
    cipher: LessSafeKey,
    check: [u8; CHECK_BYTES],
}

impl Keys {
    /// A short identifier of the encryption key, with which operators can compare members without revealing the key.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        self.ids().next().map(|id| format!("{id:08x}"))
    }

    /// The fingerprints of all keys as numbers, beginning with the key that encrypts.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.current().into_iter().map(|key| {
            // The fixed salt gives the same result on every member. Nothing is encrypted with it.
            let check = ObjectKey::derive(&key, &[0; SALT_BYTES]).check;
            u32::from_be_bytes(std::array::from_fn(|index| check[index]))
        })
    }

    /// Wraps `contents` in an envelope that is valid only under `name`.
    pub(crate) fn seal(&self, name: &str, contents: &[u8]) -> Result<Bytes, ArchiveError> {
        // Compression comes first, because ciphertext does not compress.
        let mut body = zstd::bulk::compress(contents, COMPRESSION_LEVEL).map_err(ArchiveError::local)?;
        let keys = self.current();
        let mode = if keys.is_empty() { PLAIN } else { ENCRYPTED };
        let mut object = [MAGIC, &VERSION.to_le_bytes(), &[mode]].concat();

        if let Some(key) = keys.first() {
            let salt = random_salt()?;
            let ObjectKey { cipher, check } = ObjectKey::derive(key, &salt);
            object.extend(salt.iter().chain(&check));
            cipher
                .seal_in_place_append_tag(nonce(), Aad::from(name), &mut body)
                .map_err(ArchiveError::local)?;
        }

        object.reserve_exact(body.len() + size_of::<u32>());
        object.extend_from_slice(&body);
        object.extend(checksum(name, &object));
        Ok(object.into())
    }

    /// Verifies the envelope of the object that is stored under `name`, and returns its contents.
    pub(crate) fn open(&self, name: &str, object: &[u8]) -> Result<Bytes, ArchiveError> {
        let after_version = check_framing(name, object)?;
        let (&mode, body) = after_version.split_first().ok_or_else(|| corrupt(name))?;

        let has_keys = !self.current().is_empty();
        match mode {
            // Anyone who can write to the bucket could otherwise inject entries without knowing a key.
            PLAIN if has_keys => Err(ArchiveError::NotEncrypted),
            PLAIN => decompress(body).ok_or_else(|| corrupt(name)),
            ENCRYPTED if has_keys => self.open_encrypted(name, body),
            // This differs from `WrongKey` only in its advice to the operator.
            ENCRYPTED => Err(ArchiveError::NeedsKey),
            // The version is known, and it defines no other mode.
            _ => Err(corrupt(name)),
        }
    }

    /// Decrypts and decompresses `body`, which starts with the salt.
    fn open_encrypted(&self, name: &str, body: &[u8]) -> Result<Bytes, ArchiveError> {
        let (salt, rest) = body.split_first_chunk().ok_or_else(|| corrupt(name))?;
        let (check, ciphertext) = rest.split_first_chunk().ok_or_else(|| corrupt(name))?;

        // All keys are tried, so that objects from before a key rotation stay readable.
        let mut candidates = self
            .current()
            .into_iter()
            .map(|key| ObjectKey::derive(&key, salt));
        let key = candidates
            .find(|key| key.check == *check)
            .ok_or(ArchiveError::WrongKey)?;

        // The key is right, so a failure means that the object was modified or renamed.
        let mut buffer = ciphertext.to_vec();
        let compressed = key
            .cipher
            .open_in_place(nonce(), Aad::from(name), &mut buffer)
            .map_err(|_| corrupt(name))?;
        decompress(compressed).ok_or_else(|| corrupt(name))
    }
}

impl ObjectKey {
    /// The two HKDF labels make the published key check independent of the cipher's key. They are part of the format.
    fn derive(key: &[u8], salt: &[u8; SALT_BYTES]) -> Self {
        const FITS: &str = "HKDF can give 32 bytes";
        let secret = Salt::new(HKDF_SHA256, salt).extract(key);
        let cipher = secret
            .expand(&[b"quorate archive cipher"], &AES_256_GCM)
            .expect(FITS);

        let mut check = [0; 32];
        let expanded = secret
            .expand(&[b"quorate archive check"], HKDF_SHA256)
            .expect(FITS);
        expanded.fill(&mut check).expect(FITS);

        Self {
            cipher: LessSafeKey::new(UnboundKey::from(cipher)),
            check: std::array::from_fn(|index| check[index]),
        }
    }
}

/// Verifies the checksum, magic bytes and version. Returns the bytes between the version and the checksum.
fn check_framing<'a>(name: &str, object: &'a [u8]) -> Result<&'a [u8], ArchiveError> {
    let (covered, stored_checksum) = object.split_last_chunk().ok_or_else(|| corrupt(name))?;
    if checksum(name, covered) != *stored_checksum {
        return Err(corrupt(name));
    }

    let after_magic = covered.strip_prefix(MAGIC).ok_or_else(|| corrupt(name))?;
    let (version, rest) = after_magic.split_first_chunk().ok_or_else(|| corrupt(name))?;
    let version = u32::from_le_bytes(*version);
    // The object is intact. Calling it corrupt would let an older release skip data that a newer one wrote.
    if version != VERSION {
        return Err(ArchiveError::Newer(version));
    }
    Ok(rest)
}

/// The error for lost data. Callers may continue without the object, for example with an older full backup.
fn corrupt(name: &str) -> ArchiveError {
    Damage::new(name, DamageKind::Corrupt).into()
}

/// There is no fallback if the generator fails: a repeated salt would reuse a key and nonce, which breaks AES-GCM.
fn random_salt() -> Result<[u8; SALT_BYTES], ArchiveError> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| {
        ArchiveError::local("cannot encrypt the backup: the system random number generator failed")
    })?;
    Ok(random.expose())
}

/// A constant nonce is safe because each derived key encrypts only one object.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), bytes).to_le_bytes()
}

/// Decompresses as a stream, so that a forged length in the header cannot size the output buffer.
fn decompress(body: &[u8]) -> Option<Bytes> {
    let mut contents = Vec::with_capacity(body.len());
    let decoder = zstd::stream::read::Decoder::with_buffer(body).ok()?;
    let length = decoder.take(MAX_CONTENT_BYTES).read_to_end(&mut contents).ok()?;

    // At the limit, `take` may have truncated the contents.
    if length as u64 >= MAX_CONTENT_BYTES {
        return None;
    }
    Some(contents.into())
}

const MAGIC: &[u8] = b"QUORARC\n";
const VERSION: u32 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
/// Long enough that random salts never repeat, without any coordination between writers.
const SALT_BYTES: usize = 32;
/// A wrong key matches with probability 2^-64, and then still fails authentication.
const CHECK_BYTES: usize = 8;
/// The fastest level that still finds repetitions. Higher ones would take CPU time from the requests.
const COMPRESSION_LEVEL: i32 = 1;
/// Limits the memory that a decompression bomb can take. It exceeds the largest log entry, which must fit into one WAL
/// file, so that no valid object is rejected.
const MAX_CONTENT_BYTES: u64 = (1 << 30) + (64 << 20);

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "the old key, which has enough characters";
    const NEW: &str = "the new key, which has enough characters";

    fn keys(file: &str) -> Keys {
        Keys::parse(file.as_bytes()).unwrap()
    }

    #[test]
    fn bit_flips_truncation_and_renaming_are_detected() {
        for keys in [Keys::default(), keys(OLD)] {
            let object = keys.seal("a", b"contents").unwrap();
            assert_eq!(keys.open("a", &object).unwrap(), "contents");
            let is_corrupt =
                |name, bytes: &[u8]| matches!(keys.open(name, bytes), Err(ArchiveError::Damaged(_)));
            assert!(is_corrupt("b", &object));
            for at in 0..object.len() {
                let mut flipped = object.to_vec();
                flipped[at] ^= 1 << (at % 8);
                assert!(
                    is_corrupt("a", &flipped) && is_corrupt("a", &object[..at]),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn decryption_requires_the_original_key_and_object_name() {
        let none = Keys::default();
        let old = keys(OLD);
        let object = old.seal("a", b"a secret").unwrap();
        assert!(!object.windows(6).any(|window| window == b"secret"));
        assert_eq!(keys(NEW).open("a", &object), Err(ArchiveError::WrongKey));
        assert_eq!(none.open("a", &object), Err(ArchiveError::NeedsKey));
        assert_eq!(
            old.open("a", &none.seal("a", b"").unwrap()),
            Err(ArchiveError::NotEncrypted)
        );
        let both = keys(&format!("\u{feff}# ours\r\n{NEW}\r\n\r\n {OLD} \r\n"));
        assert_eq!(both.open("a", &object).unwrap(), "a secret");
        assert!(keys(NEW).open("a", &both.seal("a", b"").unwrap()).is_ok());
        let mut moved = object[..object.len() - 4].to_vec();
        moved.extend(checksum("b", &moved));
        assert!(matches!(old.open("b", &moved), Err(ArchiveError::Damaged(_))));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_with_a_valid_checksum_do_not_panic(
            kind in 0..3_u8,
            rest in proptest::collection::vec(0..=255_u8, 0..80),
        ) {
            let mut object = [MAGIC, &VERSION.to_le_bytes(), &[kind], &rest].concat();
            object.extend(checksum("a", &object));
            let _ = Keys::default().open("a", &object);
            let _ = keys(OLD).open("a", &object);
        }
    }
}
