//! Dictionaries, and their training.
//!
//! - Each segment contains the dictionary of its records, so no file depends on another. Equal dictionaries share
//!   their memory.
//! - A new dictionary is trained at growing intervals. It is used for new segments if it packs a tenth better.

use std::sync::Arc;

use bytes::Bytes;

use crate::background::Background;
use crate::packing::{CAN_UNPACK, Packer, Unpacker, train};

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
}

impl Training {
    pub(crate) fn new(dictionary_bytes: usize, present: &Dictionary) -> Training {
        let interval = (dictionary_bytes * SAMPLES) as u64 * FIRST_INTERVAL;
        let left = if present.content.is_empty() { 0 } else { interval };
        Training { left, interval }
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
            // A small tail never holds all the samples.
            if state.tail.bytes() < wanted.min(self.options.write_at()) {
                return;
            }
            state.tail.samples(wanted, self.options.dictionary_bytes)
        };
        self.training.left = self.training.interval;
        self.training.interval = (self.training.interval * 4).min(wanted as u64 * LONGEST_INTERVAL);
        let content = train(
            &samples,
            self.options.dictionary_bytes,
            self.dictionary.as_bytes(),
        );
        if let Some(better) = content.and_then(|content| self.directory.dictionary(&content)) {
            self.packer = better.packer();
            self.dictionary = Arc::clone(&better);
        }
    }
}

/// A dictionary is trained on this many times its size.
const SAMPLES: usize = 50;
/// The intervals between two trainings, as multiples of the samples: 26 MB and 1.7 GB by default.
const FIRST_INTERVAL: u64 = 16;
const LONGEST_INTERVAL: u64 = 1024;
