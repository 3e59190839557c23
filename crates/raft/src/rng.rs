//! A small random number generator (SplitMix64) for election timeouts. The same seed gives the same numbers.

use std::fmt;

#[derive(Clone)]
pub(crate) struct Rng(u64);

/// Hides the state, so that nodes which differ in nothing else print alike.
impl fmt::Debug for Rng {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rng")
    }
}

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A random number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u32, high: u32) -> u32 {
        assert!(
            low <= high,
            "invalid random number range: {low} is greater than {high}"
        );
        let span = u64::from(high - low) + 1;
        low + u32::try_from(self.next() % span).expect("the random offset should fit in a u32")
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
