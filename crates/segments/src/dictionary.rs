//! Dictionaries, and their training.
//!
//! - Each segment contains the dictionary of its records, so no file depends on another. Equal dictionaries share
//!   their memory.
//! - The newest records are examined at growing intervals. A new dictionary is trained if they pack otherwise than at
//!   the last training, and now and then in any case. It is used for new segments if it packs a tenth better.

use std::sync::Arc;

use bytes::Bytes;

use crate::background::Background;
use crate::packing::{CAN_UNPACK, Packer, TRIED_EVERY, Unpacker, train};
use crate::segments::Options;
use crate::small_records::SmallRecords;

/// A dictionary, ready for unpacking. An empty one stands for records that are packed without any.
pub(crate) struct Dictionary {
    pub(crate) content: Bytes,
    pub(crate) crc: u32,
    pub(crate) unpacker: Unpacker,
}

impl Dictionary {
    /// Returns `None` if the bytes are not a dictionary.
    pub(crate) fn new(content: &[u8]) -> Option<Dictionary> {
        let given = (!content.is_empty()).then_some(content);
        Packer::new(given)?;
        Some(Dictionary {
            unpacker: Unpacker::new(given)?,
            crc: crc32c::crc32c(content),
            content: Bytes::copy_from_slice(content),
        })
    }

    pub(crate) fn packer(&self) -> Packer {
        Packer::new(self.as_bytes()).expect("`Dictionary::new` has tried it")
    }

    pub(crate) fn as_bytes(&self) -> Option<&[u8]> {
        (!self.content.is_empty()).then_some(&self.content)
    }
}

/// The schedule of training, in bytes of records.
pub(crate) struct Training {
    /// The bytes that are still to be written before the next attempt.
    pub(crate) left: u64,
    interval: u64,
    /// The [`packed_share`] of the samples after the last training.
    share: Option<u64>,
    /// The attempts that were skipped since then.
    skipped: u32,
}

impl Training {
    pub(crate) fn new(dictionary_bytes: usize, present: &Dictionary) -> Training {
        let interval = (dictionary_bytes * SAMPLES) as u64 * FIRST_INTERVAL;
        let left = if present.content.is_empty() { 0 } else { interval };
        Training {
            left,
            interval,
            share: None,
            skipped: 0,
        }
    }

    /// Notes an attempt with samples that pack to `share`. Returns true if they are worth a training.
    fn is_worthwhile(&mut self, share: u64) -> bool {
        let is_as_before = self
            .share
            .is_some_and(|before| before.abs_diff(share) <= before / 10);
        let skips = is_as_before && self.skipped < MOST_SKIPPED;
        self.skipped = if skips { self.skipped + 1 } else { 0 };
        !skips
    }
}

impl Options {
    /// The bytes of records that a training waits for. A small tail never holds all the samples.
    pub(crate) fn least_samples(&self) -> usize {
        (self.dictionary_bytes * SAMPLES).min(self.tail_bytes / 4)
    }
}

impl Background {
    /// Trains a dictionary on the newest records, if it is time to and they are enough.
    pub(crate) fn train(&mut self) {
        if !CAN_UNPACK || self.training.left > 0 {
            return;
        }
        let wanted = self.options.dictionary_bytes * SAMPLES;
        // Samples share the memory of their records, so the lock is free during the training.
        let samples = {
            let state = self.state.lock();
            if state.tail.bytes() < self.options.least_samples() {
                return;
            }
            state.tail.samples(wanted, self.options.dictionary_bytes)
        };
        self.training.left = self.training.interval;
        self.training.interval = (self.training.interval * 4).min(wanted as u64 * LONGEST_INTERVAL);
        if !self
            .training
            .is_worthwhile(packed_share(&samples, &mut self.packer))
        {
            return;
        }
        let content = train(
            &samples,
            self.options.dictionary_bytes,
            self.dictionary.as_bytes(),
        );
        if let Some(better) = content.and_then(|content| self.directory.dictionary(&content)) {
            self.packer = better.packer();
            self.small_records = SmallRecords::default();
            self.dictionary = Arc::clone(&better);
        }
        // Without a dictionary, records of any kind may pack equally badly.
        self.training.share = self
            .dictionary
            .as_bytes()
            .map(|_| packed_share(&samples, &mut self.packer));
    }
}

/// The packed size of the samples that a training does not learn from, in thousandths of their size.
fn packed_share(samples: &[Bytes], packer: &mut Packer) -> u64 {
    let (mut packed, mut bytes) = (Vec::new(), 0);
    for sample in samples.iter().step_by(TRIED_EVERY) {
        packer.pack(sample, &mut packed);
        bytes += sample.len() as u64;
    }
    packed.len() as u64 * 1000 / bytes.max(1)
}

/// Other records can pack to the same share by chance, so not every attempt is skipped.
const MOST_SKIPPED: u32 = 7;

/// A dictionary is trained on this many times its size.
const SAMPLES: usize = 50;
/// The intervals between two trainings, as multiples of the samples: 26 MB and 1.7 GB by default.
const FIRST_INTERVAL: u64 = 16;
const LONGEST_INTERVAL: u64 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_pack_as_before_are_seldom_trained_on() {
        let mut training = Training::new(256, &Dictionary::new(&[]).unwrap());
        assert!(training.is_worthwhile(200));
        training.share = Some(200);
        assert_eq!((0..24).filter(|_| training.is_worthwhile(210)).count(), 3);
        assert!(training.is_worthwhile(230) && training.is_worthwhile(170));
    }
}
