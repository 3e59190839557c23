//! Finding the one flipped bit of a damaged checkpoint.

use std::path::Path;
use std::sync::Arc;

use super::{CheckpointReader, Parts, file_of};
use crate::checkpoint_layout::{CHUNK_LOCATION, HEADER, TRAILER, Trailer, chunk_crc, decode_header};
use crate::disk::{Disk, OpenMode};
use crate::flipped::{Bit, CorrectedDisk, FlippedBit};

/// The bit that keeps a checkpoint from being whole. `None` if it is whole, or if more is wrong with it.
pub fn flipped_bit(disk: &Arc<dyn Disk>, dir: &Path, name: &str) -> Option<FlippedBit> {
    let path = &file_of(dir, name);
    let file = &*disk.open(path, OpenMode::Read).ok()?;
    let (offset, bit) = Parts { path, file }.suspect()?;
    let flipped = bit.in_file(path, offset);
    let corrected = CorrectedDisk::new(Arc::clone(disk), vec![flipped.clone()]);
    CheckpointReader::open(&corrected, dir, name)
        .ok()?
        .verify()
        .ok()?;
    Some(flipped)
}

impl Parts<'_> {
    /// The offset of the first part with a wrong checksum, and the bit in it that explains that.
    fn suspect(&self) -> Option<(u64, Bit)> {
        let bytes = self.read(0, HEADER as u64).ok()?;
        let Ok(header) = decode_header(&bytes) else {
            return Some((0, Bit::by_trial(&bytes, |bytes| decode_header(bytes).is_ok())?));
        };
        let meta = self.read(HEADER as u64, header.meta_len.into()).ok()?;
        if crc32c::crc32c(&meta) != header.meta_crc {
            return Some((HEADER as u64, Bit::of(&meta, header.meta_crc)?));
        }
        let end = self.file.len().ok()?.checked_sub(TRAILER as u64)?;
        let bytes = self.read(end, TRAILER as u64).ok()?;
        let Some(trailer) = Trailer::decode(header.crc, &bytes) else {
            let is_whole = |bytes: &[u8]| Trailer::decode(header.crc, bytes).is_some();
            return Some((end, Bit::by_trial(&bytes, is_whole)?));
        };
        let start = end.checked_sub(u64::from(trailer.chunks) * CHUNK_LOCATION as u64)?;
        let Ok(chunks) = self.read_index(&trailer, (HEADER + meta.len()) as u64, start) else {
            let index = self.read(start, end - start).ok()?;
            return Some((start, Bit::of(&index, trailer.index_crc)?));
        };
        for (number, location) in (0..).zip(chunks) {
            let chunk = self.read(location.offset, location.length.into()).ok()?;
            let difference = chunk_crc(header.crc, number, &chunk) ^ location.crc;
            if difference != 0 {
                return Some((location.offset, Bit::by_difference(chunk.len(), difference)?));
            }
        }
        None
    }
}
