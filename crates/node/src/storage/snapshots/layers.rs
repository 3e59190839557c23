//! The layers of a large snapshot: the machine's whole index of its records, and the changes since. Each is a file that
//! later snapshots share.
//!
//! - A layer is never changed, and is durable before the first snapshot that names it.
//! - It is removed once no snapshot names it, not even one that is still being made.
//! - Each layer is more than twice as large as all newer ones together, or else the next snapshot replaces them by one.
//!   So there are few layers, and a change is written only a few times.
//! - Layers are checked while the node runs. If one is damaged, the state in memory is saved anew.

use std::path::Path;

use bytes::{Buf, BufMut};

use super::{DIR, Snapshots, error_of};
use crate::storage::StorageError;

/// A layer, as the header of a snapshot names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layer {
    pub(super) number: u64,
    /// The machine's [mark](crate::contract::Machine::change_mark) for the state in this layer and the older ones.
    pub(crate) mark: u64,
    pub(super) bytes: u64,
    pub(super) chunks: u32,
    pub(super) checksum: u32,
}

/// A node's memory of its layers.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    /// Those of the last snapshot that the machine was saved to or restored from, the oldest first.
    pub(super) saved: Vec<Layer>,
    /// Those of the snapshot that is being made. The last one is new. Empty if the snapshot is a single file.
    pub(super) planned: Vec<Layer>,
    /// True if the machine was restored after that plan was made. No later snapshot builds on its layers then.
    is_plan_stale: bool,
    /// The highest number that a file has had.
    last_number: u64,
    /// The number of snapshots that are still to be single files.
    single_files: u32,
    /// The size of the last layer that had only the changes after the snapshot before it. It estimates the cost of the
    /// next snapshot: the larger it is, the more the log may grow before that one is due.
    pub(crate) usual_bytes: u64,
    /// The number of chunks that were checked. It selects the next chunk to check for damage.
    checked: u32,
}

impl Layers {
    /// True if the next snapshot may have layers.
    pub(crate) fn are_allowed(&self) -> bool {
        self.single_files == 0
    }

    /// The layers on which the next snapshot should build.
    pub(crate) fn worth_keeping(&self) -> &[Layer] {
        let is_outgrown = |at: &usize| {
            let newer: u64 = self.saved[at + 1..].iter().map(|layer| layer.bytes).sum();
            self.saved[*at].bytes <= 2 * newer
        };
        let all = self.saved.len();
        &self.saved[..(0..all).find(is_outgrown).unwrap_or(all)]
    }

    /// Plans a snapshot with a new layer on top of `kept`.
    pub(crate) fn plan(&mut self, kept: &[Layer], mark: u64) {
        self.last_number += 1;
        let new = Layer {
            number: self.last_number,
            mark,
            ..Layer::default()
        };
        (self.planned, self.is_plan_stale) = ([kept, &[new]].concat(), false);
    }

    /// Ends the snapshot that was being made, whether or not it was saved.
    pub(crate) fn end_plan(&mut self) {
        self.planned.clear();
    }

    pub(super) fn note_saved(&mut self, layers: Vec<Layer>) {
        if let [_, .., new] = layers[..]
            && layers.len() > self.saved.len()
        {
            self.usual_bytes = new.bytes;
        }
        // A restored machine may have records that the one before it had removed.
        self.saved = if self.is_plan_stale { Vec::new() } else { layers };
        self.single_files = self.single_files.saturating_sub(1);
    }

    pub(super) fn note_restored(&mut self, layers: Vec<Layer>) {
        (self.saved, self.is_plan_stale) = (layers, true);
    }

    /// Makes the next few snapshots single files, which share nothing. So a transfer that is tried again finds one.
    pub(crate) fn save_single_files(&mut self) {
        self.single_files = SINGLE_FILES;
    }

    /// The bytes of the saved layers.
    pub(crate) fn bytes(&self) -> u64 {
        self.saved.iter().map(|layer| layer.bytes).sum()
    }
}

impl Snapshots {
    /// Finds the highest layer number on disk.
    pub(super) fn open_layers(&self) -> Result<Layers, StorageError> {
        let last_number = self.layer_numbers()?.into_iter().max().unwrap_or(0);
        Ok(Layers {
            last_number,
            ..Layers::default()
        })
    }

