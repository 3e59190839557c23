//! The outer layer of each object: compression, encryption and a checksum.
//!
//! ```text
//! plain       QUORARC\n | version: 4 | 0 |                                zstd of the contents            | CRC: 4
//! encrypted   QUORARC\n | version: 4 | 1 | salt: 32 | key's check: 8 | AES-256-GCM of the same, tag: 16 | CRC: 4
//! ```
//!
//! - The checksum and the tag cover the object's name, so an object in the place of another one is damaged.
//! - The checksum is verified first, so damage is never taken for a wrong key or a newer version.
//! - Each object has a key of its own, derived from the user's key and the random salt.

use std::io::Read;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::error::{ArchiveError, Damage};
use crate::keys::Keys;

impl Keys {
    /// A few digits by which people can tell whether two members encrypt with the same key.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        self.ids().next().map(|id| format!("{id:08x}"))
    }

    /// The fingerprints of all keys as numbers, beginning with the key that encrypts.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|key| {
            let (_, check) = derive(key, &[0; SALT_BYTES]);
            u32::from_be_bytes(std::array::from_fn(|at| check[at]))
        })
    }

    /// The bytes of the object with this name and these contents.
    pub(crate) fn seal(&self, name: &str, contents: &[u8]) -> Result<Bytes, ArchiveError> {
        let mut body = zstd::bulk::compress(contents, COMPRESSION_LEVEL).map_err(ArchiveError::local)?;
        let mut object = [
            MAGIC,
            &VERSION.to_le_bytes(),
            &[self.0.first().map_or(PLAIN, |_| ENCRYPTED)],
        ]
        .concat();
        if let Some(key) = self.0.first() {
            let failed = |_| {
                ArchiveError::local("cannot encrypt the backup: the system random number generator failed")
            };
            let salt = ring::rand::generate(&ring::rand::SystemRandom::new());
            let salt: [u8; SALT_BYTES] = salt.map_err(failed)?.expose();
            let (cipher, check) = derive(key, &salt);
            object.extend(salt.iter().chain(&check));
            let sealed = cipher.seal_in_place_append_tag(nonce(), Aad::from(name), &mut body);
            sealed.map_err(ArchiveError::local)?;
        }
        object.reserve_exact(body.len() + size_of::<u32>());
        object.extend_from_slice(&body);
        object.extend(checksum(name, &object));
        Ok(object.into())
    }

    /// The contents of an object.
    pub(crate) fn open(&self, name: &str, object: &[u8]) -> Result<Bytes, ArchiveError> {
        let damaged = || ArchiveError::from(Damage::new(name, "is corrupt"));
        let checked = object
            .split_last_chunk()
            .filter(|(rest, sum)| checksum(name, rest) == **sum);
        let after_magic = checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC));
        let (version, rest) = after_magic
            .and_then(<[u8]>::split_first_chunk)
            .ok_or_else(damaged)?;
        match u32::from_le_bytes(*version) {
            VERSION => {}
            newer => return Err(ArchiveError::Newer(newer)),
        }
        match (rest.split_first(), self.0.is_empty()) {
            (Some((&PLAIN, body)), true) => decompress(body).ok_or_else(damaged),
            // Whoever can write to the bucket could otherwise slip in entries without knowing the key.
            (Some((&PLAIN, _)), false) => Err(ArchiveError::NotEncrypted),
            (Some((&ENCRYPTED, _)), true) => Err(ArchiveError::NeedsKey),
            (Some((&ENCRYPTED, rest)), false) => {
                let (salt, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
                let (check, body) = rest.split_first_chunk().ok_or_else(damaged)?;
                let mut derived = self.0.iter().map(|key| derive(key, salt));
                let (cipher, _) = derived
                    .find(|(_, own)| own == check)
                    .ok_or(ArchiveError::WrongKey)?;
                let mut body = body.to_vec();
                let opened = cipher.open_in_place(nonce(), Aad::from(name), &mut body);
                opened.ok().and_then(|body| decompress(body)).ok_or_else(damaged)
            }
            _ => Err(damaged()),
        }
    }
}

/// The cipher of one object, and the bytes by which the right key is recognized.
fn derive(key: &[u8], salt: &[u8; SALT_BYTES]) -> (LessSafeKey, [u8; CHECK_BYTES]) {
    const FITS: &str = "HKDF can give 32 bytes";
    let secret = Salt::new(HKDF_SHA256, salt).extract(key);
    let cipher = secret
        .expand(&[b"quorate archive cipher"], &AES_256_GCM)
        .expect(FITS);
    let mut check = [0; 32];
    let expanded = secret.expand(&[b"quorate archive check"], HKDF_SHA256);
    expanded.and_then(|bytes| bytes.fill(&mut check)).expect(FITS);
    (
        LessSafeKey::new(UnboundKey::from(cipher)),
        std::array::from_fn(|at| check[at]),
    )
}

/// One nonce is enough, because no key encrypts two objects.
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
    ((length as u64) < MAX_CONTENT_BYTES).then(|| contents.into())
}

const MAGIC: &[u8] = b"QUORARC\n";
const VERSION: u32 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 8;
/// The fastest level that still finds repetitions. Higher ones would take CPU time from the requests.
const COMPRESSION_LEVEL: i32 = 1;
/// More than the largest entry, which fits into a file of the log.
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
            let is_damaged =
                |name, bytes: &[u8]| matches!(keys.open(name, bytes), Err(ArchiveError::Damaged(_)));
            assert!(is_damaged("b", &object));
            for at in 0..object.len() {
                let mut flipped = object.to_vec();
                flipped[at] ^= 1 << (at % 8);
                assert!(
                    is_damaged("a", &flipped) && is_damaged("a", &object[..at]),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn decryption_requires_the_original_key_and_object_name() {
        let (none, old) = (Keys::default(), keys(OLD));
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
            let _ = (Keys::default().open("a", &object), keys(OLD).open("a", &object));
        }
    }
}
