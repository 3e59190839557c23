//! The reader of backups, for the fuzz targets.

use std::path::Path;

use quorate_kv::{Import, Imported, RevisionBump};

use super::{Backup, BackupError, HashCheck};

/// Reads the state in a backup file and ignores its hash.
///
/// # Errors
/// If the file is not a valid backup.
pub fn import(file: &Path) -> Result<Imported, BackupError> {
    let backup = Backup::open(file, HashCheck::Skipped)?;
    let import = super::import::read(&backup, Import::add_version)?;
    import
        .finish(RevisionBump::default())
        .map_err(|what| backup.contradiction(what))
}
