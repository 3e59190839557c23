//! Data that cannot be compressed, from a seed.

/// A sequence of random numbers (SplitMix64).
#[derive(Clone, Debug)]
pub struct Noise(pub u64);

impl Noise {
    /// The next number.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// One of the choices.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(self.number() >> 32) as usize % choices.len()]
    }

    /// ASCII text, which compression shortens by an eighth at most.
    pub fn text(&mut self, bytes: usize) -> String {
        (0..bytes)
            .map(|_| char::from(self.number().to_le_bytes()[0] >> 1))
            .collect()
    }
}
