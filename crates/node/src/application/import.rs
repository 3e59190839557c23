//! The fingerprint by which members recognize that they have imported the same data.

use std::io;

use super::encoding::{hash_bytes, hash_unordered, mix};
use crate::contract::Machine;
use crate::embedded_store::{self, mark::memory_of};

/// Hashes the rows and the in-memory state of a machine whose store is prepared for an import.
///
/// It does not use the store's image, because two physical copies of the same database can differ.
///
/// # Errors
/// Fails if the store cannot be read, or the in-memory state cannot be encoded.
pub fn import_fingerprint(machine: &mut impl Machine) -> io::Result<u64> {
    let mut fingerprint = hash_unordered(&memory_of(machine)?);
    for row in embedded_store::of(machine).checkpoint()? {
        let row = row?;
        let hash = mix(hash_bytes(row.table.as_bytes()), hash_bytes(&row.bytes));
        fingerprint = fingerprint.wrapping_add(hash);
    }
    Ok(fingerprint)
}
