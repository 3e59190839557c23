//! A table of fixed size that keeps the heaviest of any number of items.
//!
//! It is the algorithm Space-Saving (Metwally, Agrawal and El Abbadi, 2005), applied to each of many small sets so that
//! an update looks at four slots. A newcomer replaces the lightest item of its set, and inherits its weight but not its
//! counts. So an item with more than a quarter of its set's weight is never lost, and no count is ever too high.

/// The heaviest items.
pub(super) struct Heavy<T> {
    slots: Box<[Slot<T>]>,
}

struct Slot<T> {
    hash: u64,
    weight: u64,
    item: Option<T>,
}

impl<T> Default for Heavy<T> {
    fn default() -> Self {
        let empty = || Slot {
            hash: 0,
            weight: 0,
            item: None,
        };
        Heavy {
            slots: std::iter::repeat_with(empty).take(WAYS << SET_BITS).collect(),
        }
    }
}

impl<T> Heavy<T> {
    /// Adds weight to the item with this hash, which is created if the table does not have it.
    #[inline]
    pub(super) fn add(&mut self, hash: u64, weight: u64, create: impl FnOnce() -> T) -> &mut T {
        let first = (hash >> (64 - SET_BITS)) as usize * WAYS;
        let set = &mut self.slots[first..first + WAYS];
        let index = set.iter().position(|slot| slot.hash == hash).unwrap_or_else(|| {
            let lightest = (0..WAYS).min_by_key(|index| set[*index].weight).unwrap_or(0);
            (set[lightest].hash, set[lightest].item) = (hash, None);
            lightest
        });
        set[index].weight += weight;
        set[index].item.get_or_insert_with(create)
    }

    /// The items, in no order.
    pub(super) fn items(&self) -> impl Iterator<Item = (u64, &T)> {
        let slots = self.slots.iter();
        slots.filter_map(|slot| Some((slot.hash, slot.item.as_ref()?)))
    }
}

/// Continues a hash with some bytes. It is quick, and only as good as statistics need it.
#[inline]
pub(super) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let last = rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    mix(words.fold(seed, mix), last)
}

/// Continues a hash with a number.
#[inline]
pub(super) fn mix(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The value that most of the weight has voted for, by the algorithm of Boyer and Moore.
#[derive(Clone, Default)]
pub(super) struct Majority<T> {
    candidate: T,
    hash: u64,
    lead: u64,
}

impl<T> Majority<T> {
    #[inline]
    pub(super) fn vote(&mut self, hash: u64, weight: u64, value: impl FnOnce() -> T) {
        if hash == self.hash {
            self.lead += weight;
        } else if weight <= self.lead {
            self.lead -= weight;
        } else {
            (self.candidate, self.hash, self.lead) = (value(), hash, weight - self.lead);
        }
    }

    /// Adds the votes of another count.
    pub(super) fn merge(&mut self, other: &Self)
    where
        T: Clone,
    {
        self.vote(other.hash, other.lead, || other.candidate.clone());
    }

    /// The value, if it is certain to have more than half of `total`, the weight of all votes.
    pub(super) fn winner(&self, total: u64) -> Option<&T> {
        (self.lead > total / 2).then_some(&self.candidate)
    }
}

const WAYS: usize = 4;
const SET_BITS: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_item_is_found_among_any_number_of_light_ones() {
        let mut table = Heavy::<(u32, u32)>::default();
        for n in 1..=50_000_u32 {
            // One in fifty, and only once the table is full of others.
            let item = if n > 10_000 && n % 50 == 0 { 0 } else { n };
            table.add(hash(7, &item.to_le_bytes()), 1, || (item, 0)).1 += 1;
        }
        assert_eq!(table.items().count(), WAYS << SET_BITS);
        let (_, (item, count)) = table.items().max_by_key(|(_, (_, count))| *count).unwrap();
        assert!(*item == 0 && (780..=800).contains(count), "{item} {count}");
    }

    #[test]
    fn only_a_certain_majority_wins() {
        let winner = |votes: &[u64]| {
            let mut majority = Majority::default();
            votes.iter().for_each(|vote| majority.vote(*vote, 1, || *vote));
            majority.winner(votes.len() as u64).copied()
        };
        assert_eq!(winner(&[2, 1, 1, 1, 1, 3, 1, 1, 1]), Some(1));
        assert_eq!(winner(&[1, 2, 3, 4, 5]), None);
    }
}
