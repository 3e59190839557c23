//! Writes and installs the snapshots of a machine with a store. A snapshot either has a copy of all rows, or only
//! records that the store has synced.
//!
//! ```text
//! without a copy   "QUORSYN\x01"
//! with a copy      "QUORCPY\x01" | the machine's snapshot | for each row: its table | its bytes
//! ```
//!
//! Each part after the first begins with its length in 8 bytes. Chunks end anywhere.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::EntryId;
use sync_wrapper::SyncWrapper;

use super::mark::{Mark, memory_of};
use super::{FOLDER, TRANSACTION_BYTES};
use crate::contract::{Checkpoint, Durability, Machine, RestoreError, Row};
use crate::tuning::CHUNK_BYTES;

/// The chunks of a snapshot that are still to be read.
pub struct Copying {
    encoded: BytesMut,
    rows: SyncWrapper<std::iter::Fuse<Checkpoint>>,
}

impl Copying {
    /// Begins a copy of a machine whose store has no uncommitted writes.
    ///
    /// # Errors
    /// If the machine cannot be encoded, or its store cannot be read.
    pub fn of<M: Machine>(machine: &mut M) -> io::Result<Self> {
        let rows = SyncWrapper::new(super::of(machine).checkpoint()?.fuse());
        let mut encoded = WITH_COPY.into();
        put_part(&mut encoded, &memory_of(machine)?);
        Ok(Self { encoded, rows })
    }

    /// A snapshot that only says that the store has synced.
    pub(crate) fn sync_marker() -> Self {
        let rows: Checkpoint = Box::new(std::iter::empty());
        Self {
            encoded: WITHOUT_COPY.into(),
            rows: SyncWrapper::new(rows.fuse()),
        }
    }
}

impl Iterator for Copying {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.encoded.len() < CHUNK_BYTES
            && let Some(row) = self.rows.get_mut().next()
        {
            let row = match row {
                Ok(row) => row,
                Err(error) => return Some(Err(error)),
            };
            put_part(&mut self.encoded, row.table.as_bytes());
            put_part(&mut self.encoded, &row.bytes);
        }
        let length = self.encoded.len().min(CHUNK_BYTES);
        if length == 0 {
            return None;
        }
        Some(Ok(self.encoded.split_to(length).freeze()))
    }
}

fn put_part(out: &mut BytesMut, part: &[u8]) {
    out.put_u64_le(part.len() as u64);
    out.put_slice(part);
}

/// Replaces the state of a machine, whose store has the mark `old`, by the snapshot `id`.
pub(super) fn take<M: Machine>(
    machine: &mut M,
    old: &Mark,
    id: EntryId,
    chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), RestoreError> {
    let mut reader = Reader {
        chunks,
        buffer: BytesMut::new(),
    };
    match &reader.take(WITH_COPY.len())?[..] {
        WITH_COPY => {}
        WITHOUT_COPY => Err(io::Error::other(format!(
            "the embedded store in `{FOLDER}` is missing or outdated: it ends at entry {}, but was \
             previously synced up to entry {}. Replace that directory with this member's up-to-date \
             store, or replace the member",
            old.applied.index, id.index
        )))?,
        _ => {
            return Err(RestoreError::Invalid(
                "the snapshot was not created from an embedded store".to_owned(),
            ));
        }
    }

    // First, so that a program that refuses the snapshot leaves the store as it is.
    let memory = reader.part()?;
    machine.restore(&mut [Ok(memory.clone())].into_iter())?;

    let store = super::of(machine);
    let mut uncommitted = 0;
    let mut mark = Mark {
        owner: old.owner,
        ..Mark::default()
    };
    store.clear()?;
    while reader.has(1)? {
        let table = String::from_utf8(reader.part()?.to_vec()).map_err(io::Error::other)?;
        let bytes = reader.part()?.to_vec();
        uncommitted += bytes.len() as u64;
        store.insert(Row { table, bytes })?;
        if uncommitted >= TRANSACTION_BYTES {
            store.commit(&mark.encode(), Durability::Unsynced)?;
            uncommitted = 0;
        }
    }

    mark.applied = id;
    mark.logged = id.index;
    mark.memory = memory;
    Ok(store.commit(&mark.encode(), Durability::Synced)?)
}

/// The chunks that are left, and the bytes that were read ahead. Memory grows only with bytes that exist.
struct Reader<'a> {
    chunks: &'a mut dyn Iterator<Item = io::Result<Bytes>>,
    buffer: BytesMut,
}

impl Reader<'_> {
    fn has(&mut self, length: usize) -> io::Result<bool> {
        while self.buffer.len() < length
            && let Some(chunk) = self.chunks.next()
        {
            self.buffer.extend_from_slice(&chunk?);
        }
        Ok(self.buffer.len() >= length)
    }

    fn take(&mut self, length: usize) -> io::Result<Bytes> {
        if self.has(length)? {
            Ok(self.buffer.split_to(length).freeze())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    fn part(&mut self) -> io::Result<Bytes> {
        let length = self.take(8)?.get_u64_le();
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }
}

pub(crate) const WITHOUT_COPY: &[u8] = b"QUORSYN\x01";
const WITH_COPY: &[u8] = b"QUORCPY\x01";
