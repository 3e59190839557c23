//! Correcting flipped bits in the files of a data directory before a node starts in it
//! (docs/internals/design/storage.md).
//!
//! A file is changed only if its checksums match afterwards. A segment is instead rebuilt when it is opened.

use std::path::Path;
use std::sync::Arc;

use quorate_wal::Disk;
use quorate_wal::flipped::{CorrectedDisk, FlippedBit, MAX_CORRECTED};
use quorate_wal::salvage::flipped_bits;

use super::{Snapshots, StorageError, WAL_DIR, identity, peers, progress, starts, whole_file};

/// Corrects the text files beside the log, and returns the bits that had flipped.
///
/// # Errors
/// If a file cannot be written.
pub fn correct_small_files(disk: &dyn Disk) -> Result<Vec<FlippedBit>, StorageError> {
    correct(disk, in_small_files(disk))
}

/// Corrects the flipped bits of a damaged log and returns them. Returns none if the log has other damage too.
///
/// # Errors
/// If a file cannot be written.
pub fn correct_log(disk: &Arc<dyn Disk>) -> Result<Vec<FlippedBit>, StorageError> {
    correct(
        disk.as_ref(),
        flipped_bits(disk, Path::new(WAL_DIR), LARGEST_ENTRY),
    )
}

impl Snapshots {
    /// Corrects the snapshots in which a single bit has flipped, and returns those bits. This is the last resort of a
    /// [`SnapshotRepair`](super::SnapshotRepair), because a copy that was never damaged is more certain.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn correct_bits(&self) -> Result<Vec<FlippedBit>, StorageError> {
        correct(self.disk(), self.flipped_bits()?)
    }
}

/// A view of `disk` with all correctable bits corrected, and those bits, for salvaging a last copy. No file is changed.
#[must_use]
pub fn salvaged(disk: &Arc<dyn Disk>) -> (Arc<dyn Disk>, Vec<FlippedBit>) {
    let snapshots = Snapshots::of(Arc::clone(disk));
    let mut bits = in_small_files(disk.as_ref());
    bits.extend(flipped_bits(disk, Path::new(WAL_DIR), MAX_CORRECTED));
    bits.extend(snapshots.flipped_bits().unwrap_or_default());
    (Arc::new(CorrectedDisk::new(Arc::clone(disk), bits.clone())), bits)
}

fn in_small_files(disk: &dyn Disk) -> Vec<FlippedBit> {
    let flipped = |name: &str| {
        let text = whole_file::read(disk, name, MAX_CORRECTED).ok()??;
        Some(super::metadata::flipped_bit(&text)?.in_file(Path::new(name), 0))
    };
    let names = [identity::FILE, peers::FILE, progress::FILE, starts::FILE];
    names.into_iter().filter_map(flipped).collect()
}

fn correct(disk: &dyn Disk, bits: Vec<FlippedBit>) -> Result<Vec<FlippedBit>, StorageError> {
    for bit in &bits {
        let failed = |error| StorageError::io(&bit.file().display().to_string(), error);
        bit.correct(disk).map_err(failed)?;
    }
    Ok(bits)
}

/// The largest entry that a start corrects by itself. Worse damage to one of this size passes for a flipped bit in
/// one of 8,192 cases.
const LARGEST_ENTRY: usize = 64 << 10;
