//! The random numbers of a sequence: one seed and one number give the same calls everywhere.

use quorate_harness::noise::Noise;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub(crate) struct Rng(Noise);

impl Rng {
    /// The stream of the sequence `number` under `seed`.
    pub(crate) fn new(seed: u64, number: u64) -> Self {
        Self(Noise(Noise(seed).number() ^ number.wrapping_mul(GOLDEN)))
    }

    /// A number below `bound`, which is at least 1.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        // The bias is below one in 2^50 for the small bounds that are used here.
        self.0.number() % bound.max(1)
    }

    /// True once in `n` times on average.
    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// One of `choices`, which are not empty.
    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        let count = u64::try_from(choices.len()).unwrap_or(u64::MAX);
        let index = usize::try_from(self.below(count)).unwrap_or(0);
        choices[index].clone()
    }

    /// `make` applied between `least` and `most` times.
    pub(crate) fn some<T>(&mut self, least: u64, most: u64, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = least + self.below(most.saturating_sub(least) + 1);
        (0..count).map(|_| make(self)).collect()
    }
}

const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_and_a_number_give_one_stream() {
        let draw = |seed, number| {
            let mut rng = Rng::new(seed, number);
            [rng.below(1 << 40), rng.below(1 << 40)]
        };
        assert_eq!(draw(1, 2), draw(1, 2));
        assert_ne!(draw(1, 2), draw(1, 3));
        assert_ne!(draw(1, 2), draw(2, 2));
    }
}
