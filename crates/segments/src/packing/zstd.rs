//! Packing by zstd.

use bytes::Bytes;
use quorate_wal::locks::Mutex;
use zstd::zstd_safe::{CCtx, CDict, DCtx, DDict, compress_bound, train_from_buffer};

use super::{TRIED_EVERY, UnpackError};
use crate::layout::Packing;
use crate::small_records::are_hopeless;

/// True if records that zstd packed can be read.
pub(crate) const CAN_UNPACK: bool = true;

/// The fastest level. Higher ones cost more time than the dictionary leaves them to save.
const LEVEL: i32 = 1;

/// The most contexts that are kept for the next reads. Each takes some 100 KiB.
const SPARE_CONTEXTS: usize = 8;

/// A smaller dictionary is only the beginnings of some records. Tables would fill half of a trained one, and zstd's
/// trainer works through tens of megabytes however small the task.
const LEAST_TRAINED: usize = 512;

/// Packs records, one after the other.
pub(crate) struct Packer {
    context: CCtx<'static>,
    dictionary: Option<CDict<'static>>,
    buffer: Vec<u8>,
}

impl Packer {
    /// Returns `None` if the bytes are not a dictionary.
    pub(crate) fn new(dictionary: Option<&[u8]>) -> Option<Packer> {
        let dictionary = match dictionary {
            Some(bytes) => Some(CDict::try_create(bytes, LEVEL)?),
            None => None,
        };
        Some(Packer {
            context: CCtx::create(),
            dictionary,
            buffer: Vec::new(),
        })
    }

    /// Appends a record to `out`, packed if that makes it shorter.
    pub(crate) fn pack(&mut self, record: &[u8], out: &mut Vec<u8>) -> Packing {
        self.buffer.clear();
        self.buffer.reserve(compress_bound(record.len()));
        let (packed, packing) = match &self.dictionary {
            Some(dictionary) => (
                self.context
                    .compress_using_cdict(&mut self.buffer, record, dictionary),
                Packing::Dictionary,
            ),
            None => (
                self.context.compress(&mut self.buffer, record, LEVEL),
                Packing::Zstd,
            ),
        };
        if packed.is_ok() && self.buffer.len() < record.len() {
            out.extend_from_slice(&self.buffer);
            packing
        } else {
            out.extend_from_slice(record);
            Packing::Plain
        }
    }
}

/// Unpacks records, in any number of threads.
pub(crate) struct Unpacker {
    dictionary: Option<DDict<'static>>,
    contexts: Mutex<Vec<DCtx<'static>>>,
}

impl Unpacker {
    /// Returns `None` if the bytes are not a dictionary.
    pub(crate) fn new(dictionary: Option<&[u8]>) -> Option<Unpacker> {
        let dictionary = match dictionary {
            Some(bytes) => Some(DDict::try_create(bytes)?),
            None => None,
        };
        Some(Unpacker {
            dictionary,
            contexts: Mutex::new(Vec::new()),
        })
    }

    /// Returns the record, which must have `length` bytes.
    pub(crate) fn unpack(&self, packing: Packing, body: &[u8], length: usize) -> Result<Bytes, UnpackError> {
        if packing == Packing::Plain {
            let sound = body.len() == length;
            return sound
                .then(|| Bytes::copy_from_slice(body))
                .ok_or(UnpackError::Damaged);
        }
        // The lock is held to take a context and to give it back, not between, so threads do not wait for
        // each other.
        let spare = self.contexts.lock().pop();
        let mut context = spare.unwrap_or_else(DCtx::create);
        // zstd stops at this capacity, so a small body cannot fill the memory.
        let mut record = Vec::with_capacity(length);
        let unpacked = match (packing, &self.dictionary) {
            (Packing::Dictionary, Some(dictionary)) => {
                context.decompress_using_ddict(&mut record, body, dictionary)
            }
            (Packing::Dictionary, None) => return Err(UnpackError::Damaged),
            (Packing::Zstd | Packing::Plain, _) => context.decompress(&mut record, body),
        };
        let mut contexts = self.contexts.lock();
        if contexts.len() < SPARE_CONTEXTS {
            contexts.push(context);
        }
        match unpacked {
            Ok(_) if record.len() == length => Ok(record.into()),
            Ok(_) | Err(_) => Err(UnpackError::Damaged),
        }
    }
}

/// Makes a dictionary of at most `limit` bytes. Returns `None` if the samples are too few, or too varied for a
/// dictionary to save a tenth of others like them, compared with the present one.
pub(crate) fn train(samples: &[Bytes], limit: usize, present: Option<&[u8]>) -> Option<Vec<u8>> {
    let (learned, tried): (Vec<_>, Vec<_>) = samples
        .iter()
        .enumerate()
        .partition(|(number, _)| number % TRIED_EVERY != 0);
    let size_with = |dictionary: Option<&[u8]>| {
        let mut packer = Packer::new(dictionary)?;
        let mut packed = Vec::new();
        for (_, sample) in &tried {
            packer.pack(sample, &mut packed);
        }
        Some(packed.len())
    };
    let without = size_with(present)?;
    let worthwhile = without - without / 10;
    let beginnings = learned
        .iter()
        .flat_map(|(_, sample)| sample.iter().take(limit / 2));
    let mut dictionary: Vec<u8> = beginnings.take(limit).copied().collect();
    let mut with = size_with(Some(&dictionary)).unwrap_or(without);
    // Records that have next to nothing in common are not worth the trainer's time.
    let is_promising = (present.is_some() || with < without - without / 20)
        && !are_hopeless(tried.iter().map(|(_, sample)| sample.len()), with.min(without));
    if limit >= LEAST_TRAINED && is_promising {
        let samples: Vec<&[u8]> = learned.iter().map(|(_, sample)| &sample[..]).collect();
        let lengths: Vec<usize> = samples.iter().map(|sample| sample.len()).collect();
        let mut trained = Vec::with_capacity(limit);
        // The trainer fails if the samples are too few.
        train_from_buffer(&mut trained, &samples.concat(), &lengths).ok()?;
        // The trained one brings tables, which make packing faster. But it can miss long runs that all records share.
        if let Some(size) = size_with(Some(&trained))
            && size < worthwhile.min(with + with / 4)
        {
            (dictionary, with) = (trained, size);
        }
    }
    (with < worthwhile).then_some(dictionary)
}
