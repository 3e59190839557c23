//! Writes files that contain secrets.
//!
//! The text goes to a temporary file with mode 0600, which is synced and then renamed. A crash or a full disk
//! therefore never leaves a partial file at the destination.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::files::{TlsError, io_error};

/// Atomically creates a file with mode 0600.
///
/// # Errors
/// [`TlsError::Exists`] if the path exists, even as a dangling symbolic link. Another error if it cannot be written.
pub fn create_private_file(file: &Path, text: &str) -> Result<(), TlsError> {
    create(file, text.as_bytes()).map_err(|error| {
        if error.kind() == io::ErrorKind::AlreadyExists {
            TlsError::Exists(file.to_owned())
        } else {
            io_error(file, error)
        }
    })
}

/// Atomically replaces a file or the target of a symbolic link, or creates the file with mode 0600.
///
/// An existing file keeps its owner, its group and their permissions, so that a service can still read it after root
/// has replaced it. Other users lose access.
///
/// # Errors
/// If the file cannot be written, or its owner cannot be preserved.
pub fn replace_private_file(file: &Path, text: impl AsRef<[u8]>) -> Result<(), TlsError> {
    replace_or_create(file, text.as_ref(), 0o660)
}

/// Like [`replace_private_file`], but other users who may read the existing file keep that permission.
///
/// # Errors
/// As [`replace_private_file`].
pub fn replace_shared_file(file: &Path, text: &str) -> Result<(), TlsError> {
    replace_or_create(file, text.as_bytes(), 0o664)
}

fn replace_or_create(file: &Path, text: &[u8], kept_mode: u32) -> Result<(), TlsError> {
    let written = match fs::canonicalize(file) {
        Ok(target) => replace(&target, text, kept_mode),
        Err(error) if error.kind() == io::ErrorKind::NotFound => create(file, text),
        Err(error) => Err(error),
    };
    written.map_err(|error| io_error(file, error))
}

fn create(file: &Path, text: &[u8]) -> io::Result<()> {
    let draft = write_draft(file, text)?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(file)?;
    File::open(directory_of(file))?.sync_all()
}

fn replace(file: &Path, text: &[u8], kept_mode: u32) -> io::Result<()> {
    let existing = fs::metadata(file)?;
    if !existing.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let draft = write_draft(file, text)?;
    fchown(&draft, Some(existing.uid()), Some(existing.gid()))?;
    draft
        .as_file()
        .set_permissions(Permissions::from_mode(existing.mode() & kept_mode))?;
    draft.as_file().sync_all()?;
    draft.persist(file)?;
    File::open(directory_of(file))?.sync_all()
}

fn write_draft(file: &Path, text: &[u8]) -> io::Result<NamedTempFile> {
    let mut draft = NamedTempFile::new_in(directory_of(file))?;
    draft.as_file_mut().write_all(text)?;
    Ok(draft)
}

fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}
