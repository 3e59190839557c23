//! The way back to release 0.1.0, which knows only snapshots that contain all values.

use std::path::Path;

use quorate::storage::StorageError;

use crate::keyspace::machine::KvMachine;

/// Rewrites the data directory of a stopped member, so that release 0.1.0 can start there. Returns false if it already
/// could. That release needs memory for all keys, values and history.
///
/// # Errors
/// If the directory is not a member's, is in use, or cannot be read or written. This release can still start there.
pub fn downgrade(data_dir: &Path) -> Result<bool, StorageError> {
    quorate::storage::make_self_contained::<KvMachine>(data_dir)
}
