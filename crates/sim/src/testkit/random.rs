//! The random numbers that a user's generators draw.

use std::ops::{Bound, RangeBounds};

use crate::rng::Rng;

/// A seeded random number generator for generating commands and queries.
///
/// Use it as the only source of randomness in your generator closures, so that a seed always produces the same
/// commands and queries.
#[derive(Debug)]
pub struct Random(pub(super) Rng);

impl Random {
    /// Returns a random `u64`. You can use the value to seed another library's random number generator.
    pub fn number(&mut self) -> u64 {
        self.0.number()
    }

    /// Returns a random integer from 0 to `bound - 1`, inclusive.
    ///
    /// # Panics
    /// Panics if `bound` is 0.
    #[track_caller]
    pub fn below(&mut self, bound: u64) -> u64 {
        self.range(0..bound)
    }

    /// Returns a random integer in `range`, of the same type as the range's bounds. For example,
    /// `random.range(1..=6)` simulates a die roll.
    ///
    /// # Panics
    /// Panics if the range is empty or is unbounded at either end.
    #[track_caller]
    pub fn range<T: Copy + TryInto<i128> + TryFrom<i128>>(&mut self, range: impl RangeBounds<T>) -> T {
        let bound = |bound: Bound<&T>, inward: i128| match bound {
            Bound::Included(value) => (*value).try_into().ok(),
            Bound::Excluded(value) => (*value).try_into().ok()?.checked_add(inward),
            Bound::Unbounded => None,
        };
        let drawn = bound(range.start_bound(), 1).zip(bound(range.end_bound(), -1));
        let drawn = drawn.filter(|(low, high)| low <= high).and_then(|(low, high)| {
            let count = high.saturating_sub(low).saturating_add(1);
            T::try_from(low + i128::from(self.number()) % count).ok()
        });
        drawn.expect("`Random` requires a range that is bounded at both ends and not empty")
    }

    /// Returns `true` with the given probability, expressed as a percentage.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.0.below(100) < percent
    }

    /// Returns a clone of a randomly chosen element of `items`.
    ///
    /// # Panics
    /// Panics if `items` is empty.
    #[track_caller]
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        assert!(!items.is_empty(), "`Random::pick` needs at least one item");
        self.0.pick(items).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Stream;

    #[test]
    fn a_range_gives_each_of_its_numbers_and_no_other() {
        let mut random = Random(Rng::new(1, Stream::Config));
        let drawn: BTreeSet<i8> = (0..200).map(|_| random.range(-2..2)).collect();
        assert_eq!(drawn, [-2, -1, 0, 1].into());
        let drawn: BTreeSet<u8> = (0..200).map(|_| random.range(254..=255)).collect();
        assert_eq!(drawn, [254, 255].into());
        assert_ne!(random.range(0..=u64::MAX), random.range(0..=u64::MAX));
    }
}
