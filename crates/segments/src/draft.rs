//! Writing one segment file.
//!
//! - Room for a batch, the table and the trailer is reserved before the batch is written. So a lack of room is found
//!   while nothing is under way, and finishing a segment needs no more.
//! - Records can be read as soon as they are written. They are durable after [`Draft::seal`].

use std::sync::Arc;

use quorate_wal::disk_error::{DiskContext, DiskError, Operation};
use quorate_wal::{DiskFile, is_full};

use crate::dictionary::Dictionary;
use crate::directory::Directory;
use crate::layout::{HEADER, Packing, SegmentHeader, TRAILER, Trailer, encode_record, stored_crc};
use crate::packing::Packer;
use crate::place::SegmentFile;
use crate::position::Position;
use crate::positions::Positions;
use crate::segments::Options;
use crate::state::{Seal, Segment};
use crate::table::Table;

/// A segment that is being written.
pub(crate) struct Draft {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) table: Table,
    header_crc: u32,
    digest: u32,
    reserved: u64,
    unsynced: u64,
    /// The bytes that are reserved at once.
    growth: u64,
}

/// Encoded records, one after the other, with the position and length of each.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    pub(crate) records: Vec<(Position, u32)>,
}

impl Batch {
    /// Adds a record, packed if that makes it shorter.
    pub(crate) fn push(&mut self, position: Position, record: &[u8], packer: &mut Packer) {
        self.push_with(position, record, |record, buf| packer.pack(record, buf));
    }

    /// Adds a record as `pack` writes it.
    pub(crate) fn push_with(
        &mut self,
        position: Position,
        record: &[u8],
        pack: impl FnOnce(&[u8], &mut Vec<u8>) -> Packing,
    ) {
        let length = encode_record(position, record, &mut self.bytes, pack);
        self.records.push((position, length));
    }

    /// Adds a record as it is in another segment.
    pub(crate) fn copy(&mut self, position: Position, stored: &[u8]) {
        let length = u32::try_from(stored.len()).expect("it comes from a table");
        self.bytes.extend_from_slice(stored);
        self.records.push((position, length));
    }
}

impl Draft {
    /// Creates the file, reserves room for records of `expected` bytes, and writes the header. If there is no room for
    /// that, the file is removed.
    pub(crate) fn create(
        directory: &Directory,
        dictionary: Arc<Dictionary>,
        options: Options,
        expected: u64,
    ) -> Result<Draft, DiskError> {
        let file = Arc::new(directory.create_file(dictionary)?);
        let header = SegmentHeader { number: file.number };
        let (bytes, header_crc) = header.encode();
        let mut draft = Draft {
            file,
            table: Table::new(HEADER as u64),
            header_crc,
            digest: 0,
            reserved: 0,
            unsynced: 0,
            growth: (options.segment_bytes / 8).min(MAX_GROWTH),
        };
        let begun = draft.reserve(expected, 0).and_then(|()| draft.write(0, &bytes));
        if begun.is_err() {
            // The first error says more than one of removing.
            let _ = directory.remove(header.number);
        }
        begun.map(|()| draft)
    }

    /// Writes records behind the others. After a lack of room, the same batch can be written again.
    pub(crate) fn append(&mut self, batch: &Batch) -> Result<(), DiskError> {
        self.reserve(batch.bytes.len() as u64, batch.records.len())?;
        self.write(self.table.end(), &batch.bytes)?;
        let mut at = 0;
        // Only after the write: if there was no room, the next attempt has to begin at the same offset.
        for &(position, length) in &batch.records {
            self.table.push(position, length);
            let crc = stored_crc(&batch.bytes[at..]);
            self.digest = crc32c::crc32c_append(self.digest, &crc.to_le_bytes());
            at += length as usize;
        }
        self.unsynced += batch.bytes.len() as u64;
        if self.unsynced >= SYNC_EVERY {
            // In pieces, because a sync of the log on the same disk waits for this one.
            self.sync()?;
        }
        Ok(())
    }

    /// Writes the table and the trailer, and makes the file durable. Its name is not.
    pub(crate) fn seal(&mut self) -> Result<Seal, DiskError> {
        let table = self.table.as_bytes();
        let dictionary = &self.file.dictionary;
        let (trailer, crc) = Trailer::of(&self.table, self.digest, dictionary).encode(self.header_crc);
        let end = [table, &dictionary.content, &trailer].concat();
        self.write(self.table.end(), &end)?;
        let length = self.table.end() + end.len() as u64;
        // The trailer is looked for at the end of the file, so the reserved rest has to go.
        self.handle()
            .set_len(length)
            .while_trying(Operation::Shorten, &self.file.path)?;
        self.sync()?;
        Ok(Seal { length, crc })
    }

    /// The segment, after [`Draft::seal`].
    pub(crate) fn into_segment(mut self, directory: &Directory, seal: Seal) -> Segment {
        self.table.shrink();
        let positions = Positions::of(&self.table);
        let segment = Segment {
            positions,
            ..Segment::finished(self.file, Arc::new(self.table), seal)
        };
        directory.note(&segment, seal);
        segment
    }

    fn reserve(&mut self, bytes: u64, records: usize) -> Result<(), DiskError> {
        let table = self.table.as_bytes().len() + records * MAX_TABLE_ENTRY;
        let needed = self.table.end() + bytes + (table + self.file.dictionary.content.len() + TRAILER) as u64;
        if needed > self.reserved {
            let allocate = |length| self.handle().allocate(length).map(|()| length);
            // On a full disk, these records may be all that a snapshot needs to free much more.
            let reserved = match allocate(needed.next_multiple_of(self.growth)) {
                Err(error) if is_full(&error) => allocate(needed),
                reserved => reserved,
            };
            self.reserved = reserved.while_trying(Operation::Reserve, &self.file.path)?;
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.handle()
            .write_at(offset, bytes)
            .while_trying(Operation::Write, &self.file.path)
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.unsynced = 0;
        self.handle()
            .sync_data()
            .while_trying(Operation::Sync, &self.file.path)
    }

    fn handle(&self) -> &dyn DiskFile {
        self.file.file.as_deref().expect("a draft has created its file")
    }
}

const MAX_GROWTH: u64 = 4 << 20;
const SYNC_EVERY: u64 = 1 << 20;
/// The most bytes that a record takes in the table: numbers of 65, 32 and 32 bits.
const MAX_TABLE_ENTRY: usize = 20;
