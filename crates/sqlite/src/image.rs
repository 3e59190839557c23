//! Streams the pages of a database as of one commit, while later transactions commit.
//!
//! ```text
//! "SQLPAGE\x01" | length of the database file (u64) | for each block: compressed length (u32) | zstd frame
//! ```
//!
//! A block is 256 KiB of an ordinary SQLite database file, or its remainder. Numbers are little-endian. Blocks are
//! compressed independently, so reading an image needs a fixed amount of memory, whatever its frames declare.
//!
//! SQLite's backup API would need a temporary copy of the database. Instead, each page is read where SQLite would read
//! it: from its newest frame in the WAL, or else from the database file (<https://sqlite.org/fileformat2.html>). An open
//! read transaction keeps both stable:
//!
//! - A checkpoint does not copy frames that are newer than the transaction, so it only overwrites pages that are read
//!   from the WAL anyway.
//! - The WAL is reused only if the transaction needs none of it, in which case the database file has every page.
//!   SQLite changes the WAL's header before it overwrites a frame, so the header is checked after each read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::iter;
use std::os::unix::fs::FileExt;
use std::path::Path;

use zstd::bulk::{Compressor, Decompressor};

use crate::checkpointer::Scan;
use crate::connector::pragma_count;
use crate::error::StorageError;
use crate::native::{self, MAX_PAGE_BYTES};

/// Returns the pieces of an image. `wal_frames` is the length of the WAL at the commit that `scan` sees.
pub(crate) fn read(
    scan: Scan,
    wal: &Path,
    wal_frames: u64,
) -> Result<impl Iterator<Item = Result<Vec<u8>, StorageError>> + use<>, StorageError> {
    let page_bytes = pragma_count(&scan.db, "page_size")?;
    let length = page_bytes * pragma_count(&scan.db, "page_count")?;
    let wal = WalPages::index(File::open(wal)?, wal_frames, page_bytes)?;

    let header = [MAGIC, length.to_le_bytes()].concat();
    let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
    let mut buffer = vec![0; BLOCK_BYTES];
    let pieces = (0..length).step_by(BLOCK_BYTES).map(move |offset| {
        let block = &mut buffer[..piece_length(length - offset, BLOCK_BYTES)];
        read_block(&scan, &wal, offset, block)?;
        Ok(compress(&mut compressor, block)?)
    });
    Ok(iter::once(Ok(header)).chain(pieces))
}

fn compress(compressor: &mut Compressor<'_>, block: &[u8]) -> io::Result<Vec<u8>> {
    let frame = compressor.compress(block)?;
    assert!(
        frame.len() <= MAX_COMPRESSED_BYTES,
        "zstd exceeded its size bound"
    );
    let length = u32::try_from(frame.len()).expect("the bound fits in 32 bits");
    Ok([&length.to_le_bytes()[..], &frame].concat())
}

fn read_block(scan: &Scan, wal: &WalPages, offset: u64, block: &mut [u8]) -> Result<(), StorageError> {
    for (start, part) in (offset..)
        .step_by(MAX_PAGE_BYTES)
        .zip(block.chunks_mut(MAX_PAGE_BYTES))
    {
        native::read_database_file(&scan.db, start, part)?;
    }
    let page_bytes = piece_length(wal.page_bytes, MAX_PAGE_BYTES);
    let first_page = offset / wal.page_bytes + 1;
    for (number, page) in (first_page..).zip(block.chunks_mut(page_bytes)) {
        wal.overwrite(number, page)?;
    }
    Ok(())
}

/// The locations of the pages in the WAL.
struct WalPages {
    file: File,
    header: [u8; WAL_HEADER_BYTES],
    page_bytes: u64,
    /// The file offset of the newest version of each page, by page number.
    offsets: BTreeMap<u64, u64>,
}

