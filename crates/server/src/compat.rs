//! What exists only for earlier releases: their names, and the way back to release 0.1.0, which knows only snapshots
//! that contain all values.

use std::path::Path;

use quorate::storage::StorageError;
use thiserror::Error;

use crate::keyspace::machine::KvMachine;

#[allow(deprecated)]
pub use {quorate::TlsTerms, quorate_backup::compat::Entries, quorate_tls::TermsError};

/// Rewrites the data directory of a stopped member, so that release 0.1.0 can start there. Returns false if it already
/// could. That release needs memory for all keys, values and history.
///
/// # Errors
/// If the directory is not a member's, is in use, or cannot be read or written. This release can still start there.
pub fn downgrade(data_dir: &Path) -> Result<bool, StorageError> {
    quorate::storage::make_self_contained::<KvMachine>(data_dir)
}

/// An unusable file with a salt. Never returned, because no start reads that file.
#[derive(Debug, Error)]
#[error("{file}: {problem}")]
pub struct SaltError {
    file: String,
    problem: String,
}

/// The cluster version reported while at least one member runs release 0.1.0.
pub(crate) const OLDEST_CLUSTER_VERSION: &str = "3.5.0";