    /// Checks one more chunk of the saved layers. Returns true if a snapshot is due, because they must be replaced.
    pub(crate) fn scrub_layers(&self) -> bool {
        let Some(records) = self
            .records()
            .filter(|records| !records.layers.lock().saved.is_empty())
        else {
            return false;
        };
        let number = {
            let mut layers = records.layers.lock();
            layers.checked = layers.checked.wrapping_add(1);
            if !layers.are_allowed() {
                return true;
            }
            layers.checked
        };
        let (id, _) = *records.reached.lock();
        let checked = self
            .file(id)
            .and_then(|file| file.check(number).map_err(error_of(id)));
        match checked {
            Err(error) if error.needs_other_snapshot() => {
                records.store().notice(format!(
                    "{error}; rewriting the snapshot; check the disk for errors"
                ));
                records.layers.lock().save_single_files();
                true
            }
            // Any other error says nothing about the layers.
            Ok(()) | Err(_) => false,
        }
    }

    /// Removes the layers that no snapshot names.
    pub(super) fn remove_unused_layers(&self) -> Result<(), StorageError> {
        // The files are listed first. A new one among them is then planned or saved, or else a header names it by now.
        let mut unused = self.layer_numbers()?;
        let spare = |unused: &mut Vec<u64>, layers: &[Layer]| {
            unused.retain(|number| layers.iter().all(|layer| layer.number != *number));
        };
        if let Some(records) = self.records() {
            let layers = records.layers.lock();
            spare(&mut unused, &layers.planned);
            spare(&mut unused, &layers.saved);
        }
        if unused.is_empty() {
            return Ok(());
        }
        for id in self.ids()? {
            match self.file(id) {
                Ok(file) => spare(&mut unused, &file.layers()),
                // It may name any of them, and may yet be corrected.
                Err(_) => return Ok(()),
            }
        }
        for number in unused {
            quorate_wal::remove_checkpoint(self.disk(), Path::new(DIR), &name_of(number))?;
        }
        Ok(())
    }

    pub(super) fn layer_numbers(&self) -> Result<Vec<u64>, StorageError> {
        let names = quorate_wal::list_checkpoints(self.disk(), Path::new(DIR))?;
        Ok(names.iter().filter_map(|name| number_of(name)).collect())
    }
}

pub(super) fn name_of(number: u64) -> String {
    format!("{PREFIX}{number:020}")
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    let number = name.strip_prefix(PREFIX)?.parse().ok()?;
    (name_of(number) == name && number < u64::MAX / 2).then_some(number)
}

/// Encodes the part of a header that names layers. It is empty if there are none.
pub(super) fn encode(layers: &[Layer]) -> Vec<u8> {
    if layers.is_empty() {
        return Vec::new();
    }
    let count = u8::try_from(layers.len()).expect("the sizes of layers grow faster than the powers of two");
    let mut bytes = vec![0, count];
    for layer in layers {
        bytes.put_u64_le(layer.number);
        bytes.put_u64_le(layer.mark);
        bytes.put_u64_le(layer.bytes);
        bytes.put_u32_le(layer.chunks);
        bytes.put_u32_le(layer.checksum);
    }
    bytes
}

/// Takes the result of [`encode`] from the front of a header. Returns `None` if it is cut.
pub(super) fn decode(header: &mut &[u8]) -> Option<Vec<Layer>> {
    let [0, count, rest @ ..] = *header else {
        return Some(Vec::new());
    };
    *header = rest;
    let next = |_| {
        Some(Layer {
            number: header.try_get_u64_le().ok()?,
            mark: header.try_get_u64_le().ok()?,
            bytes: header.try_get_u64_le().ok()?,
            chunks: header.try_get_u32_le().ok()?,
            checksum: header.try_get_u32_le().ok()?,
        })
    };
    (0..*count).map(next).collect()
}

const PREFIX: &str = "layer-";
const SINGLE_FILES: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_stay_few_and_each_change_is_written_a_few_times() {
        const WHOLE: u64 = 10_000;
        let (mut layers, mut written, mut most) = (Layers::default(), 0, 0);
        // Each snapshot follows a change of one byte.
        for mark in 1..=3 * WHOLE {
            let mut next = layers.worth_keeping().to_vec();
            let bytes = next.last().map_or(WHOLE, |last| mark - last.mark);
            next.push(Layer {
                mark,
                bytes,
                ..Layer::default()
            });
            (written, most) = (written + bytes, most.max(next.len()));
            layers.note_saved(next);
        }
        assert!(
            most <= 12 && written <= 12 * 3 * WHOLE,
            "{most} layers, {written} bytes"
        );
    }

    #[test]
    fn a_header_is_read_back_and_a_cut_one_is_refused() {
        let layers = [(1, 7), (2, 9)].map(|(number, chunks)| Layer {
            number,
            chunks,
            ..Layer::default()
        });
        let header = [encode(&layers), b"rest".to_vec()].concat();
        let mut rest = &header[..];
        assert_eq!((decode(&mut rest), rest), (Some(layers.to_vec()), &b"rest"[..]));
        assert!((2..header.len() - 4).all(|length| decode(&mut &header[..length]).is_none()));
    }
}
