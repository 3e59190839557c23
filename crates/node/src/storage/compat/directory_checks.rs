//! Checks of a data directory that release 0.2.1 made public, and that look only at a few names.

use std::path::Path;

use quorate_wal::Disk;

use crate::storage::{StorageError, WAL_DIR, identity, is_data};

/// True if the identity or the whole log of a running node was deleted.
#[deprecated(since = "0.2.2", note = "use `FileGuard::missing`, which covers all files")]
pub fn has_lost_files(disk: &dyn Disk) -> bool {
    let lacks = |directory, is_wanted: fn(&str) -> bool| match disk.list(Path::new(directory)) {
        Ok(names) => !names.iter().any(|name| is_wanted(name)),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    lacks("", |name| name == identity::FILE) || lacks(WAL_DIR, quorate_wal::is_log_segment)
}

/// The reason why a directory without an identity must not be used, if there is one. `names` are the files in it.
#[deprecated(
    since = "0.2.2",
    note = "use `refuse_data_store`, which also checks subdirectories"
)]
#[must_use]
pub fn used_by(names: Vec<String>, directory: &str) -> Option<StorageError> {
    let found = names
        .into_iter()
        .find(|name| is_data(name) && name != identity::TEMPORARY)?;
    Some(StorageError::Identity {
        directory: directory.to_owned(),
        problem: format!("the file is missing, but the directory contains member data ({found})"),
    })
}
