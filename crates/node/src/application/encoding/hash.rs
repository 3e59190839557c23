//! The hash functions. They are part of the log's format, and no defense against an attacker.

/// A hash of bytes.
#[inline]
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    mix(words.fold(bytes.len() as u64, mix), last)
}

/// A hash of an encoded value that ignores the order of its bytes, and so that of its hash maps.
pub(crate) fn hash_unordered(bytes: &[u8]) -> u64 {
    static HASHES: [u64; 256] = {
        let mut hashes = [0; 256];
        let mut byte = 0;
        while byte < 256 {
            hashes[byte] = mix(byte as u64, 0);
            byte += 1;
        }
        hashes
    };
    let hashes = bytes.iter().map(|byte| HASHES[usize::from(*byte)]);
    hashes.fold(0, u64::wrapping_add)
}

/// A hash of two numbers, with the constants of SplitMix64.
#[inline]
pub(crate) const fn mix(first: u64, second: u64) -> u64 {
    let mut bits = first.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ second;
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}
