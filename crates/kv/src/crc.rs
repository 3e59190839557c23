//! Joins checksums: the CRC-32C of two byte strings in a row follows from their own CRCs and the length of the second.
//!
//! A CRC is the remainder of a polynomial over bits. Appending `n` bytes multiplies the first remainder by x to the power of
//! `8 n`. The crate `crc32c` can do this too, but takes microseconds for each call.

/// The CRC-32C of some bytes, and their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(crate) struct Crc {
    value: u32,
    bytes: usize,
}

impl Crc {
    /// That of no bytes.
    pub(crate) const EMPTY: Self = Self { value: 0, bytes: 0 };

    pub(crate) fn new(value: u32, bytes: usize) -> Self {
        Self { value, bytes }
    }

    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self::new(crc32c::crc32c(bytes), bytes.len())
    }

    /// The CRC of the bytes whose CRC is `first`, followed by these bytes.
    pub(crate) fn after(self, first: u32) -> u32 {
        let (mut shifted, mut bytes) = (first, self.bytes);
        for powers in &POWERS {
            if bytes == 0 {
                break;
            }
            (shifted, bytes) = (multiply(shifted, powers[bytes % 256]), bytes / 256);
        }
        shifted ^ self.value
    }

    /// That of these bytes, followed by those of `next`.
    pub(crate) fn followed_by(self, next: Self) -> Self {
        Self::new(next.after(self.value), self.bytes + next.bytes)
    }
}

/// The product of two polynomials, modulo that of the CRC. The highest bit is the coefficient of 1.
#[inline(always)]
const fn multiply(a: u32, b: u32) -> u32 {
    // An ordinary multiplication will do for every fourth bit, because its carries stay in the gaps between them.
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    const fn spread(bits: u32) -> [u64; 4] {
        let bits = bits as u64;
        [
            bits & EVERY_FOURTH,
            bits & EVERY_FOURTH << 1,
            bits & EVERY_FOURTH << 2,
            bits & EVERY_FOURTH << 3,
        ]
    }
    let ([a0, a1, a2, a3], [b0, b1, b2, b3]) = (spread(a), spread(b));
    let product = ((a0 * b0) ^ (a1 * b3) ^ (a2 * b2) ^ (a3 * b1)) & EVERY_FOURTH
        | ((a0 * b1) ^ (a1 * b0) ^ (a2 * b3) ^ (a3 * b2)) & EVERY_FOURTH << 1
        | ((a0 * b2) ^ (a1 * b1) ^ (a2 * b0) ^ (a3 * b3)) & EVERY_FOURTH << 2
        | ((a0 * b3) ^ (a1 * b2) ^ (a2 * b1) ^ (a3 * b0)) & EVERY_FOURTH << 3;
    let [excess @ .., e, f, g, h] = (product << 1).to_le_bytes();
    let mut remainder = u32::from_le_bytes([e, f, g, h]);
    let mut index = 0;
    while index < 4 {
        remainder ^= REMAINDERS[index][excess[index] as usize];
        index += 1;
    }
    remainder
}

/// `REMAINDERS[index][byte]` is the remainder of that byte among the powers of x from 32 to 63.
static REMAINDERS: [[u32; 256]; 4] = {
    let (mut remainders, mut n) = ([[0; 256]; 4], 0_u32);
    while n < 1024 {
        let (mut remainder, mut power) = ((n % 256) << (n / 256 * 8), 0);
        while power < 32 {
            (remainder, power) = ((remainder >> 1) ^ (POLYNOMIAL * (remainder & 1)), power + 1);
        }
        remainders[n as usize / 256][n as usize % 256] = remainder;
        n += 1;
    }
    remainders
};

/// `POWERS[index][digit]` is the factor for `digit` times 256 to the power of `index` bytes.
static POWERS: [[u32; 256]; 8] = {
    let mut powers = [[0; 256]; 8];
    let mut step = ONE >> 8;
    let mut index = 0;
    while index < 8 {
        let (mut power, mut digit) = (ONE, 0);
        while digit < 256 {
            powers[index][digit] = power;
            (power, digit) = (multiply(power, step), digit + 1);
        }
        step = power;
        index += 1;
    }
    powers
};

const ONE: u32 = 1 << 31;
/// The polynomial of CRC-32C.
const POLYNOMIAL: u32 = 0x82f6_3b78;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_checksums_are_that_of_the_joined_bytes() {
        let bytes = Vec::from_iter((0..70_000_u32).map(|n| n.wrapping_mul(n).to_le_bytes()[1]));
        for (first, second) in [
            (0, 0),
            (0, 1),
            (3, 0),
            (3, 255),
            (9, 256),
            (1000, 257),
            (1, 69_000),
        ] {
            let joined = Crc::of(&bytes[first..first + second]).after(crc32c::crc32c(&bytes[..first]));
            assert_eq!(
                joined,
                crc32c::crc32c(&bytes[..first + second]),
                "{first} and {second}"
            );
        }
        assert_eq!(
            Crc::new(7, 1 << 30).after(9),
            crc32c::crc32c_combine(9, 7, 1 << 30)
        );
    }
}
