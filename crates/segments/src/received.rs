//! The note of received segments, by which a transfer goes on after a restart.
//!
//! The note only saves work, so it is not synced. An entry is written after its segment is durable, and counts only
//! if the file has its length and checksum. A lost, torn or stale note makes the member ask for records again.

use std::io::ErrorKind;

use quorate_wal::OpenMode;
use quorate_wal::disk_error::{DiskContext, DiskError, Operation};
use quorate_wal::numbers::{get_u32, get_u64, put_u32, put_u64};

use crate::directory::{Directory, MAX_NUMBER};
use crate::open::open_file;
use crate::position::Position;
use crate::positions::Positions;
use crate::state::{Seal, Segment};
use crate::store::Store;

impl Store {
    /// Releases the segments saved by interrupted transfers if all their records are at or before `through`, the
    /// last position covered by a stored segment list.
    pub fn forget_received(&self, through: Position) {
        let mut received = self.directory.received.lock();
        if !received.is_empty() && received.iter().all(|segment| segment.table.last() <= through) {
            received.clear();
            drop(received);
            // A stale note does no harm.
            let _ = self.directory.disk.remove(&self.directory.path.join(NOTE));
        }
    }
}

impl Directory {
    pub(crate) fn add_received(&self, segment: Segment) -> Result<(), DiskError> {
        let mut bytes = Vec::new();
        let mut received = self.received.lock();
        received.push(segment);
        for (number, seal) in received
            .iter()
            .filter_map(|segment| Some((segment.file.number, segment.seal?)))
        {
            let mut entry = [0; ENTRY];
            put_u64(&mut entry, 0, number);
            put_u64(&mut entry, 8, seal.length);
            put_u32(&mut entry, 16, seal.crc);
            bytes.extend_from_slice(&entry);
        }
        drop(received);
        let path = self.path.join(NOTE);
        let file = match self.disk.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.disk.open(&path, OpenMode::CreateNew),
            opened => opened,
        };
        let file = file.while_trying(Operation::Open, &path)?;
        file.write_at(0, &bytes)
            .and_then(|()| file.set_len(bytes.len() as u64))
            .while_trying(Operation::Write, &path)
    }

    pub(crate) fn load_received(&self) {
        let Ok(file) = self.disk.open(&self.path.join(NOTE), OpenMode::Read) else {
            return;
        };
        let mut bytes = vec![0; MAX_ENTRIES * ENTRY];
        let length = file.read_at(0, &mut bytes).unwrap_or(0);
        let (entries, _) = bytes[..length].as_chunks::<ENTRY>();
        let segments = entries.iter().filter_map(|entry| {
            let number = Some(get_u64(entry, 0)).filter(|number| *number <= MAX_NUMBER)?;
            let seal = Seal {
                length: get_u64(entry, 8),
                crc: get_u32(entry, 16),
            };
            let segment = open_file(self, number, seal)
                .ok()
                .filter(|segment| !segment.worn)?;
            Some(Segment {
                positions: Positions::of(&segment.table),
                ..segment
            })
        });
        *self.received.lock() = segments.collect();
    }
}

pub(crate) const NOTE: &str = "RECEIVED";
const ENTRY: usize = 20;
const MAX_ENTRIES: usize = 1 << 15;
