//! The mark: metadata saved with each commit of a store, from which the machine resumes after a restart.
//!
//! ```text
//! "QUORMRK\x01" | owner: 16 | index: 8 | term: 8 | logged: 8 | the machine's snapshot | CRC-32C: 4
//! ```

use std::io;

use bytes::{Buf, BufMut, Bytes};
use quorate_raft::{EntryId, Index, Term};

use super::{FOLDER, copy};
use crate::contract::{CorruptStore, Durability, Machine, RestoreError, Store, begin_checked_snapshot};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The incarnation of the data directory. A store from another directory is refused.
    pub(crate) owner: u128,
    /// The last entry applied to the store. It is zero in a new store, and while a snapshot is being installed.
    pub(crate) applied: EntryId,
    /// An index that the log has durably. It is below `applied` if a quorum synced those entries first. The store is refused
    /// if the log ends before this index, because that log is outdated.
    pub(crate) logged: Index,
    /// The part of the machine that is in memory.
    pub(crate) memory: Bytes,
}

impl Mark {
    pub(crate) fn read(store: &mut dyn Store) -> io::Result<Option<Self>> {
        let Some(bytes) = store.mark()? else {
            return Ok(None);
        };
        let is_newer = matches!(
            bytes.strip_prefix(&MAGIC[..MAGIC.len() - 1]),
            Some([2..=u8::MAX, ..])
        );
        match Self::decode(&bytes) {
            Some(mark) => Ok(Some(mark)),
            None if is_newer => Err(io::Error::other(
                "the embedded store's commit metadata was written by a newer release",
            )),
            None => Err(CorruptStore::new("the embedded store's commit metadata is corrupt").into()),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u128_le(self.owner);
        for number in [self.applied.index.0, self.applied.term.0, self.logged.0] {
            bytes.put_u64_le(number);
        }
        bytes.put_slice(&self.memory);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (checked, checksum) = bytes.split_last_chunk()?;
        let mut rest = checked.strip_prefix(MAGIC)?;
        let owner = rest.try_get_u128_le().ok()?;
        let index = Index(rest.try_get_u64_le().ok()?);
        let term = Term(rest.try_get_u64_le().ok()?);
        let logged = Index(rest.try_get_u64_le().ok()?);
        if crc32c::crc32c(checked).to_le_bytes() != *checksum {
            return None;
        }

        Some(Self {
            owner,
            applied: EntryId::new(index, term),
            logged,
            memory: Bytes::copy_from_slice(rest),
        })
    }
}

/// The reason why a store cannot be used with a data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// The store failed, or its mark is unreadable.
    #[error(transparent)]
    Store(#[from] io::Error),
    /// The store does not belong to the directory's Raft log.
    #[error("the embedded store in `{FOLDER}` {0}. The store was not modified")]
    Mismatch(StoreMismatch),
}

/// The way in which a store contradicts a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreMismatch {
    /// The store has rows but no mark.
    #[error(
        "contains rows that were not written through Quorate; move the store out of the data \
         directory, and use `Setup::bootstrap` to create a cluster from its contents"
    )]
    Unmarked,
    /// The mark names another data directory.
    #[error("belongs to another cluster or member; restore this member's own store, or replace the member")]
    OtherOwner,
    /// The log has lost entries that were durable when the store committed.
    #[error(
        "has applied entry {logged}, but the Raft log ends at entry {last}; restore an up-to-date copy \
         of this member's Raft log, or replace the member"
    )]
    AheadOfLog {
        /// An index that was durable in the log, according to the mark.
        logged: Index,
        /// The last index of the log.
        last: Index,
    },
}

/// Checks that a store belongs to the directory `owner`, whose log ends at `last`. Marks a new store as that
/// directory's.
///
/// # Errors
/// See [`ClaimError`].
pub fn claim(store: &mut dyn Store, owner: u128, last: Index) -> Result<(), ClaimError> {
    let mismatch = match Mark::read(store)? {
        None if super::is_empty(store)? => {
            let mark = Mark {
                owner,
                ..Mark::default()
            };
            store.commit(&mark.encode(), Durability::Synced)?;
            return Ok(());
        }
        None => StoreMismatch::Unmarked,
        Some(mark) if mark.owner != owner => StoreMismatch::OtherOwner,
        Some(Mark { logged, .. }) if logged > last => StoreMismatch::AheadOfLog { logged, last },
        Some(_) => return Ok(()),
    };
    Err(ClaimError::Mismatch(mismatch))
}

/// Brings a machine with an open store to the snapshot `id`, unless the store has reached that. Returns the last entry
/// in its state.
///
/// # Errors
/// If the store is behind a snapshot that has no copy, or something cannot be read or written.
pub fn resume<M: Machine>(
    machine: &mut M,
    id: EntryId,
    chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<EntryId, RestoreError> {
    let mark = Mark::read(super::of(machine))?.unwrap_or_default();
    if mark.applied.index < id.index {
        return copy::take(machine, &mark, id, chunks).map(|()| id);
    }
    if mark.applied != EntryId::ZERO {
        machine.restore(&mut [Ok(mark.memory)].into_iter())?;
    }
    Ok(mark.applied)
}

/// The snapshot of all that a machine has outside its store.
pub(crate) fn memory_of<M: Machine>(machine: &mut M) -> io::Result<Bytes> {
    let mut view = begin_checked_snapshot(machine)?;
    let mut memory = Vec::new();
    while let Some(chunk) = machine
        .snapshot_chunk(&mut view, usize::MAX)
        .map_err(io::Error::other)?
    {
        memory.extend_from_slice(&chunk);
    }
    machine.end_snapshot(view);
    Ok(memory.into())
}

const MAGIC: &[u8] = b"QUORMRK\x01";
