//! Finding and correcting a single flipped bit, from the checksum that it has made wrong.
//!
//! Each bit changes a CRC-32C in a way of its own, and no two bits change it as one does. Worse damage to `n` bits
//! of data passes for one flipped bit in `n` of 2^32 cases. So callers correct large parts only if no other copy
//! exists (docs/internals/design/storage.md).

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode, read_exact_at};

/// One bit of some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bit {
    byte: usize,
    mask: u8,
}

impl Bit {
    /// The bit that keeps `bytes` from having this checksum, if there is one.
    pub fn of(bytes: &[u8], checksum: u32) -> Option<Bit> {
        Bit::by_difference(bytes.len(), crc32c::crc32c(bytes) ^ checksum)
    }

    /// The bit among the last `length` checked bytes that changes a checksum in the bits of `difference`.
    pub(crate) fn by_difference(length: usize, difference: u32) -> Option<Bit> {
        if length > MAX_CORRECTED {
            return None;
        }
        // The effect of the last bit, and with each step that of the one before.
        let mut effect = 1u32;
        for byte in (0..length).rev() {
            for bit in (0..8).rev() {
                effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
                if effect == difference {
                    return Some(Bit { byte, mask: 1 << bit });
                }
            }
        }
        None
    }

    /// The first bit whose flipping makes `bytes` whole. Each is tried, so this is for a few bytes.
    pub fn by_trial(bytes: &[u8], is_whole: impl Fn(&[u8]) -> bool) -> Option<Bit> {
        let mut copy = bytes.to_vec();
        let mut bits = (0..bytes.len()).flat_map(|byte| (0..8).map(move |bit| Bit { byte, mask: 1 << bit }));
        bits.find(|bit| {
            bit.flip(&mut copy);
            let helps = is_whole(&copy);
            bit.flip(&mut copy);
            helps
        })
    }

    /// The same bit, counted from `bytes` earlier.
    #[must_use]
    pub fn after(self, bytes: usize) -> Bit {
        Bit {
            byte: self.byte + bytes,
            ..self
        }
    }

    /// Flips the bit in the bytes that it was found in.
    pub fn flip(self, bytes: &mut [u8]) {
        bytes[self.byte] ^= self.mask;
    }

    /// The location of the bit, if its bytes are at `offset` in `file`.
    pub fn in_file(self, file: &Path, offset: u64) -> FlippedBit {
        FlippedBit {
            file: file.to_owned(),
            offset: offset + self.byte as u64,
            mask: self.mask,
        }
    }
}

/// A bit of a file that is not as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlippedBit {
    file: PathBuf,
    offset: u64,
    mask: u8,
}

impl FlippedBit {
    /// Corrects the file durably. A crash leaves the bit flipped or correct, and nothing else changed.
    pub fn correct(&self, disk: &dyn Disk) -> io::Result<()> {
        let (file, mut byte) = (disk.open(&self.file, OpenMode::ReadWrite)?, [0]);
        read_exact_at(&*file, self.offset, &mut byte)?;
        file.write_at(self.offset, &[byte[0] ^ self.mask])?;
        file.sync_data()
    }

    /// The file.
    pub fn file(&self) -> &Path {
        &self.file
    }
}

impl fmt::Display for FlippedBit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a flipped bit at byte {} of {}",
            self.offset,
            self.file.display()
        )
    }
}

/// A disk that reads as if some bits had been corrected, and refuses every change.
pub struct CorrectedDisk {
    disk: Arc<dyn Disk>,
    bits: Vec<FlippedBit>,
}

impl CorrectedDisk {
    /// Wraps `disk`.
    pub fn new(disk: Arc<dyn Disk>, bits: Vec<FlippedBit>) -> CorrectedDisk {
        CorrectedDisk { disk, bits }
    }
}

impl Disk for CorrectedDisk {
    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn open(&self, path: &Path, _mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CorrectedFile {
            file: self.disk.open(path, OpenMode::Read)?,
            bits: self.bits.iter().filter(|bit| bit.file == path).cloned().collect(),
        }))
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        refused()
    }
}

struct CorrectedFile {
    file: Arc<dyn DiskFile>,
    bits: Vec<FlippedBit>,
}

impl DiskFile for CorrectedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(offset, buf)?;
        for bit in &self.bits {
            let at = bit
                .offset
                .checked_sub(offset)
                .and_then(|at| usize::try_from(at).ok());
            if let Some(byte) = at.and_then(|at| buf[..read].get_mut(at)) {
                *byte ^= bit.mask;
            }
        }
        Ok(read)
    }

    fn write_at(&self, _offset: u64, _buf: &[u8]) -> io::Result<()> {
        refused()
    }

    fn allocate(&self, _len: u64) -> io::Result<()> {
        refused()
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        refused()
    }

    fn sync_data(&self) -> io::Result<()> {
        refused()
    }
}

fn refused() -> io::Result<()> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

/// The most bytes under one checksum in which a bit is ever corrected.
pub const MAX_CORRECTED: usize = 2 << 20;
/// The polynomial of CRC-32C, lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;
