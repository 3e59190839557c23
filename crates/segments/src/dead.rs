//! The set of records of one segment that were removed or are damaged: one bit for each record.

/// Removed records, by their number in the segment's table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadSet {
    /// Bytes at the end that would be zero are left out.
    bits: Vec<u8>,
}

impl DeadSet {
    /// Builds a set from the bytes of [`DeadSet::as_bytes`].
    pub(crate) fn from_bytes(bits: &[u8]) -> DeadSet {
        DeadSet { bits: bits.to_vec() }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bits
    }

    pub(crate) fn contains(&self, number: usize) -> bool {
        self.bits
            .get(number / 8)
            .is_some_and(|byte| byte >> (number % 8) & 1 == 1)
    }

    pub(crate) fn insert(&mut self, number: usize) {
        if self.bits.len() <= number / 8 {
            self.bits.resize(number / 8 + 1, 0);
        }
        self.bits[number / 8] |= 1 << (number % 8);
    }

    /// Returns true if the number was in the set.
    pub(crate) fn remove(&mut self, number: usize) -> bool {
        let found = self.contains(number);
        if found {
            self.bits[number / 8] &= !(1 << (number % 8));
        }
        found
    }

    /// The highest number in the set.
    pub(crate) fn highest(&self) -> Option<usize> {
        (0..self.bits.len() * 8)
            .rev()
            .find(|&number| self.contains(number))
    }
}
