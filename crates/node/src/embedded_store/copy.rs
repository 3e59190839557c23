//! Writes and installs the snapshots of a machine with a store. A snapshot either has a copy of the store, or only
//! records that the store has synced.
//!
//! ```text
//! without a copy   "QUORSYN\x01"
//! with rows        "QUORCPY\x01" | the machine's snapshot | for each row: its table | its bytes
//! with an image    "QUORIMG\x01" | the machine's snapshot | the image
//! ```
//!
//! Each part except the first and the image begins with its length in 8 bytes. Chunks end anywhere.

use std::io;
use std::iter::{self, Peekable};
use std::sync::mpsc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::EntryId;
use sync_wrapper::SyncWrapper;

use super::mark::{Mark, memory_of};
use super::{FOLDER, TRANSACTION_BYTES};
use crate::contract::{Durability, Machine, ReadBack, RestoreError, Row, Store};
use crate::tuning::CHUNK_BYTES;

/// The chunks of a snapshot that are still to be read.
pub struct Copying {
    encoded: BytesMut,
    pieces: SyncWrapper<Peekable<Pieces>>,
    /// The verification of an image, which must pass before the iterator ends.
    verify: Option<SyncWrapper<Verify>>,
}

type Pieces = Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send>;
type Verify = Box<dyn FnOnce() -> io::Result<()> + Send>;

impl Copying {
    /// Begins a copy of a machine whose store has no uncommitted writes.
    ///
    /// # Errors
    /// If the machine cannot be encoded, or its store cannot be read.
    pub fn of<M: Machine>(machine: &mut M) -> io::Result<Self> {
        let store = super::of(machine);
        let mut copying = match store.image()? {
            Some(image) => Self {
                verify: Some(SyncWrapper::new(image.verify)),
                ..Self::new(WITH_IMAGE, image.pieces)
            },
            None => Self::new(WITH_ROWS, store.checkpoint()?.map(|row| row.map(encode_row))),
        };
        put_part(&mut copying.encoded, &memory_of(machine)?);
        Ok(copying)
    }

    /// A snapshot that only says that the store has synced.
    pub(crate) fn sync_marker() -> Self {
        Self::new(WITHOUT_COPY, iter::empty())
    }

    fn new(start: &[u8], pieces: impl Iterator<Item = io::Result<Vec<u8>>> + Send + 'static) -> Self {
        let pieces: Pieces = Box::new(pieces.fuse());
        Self {
            encoded: start.into(),
            pieces: SyncWrapper::new(pieces.peekable()),
            verify: None,
        }
    }

    /// Once all of an image has been read, returns its verification so that another thread can run it. The caller must
    /// run it before the next call of `next`, which reports its error. Otherwise `next` runs the verification itself.
    pub(crate) fn take_verification(&mut self) -> Option<ReadBack> {
        let pieces = self.pieces.get_mut();
        let verify = self.verify.take_if(|_| pieces.peek().is_none())?.into_inner();
        let (sender, receiver) = mpsc::channel();
        let errors: Pieces = Box::new(iter::from_fn(move || receiver.try_recv().ok()));
        *pieces = errors.peekable();
        Some(ReadBack(Box::new(move || {
            if let Err(error) = verify() {
                // The receiver is gone only if the snapshot was already abandoned.
                let _ = sender.send(Err(error));
            }
            true
        })))
    }
}

impl Iterator for Copying {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.encoded.len() < CHUNK_BYTES
            && let Some(piece) = self.pieces.get_mut().next()
        {
            match piece {
                Ok(piece) => self.encoded.extend_from_slice(&piece),
                Err(error) => return Some(Err(error)),
            }
            // Filling a chunk with compressed pieces could read much of the database while commands wait.
            let is_image = self.verify.is_some();
            if is_image && !self.encoded.is_empty() {
                break;
            }
        }
        let length = self.encoded.len().min(CHUNK_BYTES);
        if length == 0 {
            let verify = self.verify.take()?.into_inner();
            return verify().err().map(Err);
        }
        Some(Ok(self.encoded.split_to(length).freeze()))
    }
}

fn encode_row(row: Row) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(row.table.len() + row.bytes.len() + 16);
    put_part(&mut encoded, row.table.as_bytes());
    put_part(&mut encoded, &row.bytes);
    encoded
}

fn put_part(out: &mut impl BufMut, part: &[u8]) {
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
    let kind = reader.take(WITH_ROWS.len())?;
    match &kind[..] {
        WITH_ROWS | WITH_IMAGE => {}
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
    let mark = Mark {
        owner: old.owner,
        applied: id,
        logged: id.index,
        memory,
    };
    if kind == WITH_ROWS {
        return Ok(install_rows(store, &mut reader, &mark)?);
    }
    store.install_image(&mut reader, &mark.encode()).map_err(|error| {
        if error.kind() == io::ErrorKind::Unsupported {
            RestoreError::Invalid(UNSUPPORTED_IMAGE.to_owned())
        } else {
            RestoreError::Read(error)
        }
    })
}

/// Returns the [image](Store::image) in the chunks of a snapshot, or `None` if the snapshot has none.
///
/// # Errors
/// If the chunks cannot be read, or end before the image.
pub fn image_in(chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<Option<impl io::Read>> {
    let mut reader = Reader {
        chunks,
        buffer: BytesMut::new(),
    };
    if !reader.has(WITH_IMAGE.len())? || reader.take(WITH_IMAGE.len())? != WITH_IMAGE {
        return Ok(None);
    }
    let _memory = reader.part()?;
    Ok(Some(reader))
}

/// Inserts the rows in several transactions. Only the last mark names an entry, so a crash repeats the installation.
fn install_rows(store: &mut dyn Store, reader: &mut Reader<'_>, mark: &Mark) -> io::Result<()> {
    let mut uncommitted = 0;
    let unfinished = Mark {
        owner: mark.owner,
        ..Mark::default()
    };
    store.clear()?;
    while reader.has(1)? {
        let table = String::from_utf8(reader.part()?.to_vec()).map_err(io::Error::other)?;
        let bytes = reader.part()?.to_vec();
        uncommitted += bytes.len() as u64;
        store.insert(Row { table, bytes })?;
        if uncommitted >= TRANSACTION_BYTES {
            store.commit(&unfinished.encode(), Durability::Unsynced)?;
            uncommitted = 0;
        }
    }
    store.commit(&mark.encode(), Durability::Synced)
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

impl io::Read for Reader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.has(1)?;
        let length = out.len().min(self.buffer.len());
        self.buffer.copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}

const UNSUPPORTED_IMAGE: &str = "it contains a database image that this member's embedded store cannot install; \
                                 upgrade this member to the application version that created the snapshot";

pub(crate) const WITHOUT_COPY: &[u8] = b"QUORSYN\x01";
const WITH_IMAGE: &[u8] = b"QUORIMG\x01";
const WITH_ROWS: &[u8] = b"QUORCPY\x01";