impl WalPages {
    /// Must run on the writer's thread, so that the WAL does not change.
    fn index(file: File, frames: u64, page_bytes: u64) -> io::Result<Self> {
        let mut header = [0; WAL_HEADER_BYTES];
        if frames > 0 {
            file.read_exact_at(&mut header, 0)?;
        }
        let mut offsets = BTreeMap::new();
        for frame in 0..frames {
            let offset = WAL_HEADER_BYTES as u64 + frame * (FRAME_HEADER_BYTES + page_bytes);
            let mut number = [0; 4];
            file.read_exact_at(&mut number, offset)?;
            offsets.insert(u32::from_be_bytes(number).into(), offset + FRAME_HEADER_BYTES);
        }
        Ok(Self {
            file,
            header,
            page_bytes,
            offsets,
        })
    }

    /// Replaces a page from the database file with its version in the WAL, if there is one.
    fn overwrite(&self, number: u64, page: &mut [u8]) -> io::Result<()> {
        let Some(&offset) = self.offsets.get(&number) else {
            return Ok(());
        };
        let mut newer = vec![0; page.len()];
        let result = self.file.read_exact_at(&mut newer, offset);
        let mut header = [0; WAL_HEADER_BYTES];
        self.file.read_exact_at(&mut header, 0)?;
        // A reused WAL may also have been truncated, so the read's error counts only if the header is unchanged.
        if header == self.header {
            result?;
            page.copy_from_slice(&newer);
        }
        Ok(())
    }
}

/// Reads the header of an image, and returns the length of its database.
pub(crate) fn read_length(image: &mut dyn Read) -> Result<u64, StorageError> {
    let mut magic = [0; 8];
    let mut length = [0; 8];
    image.read_exact(&mut magic)?;
    image.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if magic != MAGIC || length < MIN_PAGE_BYTES {
        return Err(StorageError::InvalidSnapshot);
    }
    Ok(length)
}

/// Decompresses the rest of an image, whose database must have `length` bytes, into a new file.
pub(crate) fn write(image: &mut dyn Read, length: u64, path: &Path) -> Result<(), StorageError> {
    let mut file = File::create_new(path)?;
    let mut decompressor = Decompressor::new()?;
    let mut compressed = vec![0; MAX_COMPRESSED_BYTES];
    let mut buffer = vec![0; BLOCK_BYTES];
    for offset in (0..length).step_by(BLOCK_BYTES) {
        if offset > 0 && offset.is_multiple_of(SYNC_BYTES) {
            file.sync_data()?;
        }
        let frame = read_compressed(image, &mut compressed)?;
        let block = &mut buffer[..piece_length(length - offset, BLOCK_BYTES)];
        if decompressor.decompress_to_buffer(frame, block).ok() != Some(block.len()) {
            return Err(StorageError::InvalidSnapshot);
        }
        file.write_all(block)?;
    }
    if image.read(&mut buffer)? != 0 {
        return Err(StorageError::InvalidSnapshot);
    }
    Ok(file.sync_data()?)
}

fn read_compressed<'a>(image: &mut dyn Read, buffer: &'a mut [u8]) -> Result<&'a [u8], StorageError> {
    let mut length = [0; 4];
    image.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    let frame = buffer.get_mut(..length).ok_or(StorageError::InvalidSnapshot)?;
    image.read_exact(frame)?;
    Ok(frame)
}

fn piece_length(remaining: u64, limit: usize) -> usize {
    usize::try_from(remaining).map_or(limit, |remaining| remaining.min(limit))
}

const MAGIC: [u8; 8] = *b"SQLPAGE\x01";
const MIN_PAGE_BYTES: u64 = 512;
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: u64 = 24;
/// A multiple of every page size. Commands wait while one block is read and compressed.
const BLOCK_BYTES: usize = 256 << 10;
/// zstd stores incompressible data as it is, and adds at most one byte in 256.
const MAX_COMPRESSED_BYTES: usize = BLOCK_BYTES + BLOCK_BYTES / 256;
/// Negative levels do not entropy-code literals, so they pass over incompressible data three times as fast as level 1.
const COMPRESSION_LEVEL: i32 = -1;
/// A single sync of a large file would stall the Raft log on the same disk.
const SYNC_BYTES: u64 = 32 << 20;
