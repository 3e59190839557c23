//! Extracts the database from a backup, to check it or to write it to an ordinary SQLite file.
//!
//! An exported file is built in a temporary directory beside its destination, and is renamed once it is complete and checked.
//! An existing file is never replaced, because another program may have it open.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate::backup::{Backup, BackupError, with_image};
use quorate::{Machine, Replica};
use rusqlite::Connection;
use tempfile::{TempDir, TempPath};

use crate::connector::Connector;
use crate::error::StorageError;
use crate::failure::Failure;
use crate::files::{Files, has_journal};
use crate::{image, integrity, mark};

/// Writes the database of a running member to the new file `database`, which any SQLite program can open. The file
/// contains every write that was acknowledged before this call, and the member keeps serving unless its database is
/// corrupt.
///
/// This takes a temporary [backup](Replica::backup) in the file's directory, and returns its metadata. The state
/// machine's other fields are not exported.
///
/// # Errors
/// Returns the errors of [`Replica::backup`] and [`export_backup`].
pub async fn export<M: Machine>(
    node: &Replica<M>,
    database: impl AsRef<Path>,
) -> Result<Backup, BackupError> {
    let database = database.as_ref().to_owned();
    let scratch = scratch_for(&database).map_err(|error| failed(&database, error))?;
    let file = scratch.path().join("backup");
    let backup = node.backup(&file).await?;
    let exported = tokio::task::spawn_blocking(move || {
        let _scratch = scratch;
        export_backup(file, database)
    });
    exported
        .await
        .map_err(|error| BackupError::Snapshot(error.to_string()))??;
    Ok(backup)
}

/// Writes the database in a backup file to the new file `database`, which any SQLite program can open. This function
/// blocks, and needs neither a cluster nor your state machine.
///
/// # Errors
/// Fails if `database` exists or cannot be written, or if the backup is corrupt or contains no SQLite database.
pub fn export_backup(backup: impl AsRef<Path>, database: impl AsRef<Path>) -> Result<(), BackupError> {
    let (backup, database) = (backup.as_ref(), database.as_ref());
    let unwritable = |error| failed(database, error);
    let scratch = scratch_for(database).map_err(unwritable)?;
    let files = Files::new(scratch.path()).map_err(unwritable)?;
    extract(backup, &files, database, |mut db| {
        // This also leaves WAL mode, so the file can be read on a read-only disk.
        integrity::admit_copy(&mut db)?;
        Ok(db.execute_batch(&format!("DROP TABLE IF EXISTS {}", mark::TABLE))?)
    })?;
    publish(&files.incoming(), database).map_err(unwritable)
}

/// Verifies the checksums of a backup file, and checks the tables and indexes of the database in it. This function
/// blocks, and needs space for a temporary copy of the database in the existing directory `scratch`.
///
/// The indexes of a table that needs one of your own collations or functions are skipped with a warning.
///
/// # Errors
/// Fails if the backup is corrupt or contains no SQLite database, or if the copy cannot be written.
pub fn verify_backup(backup: impl AsRef<Path>, scratch: impl AsRef<Path>) -> Result<(), BackupError> {
    let scratch = scratch.as_ref();
    let unwritable = |error| failed(scratch, error);
    let directory = TempDir::with_prefix_in("unfinished-verification-", scratch).map_err(unwritable)?;
    let files = Files::new(directory.path()).map_err(unwritable)?;
    extract(backup.as_ref(), &files, scratch, |db| integrity::check(&db))
}

/// Creates the temporary directory for `database`, unless that path is taken.
fn scratch_for(database: &Path) -> io::Result<TempDir> {
    // SQLite would apply the journal of a deleted database to the new one.
    if database.try_exists()? || has_journal(database)? {
        let problem = "the file or its journal already exists; choose another path";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, problem));
    }
    TempDir::with_prefix_in("unfinished-export-", directory_of(database))
}

/// Writes the database in `backup` to the incoming file, and calls `examine`. Errors of that file name `destination`.
fn extract(
    backup: &Path,
    files: &Files,
    destination: &Path,
    examine: impl FnOnce(Connection) -> Result<(), StorageError>,
) -> Result<(), BackupError> {
    let invalid = |problem: String| BackupError::Invalid {
        path: backup.to_owned(),
        problem,
    };
    with_image(backup, |image| {
        let image = image.ok_or_else(|| invalid(NO_IMAGE.to_owned()))?;
        let examined = open_copy(image, files).and_then(examine);
        examined.map_err(|error| match Failure::new(error) {
            failure if failure.is_corruption() => {
                invalid(format!("the database is corrupt: {failure}; use another backup"))
            }
            failure => failed(destination, failure.in_database(&files.incoming())),
        })
    })
}

fn open_copy(image: &mut dyn Read, files: &Files) -> Result<Connection, StorageError> {
    let length = image::read_length(image)?;
    let available = files.max_replacement_bytes()?;
    if length > available {
        let problem = format!("the database needs {length} bytes, but only {available} are available");
        return Err(io::Error::new(io::ErrorKind::StorageFull, problem).into());
    }
    image::write(image, length, &files.incoming())?;
    Connector::new(files, &[]).read_write(&files.incoming())
}

fn publish(finished: &Path, database: &Path) -> io::Result<()> {
    fs::set_permissions(finished, Permissions::from_mode(0o600))?;
    File::open(finished)?.sync_all()?;
    TempPath::try_from_path(finished)?.persist_noclobber(database)?;
    File::open(directory_of(database))?.sync_all()
}

fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn failed(path: &Path, source: io::Error) -> BackupError {
    let path = path.to_owned();
    BackupError::File { path, source }
}

const NO_IMAGE: &str = "the backup was not written by `quorate-sqlite`; if it is from the `sqlite.rs` example, restore \
                        it and export the running member";
