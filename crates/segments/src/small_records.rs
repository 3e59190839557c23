//! The choice whether to pack small records.
//!
//! Packing a record takes microseconds however small it is, which is as long as the rest of applying it. So small
//! records are packed only while that shrinks them well. After a poor trial, many are stored as they are.

use crate::layout::Packing;
use crate::packing::Packer;

/// The trial that is under way.
#[derive(Default)]
pub(crate) struct SmallRecords {
    /// The records that are stored as they are before it begins.
    to_skip: usize,
    tried: usize,
    bytes: usize,
    packed_bytes: usize,
}

impl SmallRecords {
    /// As [`Packer::pack`], for a record of any size.
    pub(crate) fn pack(&mut self, packer: &mut Packer, record: &[u8], out: &mut Vec<u8>) -> Packing {
        if record.len() >= SMALL_BYTES {
            return packer.pack(record, out);
        }
        if self.to_skip > 0 {
            self.to_skip -= 1;
            out.extend_from_slice(record);
            return Packing::Plain;
        }
        let start = out.len();
        let packing = packer.pack(record, out);
        self.tried += 1;
        self.bytes += record.len();
        self.packed_bytes += out.len() - start;
        if self.tried == TRIED {
            let is_poor = self.packed_bytes * 100 > self.bytes * WORTHWHILE_PERCENT;
            *self = SmallRecords {
                to_skip: if is_poor { SKIPPED } else { 0 },
                ..SmallRecords::default()
            };
        }
        packing
    }
}

/// True if the samples are small records that pack so poorly, to `packed_bytes`, that no training would pass a trial.
#[cfg(feature = "zstd")]
pub(crate) fn are_hopeless(lengths: impl Iterator<Item = usize> + Clone, packed_bytes: usize) -> bool {
    let large: usize = lengths.clone().filter(|length| *length >= SMALL_BYTES).sum();
    let all: usize = lengths.sum();
    // A training seldom saves another third.
    let (are_small, at_best) = (large < all / 10, packed_bytes * 2 / 3);
    are_small && at_best * 100 > all * WORTHWHILE_PERCENT
}

const SMALL_BYTES: usize = 900;
/// The size to which the records of a trial must shrink.
const WORTHWHILE_PERCENT: usize = 40;
const TRIED: usize = 256;
const SKIPPED: usize = 32 * TRIED;

#[cfg(all(test, feature = "zstd"))]
mod tests {
    use super::*;

    #[test]
    fn only_small_records_that_hardly_shrink_are_not_worth_a_training() {
        assert!(are_hopeless([500, 500].into_iter(), 700));
        assert!(!are_hopeless([500, 500].into_iter(), 500));
        assert!(!are_hopeless([500, 500, 1000].into_iter(), 1400));
    }

    #[test]
    fn packing_pauses_for_small_records_that_hardly_shrink() {
        let (mut small, mut packer) = (SmallRecords::default(), Packer::new(None).unwrap());
        let mut packed = |record: &[u8], times: usize| {
            (0..times)
                .filter(|_| small.pack(&mut packer, record, &mut Vec::new()) != Packing::Plain)
                .count()
        };
        let (poor, good) = (Vec::from_iter((0..=255).chain([0; 100])), [0; 300]);
        assert_eq!(packed(&good, 2 * TRIED), 2 * TRIED);
        assert_eq!(packed(&poor, 2 * TRIED), TRIED);
        assert_eq!(packed(&[0; SMALL_BYTES], 1), 1);
        assert_eq!(packed(&good, SKIPPED + TRIED), 2 * TRIED);
    }
}
